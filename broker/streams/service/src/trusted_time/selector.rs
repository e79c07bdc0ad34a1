//! Decides which time to trust. The selector reads no clock: each clock is given as its offset from this node's monotonic clock.

use std::cmp::Reverse;

/// The largest change of the system clock that the trusted time follows at once. A larger change is a step.
pub(super) const STEP_NS: u64 = 500_000_000;
/// The largest difference at which two clocks still agree.
pub(crate) const MAX_SKEW_NS: u64 = 2_000_000_000;
/// How long a step must persist, and how long a node's clock counts as unconfirmed after a start.
pub(crate) const PERSIST_NS: u64 = 30_000_000_000;

/// A node's system clock, without a step that has not persisted yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Vote {
    pub(super) offset_ns: i64,
    pub(super) is_starting: bool,
}

impl Vote {
    fn agrees_with(self, offset_ns: i64) -> bool {
        self.offset_ns.abs_diff(offset_ns) <= MAX_SKEW_NS
    }

    /// The vote's weight. A clock that has run without a step counts more than one that was only read at a start.
    fn weight(self) -> u32 {
        if self.is_starting { 1 } else { 2 }
    }
}

/// A step of the system clock that has not persisted yet.
#[derive(Clone, Copy, Debug)]
struct PendingStep {
    /// The system clock's offset after the step.
    offset_ns: i64,
    /// The monotonic time at which the step was first seen.
    since_ns: u64,
}

/// Orders the candidates for the trusted time. The fields are compared in order, and the greatest rank wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The total weight of the votes that agree with the candidate.
    support: u32,
    /// The candidate's distance from the trusted time.
    distance_ns: Reverse<u64>,
}

#[derive(Debug)]
pub(super) struct ClockSelector {
    pub(super) trusted_ns: i64,
    pub(super) own: Vote,
    step: Option<PendingStep>,
    started_ns: u64,
}

impl ClockSelector {
    pub(super) fn new(steady_ns: u64, system_ns: i64) -> Self {
        Self {
            trusted_ns: system_ns,
            own: Vote {
                offset_ns: system_ns,
                is_starting: true,
            },
            step: None,
            started_ns: steady_ns,
        }
    }

    /// The time until a starting node's clock counts as confirmed without a peer.
    pub(super) fn start_remaining_ns(&self, steady_ns: u64) -> u64 {
        (self.started_ns + PERSIST_NS).saturating_sub(steady_ns)
    }

    /// Takes a reading of the system clock, and returns the size of its step since the last reading. With
    /// `is_ahead_of_store`, the clock was suspect from the start, so a step back need not persist.
    pub(super) fn observe(&mut self, steady_ns: u64, system_ns: i64, is_ahead_of_store: bool) -> Option<i64> {
        let previous_ns = self.step.map_or(self.own.offset_ns, |step| step.offset_ns);
        let step_ns = system_ns.saturating_sub(previous_ns);
        let has_stepped = step_ns.unsigned_abs() > STEP_NS;
        let since_ns = if let Some(pending) = self.step
            && !has_stepped
        {
            pending.since_ns
        } else {
            steady_ns
        };
        self.step = Some(PendingStep {
            offset_ns: system_ns,
            since_ns,
        });
        if system_ns.abs_diff(self.own.offset_ns) <= STEP_NS
            || steady_ns - since_ns >= PERSIST_NS
            || (is_ahead_of_store && system_ns < self.own.offset_ns)
        {
            self.own.offset_ns = system_ns;
            self.own.is_starting &= steady_ns - self.started_ns < PERSIST_NS;
            self.step = None;
        }
        has_stepped.then_some(step_ns)
    }

    /// Trusts the clock that most nodes agree with. In a tie, the clock closest to the trusted time wins. `peers` holds the
    /// votes of the peers that responded, and `members` is the size of the cluster.
    pub(super) fn decide(&mut self, peers: &[Vote], members: usize) {
        // A node that is cut off cannot tell whether its own clock went wrong.
        if 2 * (peers.len() + 1) <= members && !self.own.is_starting && !self.own.agrees_with(self.trusted_ns)
        {
            return;
        }
        let votes = || peers.iter().copied().chain([self.own]);
        let rank = |candidate: &Vote| {
            let agreeing = votes().filter(|vote| vote.agrees_with(candidate.offset_ns));
            Rank {
                support: agreeing.map(Vote::weight).sum(),
                distance_ns: Reverse(candidate.offset_ns.abs_diff(self.trusted_ns)),
            }
        };
        let winner = votes().max_by_key(rank).unwrap_or(self.own);
        if winner.agrees_with(self.own.offset_ns) {
            self.trusted_ns = self.own.offset_ns;
            let confirms = |peer: &Vote| !peer.is_starting && peer.agrees_with(self.trusted_ns);
            let is_confirmed = peers.iter().any(confirms);
            self.own.is_starting &= !is_confirmed;
        } else if winner.offset_ns.abs_diff(self.trusted_ns) > MAX_SKEW_NS / 2 {
            // The trusted time ignores a smaller difference from the winner, which may be only network delay.
            self.trusted_ns = winner.offset_ns;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const YEAR: i64 = 365 * 86_400 * SECOND as i64;

    fn vote(offset_ns: i64) -> Vote {
        Vote {
            offset_ns,
            is_starting: false,
        }
    }

    /// A selector whose clock has been right for a minute.
    fn running() -> ClockSelector {
        let mut selector = ClockSelector::new(0, 0);
        selector.observe(60 * SECOND, 0, false);
        selector
    }

    fn trusted(
        selector: &mut ClockSelector,
        at_s: u64,
        system_ns: i64,
        peers: &[Vote],
        members: usize,
    ) -> i64 {
        selector.observe(at_s * SECOND, system_ns, false);
        selector.decide(peers, members);
        selector.trusted_ns
    }

    #[test]
    fn step_is_accepted_only_once_it_has_persisted() {
        for step in [YEAR, -YEAR] {
            let mut selector = running();
            for (at_s, system_ns, expected) in [
                (100, step, 0),
                (129, step, 0),
                (130, 0, 0),
                (131, step, 0),
                (160, step, 0),
                (161, step, step),
                (162, 0, step),
                (192, 0, 0),
            ] {
                assert_eq!(
                    trusted(&mut selector, at_s, system_ns, &[], 1),
                    expected,
                    "{at_s}"
                );
            }
        }
    }

    #[test]
    fn each_step_is_reported_once_and_small_ones_are_followed() {
        let mut selector = running();
        let readings =
            [1000, YEAR, YEAR, 1000].map(|system_ns| selector.observe(100 * SECOND, system_ns, false));
        assert_eq!(readings, [None, Some(YEAR - 1000), None, Some(1000 - YEAR)]);
        assert_eq!(trusted(&mut selector, 101, 2000, &[], 1), 2000);
    }

    #[test]
    fn lasting_step_needs_a_majority() {
        for (peers, expected) in [
            (&[vote(0), vote(0)][..], 0),
            (&[vote(0)], 0),
            (&[], 0),
            (&[vote(0), vote(-YEAR)], 0),
            (&[vote(0), vote(YEAR)], YEAR),
        ] {
            let mut selector = running();
            trusted(&mut selector, 100, YEAR, peers, 3);
            assert_eq!(trusted(&mut selector, 200, YEAR, peers, 3), expected, "{peers:?}");
        }
    }

    #[test]
    fn starting_node_takes_the_time_of_a_running_peer() {
        let mut selector = ClockSelector::new(0, YEAR);
        assert_eq!(trusted(&mut selector, 0, YEAR, &[vote(0)], 3), 0);
        assert_eq!(trusted(&mut selector, 100, YEAR, &[vote(0)], 3), 0);
        assert_eq!(trusted(&mut selector, 101, YEAR, &[], 3), 0);
    }

    #[test]
    fn start_is_confirmed_by_a_running_peer_or_by_time() {
        let mut selector = ClockSelector::new(0, 0);
        let starting = selector.own;
        trusted(&mut selector, 29, 0, &[starting, starting], 3);
        assert!(selector.own.is_starting);
        trusted(&mut selector, 29, 0, &[starting, vote(0)], 3);
        assert!(!selector.own.is_starting && !running().own.is_starting);
    }

    #[test]
    fn clock_that_started_ahead_of_the_store_is_corrected_at_once() {
        let mut selector = ClockSelector::new(0, YEAR);
        selector.observe(SECOND, 0, true);
        selector.decide(&[], 1);
        assert_eq!(selector.trusted_ns, 0);
    }
}
