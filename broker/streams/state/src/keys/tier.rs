//! The rows of a stream's tier: its state, its objects by last sequence, and its retired objects by time. Format 7.

use bytes::Bytes;
use mainstem_record::Writer;

use super::{InvalidRow, Kind, new_value, read_value, stream_prefix, with_number};
use crate::command::{ObjectName, RetiredObject, StreamId, TierObject};

const OBJECT: u8 = 0;
const RETIRED: u8 = 1;

/// A number of messages and their accounted size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub msgs: u64,
    pub bytes: u64,
}

/// The messages that are only in the bucket. They precede the stream's first local message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Remote {
    pub(crate) totals: Totals,
    pub(crate) first_seq: u64,
    /// The first and the last timestamp of the object that has the first message.
    pub(crate) first_ns: u64,
    pub(crate) first_object_last_ns: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TierRow {
    /// Counts the changes to the object rows, so that a move can tell whether its copy is current.
    pub(crate) version: u64,
    /// The number of rows of objects and retired objects.
    pub(crate) row_count: u64,
    /// The last sequence that objects cover, and the last message in them.
    pub(crate) uploaded_seq: u64,
    pub(crate) last_message_seq: u64,
    /// The last sequence that any upload has included, even an abandoned one.
    pub(crate) exported_seq: u64,
    /// The sum of all objects that were ever committed.
    pub(crate) uploaded: Totals,
    pub(crate) remote: Remote,
    /// The subject of all uploaded messages, if they share one.
    pub(crate) subject: Option<Bytes>,
    /// The upload that was announced, but neither committed nor retired.
    pub(crate) pending: Option<ObjectName>,
    /// Whether all objects are being retired, because tiering was turned off.
    pub(crate) is_discarded: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObjectRow {
    /// The sum of all earlier objects, so that counting a range of messages reads two rows.
    pub(crate) before: Totals,
    pub(crate) object: TierObject,
}

pub(crate) fn state_key(group: u32, stream: StreamId) -> Vec<u8> {
    stream_prefix(group, Kind::Tier, stream)
}

pub(crate) fn objects_prefix(group: u32, stream: StreamId) -> Vec<u8> {
    [&stream_prefix(group, Kind::TierObject, stream)[..], &[OBJECT]].concat()
}

pub(crate) fn object_key(group: u32, stream: StreamId, last_seq: u64) -> Vec<u8> {
    with_number(objects_prefix(group, stream), last_seq)
}

pub(crate) fn retired_prefix(group: u32, stream: StreamId) -> Vec<u8> {
    [&stream_prefix(group, Kind::TierObject, stream)[..], &[RETIRED]].concat()
}

pub(crate) fn retired_key(group: u32, stream: StreamId, object: &RetiredObject) -> Vec<u8> {
    with_number(
        with_number(retired_prefix(group, stream), object.retired_ns),
        object.name.nonce,
    )
}

pub(crate) fn encode_retired(object: &RetiredObject) -> Vec<u8> {
    let mut out = new_value();
    object.encode(&mut out);
    out
}

pub(crate) fn decode_retired(value: &[u8]) -> Result<RetiredObject, InvalidRow> {
    Ok(RetiredObject::decode(&mut read_value(value)?)?)
}

impl ObjectRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        out.put_varint(self.before.msgs);
        out.put_varint(self.before.bytes);
        self.object.encode(&mut out);
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let reader = &mut read_value(value)?;
        Ok(Self {
            before: Totals {
                msgs: reader.varint()?,
                bytes: reader.varint()?,
            },
            object: TierObject::decode(reader)?,
        })
    }
}

impl TierRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        for number in [
            self.version,
            self.row_count,
            self.uploaded_seq,
            self.last_message_seq,
            self.exported_seq,
            self.uploaded.msgs,
            self.uploaded.bytes,
            self.remote.totals.msgs,
            self.remote.totals.bytes,
            self.remote.first_seq,
            self.remote.first_ns,
            self.remote.first_object_last_ns,
        ] {
            out.put_varint(number);
        }
        out.put_bytes(self.subject.as_deref().unwrap_or_default());
        out.put_u8(self.pending.is_some().into());
        if let Some(name) = self.pending {
            name.encode(&mut out);
        }
        out.put_u8(self.is_discarded.into());
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let reader = &mut read_value(value)?;
        Ok(Self {
            version: reader.varint()?,
            row_count: reader.varint()?,
            uploaded_seq: reader.varint()?,
            last_message_seq: reader.varint()?,
            exported_seq: reader.varint()?,
            uploaded: Totals {
                msgs: reader.varint()?,
                bytes: reader.varint()?,
            },
            remote: Remote {
                totals: Totals {
                    msgs: reader.varint()?,
                    bytes: reader.varint()?,
                },
                first_seq: reader.varint()?,
                first_ns: reader.varint()?,
                first_object_last_ns: reader.varint()?,
            },
            subject: match reader.bytes()? {
                [] => None,
                subject => Some(Bytes::copy_from_slice(subject)),
            },
            pending: match reader.u8()? {
                0 => None,
                _ => Some(ObjectName::decode(reader)?),
            },
            is_discarded: reader.u8()? != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_round_trip(n: [u64; 15], subject in "[a-z]{0,3}", is_pending: bool, is_discarded: bool) {
            let name = ObjectName { tier: n[12], first_seq: n[13], nonce: n[14] };
            let uploaded = Totals { msgs: n[5], bytes: n[6] };
            let state = TierRow {
                version: n[0], row_count: n[1], uploaded_seq: n[2], last_message_seq: n[3], exported_seq: n[4], uploaded, is_discarded,
                remote: Remote { totals: Totals { msgs: n[7], bytes: n[8] }, first_seq: n[9], first_ns: n[10], first_object_last_ns: n[11] },
                subject: (!subject.is_empty()).then(|| subject.into()),
                pending: is_pending.then_some(name),
            };
            prop_assert_eq!(TierRow::decode(&state.encode()), Ok(state));
            let row = ObjectRow { before: uploaded, object: TierObject { name, ..TierObject::default() } };
            prop_assert_eq!(ObjectRow::decode(&row.encode()), Ok(row));
            let retired = RetiredObject { name, retired_ns: n[0] };
            prop_assert_eq!(decode_retired(&encode_retired(&retired)), Ok(retired));
        }
    }
}
