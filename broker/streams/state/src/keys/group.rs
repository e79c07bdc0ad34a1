//! The row with a group's own state: the timestamp of its last entry, and the rewinds of its time that can still be undone.

use mainstem_record::Writer;

use super::{InvalidRow, Kind, kind_prefix, new_value, read_value};

/// The entry at `index` set the group's time back from `from_ns` to `to_ns`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rewind {
    pub(crate) index: u64,
    pub(crate) from_ns: u64,
    pub(crate) to_ns: u64,
}

pub(crate) fn key(group: u32) -> Vec<u8> {
    kind_prefix(group, Kind::Group)
}

/// Rewinds exist only from format version 6.
pub(crate) fn encode(last_ns: u64, rewinds: &[Rewind]) -> Vec<u8> {
    let mut out = new_value();
    out.put_varint(last_ns);
    for rewind in rewinds {
        out.put_varint(rewind.index);
        out.put_varint(rewind.from_ns);
        out.put_varint(rewind.to_ns);
    }
    out
}

pub(crate) fn decode(value: &[u8]) -> Result<(u64, Vec<Rewind>), InvalidRow> {
    let mut reader = read_value(value)?;
    let last_ns = reader.varint()?;
    let mut rewinds = Vec::new();
    while !reader.is_empty() {
        rewinds.push(Rewind {
            index: reader.varint()?,
            from_ns: reader.varint()?,
            to_ns: reader.varint()?,
        });
    }
    Ok((last_ns, rewinds))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(last_ns: u64, rewinds: Vec<[u64; 3]>) {
            let rewinds: Vec<_> = rewinds.into_iter().map(|[index, from_ns, to_ns]| Rewind { index, from_ns, to_ns }).collect();
            prop_assert_eq!(decode(&encode(last_ns, &rewinds)), Ok((last_ns, rewinds)));
        }
    }
}
