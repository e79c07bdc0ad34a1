//! Records of the simulated files.
//!
//! ```text
//! length u32, CRC32C u32, then: kind u8, group u32, index u64, data        (little-endian)
//! ```

use bytes::Bytes;

use crate::log::GroupId;

const HEADER_BYTES: usize = 8;
const FIXED_FIELDS_BYTES: usize = 13;

/// One journal record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub kind: u8,
    pub group: GroupId,
    pub index: u64,
    pub data: Bytes,
}

pub const ENTRY: u8 = 1;
pub const TRUNCATE: u8 = 2;
pub const PURGE: u8 = 3;
pub const NOTE: u8 = 4;
/// Record kind of an entry whose dead parts the cleaner has removed.
pub const STRIPPED: u8 = 5;
pub const CLEANED: u8 = 6;
pub const BATCH: u8 = 7;
pub const REMOVE_NOTE: u8 = 8;
pub const RESET: u8 = 9;
/// A snapshot entry restored below the log's first index.
pub const RESTORED: u8 = 10;

impl Record {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut body = vec![self.kind];
        body.extend_from_slice(&self.group.0.to_le_bytes());
        body.extend_from_slice(&self.index.to_le_bytes());
        body.extend_from_slice(&self.data);
        out.extend_from_slice(&(body.len() as u32).to_le_bytes());
        out.extend_from_slice(&crc_fast::crc32_iscsi(&body).to_le_bytes());
        out.extend_from_slice(&body);
    }
}

/// Decodes records up to the first incomplete or corrupt one. Returns them and their total length.
pub fn decode(file: Vec<u8>) -> (Vec<Record>, usize) {
    let file = Bytes::from(file);
    let mut records = Vec::new();
    let mut at = 0;
    while let Some((record, length)) = decode_one(&file, at) {
        records.push(record);
        at += length;
    }
    (records, at)
}

fn decode_one(file: &Bytes, at: usize) -> Option<(Record, usize)> {
    let read_u32 = |at: usize| Some(u32::from_le_bytes(file.get(at..at + 4)?.try_into().ok()?));
    let length = read_u32(at)? as usize;
    let start = at + HEADER_BYTES;
    let body = file.get(start..start.checked_add(length)?)?;
    if length < FIXED_FIELDS_BYTES || crc_fast::crc32_iscsi(body) != read_u32(at + 4)? {
        return None;
    }
    let record = Record {
        kind: body[0],
        group: GroupId(read_u32(start + 1)?),
        index: u64::from_le_bytes(body[5..FIXED_FIELDS_BYTES].try_into().ok()?),
        data: file.slice(start + FIXED_FIELDS_BYTES..start + length),
    };
    Some((record, HEADER_BYTES + length))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn records_round_trip(kind: u8, group: u32, index: u64, data: Vec<u8>, cut in 0usize..21) {
            let record = Record { kind, group: GroupId(group), index, data: data.into() };
            let mut file = Vec::new();
            record.encode(&mut file);
            let whole = file.len();
            record.encode(&mut file);
            file.truncate(file.len() - cut);
            let (records, length) = decode(file);
            prop_assert_eq!(&records[0], &record);
            prop_assert_eq!(length, if cut == 0 { 2 * whole } else { whole });
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(file: Vec<u8>) {
            let _ = decode(file);
        }
    }
}
