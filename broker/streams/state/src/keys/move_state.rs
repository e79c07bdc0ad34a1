//! The row with a stream's state in a move between groups. A stream that has never moved has none.

use mainstem_record::Writer;

use super::{InvalidRow, Kind, new_value, read_value, stream_prefix};
use crate::command::StreamId;

/// The state of a group's copy of a stream. The numbers are move IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MoveState {
    /// This group serves the stream.
    #[default]
    Resident,
    /// The copy is still being received.
    Arriving(u64),
    /// The copy is complete, but is not served until the metadata group records the move.
    Arrived(u64),
    /// The stream is about to move out, and rejects changes until the move commits or aborts.
    Frozen(u64),
}

/// A stream's move state, and the ID of the move that brought it to this group (0: none).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MoveStateRow {
    pub(crate) state: MoveState,
    pub(crate) arrival_move_id: u64,
}

pub(crate) fn key(group: u32, stream: StreamId) -> Vec<u8> {
    stream_prefix(group, Kind::MoveState, stream)
}

impl MoveStateRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        let (kind, move_id) = match self.state {
            MoveState::Resident => (0, 0),
            MoveState::Arriving(move_id) => (1, move_id),
            MoveState::Arrived(move_id) => (2, move_id),
            MoveState::Frozen(move_id) => (3, move_id),
        };
        out.put_u8(kind);
        out.put_varint(move_id);
        out.put_varint(self.arrival_move_id);
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let mut reader = read_value(value)?;
        let kind = reader.u8()?;
        let move_id = reader.varint()?;
        Ok(Self {
            state: match kind {
                0 => MoveState::Resident,
                1 => MoveState::Arriving(move_id),
                2 => MoveState::Arrived(move_id),
                3 => MoveState::Frozen(move_id),
                _ => return Err(InvalidRow::Value),
            },
            arrival_move_id: reader.varint()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(kind in 0..4, move_id: u64, arrival_move_id: u64) {
            let passage = match kind {
                0 => MoveState::Resident,
                1 => MoveState::Arriving(move_id),
                2 => MoveState::Arrived(move_id),
                _ => MoveState::Frozen(move_id),
            };
            let row = MoveStateRow { state: passage, arrival_move_id };
            prop_assert_eq!(MoveStateRow::decode(&row.encode()), Ok(row));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = MoveStateRow::decode(&bytes);
        }
    }
}
