//! The command that numbers a node's proposals, so that one with an unknown outcome can be sent again safely. Format 7.

use mainstem_record::{Reader, Writer};

use super::{InvalidCommand, PROPOSAL_TAG};

/// Identifies a proposal within its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposalId {
    pub node: u64,
    /// A random number that distinguishes the node's restarts.
    pub incarnation: u64,
    /// Increases within an incarnation, and starts above 0.
    pub number: u64,
}

/// Makes the group keep a *receipt* with the outcomes of a proposal, or asks for that receipt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposalTag {
    pub id: ProposalId,
    /// The sender needs no receipt up to this number.
    pub completed: u64,
    pub kind: TagKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TagKind {
    /// Precedes `count` forwarded commands. They are skipped, and the header is refused, if the proposal is fenced or out of order.
    Header {
        count: u32,
        /// The proposal that must have been applied before this one, or 0.
        predecessor: u64,
        /// The publishes that the leader has removed from the proposal, encoded for the sender.
        refusals: Box<[u8]>,
    },
    /// Follows the commands of an entry that has the leader's own publishes. Raft keeps those in order, and ahead of their fence.
    Trailer,
    /// Returns the proposal's [receipt](super::Outcome::Receipt). Without one it is refused, and the proposal is never applied.
    Fence,
}

impl ProposalTag {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(48);
        out.put_u8(PROPOSAL_TAG);
        for number in [self.id.node, self.id.incarnation, self.id.number, self.completed] {
            out.put_varint(number);
        }
        match &self.kind {
            TagKind::Header {
                count,
                predecessor,
                refusals,
            } => {
                out.put_u8(0);
                out.put_varint(u64::from(*count));
                out.put_varint(*predecessor);
                out.put_bytes(refusals);
            }
            TagKind::Trailer => out.put_u8(1),
            TagKind::Fence => out.put_u8(2),
        }
        out
    }

    pub(super) fn decode(body: &[u8]) -> Result<Self, InvalidCommand> {
        let mut reader = Reader::new(body);
        Ok(Self {
            id: ProposalId {
                node: reader.varint()?,
                incarnation: reader.varint()?,
                number: reader.varint()?,
            },
            completed: reader.varint()?,
            kind: match reader.u8()? {
                0 => TagKind::Header {
                    count: reader.varint()?.try_into().map_err(|_| InvalidCommand::Value)?,
                    predecessor: reader.varint()?,
                    refusals: reader.bytes()?.into(),
                },
                1 => TagKind::Trailer,
                2 => TagKind::Fence,
                _ => return Err(InvalidCommand::Value),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::Decoded;

    proptest! {
        #[test]
        fn round_trips(numbers: [u64; 5], count: u32, refusals: Vec<u8>) {
            let [node, incarnation, number, completed, predecessor] = numbers;
            for kind in [TagKind::Header { count, predecessor, refusals: refusals.into() }, TagKind::Trailer, TagKind::Fence] {
                let tag = ProposalTag { id: ProposalId { node, incarnation, number }, completed, kind };
                let bytes = tag.encode();
                prop_assert_eq!(Decoded::decode(&bytes), Ok(Decoded::Tag(Box::new(tag))));
            }
        }
    }
}
