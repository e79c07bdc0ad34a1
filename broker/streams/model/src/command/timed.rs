//! The command that the leader proposes when a message's deadline (its TTL or its schedule) is reached. Requires format version
//! 5.

use mainstem_record::{Reader, Record, Writer};

use super::{InvalidCommand, Storable, StreamId, TIMED, put_header};

/// Expires, fires or indexes the message at sequence `seq`. Proposing it again has no further effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timed<'a> {
    pub seq: u64,
    pub action: TimedAction,
    pub record: Option<Record<'a>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimedAction {
    /// Removes the message. If its subject is then empty, stores the record as a delete marker.
    Expire,
    /// If the schedule is still due at `due_ns`, stores the record. The schedule moves to `next_ns`, or is removed if that is 0.
    Fire {
        due_ns: u64,
        next_ns: u64,
        rolls_up: bool,
    },
    /// Adds to the deadline index a batch of the messages that were stored before deadlines were enabled, starting at `seq`.
    Index,
}

impl Storable for Timed<'_> {
    fn encode_for(&self, stream: StreamId, out: &mut Vec<u8>) {
        self.encode(stream, out);
    }
}

impl<'a> Timed<'a> {
    pub fn encode(&self, stream: StreamId, out: &mut Vec<u8>) {
        put_header(out, TIMED, stream);
        out.put_varint(self.seq);
        match self.action {
            TimedAction::Expire => out.put_u8(0),
            TimedAction::Fire {
                due_ns,
                next_ns,
                rolls_up,
            } => {
                out.put_u8(1);
                out.put_varint(due_ns);
                out.put_varint(next_ns);
                out.put_u8(rolls_up.into());
            }
            TimedAction::Index => out.put_u8(2),
        }
        if let Some(record) = &self.record {
            record.encode(out);
        }
    }

    pub(super) fn decode(body: &'a [u8]) -> Result<(StreamId, Self), InvalidCommand> {
        let mut reader = Reader::new(body);
        let stream = StreamId(reader.varint()?);
        let seq = reader.varint()?;
        let action = match reader.u8()? {
            0 => TimedAction::Expire,
            1 => TimedAction::Fire {
                due_ns: reader.varint()?,
                next_ns: reader.varint()?,
                rolls_up: reader.u8()? != 0,
            },
            2 => TimedAction::Index,
            _ => return Err(InvalidCommand::Value),
        };
        let record = Some(reader.rest())
            .filter(|rest| !rest.is_empty())
            .map(Record::decode)
            .transpose()?;
        Ok((stream, Self { seq, action, record }))
    }
}

#[cfg(test)]
mod tests {
    use mainstem_record::Native;

    use super::*;

    proptest::proptest! {
        #[test]
        fn commands_round_trip(seq: u64, due_ns: u64, next_ns: u64, rolls_up: bool, payload: Option<Vec<u8>>) {
            let record = payload.as_deref().map(|payload| Record::Native(Native { payload, ..Native::default() }));
            for action in [TimedAction::Expire, TimedAction::Fire { due_ns, next_ns, rolls_up }, TimedAction::Index] {
                let timed = Timed { seq, action, record };
                let mut bytes = Vec::new();
                timed.encode(StreamId(7), &mut bytes);
                assert_eq!(Timed::decode(&bytes[1..]), Ok((StreamId(7), timed)));
            }
        }
    }
}
