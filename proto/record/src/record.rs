//! Records: the stored form of a message, for every protocol.
//!
//! A record starts with `[version u8][form u8]`, followed by one of:
//!
//! - native: `[origin u8][subject][headers][properties][payload ...]`
//! - batch: `[origin u8][messages varint][subject][properties][data ...]`
//! - reference: `[index varint][ordinal varint]`
//!
//! Fields without a type are length-prefixed; a field with `...` extends to the end.

use crate::codec::{Reader, Truncated, Writer};

const VERSION: u8 = 1;
const NATIVE_FORM: u8 = 1;
const BATCH_FORM: u8 = 2;
const REFERENCE_FORM: u8 = 3;

/// A record decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRecord {
    #[error("unknown record version {0}")]
    Version(u8),
    #[error("unknown record format {0}")]
    Form(u8),
    #[error("malformed record: {0}")]
    Truncated(#[from] Truncated),
}

/// The protocol by which a message was published. Unknown values are preserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin(pub u8);

impl Origin {
    pub const NATS: Self = Self(0);
    pub const MQTT: Self = Self(1);
    pub const AMQP: Self = Self(2);
    pub const STOMP: Self = Self(3);
    pub const KAFKA: Self = Self(4);
}

/// One message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Native<'a> {
    pub origin: Origin,
    pub subject: &'a [u8],
    /// A NATS header block, including its first line; empty if there are no headers.
    pub headers: &'a [u8],
    /// Protocol-specific attributes that headers cannot express, in the origin protocol's own encoding.
    pub properties: &'a [u8],
    pub payload: &'a [u8],
}

/// Several messages stored as one unit, in the origin protocol's encoding. They occupy `messages` sequence numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Batch<'a> {
    pub origin: Origin,
    pub messages: u32,
    pub subject: &'a [u8],
    /// Empty, unless the batch was rewritten without its removed messages. It then holds the original length of `data` as a
    /// varint.
    pub properties: &'a [u8],
    pub data: &'a [u8],
}

/// A pointer to a record already stored in the same Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reference {
    /// Log index of the entry that holds the record.
    pub index: u64,
    /// Ordinal of the record's command within that entry.
    pub ordinal: u32,
}

/// The stored form of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    Native(Native<'a>),
    Batch(Batch<'a>),
    Reference(Reference),
}

impl<'a> Record<'a> {
    /// Appends the encoded record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(VERSION);
        match self {
            Self::Native(native) => native.encode(out),
            Self::Batch(batch) => batch.encode(out),
            Self::Reference(reference) => {
                out.put_u8(REFERENCE_FORM);
                out.put_varint(reference.index);
                out.put_varint(u64::from(reference.ordinal));
            }
        }
    }

    /// Decodes a record that extends to the end of `bytes`.
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Result<Self, InvalidRecord> {
        let mut reader = Reader::new(bytes);
        let version = reader.u8()?;
        if version != VERSION {
            return Err(InvalidRecord::Version(version));
        }
        match reader.u8()? {
            NATIVE_FORM => Ok(Self::Native(Native {
                origin: Origin(reader.u8()?),
                subject: reader.bytes()?,
                headers: reader.bytes()?,
                properties: reader.bytes()?,
                payload: reader.rest(),
            })),
            BATCH_FORM => Ok(Self::Batch(Batch {
                origin: Origin(reader.u8()?),
                messages: to_u32(reader.varint()?)?,
                subject: reader.bytes()?,
                properties: reader.bytes()?,
                data: reader.rest(),
            })),
            REFERENCE_FORM => Ok(Self::Reference(Reference {
                index: reader.varint()?,
                ordinal: to_u32(reader.varint()?)?,
            })),
            form => Err(InvalidRecord::Form(form)),
        }
    }

    /// Number of sequence numbers that the record occupies.
    pub fn messages(&self) -> u32 {
        match self {
            Self::Batch(batch) => batch.messages.max(1),
            Self::Native(_) | Self::Reference(_) => 1,
        }
    }
}

impl Native<'_> {
    /// A value for [`properties`](Self::properties) that exempts the headers from the 64 KiB limit of streams.
    pub const LONG_HEADERS: &'static [u8] = &[1];

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(NATIVE_FORM);
        out.put_u8(self.origin.0);
        out.put_bytes(self.subject);
        out.put_bytes(self.headers);
        out.put_bytes(self.properties);
        out.extend_from_slice(self.payload);
    }
}

impl Batch<'_> {
    /// The length of `data` when the batch was first stored. Every replica uses it for accounting, even after a rewrite.
    pub fn original_bytes(&self) -> usize {
        Reader::new(self.properties)
            .varint()
            .map_or(self.data.len(), |bytes| bytes as usize)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(BATCH_FORM);
        out.put_u8(self.origin.0);
        out.put_varint(u64::from(self.messages));
        out.put_bytes(self.subject);
        out.put_bytes(self.properties);
        out.extend_from_slice(self.data);
    }
}

fn to_u32(value: u64) -> Result<u32, InvalidRecord> {
    u32::try_from(value).map_err(|_| InvalidRecord::Truncated(Truncated))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check_round_trip(record: Record<'_>) -> Result<(), TestCaseError> {
        let mut out = Vec::new();
        record.encode(&mut out);
        prop_assert_eq!(Record::decode(&out), Ok(record));
        for end in 0..2.min(out.len()) {
            prop_assert!(Record::decode(&out[..end]).is_err());
        }
        Ok(())
    }

    proptest! {
        #[test]
        fn native_round_trip(origin: u8, subject: Vec<u8>, headers: Vec<u8>, properties: Vec<u8>, payload: Vec<u8>) {
            check_round_trip(Record::Native(Native {
                origin: Origin(origin),
                subject: &subject,
                headers: &headers,
                properties: &properties,
                payload: &payload,
            }))?;
        }

        #[test]
        fn batch_round_trip(origin: u8, messages: u32, subject: Vec<u8>, properties: Vec<u8>, data: Vec<u8>) {
            check_round_trip(Record::Batch(Batch {
                origin: Origin(origin),
                messages,
                subject: &subject,
                properties: &properties,
                data: &data,
            }))?;
        }

        #[test]
        fn reference_round_trip(index: u64, ordinal: u32) {
            check_round_trip(Record::Reference(Reference { index, ordinal }))?;
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = Record::decode(&bytes);
        }
    }

    #[test]
    fn unknown_versions_and_forms_are_reported() {
        assert_eq!(Record::decode(&[9, 1]), Err(InvalidRecord::Version(9)));
        assert_eq!(Record::decode(&[1, 9]), Err(InvalidRecord::Form(9)));
    }
}
