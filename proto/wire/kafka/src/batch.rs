//! Version 2 record batches, in the same layout on the wire and in storage.
//!
//! `[base offset i64][length i32][leader epoch i32][magic i8][checksum u32][attributes i16][last offset delta i32][first
//! timestamp i64][max timestamp i64][producer ID i64][producer epoch i16][base sequence i32][count i32][records ...]`. The
//! checksum covers only the bytes after it, so the base offset and leader epoch can be overwritten without recomputing it.

use crate::compression::Compression;
use crate::records::Record;

/// Size of the batch header, which precedes the records.
pub const HEADER_BYTES: usize = 61;

/// End of the length field, which counts the bytes after it.
const LENGTH_END: usize = 12;
/// Size of the header prefix that is rewritten when offsets are assigned: base offset, length and leader epoch.
const OFFSET_PREFIX_BYTES: usize = 16;
const MAGIC_AT: usize = 16;
const CHECKSUM_AT: usize = 17;
/// The checksum covers everything from this position on.
pub(crate) const CHECKSUMMED_FROM: usize = 21;
pub(crate) const MAGIC: u8 = 2;

pub(crate) const APPEND_TIME_FLAG: i16 = 1 << 3;
pub(crate) const TRANSACTIONAL_FLAG: i16 = 1 << 4;
pub(crate) const CONTROL_FLAG: i16 = 1 << 5;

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

/// A record batch, borrowed from its buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    bytes: &'a [u8],
}

impl<'a> Batch<'a> {
    /// Splits `bytes` into the first batch and the remainder. Does not verify the [checksum](Batch::check).
    ///
    /// # Errors
    /// The batch is truncated, or its format version is not 2.
    pub fn read(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), InvalidBatch> {
        let magic = bytes.get(MAGIC_AT).ok_or(InvalidBatch::Short)?;
        if *magic != MAGIC {
            return Err(InvalidBatch::Version(*magic as i8));
        }
        let length = usize::try_from(i32::from_be_bytes(field(bytes, 8))).map_err(|_| InvalidBatch::Short)?;
        let split = bytes.split_at_checked(LENGTH_END + length);
        let (bytes, rest) = split
            .filter(|(batch, _)| batch.len() >= HEADER_BYTES)
            .ok_or(InvalidBatch::Short)?;
        Ok((Self { bytes }, rest))
    }

    /// Verifies the checksum, the compression framing, and that there is one record per offset.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn check(&self) -> Result<(), InvalidBatch> {
        let checksum = u32::from_be_bytes(self.field(CHECKSUM_AT));
        if crc_fast::crc32_iscsi(&self.bytes[CHECKSUMMED_FROM..]) != checksum {
            return Err(InvalidBatch::Checksum);
        }
        let count = self.count();
        let last = self.last_offset_delta();
        if count < 1 || last != count - 1 {
            return Err(InvalidBatch::Count { count, last });
        }
        self.compression()?
            .is_well_framed(self.record_bytes())
            .then_some(())
            .ok_or(InvalidBatch::Framing)
    }

    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The bytes after the header: the records, still compressed if the batch is.
    pub fn record_bytes(&self) -> &'a [u8] {
        &self.bytes[HEADER_BYTES..]
    }

    pub fn compression(&self) -> Result<Compression, InvalidBatch> {
        Compression::from_attributes(self.attributes())
            .ok_or(InvalidBatch::Compression(self.attributes() & 7))
    }

    pub fn is_transactional(&self) -> bool {
        self.attributes() & TRANSACTIONAL_FLAG != 0
    }

    /// Whether this is a control batch, which holds transaction markers instead of data.
    pub fn is_control(&self) -> bool {
        self.attributes() & CONTROL_FLAG != 0
    }

    /// Whether the timestamp type is `LogAppendTime`.
    pub fn has_append_time(&self) -> bool {
        self.attributes() & APPEND_TIME_FLAG != 0
    }

    /// Offset of the first record.
    pub fn base_offset(&self) -> i64 {
        i64::from_be_bytes(self.field(0))
    }

    /// Offset of the last record, relative to the base offset.
    pub fn last_offset_delta(&self) -> i32 {
        i32::from_be_bytes(self.field(23))
    }

    /// The base of the records' timestamp deltas, in milliseconds since the Unix epoch.
    pub fn first_timestamp_ms(&self) -> i64 {
        i64::from_be_bytes(self.field(27))
    }

    pub fn max_timestamp_ms(&self) -> i64 {
        i64::from_be_bytes(self.field(35))
    }

    /// -1 if the producer is not idempotent.
    pub fn producer_id(&self) -> i64 {
        i64::from_be_bytes(self.field(43))
    }

    pub fn producer_epoch(&self) -> i16 {
        i16::from_be_bytes(self.field(51))
    }

    /// The producer's sequence number of the first record.
    pub fn base_sequence(&self) -> i32 {
        i32::from_be_bytes(self.field(53))
    }

    pub fn count(&self) -> i32 {
        i32::from_be_bytes(self.field(57))
    }

    /// Returns the header prefix with the given base offset and leader epoch. It replaces the same number of bytes at the start
    /// of the batch.
    pub fn prefix_with_offset(&self, offset: i64, leader_epoch: i32) -> [u8; OFFSET_PREFIX_BYTES] {
        let mut start = [0; OFFSET_PREFIX_BYTES];
        start[..8].copy_from_slice(&offset.to_be_bytes());
        start[8..LENGTH_END].copy_from_slice(&self.bytes[8..LENGTH_END]);
        start[LENGTH_END..].copy_from_slice(&leader_epoch.to_be_bytes());
        start
    }

    /// Returns a copy with the `LogAppendTime` timestamp type and the given append time.
    pub fn with_append_time(&self, timestamp_ms: i64) -> Vec<u8> {
        self.with_timestamp_fields(self.attributes() | APPEND_TIME_FLAG, timestamp_ms)
    }

    /// Returns a copy with the given maximum timestamp.
    pub fn with_max_timestamp(&self, timestamp_ms: i64) -> Vec<u8> {
        self.with_timestamp_fields(self.attributes(), timestamp_ms)
    }

    fn with_timestamp_fields(&self, attributes: i16, timestamp_ms: i64) -> Vec<u8> {
        let mut bytes = self.bytes.to_vec();
        bytes[21..23].copy_from_slice(&attributes.to_be_bytes());
        bytes[35..43].copy_from_slice(&timestamp_ms.to_be_bytes());
        write_checksum(&mut bytes);
        bytes
    }

    /// The timestamp of `record`, according to the batch's timestamp type.
    pub fn timestamp_ms(&self, record: &Record<'_>) -> i64 {
        if self.has_append_time() {
            self.max_timestamp_ms()
        } else {
            self.first_timestamp_ms().wrapping_add(record.timestamp_delta_ms)
        }
    }

    fn attributes(&self) -> i16 {
        i16::from_be_bytes(self.field(21))
    }

    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        field(self.bytes, at)
    }
}

pub(crate) fn write_checksum(bytes: &mut [u8]) {
    let checksum = crc_fast::crc32_iscsi(&bytes[CHECKSUMMED_FROM..]);
    bytes[CHECKSUM_AT..CHECKSUMMED_FROM].copy_from_slice(&checksum.to_be_bytes());
}

/// Returns the `N` bytes at `at`, or zeros if they are out of range. `Batch::read` has already checked the length.
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes
        .get(at..)
        .and_then(|rest| rest.first_chunk())
        .copied()
        .unwrap_or([0; N])
}
