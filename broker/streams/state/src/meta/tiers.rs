//! The directories in the bucket (*tiers*) that this cluster owns. It deletes objects only in these. Format 7.

use std::collections::BTreeMap;

use mainstem_record::{Reader, Writer};

use super::rows::InvalidMetadata;
use crate::command::StreamId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierOwner {
    Stream(StreamId),
    /// The stream was deleted. Applying has no clock, so the leader adds the time afterwards.
    Deleted {
        since_ns: Option<u64>,
    },
    /// The ID is not that of a directory, but of the object by which a node recognizes the cluster's bucket.
    Marker,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierChange {
    /// Gives a stream a tier, unless it has one.
    Add { stream: StreamId, tier: u64 },
    /// Records the marker object, unless there is one.
    Mark { marker: u64 },
    /// Dates the tiers of deleted streams that have no time yet.
    Date { now_ns: u64 },
    /// Forgets a tier whose objects have been deleted.
    Remove { tier: u64 },
    /// Forgets all tiers, because another copy of the cluster may use their objects.
    Disown,
}

#[derive(Default)]
pub struct Tiers {
    owners: BTreeMap<u64, TierOwner>,
    by_stream: BTreeMap<StreamId, u64>,
    /// The time of deletion, if it is known, of each tier whose stream was deleted.
    deleted: BTreeMap<u64, Option<u64>>,
    marker: Option<u64>,
}

impl Tiers {
    pub fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }

    pub fn marker(&self) -> Option<u64> {
        self.marker
    }

    pub fn of_stream(&self, stream: StreamId) -> Option<u64> {
        self.by_stream.get(&stream).copied()
    }

    pub fn owner(&self, tier: u64) -> Option<TierOwner> {
        self.owners.get(&tier).copied()
    }

    /// The tiers of deleted streams, each with the time of the deletion if it is known.
    pub fn deleted(&self) -> Vec<(u64, Option<u64>)> {
        self.deleted.clone().into_iter().collect()
    }

    pub(super) fn set(&mut self, tier: u64, owner: TierOwner) {
        self.owners.insert(tier, owner);
        match owner {
            TierOwner::Stream(stream) => {
                self.by_stream.insert(stream, tier);
            }
            TierOwner::Marker => self.marker = Some(tier),
            TierOwner::Deleted { since_ns } => {
                self.deleted.insert(tier, since_ns);
            }
        }
    }

    /// Marks the tier of a deleted stream, and returns it. A restore may reuse the stream's ID, but never its tier.
    pub(super) fn on_stream_deleted(&mut self, stream: StreamId) -> Option<u64> {
        let tier = self.by_stream.remove(&stream)?;
        self.set(tier, TierOwner::Deleted { since_ns: None });
        Some(tier)
    }

    /// Returns the tiers that changed.
    pub(super) fn apply(&mut self, change: TierChange) -> Vec<u64> {
        match change {
            TierChange::Add { stream, tier }
                if self.of_stream(stream).is_none() && self.owner(tier).is_none() =>
            {
                self.set(tier, TierOwner::Stream(stream));
                vec![tier]
            }
            TierChange::Mark { marker } if self.marker.is_none() && self.owner(marker).is_none() => {
                self.set(marker, TierOwner::Marker);
                vec![marker]
            }
            TierChange::Date { now_ns } => {
                let undated = self
                    .deleted()
                    .into_iter()
                    .filter(|(_, since_ns)| since_ns.is_none());
                let undated: Vec<u64> = undated.map(|(tier, _)| tier).collect();
                for &tier in &undated {
                    self.set(
                        tier,
                        TierOwner::Deleted {
                            since_ns: Some(now_ns),
                        },
                    );
                }
                undated
            }
            TierChange::Remove { tier } if matches!(self.owner(tier), Some(TierOwner::Deleted { .. })) => {
                self.owners.remove(&tier);
                self.deleted.remove(&tier);
                vec![tier]
            }
            TierChange::Disown => std::mem::take(self).owners.into_keys().collect(),
            TierChange::Add { .. } | TierChange::Mark { .. } | TierChange::Remove { .. } => Vec::new(),
        }
    }
}

impl TierOwner {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let (kind, number) = match self {
            Self::Stream(stream) => (0, stream.0),
            Self::Deleted { since_ns: None } => (1, 0),
            Self::Deleted {
                since_ns: Some(since_ns),
            } => (2, since_ns),
            Self::Marker => (3, 0),
        };
        out.put_u8(kind);
        out.put_varint(number);
    }

    pub(super) fn decode(bytes: &mut Reader<'_>) -> Result<Self, InvalidMetadata> {
        match (bytes.u8()?, bytes.varint()?) {
            (0, stream) => Ok(Self::Stream(StreamId(stream))),
            (1, _) => Ok(Self::Deleted { since_ns: None }),
            (2, since_ns) => Ok(Self::Deleted {
                since_ns: Some(since_ns),
            }),
            (3, _) => Ok(Self::Marker),
            (other, _) => Err(InvalidMetadata::Kind(other)),
        }
    }
}

impl TierChange {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Add { stream, tier } => {
                out.put_u8(0);
                out.put_varint(stream.0);
                out.put_u64(tier);
            }
            Self::Date { now_ns } => {
                out.put_u8(1);
                out.put_varint(now_ns);
            }
            Self::Remove { tier } => {
                out.put_u8(2);
                out.put_u64(tier);
            }
            Self::Disown => out.put_u8(3),
            Self::Mark { marker } => {
                out.put_u8(4);
                out.put_u64(marker);
            }
        }
    }

    pub(super) fn decode(bytes: &mut Reader<'_>) -> Result<Self, InvalidMetadata> {
        match bytes.u8()? {
            0 => Ok(Self::Add {
                stream: StreamId(bytes.varint()?),
                tier: bytes.u64()?,
            }),
            1 => Ok(Self::Date {
                now_ns: bytes.varint()?,
            }),
            2 => Ok(Self::Remove { tier: bytes.u64()? }),
            3 => Ok(Self::Disown),
            4 => Ok(Self::Mark { marker: bytes.u64()? }),
            other => Err(InvalidMetadata::Kind(other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn changes_and_owners_round_trip(tier: u64, number: u64, since_ns: Option<u64>) {
            let stream = StreamId(number);
            for change in [TierChange::Add { stream, tier }, TierChange::Date { now_ns: number }, TierChange::Remove { tier }, TierChange::Disown, TierChange::Mark { marker: tier }] {
                let mut out = Vec::new();
                change.encode(&mut out);
                prop_assert_eq!(TierChange::decode(&mut Reader::new(&out)).unwrap(), change);
            }
            for owner in [TierOwner::Stream(stream), TierOwner::Deleted { since_ns }, TierOwner::Marker] {
                let mut out = Vec::new();
                owner.encode(&mut out);
                prop_assert_eq!(TierOwner::decode(&mut Reader::new(&out)).unwrap(), owner);
            }
        }
    }

    #[test]
    fn a_restored_stream_does_not_inherit_the_tier_of_a_deleted_one() {
        let stream = StreamId(1);
        let mut tiers = Tiers::default();
        tiers.apply(TierChange::Add { stream, tier: 7 });
        assert!(tiers.apply(TierChange::Add { stream, tier: 8 }).is_empty());
        assert!(tiers.apply(TierChange::Remove { tier: 7 }).is_empty());
        tiers.on_stream_deleted(stream);
        tiers.apply(TierChange::Mark { marker: 1 });
        assert!(tiers.apply(TierChange::Mark { marker: 2 }).is_empty());
        tiers.apply(TierChange::Add { stream, tier: 8 });
        tiers.apply(TierChange::Date { now_ns: 5 });
        tiers.apply(TierChange::Date { now_ns: 6 });
        assert_eq!(
            (tiers.of_stream(stream), tiers.deleted()),
            (Some(8), vec![(7, Some(5))])
        );
    }
}
