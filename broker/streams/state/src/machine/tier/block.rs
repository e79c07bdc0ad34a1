//! Defines the format of tiered storage objects, and builds objects from a stream's local messages.
//!
//! An object is a sequence of blocks. A block is a CRC-32C followed by a log entry of [`MovedMessage`] commands. It therefore
//! carries its messages' sequences and timestamps, and readers treat it like any other log entry.

use bytes::Bytes;
use mainstem_record::{Batch, EntryBuilder, EntryReader, Record, Writer as _};
use mainstem_storage::StorageError;

use crate::command::{BlockInfo, Decoded, MovedMessage, ObjectName, StreamId, TierObject};
use crate::config::Storage;
use crate::keys::run::Run;
use crate::machine::context::record_at_position;
use crate::machine::publish::RecordInfo;
use crate::machine::{GroupMachine, RecordSpan};

/// Target size of a block. A block ends with the record that brings it to this size.
const BLOCK_BYTES: usize = if cfg!(test) { 100 } else { 1 << 20 };
/// Number of sequence gaps at which an object ends. This keeps the object's state row and its commit command small.
const MAX_GAPS: usize = 8192;
/// Maximum number of records that are looked up per acquisition of the state lock.
const RECORDS_PER_LOOKUP: usize = 1024;
const CHECKSUM_BYTES: usize = 4;

/// The location of a block in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockRef {
    pub name: ObjectName,
    pub offset: u64,
    pub len: u32,
    pub last_seq: u64,
    pub object_last_seq: u64,
}

/// A downloaded and verified block.
pub struct Block {
    pub(super) entry: Bytes,
    /// The block's records, as one `Run` each. The runs have no log index.
    pub(super) records: Vec<Run>,
}

impl BlockRef {
    /// The object's blocks, in order.
    pub fn all(object: &TierObject) -> impl Iterator<Item = Self> {
        object.blocks.iter().scan(0, |end, block| {
            let offset = std::mem::replace(end, *end + u64::from(block.len));
            Some(Self {
                name: object.name,
                offset,
                len: block.len,
                last_seq: block.last_seq,
                object_last_seq: object.last_seq(),
            })
        })
    }
}

/// Computes a block's checksum. It also covers the block's location, so that valid data from another object or offset fails
/// verification.
fn checksum(name: ObjectName, offset: u64, entry: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let location = [name.nonce.to_le_bytes(), offset.to_le_bytes()];
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(location.as_flattened());
    digest.update(entry);
    (digest.finalize() as u32).to_le_bytes()
}

impl Block {
    /// Verifies and decodes the `data` of the block at `location`. Returns `None` if the data is corrupt.
    pub fn decode(location: &BlockRef, data: &Bytes) -> Option<Self> {
        let (expected, entry) = data.split_first_chunk()?;
        if *expected != checksum(location.name, location.offset, entry) {
            return None;
        }
        let reader = EntryReader::new(entry).ok()?;
        let mut records = Vec::with_capacity(reader.count());
        for ordinal in 0..reader.count() {
            let Ok(Decoded::MovedMessage(_, moved)) = Decoded::decode(reader.command(ordinal)?) else {
                return None;
            };
            let info = RecordInfo::from_record(&moved.record)?;
            records.push(Run {
                first_seq: moved.seq,
                len: info.count,
                index: 0,
                ordinal: ordinal as u32,
                is_batch: matches!(moved.record, Record::Batch(_)),
                size: info.size(Storage::File).div_ceil(info.count.into()) as u32,
                timestamp_ns: moved.timestamp_ns,
            });
        }
        (records.last()?.last_seq() == location.last_seq).then(|| Self {
            entry: data.slice_ref(entry),
            records,
        })
    }
}

/// Builds an object block by block.
pub struct ObjectBuilder {
    stream: StreamId,
    max_bytes: usize,
    pub object: TierObject,
    /// The object's encoded blocks, in order.
    pub parts: Vec<Bytes>,
    /// The stream sequence that follows the last record added to the object.
    next_seq: u64,
}

/// Callback that returns a record batch's data without the messages at the given offsets, or `None` to leave the batch unchanged.
type Rewrite<'a> = &'a dyn Fn(&Batch<'_>, &[u64]) -> Option<Vec<u8>>;

impl ObjectBuilder {
    pub fn new(stream: StreamId, name: ObjectName, max_bytes: usize) -> Self {
        Self {
            stream,
            max_bytes,
            object: TierObject {
                name,
                ..TierObject::default()
            },
            parts: Vec::new(),
            next_seq: name.first_seq,
        }
    }

    /// Adds a block with the stream's next committed messages to the object. Returns `false` if the object is full or no such
    /// messages remain. Performs blocking disk reads.
    pub fn add_block(&mut self, machine: &GroupMachine, rewrite: Rewrite<'_>) -> Result<bool, StorageError> {
        let offset = self.object.size();
        let max_bytes = BLOCK_BYTES.min(self.max_bytes.saturating_sub(offset as usize));
        let mut builder = EntryBuilder::with_capacity(0, max_bytes);
        let mut last_ns = 0;
        let mut entry = (0, Bytes::new());
        while builder.entry_bytes() < max_bytes && self.object.gaps.len() < MAX_GAPS {
            let limits = (RECORDS_PER_LOOKUP, (max_bytes - builder.entry_bytes()) as u64);
            let spans = machine.lookup(|view| {
                let first_seq = view.stream(self.stream).map_or(0, |stream| stream.first_seq);
                let seqs = self.next_seq.max(first_seq)..=view.stable_seq(self.stream);
                view.records(self.stream, seqs, limits)
            })?;
            if spans.is_empty() {
                break;
            }
            for span in spans {
                let index = span.position.index;
                if entry.0 != index || entry.1.is_empty() {
                    entry = (index, machine.entry(index)?);
                }
                let group = machine.group().0;
                let record = record_at_position(&entry.1, &span.position)
                    .ok_or(StorageError::Missing { group, index })?;
                self.describe(&span, &record);
                self.encode(&span, record, rewrite, &mut builder);
                last_ns = span.position.timestamp_ns;
            }
        }
        if builder.is_empty() {
            return Ok(false);
        }
        let entry = builder.finish();
        let data = [&checksum(self.object.name, offset, &entry), &entry[..]].concat();
        self.object.blocks.push(BlockInfo {
            last_seq: self.next_seq - 1,
            last_ns,
            len: data.len() as u32,
        });
        self.parts.push(data.into());
        Ok(true)
    }

    /// Updates the object's metadata (first timestamp, subject, gaps and size) for an added record.
    fn describe(&mut self, span: &RecordSpan, record: &Record<'_>) {
        let subject = RecordInfo::from_record(record).map(|info| info.subject);
        if self.next_seq == self.object.name.first_seq {
            self.object.first_ns = span.position.timestamp_ns;
            self.object.subject = subject.map(Bytes::copy_from_slice);
        } else if self.object.subject.as_deref() != subject {
            self.object.subject = None;
        }
        if self.next_seq < span.first_seq {
            self.add_gap(self.next_seq, span.first_seq - 1);
        }
        for &seq in &span.deleted {
            self.add_gap(seq, seq);
        }
        self.object.bytes += span.bytes() - u64::from(span.position.size) * span.deleted.len() as u64;
        self.next_seq = span.last_seq + 1;
    }

    fn add_gap(&mut self, first: u64, last: u64) {
        match self.object.gaps.last_mut() {
            Some((_, end)) if *end + 1 == first => *end = last,
            _ => self.object.gaps.push((first, last)),
        }
    }

    /// Encodes a record into a block. Deleted messages are stripped from a record batch, because one of them may have been
    /// erased.
    fn encode(&self, span: &RecordSpan, stored: Record<'_>, rewrite: Rewrite<'_>, into: &mut EntryBuilder) {
        let rewritten;
        let mut original_bytes = Vec::new();
        let mut record = stored;
        if let Record::Batch(batch) = stored
            && !span.deleted.is_empty()
            && let Some(data) = rewrite(
                &batch,
                &Vec::from_iter(span.deleted.iter().map(|seq| seq - span.first_seq)),
            )
        {
            rewritten = data;
            original_bytes.put_varint(batch.original_bytes() as u64);
            record = Record::Batch(Batch {
                properties: &original_bytes,
                data: &rewritten,
                ..batch
            });
        }
        let moved = MovedMessage {
            move_id: 0,
            seq: span.first_seq,
            timestamp_ns: span.position.timestamp_ns,
            record,
        };
        into.push_with(|out| moved.encode(self.stream, out));
    }
}
