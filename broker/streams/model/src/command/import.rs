//! The command that stores a message with the sequence and timestamp that it has at its origin.

use mainstem_record::{Reader, Record, Writer};

use super::{Conditions, IMPORT, InvalidCommand, Storable, StreamId, put_header};

/// Stores a message of a mirror's origin or of another server. Sequences that it skips count as deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Import<'a> {
    /// If set, the stream must be a mirror, whose retention and limits may drop or refuse the message. Otherwise a migration
    /// must be filling the stream.
    pub is_mirror: bool,
    /// The stream must have reached this sequence, so that a refused message is never overtaken.
    pub previous: u64,
    pub seq: u64,
    pub timestamp_ns: u64,
    /// These are not checked as preconditions: the message ID is recorded for deduplication, the rollup is applied, and the link
    /// advances its source's forwarding mark.
    pub conditions: Conditions<'a>,
    /// The message. `None` only raises the stream's last sequence to `seq`.
    pub record: Option<Record<'a>>,
}

impl Storable for Import<'_> {
    fn encode_for(&self, stream: StreamId, out: &mut Vec<u8>) {
        put_header(out, IMPORT, stream);
        out.put_u8(self.is_mirror.into());
        out.put_varint(self.previous);
        out.put_varint(self.seq.wrapping_sub(self.previous));
        out.put_u64(self.timestamp_ns);
        self.conditions.encode(out);
        if let Some(record) = &self.record {
            record.encode(out);
        }
    }
}

impl<'a> Import<'a> {
    pub(super) fn decode(body: &'a [u8]) -> Result<(StreamId, Self), InvalidCommand> {
        let mut reader = Reader::new(body);
        let stream = StreamId(reader.varint()?);
        let is_mirror = reader.u8()? != 0;
        let previous = reader.varint()?;
        let import = Self {
            is_mirror,
            previous,
            seq: previous.wrapping_add(reader.varint()?),
            timestamp_ns: reader.u64()?,
            conditions: Conditions::decode(&mut reader)?,
            record: match reader.rest() {
                [] => None,
                record => Some(Record::decode(record)?),
            },
        };
        Ok((stream, import))
    }
}

#[cfg(test)]
mod tests {
    use mainstem_record::Native;
    use proptest::prelude::*;

    use super::*;
    use crate::command::Decoded;

    proptest! {
        #[test]
        fn round_trip(is_mirror: bool, previous: u64, seq: u64, timestamp_ns: u64, id: Vec<u8>, payload: Option<Vec<u8>>) {
            let record = payload.as_deref().map(|payload| Record::Native(Native { payload, ..Native::default() }));
            let conditions = Conditions { msg_id: &id, ..Conditions::default() };
            let import = Import { is_mirror, previous, seq, timestamp_ns, conditions, record };
            let mut bytes = Vec::new();
            import.encode_for(StreamId(7), &mut bytes);
            prop_assert_eq!(Decoded::decode(&bytes), Ok(Decoded::Import(StreamId(7), Box::new(import))));
        }
    }
}
