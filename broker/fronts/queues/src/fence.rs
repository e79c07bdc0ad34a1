//! Fences off deliveries from a former leader, which may arrive after the new leader has redelivered the message and the client
//! has settled it.

use std::time::{Duration, Instant};

use mainstem_streams::{Leadership, TrustedClock};

/// How long deliveries from an earlier term are rejected: longer than any message is in flight between nodes. The fence must
/// expire because terms restart when an in-memory group loses its state.
const FENCE_DURATION: Duration = Duration::from_secs(60);
const CLOCK_SKEW: Duration = Duration::from_secs(1);

/// The latest leadership that a reader received a delivery from, and when it was first seen.
#[derive(Debug, Default)]
pub(crate) struct Fence(Option<(Leadership, Instant)>);

impl Fence {
    /// Lifts the fence if the Raft group has restarted its terms. A former leader cannot have a message that was published after
    /// its successor appeared, so a lower term that delivers such a message proves a restart.
    pub(crate) fn detect_restart(&mut self, lead: Leadership, timestamp_ns: u64, clock: &TrustedClock) {
        let age = || Duration::from_nanos(clock.wall_ns().saturating_sub(timestamp_ns));
        self.0
            .take_if(|(latest, since)| lead.term < latest.term && age() + CLOCK_SKEW < since.elapsed());
    }

    /// Whether to pass a delivery to the client. One from a former leader is rejected, because it may already be settled.
    pub(crate) fn admits(&mut self, lead: Leadership, now: impl FnOnce() -> Instant) -> bool {
        let is_unknown = lead == Leadership::default();
        if is_unknown || self.0.is_some_and(|(latest, _)| latest == lead) {
            return true;
        }
        let now = now();
        let is_late = self.0.is_some_and(|(latest, since)| {
            lead.group == latest.group && lead.term < latest.term && now < since + FENCE_DURATION
        });
        if !is_late {
            self.0 = Some((lead, now));
        }
        !is_late
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_message_of_a_lower_term_lifts_the_fence() {
        let mut fence = Fence::default();
        let lead = |term| Leadership { group: 16, term };
        assert!(fence.admits(lead(5), || Instant::now() - 5 * CLOCK_SKEW));
        for (timestamp_ns, is_admitted) in [(0, false), (u64::MAX, true)] {
            fence.detect_restart(lead(1), timestamp_ns, &TrustedClock::system());
            assert_eq!(fence.admits(lead(1), Instant::now), is_admitted);
        }
    }

    #[test]
    fn earlier_leader_of_the_same_group_is_fenced_temporarily() {
        let mut fence = Fence::default();
        let begin = Instant::now();
        let mut admits = |group, term, after| fence.admits(Leadership { group, term }, || begin + after);
        assert!(admits(16, 4, Duration::ZERO) && admits(16, 5, Duration::ZERO));
        assert!(admits(0, 0, Duration::ZERO), "the leadership is unknown");
        assert!(!admits(16, 4, FENCE_DURATION / 2) && admits(16, 5, FENCE_DURATION / 2));
        assert!(admits(16, 2, FENCE_DURATION), "the group has begun anew");
        assert!(admits(17, 1, FENCE_DURATION), "the queue has moved");
    }
}
