//! Keeps a Raft group's replicated time in line with the node's trusted wall clock, and restarts the timers when either jumps.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{ConsumerEngine, Timer};
use crate::clock::Sleep;
use crate::command::{Command, TimeChange, UnconfirmedStep};
use crate::error::Error;
use crate::machine::MAX_LEAD_NS;
use crate::timed::SECOND_NS;
use crate::trusted_time::{Change, LateRange, MAX_SKEW_NS, TrustedClock};

/// How far a stream's last timestamp may be ahead of the clock before the timestamps are rewound. The margin allows for stream
/// migration, which accepts timestamps that are up to one minute ahead.
const MAX_STREAM_LEAD_NS: u64 = 120 * SECOND_NS;
/// Maximum time that deliveries pause while a correction of the group's time commits.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// An empty timestamp range, for an `Advance` that moves the group's time forward without changing any message's timestamp.
const NOTHING_LATE: (u64, u64) = (u64::MAX, u64::MAX);

/// Suspends message expiry while a clock correction that moves timestamps forward is outstanding.
#[derive(Default)]
pub(crate) struct ExpiryGate {
    /// The trusted clock's change count for which expiry is allowed, so that a further clock jump suspends expiry. `None` while a
    /// timestamp correction is outstanding.
    open_at: Option<u64>,
}

impl ExpiryGate {
    /// Whether a wall-clock time that was read before this call may be used to expire messages. The engine restarts its timers
    /// when expiry is allowed again.
    pub(super) fn is_open(&self, clock: &TrustedClock) -> bool {
        self.open_at == Some(clock.change_count())
    }
}

enum State {
    Idle,
    /// A change of the group's replicated time has been proposed. If `blocks` is set, deliveries pause until the change
    /// completes.
    Changing {
        change: TimeChange,
        outcome: BoxFuture<'static, Result<(), Error>>,
        blocks: bool,
    },
    Retrying(BoxFuture<'static, ()>),
}

/// A snapshot of the node's wall clock and of the Raft group's replicated time.
#[derive(Clone, Copy, Default)]
struct Reading {
    wall_ns: u64,
    /// Whether the system clock has made a step that is not accepted yet. See [`TrustedClock::unconfirmed_step`].
    is_unconfirmed: bool,
    group_ns: u64,
    recorded: Option<UnconfirmedStep>,
    ends_rewind: bool,
    tick_ns: Option<u64>,
}

pub(super) struct GroupTime {
    state: State,
    /// The number of trusted clock changes handled so far; `None` before the first check.
    change_count: Option<u64>,
    /// The wall time of the trusted clock's last jump or restart.
    continuous_since_ns: u64,
    /// The pending correction of the timestamps that this node issued while a clock step was unconfirmed.
    advance: Option<TimeChange>,
    /// Whether this node has seen an unconfirmed clock step since it became the leader.
    has_seen_step: bool,
    has_logged_step: bool,
    /// The wall-clock time at the engine's previous clock check, used to detect a backward jump.
    previous_wall_ns: u64,
    /// Whether message expiry is suspended until a timestamp correction is applied.
    is_holding: bool,
    /// The wall time at which an idle group next needs a log entry to advance its replicated time, and the timer that fires then.
    tick: Option<(u64, Sleep)>,
    /// The newest message timestamp in any of the group's streams.
    latest_ns: u64,
    has_failed: bool,
}

impl GroupTime {
    pub(super) fn new() -> Self {
        Self {
            state: State::Idle,
            change_count: None,
            continuous_since_ns: 0,
            advance: None,
            has_seen_step: false,
            has_logged_step: false,
            previous_wall_ns: 0,
            is_holding: false,
            tick: None,
            latest_ns: 0,
            has_failed: false,
        }
    }

    pub(super) fn record_stream(&mut self, last_ns: u64) {
        self.latest_ns = self.latest_ns.max(last_ns);
    }

    /// Records the latest jump of the wall clock. Returns whether the jump happened after this leader began to serve consumers.
    fn record_change(&mut self, count: u64, change: Change, group_ns: u64) -> bool {
        let is_running = self.change_count.replace(count).is_some();
        self.continuous_since_ns = change.to_ns;
        // `change.late` is the range of timestamps issued while a forward clock jump was unconfirmed. Without a replicated record
        // of the clock step, a new leader corrects these timestamps only if the group's time is still within the range. If the
        // group's time is past the range, either the correction was already applied, or another node issued the timestamps and
        // its clock may have been right.
        self.advance = if let Some(LateRange { first_ns, end_ns }) = change.late
            && first_ns <= group_ns
            && (is_running || group_ns < end_ns)
        {
            Some(TimeChange::Advance {
                to_ns: change.to_ns,
                late_ns: (first_ns, end_ns),
            })
        } else {
            None
        };
        is_running
    }

    /// Returns the pending time change that moves message timestamps forward, if any. Message expiry must wait for this change.
    fn correction(&self, reading: &Reading) -> Option<TimeChange> {
        let since_ns = self.continuous_since_ns;
        // A recorded clock step counts as accepted if this node's clock jumped to, or started at, a time after the step.
        let accepted = reading
            .recorded
            .filter(|step| step.late_ns.0.saturating_add(step.step_ns) <= since_ns + MAX_SKEW_NS)
            .map(|UnconfirmedStep { late_ns, step_ns }| TimeChange::Advance {
                to_ns: since_ns.min(late_ns.1.saturating_add(step_ns)),
                late_ns: (late_ns.0, since_ns.min(late_ns.1)),
            });
        let undo = reading.ends_rewind.then_some(TimeChange::Advance {
            to_ns: reading.wall_ns,
            late_ns: NOTHING_LATE,
        });
        accepted.or(self.advance).or(undo)
    }

    /// Returns a pending time change that does not block expiry: a rewind of the group's time, an advance of an idle group's
    /// time, or the withdrawal of a recorded clock step.
    fn upkeep(&self, reading: &Reading) -> Option<TimeChange> {
        let to_ns = reading.wall_ns;
        if reading.group_ns.saturating_sub(to_ns) > MAX_LEAD_NS
            || self.latest_ns.saturating_sub(to_ns) > MAX_STREAM_LEAD_NS
        {
            return Some(TimeChange::Rewind { to_ns });
        }
        if reading.tick_ns.is_some_and(|tick_ns| tick_ns <= to_ns) {
            return Some(TimeChange::Advance {
                to_ns,
                late_ns: NOTHING_LATE,
            });
        }
        // Only withdraw clock steps here; the proposer records them. A previous leader's step stays recorded while other nodes
        // may still accept it.
        let is_over = |step: UnconfirmedStep| self.has_seen_step || step.late_ns.1 <= to_ns;
        (!reading.is_unconfirmed && reading.recorded.is_some_and(is_over))
            .then_some(TimeChange::UnconfirmedStep(None))
    }
}

impl ConsumerEngine {
    /// Corrects the group's time if necessary. Returns `Pending` while consumers and timers must not run.
    pub(super) fn poll_group_time(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let reading = self.read_time();
            self.rewind_unproposed_deliveries(reading.wall_ns);
            let correction = self.time.correction(&reading);
            let open_at = self.time.change_count.filter(|_| correction.is_none());
            self.parts.expiry.open_at = open_at;
            let was_held = std::mem::replace(&mut self.time.is_holding, correction.is_some());
            if was_held && correction.is_none() {
                self.parts.clock.record_correction();
                self.restart_timers();
            }
            match &mut self.time.state {
                State::Idle => {
                    let Some(change) = correction.or_else(|| self.time.upkeep(&reading)) else {
                        self.time.has_failed = false;
                        self.poll_tick(&reading, cx);
                        return Poll::Ready(());
                    };
                    self.time.state = State::Changing {
                        change,
                        outcome: self.propose_time_change(change),
                        blocks: correction.is_some() && !self.time.has_failed,
                    };
                }
                State::Changing {
                    change,
                    outcome,
                    blocks,
                } => match outcome.as_mut().poll(cx) {
                    Poll::Ready(outcome) => {
                        let change = *change;
                        self.on_time_changed(change, outcome);
                    }
                    Poll::Pending if *blocks => return Poll::Pending,
                    Poll::Pending => return Poll::Ready(()),
                },
                State::Retrying(delay) => {
                    if delay.as_mut().poll(cx).is_pending() {
                        return Poll::Ready(());
                    }
                    self.time.state = State::Idle;
                }
            }
        }
    }

    /// After the clock has jumped back, rewinds the timestamps of the deliveries that are not proposed yet. The correction of the
    /// group's time does not cover these deliveries, so the next leader would otherwise delay their redelivery by the whole jump.
    fn rewind_unproposed_deliveries(&mut self, wall_ns: u64) {
        let jump_ns = std::mem::replace(&mut self.time.previous_wall_ns, wall_ns).saturating_sub(wall_ns);
        if jump_ns <= MAX_SKEW_NS {
            return;
        }
        for consumer in self.consumers.values_mut() {
            for pending in consumer.delta.pending.values_mut() {
                if pending.delivered_ns > wall_ns {
                    pending.delivered_ns = pending.delivered_ns.saturating_sub(jump_ns).max(wall_ns);
                }
            }
        }
    }

    fn read_time(&mut self) -> Reading {
        // Read the clock's change count last: a jump increments the count before it affects the wall time or clears the
        // unconfirmed step.
        let wall_ns = self.parts.clock.wall_ns();
        let is_unconfirmed = self.parts.clock.unconfirmed_step().is_some();
        let reading = self.parts.machine.with(|view| Reading {
            wall_ns,
            is_unconfirmed,
            group_ns: view.last_timestamp_ns(),
            recorded: view.unconfirmed_step(),
            ends_rewind: view.ends_rewind(wall_ns),
            tick_ns: view.next_tick_ns(),
        });
        self.time.has_seen_step |= is_unconfirmed;
        if is_unconfirmed
            && reading.recorded.is_some()
            && !std::mem::replace(&mut self.time.has_logged_step, true)
        {
            tracing::info!(
                group = self.parts.group,
                "messages that are stored now get the new time if the clock's step is accepted"
            );
        }
        let change_count = self.parts.clock.change_count();
        if self.time.change_count != Some(change_count)
            && self
                .time
                .record_change(change_count, self.parts.clock.last_change(), reading.group_ns)
        {
            self.time.tick = None;
            self.restart_timers();
        }
        reading
    }

    /// Sets a timer for when the group next needs a log entry to advance its time.
    fn poll_tick(&mut self, reading: &Reading, cx: &mut Context<'_>) {
        let tick = &mut self.time.tick;
        if tick.as_ref().map(|(tick_ns, _)| *tick_ns) != reading.tick_ns {
            *tick = reading.tick_ns.map(|tick_ns| {
                let wait_ns = tick_ns.saturating_sub(reading.wall_ns);
                let until = self.parts.clock.steady() + wait_ns;
                (tick_ns, self.parts.clock.sleep_until(until))
            });
        }
        if tick
            .take_if(|(_, sleep)| sleep.as_mut().poll(cx).is_ready())
            .is_some()
        {
            cx.waker().wake_by_ref();
        }
    }

    fn propose_time_change(&self, change: TimeChange) -> BoxFuture<'static, Result<(), Error>> {
        let proposals = Arc::clone(&self.parts.proposals);
        let machine = Arc::clone(&self.parts.machine);
        let group = self.parts.group;
        let term = self.parts.term;
        let proposal = async move {
            let from_ns = machine.with(|view| view.last_timestamp_ns());
            let response = proposals.submit_in_term(&Command::SetTime(change), term);
            response.await.unwrap_or(Err(Error::OutcomeUnknown))?;
            if let TimeChange::Rewind { to_ns } = change {
                let lead_s = from_ns.saturating_sub(to_ns) / SECOND_NS;
                tracing::warn!(
                    group,
                    lead_s,
                    "stored timestamps were ahead of the clock, and are set back to it"
                );
            }
            Ok(())
        };
        Box::pin(async move {
            tokio::time::timeout(CHANGE_TIMEOUT, proposal)
                .await
                .unwrap_or(Err(Error::OutcomeUnknown))
        })
    }

    fn on_time_changed(&mut self, change: TimeChange, outcome: Result<(), Error>) {
        let had_failed = std::mem::replace(&mut self.time.has_failed, outcome.is_err());
        if let Err(error) = outcome {
            if !had_failed {
                tracing::warn!(
                    group = self.parts.group,
                    %error,
                    "cannot bring stored timestamps in line with the clock yet"
                );
            }
            self.time.state = State::Retrying(Box::pin(tokio::time::sleep(RETRY_DELAY)));
            return;
        }
        self.time.state = State::Idle;
        match change {
            TimeChange::Rewind { .. } => {
                self.parts.clock.record_correction();
                self.restart_timers();
            }
            TimeChange::Advance { .. } => self.time.advance = self.time.advance.filter(|own| *own != change),
            TimeChange::UnconfirmedStep(_) => {}
        }
    }

    /// Resets the timers after a clock jump: they run on the monotonic clock, but some represent wall-clock deadlines.
    fn restart_timers(&mut self) {
        self.time.latest_ns = 0;
        self.start();
        for (key, consumer) in &mut self.consumers {
            if let Some(dead) = consumer.kind.dead_letters_mut() {
                dead.check_head_at(self.now);
            }
            self.timers.set_no_later(Timer::Consumer(*key), self.now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trusted_time::PERSIST_NS;

    const STEP_REACH_NS: u64 = 2 * PERSIST_NS;
    const JUMP: Change = Change {
        to_ns: 1000,
        late: Some(LateRange {
            first_ns: 100,
            end_ns: 130,
        }),
    };
    const ADVANCE: TimeChange = TimeChange::Advance {
        to_ns: 1000,
        late_ns: (100, 130),
    };

    #[test]
    fn new_leader_corrects_a_group_whose_time_is_still_in_the_unconfirmed_range() {
        for (group_ns, expected) in [(99, None), (100, Some(ADVANCE)), (130, None), (1000, None)] {
            let mut time = GroupTime::new();
            assert!(!time.record_change(1, JUMP, group_ns));
            assert_eq!(time.advance, expected, "{group_ns}");
        }
    }

    const NOW: u64 = 1_000_000 * SECOND_NS;
    const STEP: u64 = 3600 * SECOND_NS;
    const UNCONFIRMED_STEP: UnconfirmedStep = UnconfirmedStep {
        late_ns: (NOW, NOW + STEP_REACH_NS),
        step_ns: STEP,
    };

    fn reading(wall_ns: u64, recorded: Option<UnconfirmedStep>) -> Reading {
        Reading {
            wall_ns,
            group_ns: wall_ns,
            recorded,
            ..Reading::default()
        }
    }

    #[test]
    fn any_leader_that_jumped_or_started_after_the_step_corrects_a_recorded_step() {
        for (to_ns, expected_ns) in [
            (NOW - STEP, None),
            (NOW + 10 * SECOND_NS, None),
            (NOW + STEP + PERSIST_NS, Some(NOW + STEP + PERSIST_NS)),
            (NOW + 9 * STEP, Some(NOW + STEP + STEP_REACH_NS)),
        ] {
            let mut time = GroupTime::new();
            let reading = reading(NOW + 9 * STEP, Some(UNCONFIRMED_STEP));
            time.record_change(1, Change { to_ns, late: None }, reading.group_ns);
            let expected = expected_ns.map(|to_ns| TimeChange::Advance {
                to_ns,
                late_ns: UNCONFIRMED_STEP.late_ns,
            });
            assert_eq!(time.correction(&reading), expected, "{to_ns}");
        }
    }

    #[test]
    fn own_unconfirmed_step_is_withdrawn_at_once_and_that_of_a_predecessor_at_its_end() {
        let mut time = GroupTime::new();
        let withdrawal = Some(TimeChange::UnconfirmedStep(None));
        assert_eq!(time.upkeep(&reading(NOW + 1, Some(UNCONFIRMED_STEP))), None);
        assert_eq!(
            time.upkeep(&reading(UNCONFIRMED_STEP.late_ns.1, Some(UNCONFIRMED_STEP))),
            withdrawal
        );
        time.has_seen_step = true;
        assert_eq!(time.upkeep(&reading(NOW + 1, Some(UNCONFIRMED_STEP))), withdrawal);
        let unconfirmed = Reading {
            is_unconfirmed: true,
            ..reading(NOW + 1, Some(UNCONFIRMED_STEP))
        };
        assert_eq!(time.upkeep(&unconfirmed), None);
    }

    #[test]
    fn jump_back_cancels_a_pending_correction() {
        let mut time = GroupTime::new();
        let no_jump = Change { to_ns: 0, late: None };
        assert!(!time.record_change(0, no_jump, 50));
        assert!(time.record_change(1, JUMP, 1000));
        assert_eq!(time.advance, Some(ADVANCE));
        assert!(time.record_change(2, no_jump, 1000));
        assert_eq!(time.advance, None);
    }
}
