//! Records a leader's [doubt](Doubt) about the time in the entries that it stamps meanwhile, so that no crash can keep a message
//! and lose what is needed to correct its timestamp.

use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstem_record::EntryBuilder;

use super::route::LeaderRoute;
use crate::clock::Clock;
use crate::command::{Command, Doubt, TimeChange};
use crate::trusted_time::{self, PERSIST_NS};

/// A recorded doubt covers at most this much of the past and of the future.
const DOUBT_REACH_NS: u64 = 2 * PERSIST_NS;

/// The longest that entries wait for format 6, which takes one write unless the disk is full.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the time for an entry, and the [step](trusted_time::doubted_step) that puts it in doubt.
pub(super) fn read_clock(clock: &dyn Clock) -> (u64, Option<(u64, u64)>) {
    let wall_ns = clock.wall_ns();
    match trusted_time::doubted_step() {
        Some(step) => (wall_ns, Some(step)),
        // A step may have been accepted since the first reading.
        None => (clock.wall_ns(), None),
    }
}

/// Appends the doubt to an entry whose timestamp is `now_ns`. Requires format 6.
#[cold]
pub(super) fn record(route: &LeaderRoute, entry: &mut EntryBuilder, step: (u64, u64), now_ns: u64) {
    let state = route.state.load_full();
    let recorded = state.and_then(|state| state.machine.with(|view| view.doubt()));
    let doubt = renew(recorded, step, trusted_time::last_change().to_ns, now_ns);
    entry.push_with(|out| Command::SetTime(TimeChange::Doubt(Some(doubt))).encode(out));
}

/// Activates format 6 on a standalone node before it stores anything with a doubted or a shared timestamp. A cluster has the
/// format as soon as it can.
#[derive(Default)]
pub(super) struct ClockFormat {
    /// The count of changes of the trusted time, and whether it was in doubt, at the last check.
    checked: Option<(u64, bool)>,
    activation: Option<BoxFuture<'static, bool>>,
    has_warned: bool,
}

impl ClockFormat {
    /// Returns `Pending` during an activation.
    pub(super) fn poll(&mut self, route: &LeaderRoute, clock: &dyn Clock, cx: &mut Context<'_>) -> Poll<()> {
        if self.activation.is_none()
            && let Some(stepping) = route
                .stepping
                .load()
                .as_ref()
                .filter(|stepping| !stepping.is_active())
        {
            let (wall_ns, step) = read_clock(clock);
            let now = Some((trusted_time::change_count(), step.is_some()));
            let is_news = std::mem::replace(&mut self.checked, now) != now;
            if is_news && (step.is_some() || stepping.group_time_ns() > wall_ns) {
                self.activation = Some(Box::pin(stepping.activate(ACTIVATION_TIMEOUT)));
            }
        }
        if let Some(activation) = &mut self.activation {
            let is_active = std::task::ready!(activation.as_mut().poll(cx));
            self.activation = None;
            // After a failure, the next entry tries again.
            self.checked = self.checked.filter(|_| is_active);
            if !is_active && !std::mem::replace(&mut self.has_warned, true) {
                tracing::warn!(
                    "cannot activate format version 6, which protects timestamps from a wrong clock"
                );
            }
        }
        Poll::Ready(())
    }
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
