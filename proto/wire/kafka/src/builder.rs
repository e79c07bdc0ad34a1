//! Writing batches: of messages that came by other protocols, and of what is left of one whose records were removed.

use std::io;

use crate::batch::{APPEND_TIME, CONTROL, HEADER_BYTES, MAGIC, TRANSACTIONAL, seal};
use crate::compression::Compression;

/// What a record is made of.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    pub timestamp_ms: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

/// Collects records into a batch.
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
    /// The batch covers offsets from this one on.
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

    /// A batch with the control record that commits a transaction of nobody. Clients show nothing of it, and count it as consumed.
    pub fn marker(offset: i64) -> Self {
        let mut marker = Self::new(offset);
        marker.attributes = TRANSACTIONAL | CONTROL;
        let commit = Entry {
            timestamp_ms: 0,
            // A version and a type; a version and the epoch of a coordinator.
            key: Some(&[0, 0, 0, 1]),
            value: Some(&[0; 6]),
            headers: &[],
        };
        marker.push(offset, &commit);
        marker
    }

    /// Adds a record. Offsets rise.
    pub fn push(&mut self, offset: i64, entry: &Entry<'_>) {
        if self.count == 0 {
            self.first_timestamp_ms = entry.timestamp_ms;
        }
        self.max_timestamp_ms = self.max_timestamp_ms.max(entry.timestamp_ms);
        self.last_offset = offset;
        self.count += 1;
        let record = &mut self.record;
        record.clear();
        record.push(0);
        number(record, entry.timestamp_ms.wrapping_sub(self.first_timestamp_ms));
        number(record, offset - self.base_offset);
        part(record, entry.key);
        part(record, entry.value);
        number(record, entry.headers.len() as i64);
        for (name, value) in entry.headers {
            part(record, Some(name));
            part(record, *value);
        }
        number(&mut self.bytes, self.record.len() as i64);
        self.bytes.extend_from_slice(&self.record);
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Bytes that the batch has if it ends here.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The batch covers offsets up to this one, also where none of them has a record.
    pub fn covers(&mut self, last_offset: i64) {
        self.last_offset = last_offset;
    }

    /// The times of its records are those at which they were stored.
    pub fn has_append_time(&mut self) {
        self.attributes |= APPEND_TIME;
    }

    /// Ends it compressed, optionally at a level other than the codec's default.
    ///
    /// # Errors
    /// The compressor fails.
    pub fn finish_compressed(mut self, compression: Compression, level: Option<i32>) -> io::Result<Vec<u8>> {
        let mut packed = vec![0; HEADER_BYTES];
        compression.pack(&self.bytes[HEADER_BYTES..], level, &mut packed)?;
        self.bytes = packed;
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
        // Nobody numbered these records.
        header.extend_from_slice(&[255; 14]);
        header.extend_from_slice(&self.count.to_be_bytes());
        self.bytes[..HEADER_BYTES].copy_from_slice(&header);
        seal(&mut self.bytes);
        self.bytes
    }
}

/// The sign in the lowest bit, seven bits a byte.
fn number(out: &mut Vec<u8>, value: i64) {
    let mut value = ((value << 1) ^ (value >> 63)) as u64;
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn part(out: &mut Vec<u8>, part: Option<&[u8]>) {
    match part {
        Some(part) => {
            number(out, part.len() as i64);
            out.extend_from_slice(part);
        }
        None => number(out, -1),
    }
}
