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
use crate::trusted_time;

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
    /// The number of changes of the trusted time that this engine has handled.
    change_count: u64,
    /// The latest timestamp of a stream's last message.
    latest_ns: u64,
    has_failed: bool,
}

impl GroupTime {
    pub(super) fn new() -> Self {
        Self {
            state: State::Idle,
            change_count: trusted_time::change_count(),
            latest_ns: 0,
            has_failed: false,
        }
    }

    pub(super) fn record_stream(&mut self, last_ns: u64) {
        self.latest_ns = self.latest_ns.max(last_ns);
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
        if std::mem::replace(&mut self.time.change_count, change_count) != change_count {
            self.restart_timers();
            let change = trusted_time::last_change();
            if let Some(late_ns) = change.late_ns.filter(|(first_ns, _)| *first_ns <= group_ns) {
                return Some(TimeChange::Advance {
                    to_ns: change.to_ns,
                    late_ns,
                });
            }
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
