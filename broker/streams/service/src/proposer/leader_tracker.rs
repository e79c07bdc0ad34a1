//! Decides when an entry may be pipelined behind others, across leader changes.
//!
//! An entry rejected by the old leader, or by a new one that does not yet know it leads, can be resent only if no later entry
//! was stored. A new leader therefore gets its first entry only when none is in flight, and several at once only after it has
//! accepted one.

use super::route::Leader;

/// A leader and its term, as known to this node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LeaderTerm {
    pub(super) leader: Leader,
    pub(super) term: u64,
}

#[derive(Default)]
pub(super) struct LeaderTracker {
    /// The leader that entries are currently sent to.
    current: Option<LeaderTerm>,
    /// The current leader has accepted an entry.
    has_accepted: bool,
}

impl LeaderTracker {
    /// Whether an entry may be sent to this leader now. Switches to it if no entry is in flight.
    pub(super) fn may_send_to(&mut self, leader: LeaderTerm, has_in_flight: bool) -> bool {
        if has_in_flight {
            return self.has_accepted && self.current == Some(leader);
        }
        self.has_accepted &= self.current.replace(leader) == Some(leader);
        true
    }

    pub(super) fn on_completed(&mut self, was_accepted: bool) {
        self.has_accepted = was_accepted;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_pipelined_only_after_the_leader_accepts_one() {
        let mut tracker = LeaderTracker::default();
        for (leader, term) in [(Leader::Local, 1), (Leader::Remote(2), 2), (Leader::Remote(2), 4)] {
            let leader = LeaderTerm { leader, term };
            assert!(!tracker.may_send_to(leader, true));
            assert!(tracker.may_send_to(leader, false));
            assert!(!tracker.may_send_to(leader, true));
            tracker.on_completed(false);
            assert!(!tracker.may_send_to(leader, true));
            tracker.on_completed(true);
            assert!(tracker.may_send_to(leader, false));
            assert!(tracker.may_send_to(leader, true));
        }
    }
}
