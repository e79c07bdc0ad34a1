//! The row with a group's own state: the timestamp of its last entry, the rewinds of its time that can still be undone, and its
//! leader's unconfirmed clock step.

use mainstem_record::Writer;

use super::{InvalidRow, Kind, kind_prefix, new_value, read_value};
use crate::command::UnconfirmedStep;

/// Takes the place of a rewind's log index, which is never 0.
const UNCONFIRMED_STEP_TAG: u64 = 0;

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

/// Rewinds and unconfirmed steps exist only from format version 6.
pub(crate) fn encode(last_ns: u64, rewinds: &[Rewind], unconfirmed_step: Option<UnconfirmedStep>) -> Vec<u8> {
    let mut out = new_value();
    out.put_varint(last_ns);
    for rewind in rewinds {
        out.put_varint(rewind.index);
        out.put_varint(rewind.from_ns);
        out.put_varint(rewind.to_ns);
    }
    if let Some(step) = unconfirmed_step {
        out.put_varint(UNCONFIRMED_STEP_TAG);
        out.put_varint(step.late_ns.0);
        out.put_varint(step.late_ns.1);
        out.put_varint(step.step_ns);
    }
    out
}

pub(crate) fn decode(value: &[u8]) -> Result<(u64, Vec<Rewind>, Option<UnconfirmedStep>), InvalidRow> {
    let mut reader = read_value(value)?;
    let last_ns = reader.varint()?;
    let mut rewinds = Vec::new();
    let mut unconfirmed_step = None;
    while !reader.is_empty() {
        match reader.varint()? {
            UNCONFIRMED_STEP_TAG => {
                unconfirmed_step = Some(UnconfirmedStep {
                    late_ns: (reader.varint()?, reader.varint()?),
                    step_ns: reader.varint()?,
                });
            }
            index => rewinds.push(Rewind {
                index,
                from_ns: reader.varint()?,
                to_ns: reader.varint()?,
            }),
        }
    }
    Ok((last_ns, rewinds, unconfirmed_step))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(last_ns: u64, rewinds: Vec<[u64; 3]>, unconfirmed_step: Option<((u64, u64), u64)>) {
            let rewinds: Vec<_> = rewinds.into_iter().map(|[index, from_ns, to_ns]| Rewind { index: index.max(1), from_ns, to_ns }).collect();
            let unconfirmed_step = unconfirmed_step.map(|(late_ns, step_ns)| UnconfirmedStep { late_ns, step_ns });
            prop_assert_eq!(decode(&encode(last_ns, &rewinds, unconfirmed_step)), Ok((last_ns, rewinds, unconfirmed_step)));
        }
    }
}
