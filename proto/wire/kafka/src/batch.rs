//! Batches of records, version 2, as they travel and as they are stored.
//!
//! `[base offset i64][length i32][leader epoch i32][magic i8][checksum u32][attributes i16][last offset delta i32][first time i64]
//! [highest time i64][producer i64][its epoch i16][first number i32][count i32][records ...]`. The checksum covers what stands
//! behind it, so whoever gives a batch its place writes over the first fields, and over nothing else.

use crate::compression::Compression;
use crate::records::Record;

/// Bytes of a batch before its records.
pub const HEADER_BYTES: usize = 61;

/// What stands before the bytes that the length counts.
const LENGTH_END: usize = 12;
/// What depends on where a batch stands.
const PLACE_BYTES: usize = 16;
const MAGIC_AT: usize = 16;
const CHECKSUM_AT: usize = 17;
/// The checksum covers all from here on.
pub(crate) const COVERED_FROM: usize = 21;
pub(crate) const MAGIC: u8 = 2;

pub(crate) const APPEND_TIME: i16 = 1 << 3;
pub(crate) const TRANSACTIONAL: i16 = 1 << 4;
pub(crate) const CONTROL: i16 = 1 << 5;

/// Why bytes are no batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBatch {
    #[error("truncated batch")]
    Short,
    #[error("unsupported batch format version {0}")]
    Version(i8),
    #[error("checksum mismatch")]
    Checksum,
    #[error("invalid last offset {last} for a batch of {count} records")]
    Count { count: i32, last: i32 },
    #[error("unknown compression type {0}")]
    Compression(i16),
    #[error("incomplete or unsupported compression frame")]
    Framing,
}

/// A batch, in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    bytes: &'a [u8],
}

impl<'a> Batch<'a> {
    /// The batch that `bytes` begin with, and what stands behind it. Its [checksum](Batch::check) is not looked at.
    ///
    /// # Errors
    /// There is none.
    pub fn read(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), InvalidBatch> {
        let magic = bytes.get(MAGIC_AT).ok_or(InvalidBatch::Short)?;
        if *magic != MAGIC {
            return Err(InvalidBatch::Version(*magic as i8));
        }
        let length = usize::try_from(i32::from_be_bytes(field(bytes, 8))).map_err(|_| InvalidBatch::Short)?;
        let whole = bytes.split_at_checked(LENGTH_END + length);
        let (bytes, rest) = whole
            .filter(|(batch, _)| batch.len() >= HEADER_BYTES)
            .ok_or(InvalidBatch::Short)?;
        Ok((Self { bytes }, rest))
    }

    /// The batch is as its producer made it, and has as many records as offsets.
    ///
    /// # Errors
    /// It is not.
    pub fn check(&self) -> Result<(), InvalidBatch> {
        let checksum = u32::from_be_bytes(self.field(CHECKSUM_AT));
        if crc32c::crc32c(&self.bytes[COVERED_FROM..]) != checksum {
            return Err(InvalidBatch::Checksum);
        }
        let (count, last) = (self.count(), self.last_offset_delta());
        if count < 1 || last != count - 1 {
            return Err(InvalidBatch::Count { count, last });
        }
        self.compression()?
            .is_well_framed(self.packed())
            .then_some(())
            .ok_or(InvalidBatch::Framing)
    }

    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The records as they are compressed.
    pub fn packed(&self) -> &'a [u8] {
        &self.bytes[HEADER_BYTES..]
    }

    pub fn compression(&self) -> Result<Compression, InvalidBatch> {
        Compression::of(self.attributes()).ok_or(InvalidBatch::Compression(self.attributes() & 7))
    }

    pub fn is_transactional(&self) -> bool {
        self.attributes() & TRANSACTIONAL != 0
    }

    /// It has marks of transactions instead of records.
    pub fn is_control(&self) -> bool {
        self.attributes() & CONTROL != 0
    }

    /// Its times are those at which a broker stored it.
    pub fn has_append_time(&self) -> bool {
        self.attributes() & APPEND_TIME != 0
    }

    /// Offset of the first record.
    pub fn base_offset(&self) -> i64 {
        i64::from_be_bytes(self.field(0))
    }

    /// The last record's offset, counted from the first one's.
    pub fn last_offset_delta(&self) -> i32 {
        i32::from_be_bytes(self.field(23))
    }

    /// Times of records are counted from here, in milliseconds since the Unix epoch.
    pub fn first_timestamp_ms(&self) -> i64 {
        i64::from_be_bytes(self.field(27))
    }

    pub fn max_timestamp_ms(&self) -> i64 {
        i64::from_be_bytes(self.field(35))
    }

    /// -1: its producer does not number its records.
    pub fn producer_id(&self) -> i64 {
        i64::from_be_bytes(self.field(43))
    }

    pub fn producer_epoch(&self) -> i16 {
        i16::from_be_bytes(self.field(51))
    }

    /// The number that the producer gave to the first record.
    pub fn base_sequence(&self) -> i32 {
        i32::from_be_bytes(self.field(53))
    }

    pub fn count(&self) -> i32 {
        i32::from_be_bytes(self.field(57))
    }

    /// How a batch begins that stands at `offset`, and so many of its bytes that are no longer needed.
    pub fn placed(&self, offset: i64, leader_epoch: i32) -> [u8; PLACE_BYTES] {
        let mut start = [0; PLACE_BYTES];
        start[..8].copy_from_slice(&offset.to_be_bytes());
        start[8..LENGTH_END].copy_from_slice(&self.bytes[8..LENGTH_END]);
        start[LENGTH_END..].copy_from_slice(&leader_epoch.to_be_bytes());
        start
    }

    /// The same batch, all of whose records have the time at which it is stored.
    pub fn appended_at(&self, timestamp_ms: i64) -> Vec<u8> {
        self.stamped(self.attributes() | APPEND_TIME, timestamp_ms)
    }

    /// The same batch with a corrected header.
    pub fn with_max_timestamp(&self, timestamp_ms: i64) -> Vec<u8> {
        self.stamped(self.attributes(), timestamp_ms)
    }

    fn stamped(&self, attributes: i16, timestamp_ms: i64) -> Vec<u8> {
        let mut bytes = self.bytes.to_vec();
        bytes[21..23].copy_from_slice(&attributes.to_be_bytes());
        bytes[35..43].copy_from_slice(&timestamp_ms.to_be_bytes());
        seal(&mut bytes);
        bytes
    }

    /// The time of one of its records.
    pub fn timestamp_ms(&self, record: &Record<'_>) -> i64 {
        match self.has_append_time() {
            true => self.max_timestamp_ms(),
            false => self.first_timestamp_ms().wrapping_add(record.timestamp_delta_ms),
        }
    }

    fn attributes(&self) -> i16 {
        i16::from_be_bytes(self.field(21))
    }

    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        field(self.bytes, at)
    }
}

/// Writes the checksum of a batch.
pub(crate) fn seal(bytes: &mut [u8]) {
    let checksum = crc32c::crc32c(&bytes[COVERED_FROM..]);
    bytes[CHECKSUM_AT..COVERED_FROM].copy_from_slice(&checksum.to_be_bytes());
}

/// Zeros where the bytes end before: whoever reads a batch has looked how long it is.
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes
        .get(at..)
        .and_then(|rest| rest.first_chunk())
        .copied()
        .unwrap_or([0; N])
}
