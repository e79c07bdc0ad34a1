//! A stream's leadership and leader epoch. The epoch rises with each new leader, even after a move to a group with lower terms.

use crate::config::Storage;
use crate::handle::StreamRef;
use crate::{Cluster, LeaderLocation, Leadership};

/// Low bits of the 31-bit epoch that hold the group's Raft term. The higher bits hold the ID of the stream's last move.
const TERM_BITS: u32 = 20;
const MAX_EPOCH: u64 = i32::MAX as u64;

impl Cluster<'_> {
    /// Returns the location of a stream's leader, and its epoch. The epoch is `None` if it is unknown here, and for memory
    /// streams, whose groups do not persist their terms.
    pub fn leader_and_epoch(self, stream: &StreamRef) -> (LeaderLocation, Option<u32>) {
        let record = self.streams.meta.with(|catalog| catalog.get(stream.id()));
        let record = record.filter(|record| record.config.storage == Storage::File);
        let known = record.and_then(|record| {
            let route = &self.streams.replicas.ingress(record.group)?.route;
            let leader = route.leader();
            Some((
                leader.into(),
                Some(epoch(record.moves.arrival_move_id, route.term_of(leader)?)),
            ))
        });
        known.unwrap_or_else(|| (self.leader_location(stream), None))
    }

    /// Returns the current leadership, or `None` unless this node leads the stream.
    pub fn leadership_of(self, stream: &StreamRef) -> Option<Leadership> {
        let replica = self.leading_replica(stream.group())?;
        let role = *replica.group.role().borrow();
        let group = replica.number();
        let term = role.term;
        role.leads.then_some(Leadership { group, term })
    }

    /// Signals that the set of streams which this node leads may have changed, by an election or a move.
    pub fn leadership_changes(self) -> tokio::sync::watch::Receiver<()> {
        self.streams.leadership_changed.subscribe()
    }
}

/// Combines a move number and a term. Both saturate, so the epoch never decreases.
fn epoch(moves: u64, term: u64) -> u32 {
    let term = term.min((1 << TERM_BITS) - 1);
    ((moves.min(MAX_EPOCH) << TERM_BITS) + term).min(MAX_EPOCH) as u32
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn number() -> impl Strategy<Value = u64> {
        prop_oneof![0..4_u64, 0..1_u64 << 22, any::<u64>()]
    }

    proptest! {
        #[test]
        fn epoch_never_decreases(a in (number(), number()), b in (number(), number())) {
            let earlier = a.min(b);
            let later = a.max(b);
            prop_assert!(epoch(earlier.0, earlier.1) <= epoch(later.0, later.1));
            prop_assert!(i32::try_from(epoch(later.0, later.1)).is_ok());
        }
    }

    #[test]
    fn epoch_after_a_move_exceeds_all_earlier_terms() {
        assert!(epoch(0, 7) < epoch(0, 8) && epoch(0, 100_000) < epoch(1, 1));
    }
}
