//! Records an [unconfirmed step](UnconfirmedStep) of the leader's clock in every log entry proposed while it is unconfirmed. A
//! message and the data needed to correct its timestamp are thus stored atomically.

use mainstem_record::EntryBuilder;

use super::route::LeaderRoute;
use crate::command::{Command, TimeChange, UnconfirmedStep};
use crate::trusted_time::{ForwardStep, PERSIST_NS, TrustedClock};

/// How far the timestamp range of a recorded clock step may extend into the past and into the future.
const STEP_REACH_NS: u64 = 2 * PERSIST_NS;

pub(super) struct ClockReading {
    /// The trusted wall time.
    pub(super) wall_ns: u64,
    /// A step of the system clock that `wall_ns` does not include yet.
    pub(super) unconfirmed_step: Option<ForwardStep>,
}

/// Reads the time for a new entry.
pub(super) fn read_clock(clock: &TrustedClock) -> ClockReading {
    let mut wall_ns = clock.wall_ns();
    let unconfirmed_step = clock.unconfirmed_step();
    if unconfirmed_step.is_none() {
        // Read the time again, because a clock step may have been accepted since the first reading.
        wall_ns = clock.wall_ns();
    }
    ClockReading {
        wall_ns,
        unconfirmed_step,
    }
}

/// Appends a command that records `step` to an entry whose timestamp is `now_ns`.
#[cold]
pub(super) fn record(
    clock: &TrustedClock,
    route: &LeaderRoute,
    entry: &mut EntryBuilder,
    step: ForwardStep,
    now_ns: u64,
) {
    let state = route.state.load_full();
    let recorded = state.and_then(|state| state.machine.with(|view| view.unconfirmed_step()));
    let renewed = renew(recorded, step, clock.last_change().to_ns, now_ns);
    entry.push_with(|out| Command::SetTime(TimeChange::UnconfirmedStep(Some(renewed))).encode(out));
}

/// Returns the clock step to record in a log entry at `now_ns`. The trusted clock has not jumped since `continuous_since_ns`.
fn renew(
    recorded: Option<UnconfirmedStep>,
    ForwardStep { since_ns, step_ns }: ForwardStep,
    continuous_since_ns: u64,
    now_ns: u64,
) -> UnconfirmedStep {
    // Keep the earlier start: this node may have noticed the clock step later than the previous leader.
    let first_ns = recorded
        .map_or(since_ns, |step| since_ns.min(step.late_ns.0))
        .max(continuous_since_ns)
        .max(now_ns.saturating_sub(STEP_REACH_NS));
    UnconfirmedStep {
        late_ns: (first_ns.min(now_ns), now_ns + STEP_REACH_NS),
        step_ns,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 100 * STEP_REACH_NS;

    #[test]
    fn unconfirmed_step_covers_its_entry_and_the_recent_ones_since_the_last_jump() {
        let earlier = UnconfirmedStep {
            late_ns: (NOW - 50, NOW),
            step_ns: 6,
        };
        for (recorded, since_ns, continuous_since_ns, first_ns) in [
            (None, NOW - 10, 0, NOW - 10),
            (None, NOW + 1, 0, NOW),
            (None, 1, 0, NOW - STEP_REACH_NS),
            (Some(earlier), NOW - 10, 0, NOW - 50),
            (Some(earlier), NOW - 10, NOW - 20, NOW - 20),
        ] {
            let expected = UnconfirmedStep {
                late_ns: (first_ns, NOW + STEP_REACH_NS),
                step_ns: 7,
            };
            let step = ForwardStep { since_ns, step_ns: 7 };
            assert_eq!(renew(recorded, step, continuous_since_ns, NOW), expected);
        }
    }
}
