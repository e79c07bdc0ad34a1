//! Where a stream is on its way between groups. Streams that were created in their group and never left it have no such row.

use mainstem_record::Writer;

use super::{InvalidRow, Kind, of_stream, read_value, value};
use crate::command::StreamId;

/// Whether a group has a stream, or is about to. The numbers are those of moves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Passage {
    /// It is here.
    #[default]
    Here,
    /// It comes, and is not whole yet.
    Arriving(u64),
    /// It is whole, and not here before the names say so.
    Arrived(u64),
    /// It is about to leave, and rests until that is decided.
    Frozen(u64),
}

/// A stream's passage, and the move that brought it here; 0: none.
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
