//! Waits for the earliest deadline of each stream with TTLs or schedules, and proposes the expiries and scheduled messages that
//! are due.

use std::collections::HashSet;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;

use super::planner::Planner;
use super::{ConsumerEngine, Timer};
use crate::command::{Outcome, StreamId};
use crate::error::Error;
use crate::from_storage;
use crate::proposer::ProposalQueue;
use crate::readers::Readers;
use crate::spans::PendingCommits;
use crate::timed::SECOND_NS;

/// Maximum streams per group whose due deadlines are being planned and proposed at the same time.
const MAX_CONCURRENT_ROUNDS: usize = 32;
/// Pause between two rounds of deadline processing for a stream without a backlog, so that several deadlines are batched into one
/// log entry.
const ROUND_INTERVAL_NS: u64 = 50_000_000;
const RETRY_NS: u64 = SECOND_NS;
/// Maximum duration of a deadline timer. Timers use the monotonic clock, so they do not follow small steps of the wall clock.
const MAX_WAIT_NS: u64 = 3600 * SECOND_NS;

/// The running rounds of deadline processing, at most one per stream. A round plans and proposes the commands for a stream's due
/// deadlines.
pub(super) struct DeadlineRounds {
    streams: HashSet<StreamId>,
    running: FuturesUnordered<BoxFuture<'static, StreamId>>,
    permits: Arc<Semaphore>,
}

impl Default for DeadlineRounds {
    fn default() -> Self {
        Self {
            streams: HashSet::new(),
            running: FuturesUnordered::new(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_ROUNDS)),
        }
    }
}

impl ConsumerEngine {
    pub(super) fn arm_deadline(&mut self, id: StreamId, due_ns: u64) {
        let wall_ns = self.parts.clock.for_deadline(self.parts.clock.wall_ns(), due_ns);
        let wait_ns = due_ns.saturating_sub(wall_ns).min(MAX_WAIT_NS);
        self.timers.set_no_later(Timer::Deadline(id), self.now + wait_ns);
    }

    /// Starts a round of expiries and schedule firings if one of the stream's deadlines is due, and otherwise sets the timer.
    pub(super) fn check_deadlines(&mut self, id: StreamId) {
        if self.deadline_rounds.streams.contains(&id) {
            return;
        }
        let next = self.parts.machine.with(|view| {
            view.stream(id)
                .and_then(|state| Some((state.next_deadline_ns()?, Arc::clone(&state.config))))
        });
        let Some((due_ns, config)) = next else { return };
        let wall_ns = self.parts.clock.wall_ns();
        if !self.parts.expiry.is_open(&self.parts.clock) {
            return;
        }
        let Some(stream) = self.stream(id) else {
            // The stream is being created, restored or deleted.
            return self.arm_deadline(id, due_ns.max(wall_ns + RETRY_NS));
        };
        let wall_ns = self.parts.clock.for_deadline(wall_ns, due_ns);
        if due_ns > wall_ns {
            return self.arm_deadline(id, due_ns);
        }
        let parts = &self.parts;
        let machine = Arc::clone(&parts.machine);
        let events = Arc::clone(&parts.events);
        let proposals = Arc::clone(&parts.proposals);
        let clock = Arc::clone(&parts.clock);
        let readers = parts.readers.clone();
        let term = parts.term;
        let permits = Arc::clone(&self.deadline_rounds.permits);
        self.deadline_rounds.streams.insert(id);
        self.deadline_rounds.running.push(Box::pin(async move {
            let permit = permits.acquire().await;
            let planner = Planner {
                machine,
                events,
                stream,
                config,
                due_by_ns: wall_ns,
                wall_ns: clock.wall_ns(),
                entry: None,
            };
            let pause_ns = run_round(planner, &readers, &proposals, term)
                .await
                .unwrap_or_else(|error| {
                    tracing::debug!(stream = id.0, %error, "message deadlines are delayed");
                    RETRY_NS
                });
            drop(permit);
            if pause_ns > 0 {
                clock.sleep_until(clock.steady() + pause_ns).await;
            }
            id
        }));
    }

    pub(super) fn poll_deadline_rounds(&mut self, cx: &mut Context<'_>) {
        while !self.deadline_rounds.running.is_empty()
            && let Poll::Ready(Some(id)) = self.deadline_rounds.running.poll_next_unpin(cx)
        {
            self.deadline_rounds.streams.remove(&id);
            self.timers.set_no_later(Timer::Deadline(id), self.now);
        }
    }
}

/// Plans and proposes a stream's due message expiries and schedule firings. Returns the delay before the stream's next round.
async fn run_round(
    planner: Planner,
    readers: &Readers,
    proposals: &ProposalQueue,
    term: u64,
) -> Result<u64, Error> {
    let stream = planner.stream.clone();
    let plan = readers.run(move || planner.plan()).await?;
    let (expiry, firings) = plan
        .inspect_err(|error| tracing::error!(?stream, %error, "cannot read the stream's deadlines"))
        .map_err(from_storage)?;
    // A full disk or an exhausted account quota delays scheduled messages, but not expiry, which frees space.
    let mut refusal = (!firings.commands.is_empty())
        .then(|| stream.limit_error(0))
        .flatten();
    let mut responses = Vec::new();
    if !expiry.commands.is_empty() {
        responses.push((
            expiry.has_more,
            PendingCommits::default(),
            proposals.submit_encoded(expiry.commands.bytes, expiry.commands.ends, term),
        ));
    }
    if !firings.commands.is_empty() && refusal.is_none() {
        responses.push((
            firings.has_more,
            PendingCommits::find(&stream, &firings.commands),
            proposals.submit_as_publishes(firings.commands.bytes, firings.commands.ends),
        ));
    }
    let mut continues = responses.is_empty() && expiry.has_more;
    for (has_more, commits, response) in responses {
        let outcomes = response.await.unwrap_or(Err(Error::OutcomeUnknown));
        commits.finish_all(outcomes.as_deref());
        let outcomes = outcomes.unwrap_or_else(|error| vec![Outcome::Refused(error)]);
        match outcomes
            .into_iter()
            .find(|outcome| matches!(outcome, Outcome::Refused(_)))
        {
            Some(Outcome::Refused(error)) => refusal = Some(error),
            _ => continues |= has_more,
        }
    }
    if continues {
        Ok(0)
    } else {
        refusal.map_or(Ok(ROUND_INTERVAL_NS), Err)
    }
}
