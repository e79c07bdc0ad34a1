//! Keeps the group's time in line with the trusted time, and restarts the timers when either jumps.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{ConsumerEngine, Timer};
use crate::command::{Command, TimeChange};
use crate::error::Error;
use crate::machine::MAX_LEAD_NS;
use crate::timed::SECOND_NS;
use crate::trusted_time::{self, Change};

/// The most by which a stream's last message may lead the clock without a rewind. A migration accepts a lead of one minute.
const MAX_STREAM_LEAD_NS: u64 = 120 * SECOND_NS;
/// Maximum time that consumers wait for a change of the group's time.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

enum State {
    Idle,
    /// Nothing may expire during a change that `blocks`, because it makes messages younger.
    Changing {
        outcome: BoxFuture<'static, Result<(), String>>,
        blocks: bool,
    },
    Retrying(BoxFuture<'static, ()>),
}

pub(super) struct GroupTime {
    state: State,
    /// The number of changes of the trusted time that this engine has handled; `None` before its first check.
    change_count: Option<u64>,
    /// The correction of the timestamps that were issued in doubt, until it has been applied.
    advance: Option<TimeChange>,
    /// The latest timestamp of a stream's last message.
    latest_ns: u64,
    has_failed: bool,
}

impl GroupTime {
    pub(super) fn new() -> Self {
        Self {
            state: State::Idle,
            change_count: None,
            advance: None,
            latest_ns: 0,
            has_failed: false,
        }
    }

    pub(super) fn record_stream(&mut self, last_ns: u64) {
        self.latest_ns = self.latest_ns.max(last_ns);
    }

    /// Takes note of the latest change of the trusted time. Returns whether it happened while this engine was running.
    fn record_change(&mut self, count: u64, change: Change, group_ns: u64) -> bool {
        let is_running = self.change_count.replace(count).is_some();
        // A new leader makes up for its predecessor only if the group's time is still in the range. Otherwise the correction has
        // been applied, or another node's clock issued those timestamps and may have been right.
        self.advance = change
            .late_ns
            .filter(|(first_ns, end_ns)| *first_ns <= group_ns && (is_running || group_ns < *end_ns))
            .map(|late_ns| TimeChange::Advance {
                to_ns: change.to_ns,
                late_ns,
            });
        is_running
    }
}

impl ConsumerEngine {
    /// Corrects the group's time if necessary. Returns `Pending` while consumers and timers must not run.
    pub(super) fn poll_group_time(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match &mut self.time.state {
                State::Idle => {
                    let Some(change) = self.next_time_change() else {
                        self.time.has_failed = false;
                        return Poll::Ready(());
                    };
                    self.time.state = State::Changing {
                        outcome: self.propose_time_change(change),
                        blocks: matches!(change, TimeChange::Advance { .. }) && !self.time.has_failed,
                    };
                }
                State::Changing { outcome, blocks } => match outcome.as_mut().poll(cx) {
                    Poll::Ready(outcome) => self.on_time_changed(outcome),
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

    fn next_time_change(&mut self) -> Option<TimeChange> {
        let to_ns = self.parts.clock.wall_ns();
        let (group_ns, ends_rewind) = self
            .parts
            .machine
            .with(|view| (view.last_timestamp_ns(), view.ends_rewind(to_ns)));
        let change_count = trusted_time::change_count();
        if self.time.change_count != Some(change_count)
            && self
                .time
                .record_change(change_count, trusted_time::last_change(), group_ns)
        {
            self.restart_timers();
        }
        if self.time.advance.is_some() {
            return self.time.advance;
        }
        if ends_rewind {
            return Some(TimeChange::Advance {
                to_ns,
                late_ns: (u64::MAX, u64::MAX),
            });
        }
        let is_ahead = group_ns.saturating_sub(to_ns) > MAX_LEAD_NS
            || self.time.latest_ns.saturating_sub(to_ns) > MAX_STREAM_LEAD_NS;
        is_ahead.then_some(TimeChange::Rewind { to_ns })
    }

    fn propose_time_change(&self, change: TimeChange) -> BoxFuture<'static, Result<(), String>> {
        let streams = self.parts.streams.upgrade();
        let proposals = Arc::clone(&self.parts.proposals);
        let machine = Arc::clone(&self.parts.machine);
        let clock = Arc::clone(&self.parts.clock);
        let group = self.parts.group;
        let term = self.parts.term;
        let proposal = async move {
            if streams
                .ok_or(Error::NotAvailable)?
                .require_format_6()
                .await?
                .is_none()
            {
                return Ok(false);
            }
            let mut change = change;
            let from_ns = machine.with(|view| view.last_timestamp_ns());
            // Activating the format takes time, in which messages may have been stored.
            if let TimeChange::Rewind { to_ns } = &mut change {
                *to_ns = clock.wall_ns();
            }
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
            Ok::<bool, Error>(true)
        };
        Box::pin(async move {
            match tokio::time::timeout(CHANGE_TIMEOUT, proposal).await {
                Ok(Ok(true)) => Ok(()),
                Ok(Ok(false)) => Err("not all nodes support format version 6".to_owned()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(elapsed) => Err(elapsed.to_string()),
            }
        })
    }

    fn on_time_changed(&mut self, outcome: Result<(), String>) {
        let had_failed = std::mem::replace(&mut self.time.has_failed, outcome.is_err());
        if let Err(error) = outcome {
            if !had_failed {
                tracing::warn!(
                    group = self.parts.group,
                    error,
                    "cannot bring stored timestamps in line with the clock yet"
                );
            }
            self.time.state = State::Retrying(Box::pin(tokio::time::sleep(RETRY_DELAY)));
            return;
        }
        self.time.state = State::Idle;
        self.time.advance = None;
        trusted_time::record_correction();
        self.restart_timers();
    }

    /// Timers run on the monotonic clock, so those that stand for a wall time must be set again.
    fn restart_timers(&mut self) {
        self.time.latest_ns = 0;
        self.start();
        for (key, consumer) in &mut self.consumers {
            if let Some(dead) = &mut consumer.dead_letters {
                dead.check_head_at(self.now_ns);
            }
            self.timers.set_no_later(Timer::Consumer(*key), self.now_ns);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JUMP: Change = Change {
        to_ns: 1000,
        late_ns: Some((100, 130)),
    };
    const ADVANCE: TimeChange = TimeChange::Advance {
        to_ns: 1000,
        late_ns: (100, 130),
    };

    #[test]
    fn new_leader_corrects_a_group_whose_time_is_still_in_the_doubted_range() {
        for (group_ns, expected) in [(99, None), (100, Some(ADVANCE)), (130, None), (1000, None)] {
            let mut time = GroupTime::new();
            assert!(!time.record_change(1, JUMP, group_ns));
            assert_eq!(time.advance, expected, "{group_ns}");
        }
    }

    #[test]
    fn jump_back_cancels_a_pending_correction() {
        let mut time = GroupTime::new();
        let no_jump = Change {
            to_ns: 0,
            late_ns: None,
        };
        assert!(!time.record_change(0, no_jump, 50));
        assert!(time.record_change(1, JUMP, 1000));
        assert_eq!(time.advance, Some(ADVANCE));
        assert!(time.record_change(2, no_jump, 1000));
        assert_eq!(time.advance, None);
    }
}
