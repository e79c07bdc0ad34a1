//! Injects bit rot into stored Raft log entries. The files are parsed, so that no entry is ever damaged on two nodes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;
use mainstem_tests::random::Random;

/// Small caches and frequent scrubs, so that a node soon reads its corrupted files.
pub const SETTINGS: &str = "streams: {tail: 1MiB, log_cache: 64KiB, scrub_interval: 2s, scrub_rate: 64MiB}\n";
/// The subdirectories of a node's store that hold Raft log entries.
pub const DIRECTORIES: [&str; 3] = ["blobs", "log", "cold"];

/// The length of a key in an SST file: the log frame's key, followed by RocksDB's value type and sequence number.
const ROW_KEY_BYTES: usize = 28;
const ROWS_PER_RESTART: usize = 16;

/// A range of consecutive log entries of one Raft group.
#[derive(Clone, Debug)]
struct Entries {
    group: u32,
    indexes: Range<u64>,
}

impl Entries {
    fn overlaps(&self, other: &Entries) -> bool {
        self.group == other.group
            && self.indexes.start < other.indexes.end
            && other.indexes.start < self.indexes.end
    }
}

/// A byte range that one checksum covers: a log frame in a blob file, or a data block in an SST file.
struct Block {
    bytes: Range<usize>,
    entries: Vec<Entries>,
}

/// The Raft log entries that the test has corrupted during a run, by node.
#[derive(Default)]
pub struct Rot(BTreeMap<usize, Vec<Entries>>);

impl Rot {
    /// Flips a bit of a file in `dir`, and returns a description. Only corrupts log entries that are below their Raft group's
    /// index in `replicated`, and intact on all other nodes. Returns `None` if there are no such entries.
    pub fn flip(
        &mut self,
        node: usize,
        dir: &Path,
        replicated: &BTreeMap<String, u64>,
        random: &mut Random,
    ) -> Result<Option<String>> {
        let is_allowed = |entries: &Entries| {
            let name = match entries.group {
                0 => "meta".to_owned(),
                number => number.to_string(),
            };
            let others = self.0.iter().filter(|(other, _)| **other != node);
            replicated
                .get(&name)
                .is_some_and(|index| entries.indexes.end <= *index)
                && !others
                    .flat_map(|(_, damaged)| damaged)
                    .any(|damaged| damaged.overlaps(entries))
        };
        let mut paths = frame_files(dir);
        while let Some(path) = take_any(&mut paths, random) {
            let opened = File::options().write(true).open(&path);
            let (file, bytes) = match opened.and_then(|file| Ok((file, fs::read(&path)?))) {
                // Skip a file that the running node has deleted since it was listed.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };
            let mut blocks = parse(&bytes, dir.ends_with("blobs"));
            blocks.retain(|block| block.entries.iter().all(is_allowed));
            let Some(block) = take_any(&mut blocks, random) else {
                continue;
            };
            let at = random.within(block.bytes.start as u64..block.bytes.end as u64);
            file.write_all_at(&[bytes[at as usize] ^ (1 << random.within(0..8))], at)?;
            let description = format!(
                "{} at {at}: {} frames from {:?}",
                path.strip_prefix(dir.parent().unwrap_or(dir))?.display(),
                block.entries.len(),
                block.entries[0]
            );
            self.0.entry(node).or_default().extend(block.entries);
            return Ok(Some(description));
        }
        Ok(None)
    }
}

/// Lists the blob and SST files in a directory. Returns an empty list if the directory does not exist.
pub fn frame_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = files.map(|file| file.path()).collect();
    paths.retain(|path| {
        path.extension()
            .is_some_and(|kind| kind == "blob" || kind == "sst")
    });
    paths.sort();
    paths
}

fn take_any<T>(items: &mut Vec<T>, random: &mut Random) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(random.within(0..items.len() as u64) as usize))
}

/// Parses the checksummed blocks of a blob or SST file, and stops at the first bytes that are not such a block.
fn parse(bytes: &[u8], is_blob: bool) -> Vec<Block> {
    let mut parser = Parser { bytes, at: 0 };
    if !is_blob {
        return std::iter::from_fn(|| parser.data_block()).collect();
    }
    // Leave out a recycled file, in which earlier contents cannot be told from records without their checksums. Its preamble
    // starts with a count of zero, which ends the parsing.
    let mut records: Vec<_> = std::iter::from_fn(|| parser.record()).collect();
    // Leave out the last record, because recovery could mistake its corruption for a torn write.
    records.pop();
    records.into_iter().flatten().collect()
}

struct Parser<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Parser<'a> {
    /// Parses a blob's record; see `storage/src/blob/record.rs`.
    fn record(&mut self) -> Option<Vec<Block>> {
        let count = self.u32().filter(|count| *count > 0)? as usize;
        // The record's header has an 8-byte sequence number, 20 bytes for each log frame, and a 4-byte checksum.
        let mut header = Parser {
            bytes: self.take(8 + 20 * count + 4)?,
            at: 8,
        };
        let frame = |_| {
            let group = header.u32()?;
            let first = u64::from_le_bytes(*header.take(8)?.first_chunk()?);
            let indexes = first..first.checked_add(header.u32()?.into())?;
            let start = self.at;
            self.take(header.u32().filter(|length| *length > 0)? as usize)?;
            Some(Block {
                bytes: start..self.at,
                entries: vec![Entries { group, indexes }],
            })
        };
        (0..count).map(frame).collect()
    }

    /// Parses an uncompressed data block of RocksDB: rows, restart offsets, their count, and a trailer.
    fn data_block(&mut self) -> Option<Block> {
        let start = self.at;
        let mut key = Vec::new();
        let mut entries = vec![self.row(&mut key)?];
        // Four zero bytes end the block's rows: the first restart offset is 0, and no row starts with these bytes.
        while !self.bytes[self.at..].starts_with(&[0; 4]) {
            entries.push(self.row(&mut key)?);
        }
        let restarts = entries.len().div_ceil(ROWS_PER_RESTART);
        self.take(4 * restarts)?;
        // RocksDB keeps flags in the high bits of the restart count, so mask them off.
        self.u32().filter(|count| (count & 0xFFFF) as usize == restarts)?;
        self.take(5)?;
        Some(Block {
            bytes: start..self.at,
            entries,
        })
    }

    /// Parses a row, whose key shares a prefix with the previous `key`; see `storage/src/frame.rs`.
    fn row(&mut self, key: &mut Vec<u8>) -> Option<Entries> {
        let [shared, unshared, value_bytes] = [self.varint()?, self.varint()?, self.varint()?];
        key.truncate(shared);
        key.extend(self.take(unshared)?);
        let count = match self.take(value_bytes)? {
            _ if key.len() != ROW_KEY_BYTES => return None,
            // The row's value is a frame of log entries, or a pointer to a frame in a blob file.
            [1, 0, 0, 0, rest @ ..] | [2, rest @ ..] => u32::from_le_bytes(*rest.first_chunk()?),
            // An empty value is a RocksDB tombstone, which holds no log entries.
            [] => 0,
            _ => return None,
        };
        let first = u64::from_be_bytes(*key[12..].first_chunk()?);
        Some(Entries {
            group: u32::from_be_bytes(*key[8..].first_chunk()?),
            indexes: first..first.checked_add(count.into())?,
        })
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let taken = self.bytes.get(self.at..self.at + count)?;
        self.at += count;
        Some(taken)
    }

    fn u32(&mut self) -> Option<u32> {
        self.take(4)?.first_chunk().copied().map(u32::from_le_bytes)
    }

    fn varint(&mut self) -> Option<usize> {
        let last = self.bytes[self.at..]
            .iter()
            .take(5)
            .position(|byte| *byte < 0x80)?;
        let digits = self.take(last + 1)?.iter().rev();
        Some(digits.fold(0, |value, byte| (value << 7) | usize::from(byte & 0x7F)))
    }
}
