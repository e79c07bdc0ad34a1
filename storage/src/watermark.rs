//! The watermark: a small separate file that records each log's durable position, so that a truncated log is detected.
//!
//! It has two slots that are written alternately, each with this layout:
//!
//! ```text
//! "MSWM", version u32 = 1, generation u64, count u32, count x (group u32, next index u64), CRC32C u32      (little-endian)
//! generation u64, sequence u64, 3 x (manifest number u64, bytes u64), CRC32C u32
//! ```
//!
//! The second line is [`DatabaseMarks`]. Formats 1 and 2 neither read nor write it, so it is valid only if its generation
//! matches the slot's.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Buf;
use parking_lot::{Mutex, MutexGuard};

use crate::log::{GroupId, StorageError};
use crate::rocks::manifest;

const MAGIC: &[u8; 4] = b"MSWM";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 20;
const ROW_BYTES: usize = 12;
const TRAILER_BYTES: usize = 64;
const SLOT_BYTES: usize = 256 << 10;

/// Maximum groups that fit in a slot.
pub const MAX_GROUPS: usize = (SLOT_BYTES - HEADER_BYTES - 4 - TRAILER_BYTES - 4) / ROW_BYTES;

/// For each group, one past its last durable index.
pub type Marks = BTreeMap<GroupId, u64>;

/// The durable positions of the RocksDB databases. All zero if unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseMarks {
    /// RocksDB's sequence number of the log's last synced write. It covers votes and other notes, which have no index.
    pub sequence: u64,
    pub manifests: [manifest::ManifestMark; 3],
}

impl DatabaseMarks {
    fn encode(&self, generation: u64) -> Vec<u8> {
        let manifests = self.manifests.iter().flat_map(|mark| [mark.number, mark.bytes]);
        let mut trailer: Vec<u8> = [generation, self.sequence]
            .into_iter()
            .chain(manifests)
            .flat_map(u64::to_le_bytes)
            .collect();
        trailer.extend(crc_fast::crc32_iscsi(&trailer).to_le_bytes());
        trailer
    }

    fn decode(trailer: &[u8], generation: u64) -> Option<DatabaseMarks> {
        let (mut fields, checksum) = trailer.split_at_checked(TRAILER_BYTES)?;
        let is_valid = checksum.starts_with(&crc_fast::crc32_iscsi(fields).to_le_bytes())
            && fields.get_u64_le() == generation;
        is_valid.then(|| DatabaseMarks {
            sequence: fields.get_u64_le(),
            manifests: std::array::from_fn(|_| manifest::ManifestMark {
                number: fields.get_u64_le(),
                bytes: fields.get_u64_le(),
            }),
        })
    }
}

/// The watermark file.
pub struct Watermark {
    path: PathBuf,
    inner: Mutex<Inner>,
    /// The databases' durable positions. They have their own lock, so that the log writer never waits for a write of this file.
    databases: Mutex<DatabaseMarks>,
}

struct Inner {
    file: File,
    generation: u64,
}

impl Watermark {
    /// Creates the file and allocates both slots.
    pub fn create(path: &Path) -> Result<Watermark, StorageError> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(path);
        let file = file.map_err(|error| io_error(path, &error))?;
        let watermark = Watermark {
            path: path.into(),
            inner: Mutex::new(Inner { file, generation: 0 }),
            databases: Mutex::default(),
        };
        watermark
            .fill_with_zeros()
            .map_err(|error| io_error(path, &error))?;
        // Write both slots, so that one survives if the other is corrupted later.
        watermark.write(Marks::new)?;
        watermark.write(Marks::new)?;
        Ok(watermark)
    }

    /// Opens the file and reads the newer slot.
    pub fn open(path: &Path, is_writable: bool) -> Result<(Watermark, Marks), StorageError> {
        let file = OpenOptions::new().read(true).write(is_writable).open(path);
        let file = file.map_err(|error| match error.kind() {
            ErrorKind::NotFound => damaged_error(path, "the file is missing"),
            _ => io_error(path, &error),
        })?;
        let slots = [0, 1].map(|slot| read_slot(&file, slot));
        let newest = slots
            .into_iter()
            .flatten()
            .max_by_key(|(generation, ..)| *generation);
        let (generation, marks, databases) =
            newest.ok_or_else(|| damaged_error(path, "no valid watermark slot"))?;
        evict_page_cache(&file);
        Ok((
            Watermark {
                path: path.into(),
                inner: Mutex::new(Inner { file, generation }),
                databases: Mutex::new(databases),
            },
            marks,
        ))
    }

    /// Durably writes the result of `marks`. It is called under the lock, so concurrent writes cannot store outdated values.
    /// After [`StorageError::Full`], the previous watermark remains valid.
    pub fn write(&self, marks: impl FnOnce() -> Marks) -> Result<usize, StorageError> {
        let mut inner = self.lock();
        let marks = marks();
        if marks.len() > MAX_GROUPS {
            return Err(StorageError::Io(format!(
                "too many groups: {} (limit is {MAX_GROUPS})",
                marks.len()
            )));
        }
        let generation = inner.generation + 1;
        let slot = [encode(generation, &marks), self.databases().encode(generation)].concat();
        let offset = (generation % 2) * SLOT_BYTES as u64;
        let written = inner
            .file
            .write_all_at(&slot, offset)
            .and_then(|()| inner.file.sync_data());
        written.map_err(|error| match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StorageError::Full {
                free_bytes: 0,
                min_free_bytes: SLOT_BYTES as u64,
            },
            _ => io_error(&self.path, &error),
        })?;
        inner.generation = generation;
        Ok(slot.len())
    }

    /// Durably writes the result of `marks` to both slots, so that no higher mark can reappear if one slot is corrupted later.
    /// After [`StorageError::Full`], the previous watermark remains valid.
    pub fn lower(&self, marks: impl Fn() -> Marks) -> Result<(), StorageError> {
        self.write(&marks)?;
        self.write(&marks).map(drop)
    }

    /// The database marks that were read from the file, or that the next write will store.
    pub fn databases(&self) -> MutexGuard<'_, DatabaseMarks> {
        self.databases.lock()
    }

    fn fill_with_zeros(&self) -> std::io::Result<()> {
        let inner = self.lock();
        inner.file.write_all_at(&vec![0; 2 * SLOT_BYTES], 0)?;
        inner.file.sync_data()?;
        evict_page_cache(&inner.file);
        Ok(())
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

/// Evicts a file from the page cache. After a large read or write the kernel caches it as one large folio, and accounts each
/// small write as the whole folio. That would add half a megabyte to the process's `write_bytes` many times per second.
pub fn evict_page_cache(file: &File) {
    // This is only a hint, which a file system may ignore anyway.
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

pub(crate) fn encode(generation: u64, marks: &Marks) -> Vec<u8> {
    let mut slot = Vec::with_capacity(HEADER_BYTES + marks.len() * ROW_BYTES + 4);
    slot.extend_from_slice(MAGIC);
    slot.extend_from_slice(&VERSION.to_le_bytes());
    slot.extend_from_slice(&generation.to_le_bytes());
    slot.extend_from_slice(&(marks.len() as u32).to_le_bytes());
    for (group, next) in marks {
        slot.extend_from_slice(&group.0.to_le_bytes());
        slot.extend_from_slice(&next.to_le_bytes());
    }
    let checksum = crc_fast::crc32_iscsi(&slot);
    slot.extend_from_slice(&checksum.to_le_bytes());
    slot
}

fn read_slot(file: &File, slot: u64) -> Option<(u64, Marks, DatabaseMarks)> {
    let mut bytes = vec![0; SLOT_BYTES];
    let mut read = 0;
    while read < SLOT_BYTES {
        match file.read_at(&mut bytes[read..], slot * SLOT_BYTES as u64 + read as u64) {
            Ok(0) => break,
            Ok(n) => read += n,
            Err(error) if error.kind() == ErrorKind::Interrupted => (),
            Err(_) => return None,
        }
    }
    let (generation, marks) = decode(&bytes[..read])?;
    let databases = DatabaseMarks::decode(
        bytes.get(HEADER_BYTES + marks.len() * ROW_BYTES + 4..read)?,
        generation,
    );
    Some((generation, marks, databases.unwrap_or_default()))
}

pub(crate) fn decode(slot: &[u8]) -> Option<(u64, Marks)> {
    let read_u32 = |at: usize| Some(u32::from_le_bytes(slot.get(at..at + 4)?.try_into().ok()?));
    let read_u64 = |at: usize| Some(u64::from_le_bytes(slot.get(at..at + 8)?.try_into().ok()?));
    if slot.get(..4)? != MAGIC || read_u32(4)? != VERSION {
        return None;
    }
    let count = read_u32(16)? as usize;
    let end = HEADER_BYTES + count.min(MAX_GROUPS) * ROW_BYTES;
    if crc_fast::crc32_iscsi(slot.get(..end)?) != read_u32(end)? {
        return None;
    }
    let row = |k: usize| {
        Some((
            GroupId(read_u32(HEADER_BYTES + k * ROW_BYTES)?),
            read_u64(HEADER_BYTES + k * ROW_BYTES + 4)?,
        ))
    };
    Some((read_u64(8)?, (0..count).map(row).collect::<Option<Marks>>()?))
}

fn io_error(path: &Path, error: &std::io::Error) -> StorageError {
    StorageError::Io(format!("{}: {error}", path.display()))
}

fn damaged_error(path: &Path, detail: &str) -> StorageError {
    StorageError::Damaged {
        file: path.into(),
        offset: 0,
        detail: detail.into(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn slots_round_trip(generation: u64, marks: BTreeMap<u32, u64>) {
            let marks: Marks = marks.into_iter().map(|(group, next)| (GroupId(group), next)).collect();
            prop_assert_eq!(decode(&encode(generation, &marks)), Some((generation, marks)));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(slot: Vec<u8>) {
            let _ = decode(&slot);
        }
    }

    /// The kernel's count of bytes in the pages that this thread has dirtied.
    fn dirtied_bytes() -> u64 {
        let io = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let line = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
        line.unwrap().parse().unwrap()
    }

    #[test]
    fn write_dirties_only_the_pages_it_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("watermark");
        let check = |watermark: Watermark| {
            let before = dirtied_bytes();
            for generation in 0..10 {
                watermark
                    .write(|| Marks::from([(GroupId(1), generation)]))
                    .unwrap();
            }
            assert!(dirtied_bytes() - before <= 10 * 8192);
        };
        check(Watermark::create(&path).unwrap());
        check(Watermark::open(&path, true).unwrap().0);
    }

    #[test]
    fn lowered_mark_survives_the_loss_of_one_slot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("watermark");
        let marks = |next| Marks::from([(GroupId(1), next)]);
        let watermark = Watermark::create(&path).unwrap();
        watermark.write(|| marks(9)).unwrap();
        watermark.lower(|| marks(5)).unwrap();
        drop(watermark);
        for slot in [0, 1] {
            assert_eq!(Watermark::open(&path, true).unwrap().1, marks(5));
            let file = OpenOptions::new().write(true).open(&path).unwrap();
            file.write_all_at(b"x", slot * SLOT_BYTES as u64 + 30).unwrap();
        }
    }

    #[test]
    fn trailer_is_ignored_after_format_2_overwrites_its_slot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("watermark");
        let sequence = || Watermark::open(&path, false).unwrap().0.databases().sequence;
        let watermark = Watermark::create(&path).unwrap();
        watermark.databases().sequence = 7;
        watermark.lower(Marks::new).unwrap();
        assert_eq!(sequence(), 7);
        watermark
            .lock()
            .file
            .write_all_at(&encode(6, &Marks::new()), 0)
            .unwrap();
        assert_eq!(sequence(), 0);
    }

    #[test]
    fn torn_slot_falls_back_to_the_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("watermark");
        let marks = |next| Marks::from([(GroupId(1), next)]);
        let watermark = Watermark::create(&path).unwrap();
        watermark.write(|| marks(5)).unwrap();
        watermark.write(|| marks(9)).unwrap();
        drop(watermark);
        assert_eq!(Watermark::open(&path, true).unwrap().1, marks(9));
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        file.write_all_at(b"x", 30).unwrap();
        assert_eq!(Watermark::open(&path, true).unwrap().1, marks(5));
        file.write_all_at(b"x", SLOT_BYTES as u64 + 30).unwrap();
        assert!(matches!(
            Watermark::open(&path, true),
            Err(StorageError::Damaged { .. })
        ));
    }
}
