//! Decodes a batch one record at a time, so memory use stays bounded whatever its decompressed size.

use std::borrow::Cow;
use std::io::{self, Read, Take};

use crate::batch::{Batch, InvalidBatch};
use crate::codec::{Malformed, Reader};
use crate::compression::Compression;

/// Maximum decompressed size of a batch. Guards against decompression bombs.
const MAX_DECOMPRESSED_BYTES: u64 = 256 << 20;

/// Maximum headers per record; more than fit into an uncompressed batch of the default size.
const MAX_HEADERS: i32 = 1 << 20;
/// Bytes decompressed per step.
const DECOMPRESS_STEP_BYTES: usize = 32 << 10;
const MAX_LENGTH_BYTES: usize = 5;

/// An error that ends the decoding of a batch.
#[derive(Debug, thiserror::Error)]
pub enum InvalidRecords {
    #[error(transparent)]
    Batch(#[from] InvalidBatch),
    #[error("cannot decompress records: {0}")]
    Unpack(#[from] io::Error),
    #[error("invalid record: {0}")]
    Record(#[from] Malformed),
    #[error("decompressed batch is too large")]
    TooLarge,
}

/// Streaming decoder of a batch's records.
pub struct Records<'a> {
    /// A window of the decompressed records, or all records of an uncompressed batch. Bytes before `at` have been consumed.
    buffer: Cow<'a, [u8]>,
    at: usize,
    /// `None` if the batch is uncompressed or fully decompressed.
    decoder: Option<Take<Box<dyn Read + 'a>>>,
    records_left: i32,
    bytes_left: usize,
    max_record_bytes: usize,
}

/// Result of decoding one record: the record, or a marker that it was skipped for its size.
#[derive(Clone, Copy, Debug)]
pub enum NextRecord<'r> {
    Record(Record<'r>),
    /// The record exceeded `max_record_bytes` and was skipped.
    TooLarge,
}

#[derive(Clone, Copy, Debug)]
pub struct Record<'r> {
    /// Relative to the batch's first timestamp.
    pub timestamp_delta_ms: i64,
    /// Relative to the batch's base offset, as written by the producer.
    pub offset_delta: i64,
    pub key: Option<&'r [u8]>,
    pub value: Option<&'r [u8]>,
    headers: (i32, Reader<'r>),
}

/// A record header. Names may repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header<'r> {
    pub name: &'r [u8],
    pub value: Option<&'r [u8]>,
}

impl<'a> Records<'a> {
    /// # Errors
    /// The compression type is unknown, or its decoder cannot be created.
    pub fn new(batch: &Batch<'a>, max_record_bytes: usize) -> Result<Self, InvalidRecords> {
        let (buffer, decoder) = match batch.compression()? {
            Compression::None => (batch.record_bytes(), None),
            compression => (
                &[][..],
                Some(
                    compression
                        .decompress(batch.record_bytes())?
                        .take(MAX_DECOMPRESSED_BYTES),
                ),
            ),
        };
        Ok(Self {
            buffer: buffer.into(),
            at: 0,
            decoder,
            records_left: batch.count(),
            bytes_left: usize::MAX,
            max_record_bytes,
        })
    }

    /// Limits the total size of the records: decoding fails with [`InvalidRecords::TooLarge`] at the record that exceeds
    /// `max_bytes`.
    #[must_use]
    pub fn with_max_bytes(self, max_bytes: usize) -> Self {
        Self {
            bytes_left: max_bytes,
            ..self
        }
    }

    /// Overrides the default limit on decompressed bytes. Data beyond the limit is treated as missing.
    #[must_use]
    pub fn with_max_decompressed_bytes(mut self, max_bytes: u64) -> Self {
        if let Some(decoder) = &mut self.decoder {
            decoder.set_limit(max_bytes);
        }
        self
    }

    /// Returns the next record, or `None` after the last.
    ///
    /// # Errors
    /// The record cannot be decoded; later records are then unreadable too.
    #[allow(clippy::should_implement_trait, reason = "it lends what it has read")]
    pub fn next(&mut self) -> Result<Option<NextRecord<'_>>, InvalidRecords> {
        if self.records_left <= 0 {
            return Ok(None);
        }
        self.records_left -= 1;
        let length = self.read_record_length()?;
        self.bytes_left = self
            .bytes_left
            .checked_sub(length)
            .ok_or(InvalidRecords::TooLarge)?;
        if length > self.max_record_bytes {
            for skipped in (0..length).step_by(DECOMPRESS_STEP_BYTES) {
                self.take(DECOMPRESS_STEP_BYTES.min(length - skipped))?;
            }
            return Ok(Some(NextRecord::TooLarge));
        }
        Ok(Some(NextRecord::Record(Record::read(self.take(length)?)?)))
    }

    /// Checks that the batch ends after its last record.
    ///
    /// # Errors
    /// More data follows, or the compressed stream ends badly.
    pub fn finish(mut self) -> Result<(), InvalidRecords> {
        match self.peek(1)? {
            [] => Ok(()),
            _ => Err(Malformed::Rest.into()),
        }
    }

    fn read_record_length(&mut self) -> Result<usize, InvalidRecords> {
        let bytes = self.peek(MAX_LENGTH_BYTES)?;
        let mut reader = Reader::new(bytes, 0, false);
        let length = zigzag_decode(reader.varint()?.into());
        let used = bytes.len() - reader.rest().len();
        self.at += used;
        usize::try_from(length).map_err(|_| Malformed::Length.into())
    }

    fn take(&mut self, length: usize) -> Result<&[u8], InvalidRecords> {
        if self.peek(length)?.len() < length {
            return Err(Malformed::Short.into());
        }
        self.at += length;
        Ok(&self.buffer[self.at - length..self.at])
    }

    /// Returns at least `length` unread bytes, or all that are left.
    #[inline]
    fn peek(&mut self, length: usize) -> io::Result<&[u8]> {
        if self.buffer.len() - self.at < length {
            self.refill(length)?;
        }
        Ok(&self.buffer[self.at..])
    }

    fn refill(&mut self, length: usize) -> io::Result<()> {
        let Some(decoder) = &mut self.decoder else {
            return Ok(());
        };
        let buffer = self.buffer.to_mut();
        buffer.drain(..std::mem::take(&mut self.at));
        buffer.reserve(DECOMPRESS_STEP_BYTES);
        let wanted = DECOMPRESS_STEP_BYTES.max(length - buffer.len());
        if decoder.take(wanted as u64).read_to_end(buffer)? < wanted {
            self.decoder = None;
        }
        Ok(())
    }
}

impl<'r> Record<'r> {
    fn read(bytes: &'r [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes, 0, false);
        // Skip the unused attributes byte.
        reader.take(1)?;
        let timestamp_delta_ms = read_varint(&mut reader)?;
        let offset_delta = read_varint(&mut reader)?;
        let key = read_nullable_bytes(&mut reader)?;
        let value = read_nullable_bytes(&mut reader)?;
        let count = i32::try_from(read_varint(&mut reader)?).map_err(|_| Malformed::Length)?;
        if count > MAX_HEADERS {
            return Err(Malformed::Length);
        }
        let record = Self {
            timestamp_delta_ms,
            offset_delta,
            key,
            value,
            headers: (count, reader),
        };
        for _ in 0..count {
            read_header(&mut reader)?;
        }
        if reader.rest().is_empty() && count >= 0 {
            Ok(record)
        } else {
            Err(Malformed::Rest)
        }
    }

    /// Iterates over the headers in wire order.
    pub fn headers(&self) -> impl Iterator<Item = Header<'r>> + use<'r> {
        let (count, mut reader) = self.headers;
        // `read` has validated the headers, so this cannot fail.
        (0..count).map_while(move |_| read_header(&mut reader).ok())
    }
}

fn read_header<'r>(reader: &mut Reader<'r>) -> Result<Header<'r>, Malformed> {
    let name = read_nullable_bytes(reader)?.ok_or(Malformed::Length)?;
    let value = read_nullable_bytes(reader)?;
    Ok(Header { name, value })
}

/// Reads a zigzag-encoded varint.
fn read_varint(reader: &mut Reader<'_>) -> Result<i64, Malformed> {
    let mut value = 0;
    for shift in (0..70).step_by(7) {
        let [byte] = reader.array()?;
        value |= u64::from(byte & 0x7f).checked_shl(shift).unwrap_or(0);
        if byte < 0x80 {
            return Ok(zigzag_decode(value));
        }
    }
    Err(Malformed::Length)
}

fn zigzag_decode(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

/// Reads length-prefixed bytes; a length of -1 is null.
fn read_nullable_bytes<'r>(reader: &mut Reader<'r>) -> Result<Option<&'r [u8]>, Malformed> {
    match read_varint(reader)? {
        -1 => Ok(None),
        length => {
            let length = usize::try_from(length).map_err(|_| Malformed::Length)?;
            reader.take(length).map(Some)
        }
    }
}
