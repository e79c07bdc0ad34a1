//! Records a leader's [doubt](Doubt) about the time in the entries that it stamps meanwhile, so that no crash can keep a message
//! and lose what is needed to correct its timestamp.

use mainstem_record::EntryBuilder;

use super::route::LeaderRoute;
use crate::clock::Clock;
use crate::command::{Command, Doubt, TimeChange};
use crate::trusted_time::{self, PERSIST_NS};

/// A recorded doubt covers at most this much of the past and of the future.
const DOUBT_REACH_NS: u64 = 2 * PERSIST_NS;

/// Returns the time for an entry, and the [step](trusted_time::doubted_step) that puts it in doubt.
pub(super) fn read_clock(clock: &dyn Clock) -> (u64, Option<(u64, u64)>) {
    let wall_ns = clock.wall_ns();
    match trusted_time::doubted_step() {
        Some(step) => (wall_ns, Some(step)),
        // A step may have been accepted since the first reading.
        None => (clock.wall_ns(), None),
    }
}

/// Appends the doubt to an entry whose timestamp is `now_ns`.
#[cold]
pub(super) fn record(route: &LeaderRoute, entry: &mut EntryBuilder, step: (u64, u64), now_ns: u64) {
    let state = route.state.load_full();
    let recorded = state.and_then(|state| state.machine.with(|view| view.doubt()));
    let doubt = renew(recorded, step, trusted_time::last_change().to_ns, now_ns);
    entry.push_with(|out| Command::SetTime(TimeChange::Doubt(Some(doubt))).encode(out));
}

/// The doubt for an entry at `now_ns`. The trusted time has run without a jump from `continuous_since_ns`.
fn renew(
    recorded: Option<Doubt>,
    (since_ns, step_ns): (u64, u64),
    continuous_since_ns: u64,
    now_ns: u64,
) -> Doubt {
    // This node may have noticed the step later than its predecessor.
    let first_ns = recorded
        .map_or(since_ns, |doubt| since_ns.min(doubt.late_ns.0))
        .max(continuous_since_ns)
        .max(now_ns.saturating_sub(DOUBT_REACH_NS));
    Doubt {
        late_ns: (first_ns.min(now_ns), now_ns + DOUBT_REACH_NS),
        step_ns,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 100 * DOUBT_REACH_NS;

    #[test]
    fn doubt_covers_its_entry_and_the_recent_ones_since_the_last_jump() {
        let earlier = Doubt {
            late_ns: (NOW - 50, NOW),
            step_ns: 6,
        };
        for (recorded, since_ns, continuous_since_ns, first_ns) in [
            (None, NOW - 10, 0, NOW - 10),
            (None, NOW + 1, 0, NOW),
            (None, 1, 0, NOW - DOUBT_REACH_NS),
            (Some(earlier), NOW - 10, 0, NOW - 50),
            (Some(earlier), NOW - 10, NOW - 20, NOW - 20),
        ] {
            let expected = Doubt {
                late_ns: (first_ns, NOW + DOUBT_REACH_NS),
                step_ns: 7,
            };
            assert_eq!(renew(recorded, (since_ns, 7), continuous_since_ns, NOW), expected);
        }
    }
}
