//! Confluent's wire format: a magic byte, the schema's ID or GUID, and the body.

use prost::encoding::{decode_varint, encode_varint};

use crate::Error;
use crate::budget::{Outcome, mismatch};

pub type Guid = u128;

/// A schema reference in a record, or in its `__key_schema_id` or `__value_schema_id` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SchemaId {
    Id(u32),
    Guid(Guid),
}

impl SchemaId {
    /// Parses the magic byte and ID, and returns the ID with the rest of the data.
    pub fn split(framed: &[u8]) -> Result<(Self, &[u8]), Error> {
        let parts = match framed {
            [0, rest @ ..] => rest
                .split_first_chunk()
                .map(|(id, body)| (Self::Id(u32::from_be_bytes(*id)), body)),
            [1, rest @ ..] => rest
                .split_first_chunk()
                .map(|(guid, body)| (Self::Guid(Guid::from_be_bytes(*guid)), body)),
            _ => None,
        };
        parts.ok_or_else(missing_id)
    }
}

/// The numeric ID at the start of a key or value.
pub fn schema_id(framed: &[u8]) -> Result<u32, Error> {
    match SchemaId::split(framed)?.0 {
        SchemaId::Id(id) => Ok(id),
        SchemaId::Guid(_) => Err(missing_id()),
    }
}

fn missing_id() -> Error {
    Error::InvalidData("unknown magic byte, or no schema ID".into())
}

pub fn header(id: u32) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes()].concat()
}

pub fn put_zigzag(out: &mut Vec<u8>, number: i64) {
    encode_varint(((number << 1) ^ (number >> 63)) as u64, out);
}

pub fn take_zigzag(data: &mut &[u8]) -> Outcome<i64> {
    let raw = decode_varint(data).map_err(|_| mismatch("truncated or overlong integer"))?;
    Ok((raw >> 1) as i64 ^ -((raw & 1) as i64))
}

/// Reads a non-negative zigzag varint: a length or an index.
pub fn take_size(data: &mut &[u8]) -> Outcome<usize> {
    usize::try_from(take_zigzag(data)?).map_err(|_| mismatch("negative length or index"))
}

pub fn take<'a>(data: &mut &'a [u8], length: usize) -> Outcome<&'a [u8]> {
    data.split_off(..length)
        .ok_or_else(|| mismatch("unexpected end of data"))
}
