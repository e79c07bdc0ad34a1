//! When an entry may follow others that are in flight.
//!
//! What the old leader turns away, or the new one before it knows that it leads, can be sent again only if nothing behind it was
//! stored. So a new leader gets an entry when all others have landed, and more than one when it has taken one.

use super::way::Leader;

/// Who leads, and in which term as far as this node knows.
type Lead = (Leader, u64);

#[derive(Default)]
pub(super) struct Leads {
    /// Where entries go now.
    now: Option<Lead>,
    /// It has taken one.
    is_proven: bool,
}

impl Leads {
    /// Whether an entry may leave for this leader.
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
