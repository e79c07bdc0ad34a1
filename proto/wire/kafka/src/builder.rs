//! Builds record batches: from messages published over other protocols, and from the remaining records of a batch after some
//! were removed.

use std::io;

use crate::batch::{APPEND_TIME_FLAG, CONTROL_FLAG, HEADER_BYTES, MAGIC, TRANSACTIONAL_FLAG, write_checksum};
use crate::compression::Compression;

/// The contents of a record to add to a batch.
#[derive(Clone, Copy, Debug)]
pub struct RecordContents<'a> {
    pub timestamp_ms: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

#[derive(Debug)]
pub struct BatchBuilder {
    base_offset: i64,
    last_offset: i64,
    count: i32,
    attributes: i16,
    first_timestamp_ms: i64,
    max_timestamp_ms: i64,
    bytes: Vec<u8>,
    record: Vec<u8>,
}

impl BatchBuilder {
    /// Starts an empty batch at `base_offset`.
    pub fn new(base_offset: i64) -> Self {
        Self {
            base_offset,
            last_offset: base_offset,
            count: 0,
            attributes: 0,
            first_timestamp_ms: 0,
            max_timestamp_ms: i64::MIN,
            bytes: vec![0; HEADER_BYTES],
            record: Vec::new(),
        }
    }

    /// Returns a control batch with a commit marker that belongs to no producer. Clients advance past its offset without
    /// delivering anything.
    pub fn marker(offset: i64) -> Self {
        let mut marker = Self::new(offset);
        marker.attributes = TRANSACTIONAL_FLAG | CONTROL_FLAG;
        let commit = RecordContents {
            timestamp_ms: 0,
            // The key is a version and the marker type; the value is a version and the coordinator epoch.
            key: Some(&[0, 0, 0, 1]),
            value: Some(&[0; 6]),
            headers: &[],
        };
        marker.push(offset, &commit);
        marker
    }

    /// Appends a record. Offsets must increase.
    pub fn push(&mut self, offset: i64, entry: &RecordContents<'_>) {
        if self.count == 0 {
            self.first_timestamp_ms = entry.timestamp_ms;
        }
        self.max_timestamp_ms = self.max_timestamp_ms.max(entry.timestamp_ms);
        self.last_offset = offset;
        self.count += 1;
        let record = &mut self.record;
        record.clear();
        record.push(0);
        write_varint(record, entry.timestamp_ms.wrapping_sub(self.first_timestamp_ms));
        write_varint(record, offset - self.base_offset);
        write_nullable_bytes(record, entry.key);
        write_nullable_bytes(record, entry.value);
        write_varint(record, entry.headers.len() as i64);
        for (name, value) in entry.headers {
            write_nullable_bytes(record, Some(name));
            write_nullable_bytes(record, *value);
        }
        write_varint(&mut self.bytes, self.record.len() as i64);
        self.bytes.extend_from_slice(&self.record);
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The current size of the batch in bytes, uncompressed.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Sets the batch's last offset, which may lie beyond its last record.
    pub fn set_last_offset(&mut self, last_offset: i64) {
        self.last_offset = last_offset;
    }

    /// Sets the timestamp type to `LogAppendTime`.
    pub fn use_append_time(&mut self) {
        self.attributes |= APPEND_TIME_FLAG;
    }

    /// Finishes the batch with compression. `level` overrides the codec's default.
    ///
    /// # Errors
    /// The compressor fails.
    pub fn finish_compressed(mut self, compression: Compression, level: Option<i32>) -> io::Result<Vec<u8>> {
        let mut compressed = vec![0; HEADER_BYTES];
        compression.compress(&self.bytes[HEADER_BYTES..], level, &mut compressed)?;
        self.bytes = compressed;
        self.attributes |= compression as i16;
        Ok(self.finish())
    }

    pub fn finish(mut self) -> Vec<u8> {
        let length = (self.bytes.len() - 12) as i32;
        let last_offset_delta = (self.last_offset - self.base_offset) as i32;
        let max_timestamp_ms = if self.is_empty() {
            -1
        } else {
            self.max_timestamp_ms
        };
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.extend_from_slice(&self.base_offset.to_be_bytes());
        header.extend_from_slice(&length.to_be_bytes());
        header.extend_from_slice(&(-1_i32).to_be_bytes());
        header.push(MAGIC);
        header.extend_from_slice(&[0; 4]);
        header.extend_from_slice(&self.attributes.to_be_bytes());
        header.extend_from_slice(&last_offset_delta.to_be_bytes());
        header.extend_from_slice(&self.first_timestamp_ms.to_be_bytes());
        header.extend_from_slice(&max_timestamp_ms.to_be_bytes());
        // No producer: ID, epoch and base sequence are all -1.
        header.extend_from_slice(&[255; 14]);
        header.extend_from_slice(&self.count.to_be_bytes());
        self.bytes[..HEADER_BYTES].copy_from_slice(&header);
        write_checksum(&mut self.bytes);
        self.bytes
    }
}

/// Appends a zigzag-encoded varint.
fn write_varint(out: &mut Vec<u8>, value: i64) {
    let mut value = ((value << 1) ^ (value >> 63)) as u64;
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn write_nullable_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => {
            write_varint(out, bytes.len() as i64);
            out.extend_from_slice(bytes);
        }
        None => write_varint(out, -1),
    }
}
