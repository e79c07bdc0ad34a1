//! The row with a stream's state in a move between groups. A stream that has never moved has none.

use mainstem_record::Writer;

use super::{InvalidRow, Kind, of_stream, read_value, value};
use crate::command::StreamId;

/// The state of a group's copy of a stream. The numbers are move IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Passage {
    /// This group serves the stream.
    #[default]
    Here,
    /// The copy is still being received.
    Arriving(u64),
    /// The copy is complete, but is not served until the metadata group records the move.
    Arrived(u64),
    /// The stream is about to move out, and rejects changes until the move commits or aborts.
    Frozen(u64),
}

/// A stream's move state, and the ID of the move that brought it to this group (0: none).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PassageRow {
    pub(crate) passage: Passage,
    pub(crate) came_by: u64,
}

pub(crate) fn key(group: u32, stream: StreamId) -> Vec<u8> {
    of_stream(group, Kind::Passage, stream)
}

impl PassageRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = value();
        let (kind, number) = match self.passage {
            Passage::Here => (0, 0),
            Passage::Arriving(number) => (1, number),
            Passage::Arrived(number) => (2, number),
            Passage::Frozen(number) => (3, number),
        };
        out.put_u8(kind);
        out.put_varint(number);
        out.put_varint(self.came_by);
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let mut reader = read_value(value)?;
        let kind = reader.u8()?;
        let number = reader.varint()?;
        Ok(Self {
            passage: match kind {
                0 => Passage::Here,
                1 => Passage::Arriving(number),
                2 => Passage::Arrived(number),
                3 => Passage::Frozen(number),
                _ => return Err(InvalidRow::Value),
            },
            came_by: reader.varint()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(kind in 0..4, number: u64, came_by: u64) {
            let passage = match kind {
                0 => Passage::Here,
                1 => Passage::Arriving(number),
                2 => Passage::Arrived(number),
                _ => Passage::Frozen(number),
            };
            let row = PassageRow { passage, came_by };
            prop_assert_eq!(PassageRow::decode(&row.encode()), Ok(row));
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>) {
            let _ = PassageRow::decode(&bytes);
        }
    }
}
