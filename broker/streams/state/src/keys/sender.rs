//! The row with the receipts of one node's proposals. Format 7.

use std::collections::BTreeMap;

use mainstem_record::Writer;

use super::{InvalidRow, Kind, kind_prefix, new_value, read_value, with_number};

/// One incarnation of a node's proposer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) incarnation: u64,
    /// The highest proposal number that was applied, skipped or fenced.
    pub(crate) last_number: u64,
    /// The receipts of the proposals that the sender may still wait for, by number.
    pub(crate) receipts: BTreeMap<u64, Vec<u8>>,
}

pub(crate) fn key(group: u32, node: u64) -> Vec<u8> {
    with_number(kind_prefix(group, Kind::Sender), node)
}

pub(crate) fn encode(senders: &[Sender]) -> Vec<u8> {
    let mut out = new_value();
    for sender in senders {
        out.put_varint(sender.incarnation);
        out.put_varint(sender.last_number);
        out.put_varint(sender.receipts.len() as u64);
        for (number, receipt) in &sender.receipts {
            out.put_varint(*number);
            out.put_bytes(receipt);
        }
    }
    out
}

pub(crate) fn decode(value: &[u8]) -> Result<Vec<Sender>, InvalidRow> {
    let mut reader = read_value(value)?;
    let mut senders = Vec::new();
    while !reader.is_empty() {
        let mut sender = Sender {
            incarnation: reader.varint()?,
            last_number: reader.varint()?,
            receipts: BTreeMap::new(),
        };
        for _ in 0..reader.varint()? {
            sender.receipts.insert(reader.varint()?, reader.bytes()?.into());
        }
        senders.push(sender);
    }
    Ok(senders)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(senders in vec((any::<[u64; 2]>(), btree_map(any::<u64>(), any::<Vec<u8>>(), 0..4)), 0..4)) {
            let senders: Vec<_> = senders.into_iter().map(|([incarnation, last_number], receipts)| Sender { incarnation, last_number, receipts }).collect();
            prop_assert_eq!(decode(&encode(&senders)), Ok(senders));
        }
    }
}
