//! Decides when an entry may be pipelined behind others, across leader changes.
//!
//! An entry rejected by the old leader, or by a new one that does not yet know it leads, can be resent only if no later entry
//! was stored. A new leader therefore gets its first entry only when none is in flight, and several at once only after it has
//! accepted one.

use super::way::Leader;

/// A leader and its term, as known to this node.
type Lead = (Leader, u64);

#[derive(Default)]
pub(super) struct Leads {
    /// The leader that entries are currently sent to.
    now: Option<Lead>,
    /// The current leader has accepted an entry.
    is_proven: bool,
}

impl Leads {
    /// Whether an entry may be sent to this leader now. Switches to it if no entry is in flight.
    pub(super) fn turn_to(&mut self, lead: Lead, are_others_flying: bool) -> bool {
        if are_others_flying {
            return self.is_proven && self.now == Some(lead);
        }
        self.is_proven &= self.now.replace(lead) == Some(lead);
        true
    }

    pub(super) fn landed(&mut self, was_taken: bool) {
        self.is_proven = was_taken;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_follow_each_other_only_to_a_leader_that_has_taken_one() {
        let mut leads = Leads::default();
        for lead in [(Leader::Here, 1), (Leader::There(2), 2), (Leader::There(2), 4)] {
            assert!(!leads.turn_to(lead, true));
            assert!(leads.turn_to(lead, false));
            assert!(!leads.turn_to(lead, true));
            leads.landed(false);
            assert!(!leads.turn_to(lead, true));
            leads.landed(true);
            assert!(leads.turn_to(lead, false));
            assert!(leads.turn_to(lead, true));
        }
    }
}
