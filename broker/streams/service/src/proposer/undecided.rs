//! Retries [undecided](Error::UNDECIDED) publishes, whose expected last sequence of a wildcard was too costly to check during
//! apply, until the leader has [found the last match](super::searches).
//!
//! The publishes wait on the publisher's node and outside the proposal queue, so they delay no other publish and survive a change
//! of leader. A stream's publishes are retried one at a time, which keeps their order and limits the attempts.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::limits::Limit;
use mainstem_record::EntryReader;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::chunk::Waiters;
use super::redirect::is_moving;
use super::responses::Responses;
use super::route::SentCommands;
use super::run::Proposer;
use super::tickets::Publishers;
use crate::api::jobs::await_jobs;
use crate::command::share::unshared;
use crate::command::{Outcome, PublishGroup, Storable, StreamId};
use crate::error::Error;
use crate::events::StreamEvents;
use crate::handle::StreamRef;

/// Time after which a publish is refused if its wildcard condition still cannot be checked.
pub(super) const DECISION_TIMEOUT: Duration = Duration::from_secs(60);

/// Initial retry delay for a publish that awaits a wildcard search. It doubles with each attempt, up to [`MAX_RETRY_DELAY`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(5);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Maximum size of a stream's waiting publishes, unless one atomic batch is larger.
const MAX_WAITING_BYTES: usize = 8 << 20;
/// Memory charged for a waiting publish or atomic batch, besides its commands.
const OVERHEAD_BYTES: usize = 1 << 10;

pub(super) fn is_undecided(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(error) if *error == Error::UNDECIDED)
}

/// The publishes that wait for the leader's wildcard search, by stream.
#[derive(Default)]
pub(super) struct WaitingPublishes(HashMap<StreamId, RetryQueue>);

/// One stream's publishes that wait for the leader's wildcard search.
struct RetryQueue {
    /// The retry task of the newest publish. Each task waits for the previous task, which keeps the order.
    last: Option<JoinHandle<()>>,
    free_bytes: Arc<Semaphore>,
}

/// A publish whose wildcard condition could not be checked yet, with the rest of its atomic batch.
struct Undecided {
    group: Option<PublishGroup>,
    commands: Vec<Vec<u8>>,
    publishers: Publishers,
    events: Arc<dyn StreamEvents>,
}

impl Proposer {
    /// Queues for retry the publishes whose wildcard conditions could not be checked. The leader also starts the searches.
    pub(super) fn retry_undecided(&mut self, waiters: &[Waiters], outcomes: &[Outcome], sent: &SentCommands) {
        if !outcomes.iter().any(is_undecided) {
            return;
        }
        let entry = match outcomes.last() {
            Some(Outcome::Entry(entry)) => EntryReader::new(entry).ok(),
            _ => None,
        };
        if let Some(entry) = &entry {
            self.searches.start(&self.route, entry, outcomes);
        }
        // Forget the streams whose retries have all finished.
        self.undecided
            .0
            .retain(|_, queue| queue.last.as_ref().is_some_and(|last| !last.is_finished()));
        let command = |at: usize| match &entry {
            Some(entry) => entry.command(at),
            None => sent.command(at),
        };
        // Walk through the commands and their waiters together. `at` is the ordinal of the next command.
        let mut at = 0;
        for waiters in waiters {
            let Waiters::Publishers(publishers) = waiters else {
                at += waiters.len();
                continue;
            };
            let mut rest = publishers.clone();
            // The header of the last atomic batch, and the ordinal after its members.
            let mut last_group = None;
            while rest.len() > 0 {
                if let Some((_, group)) = command(at).and_then(PublishGroup::from_command) {
                    last_group = Some((group, at + 1 + group.count as usize));
                }
                if !outcomes.get(at).is_some_and(is_undecided) {
                    rest.take(1);
                    at += 1;
                    continue;
                }
                // An undecided publish is retried together with the rest of its atomic batch.
                let group = last_group.filter(|(_, end)| at < *end);
                let publishers = rest.take(group.map_or(1, |(_, end)| end - at));
                let ordinals = at..at + publishers.len();
                at = ordinals.end;
                let commands: Option<Vec<Vec<u8>>> = ordinals
                    .map(|ordinal| unshared(ordinal, command).map(Cow::into_owned))
                    .collect();
                self.enqueue_undecided(Undecided {
                    group: group.map(|(group, _)| group),
                    commands: commands.unwrap_or_default(),
                    publishers,
                    events: Arc::clone(&self.proposals.events),
                });
            }
        }
    }

    /// Spawns a task that retries the publish after the stream's earlier ones. Refuses the publish if too many bytes are waiting.
    fn enqueue_undecided(&mut self, mut publish: Undecided) {
        if publish.commands.is_empty() {
            return publish.refuse(&Error::NotAvailable);
        }
        let id = publish.publishers.streams().next();
        let Some(stream) = id.and_then(|id| self.proposals.stream(id)) else {
            return publish.refuse(&Error::NotAvailable);
        };
        let queue = self.undecided.0.entry(stream.id()).or_insert_with(|| RetryQueue {
            last: None,
            free_bytes: Arc::new(Semaphore::new(MAX_WAITING_BYTES)),
        });
        let bytes = OVERHEAD_BYTES + publish.commands.iter().map(Vec::len).sum::<usize>();
        let bytes = bytes.min(MAX_WAITING_BYTES) as u32;
        let Ok(permit) = Arc::clone(&queue.free_bytes).try_acquire_many_owned(bytes) else {
            Limit::PendingWrites
                .report("refused publishes, because too many wait for the last match of a wildcard");
            return publish.refuse(&Error::TooManyRequests);
        };
        let deadline = Instant::now() + DECISION_TIMEOUT;
        let previous = queue.last.take();
        queue.last = Some(tokio::spawn(async move {
            let _permit = permit;
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            if let Err(error) = publish.decide(&stream, deadline).await {
                publish.refuse(&error);
            }
        }));
    }
}

impl Undecided {
    /// Proposes the publishes until each is stored or refused, and responds to each. An error applies to all
    /// unanswered publishes.
    async fn decide(&mut self, stream: &StreamRef, deadline: Instant) -> Result<(), Error> {
        let mut delay = FIRST_RETRY_DELAY;
        while Instant::now() < deadline {
            let (commands, ends) = self.encode(stream.id());
            let (reply, is_closed) = stream.with_proposals(|proposals| {
                let reply = proposals.submit_as_publishes(commands, ends);
                (reply, proposals.queue.is_closed())
            });
            let outcomes = match reply.await.map_err(|_| Error::OutcomeUnknown)? {
                // Without a leader, the commands had no effect.
                Err(Error::NotAvailable) if !is_closed => Vec::new(),
                outcomes => outcomes?,
            };
            // A group soon forgets a stream that has left it, so only the metadata can tell that a stream was deleted.
            let exists = stream.with_proposals(|proposals| proposals.stream(stream.id()).is_some());
            let needs_retry = |outcome: &Outcome| match outcome {
                Outcome::Refused(Error::StreamNotFound) => exists,
                _ => is_undecided(outcome) || is_moving(outcome),
            };
            // Skip the outcome of the batch header, and respond up to the first publish that needs another attempt.
            let mut decided: Vec<Outcome> = outcomes
                .into_iter()
                .skip(usize::from(self.group.is_some()))
                .take(self.commands.len())
                .take_while(|outcome| !needs_retry(outcome))
                .collect();
            for outcome in &mut decided {
                if let Outcome::RollingUp { seq } = *outcome {
                    await_jobs(stream).await?;
                    *outcome = Outcome::Stored { seq };
                }
            }
            self.complete(decided);
            if self.commands.is_empty() {
                return Ok(());
            }
            sleep(delay).await;
            delay = MAX_RETRY_DELAY.min(2 * delay);
        }
        Limit::PendingWrites
            .report("refused publishes, because the last match of a wildcard was not found in time");
        Err(Error::NotAvailable)
    }

    /// Encodes the remaining commands, after their batch header if any. Returns the bytes and each command's end offset.
    fn encode(&self, stream: StreamId) -> (Vec<u8>, Vec<u32>) {
        let mut bytes = Vec::new();
        let mut ends = Vec::new();
        if let Some(group) = self.group {
            let count = self.commands.len() as u32;
            PublishGroup { count, ..group }.encode_for(stream, &mut bytes);
            ends.push(bytes.len() as u32);
        }
        for command in &self.commands {
            bytes.extend_from_slice(command);
            ends.push(bytes.len() as u32);
        }
        (bytes, ends)
    }

    /// Responds to the first `outcomes.len()` publishes, and removes their commands.
    fn complete(&mut self, outcomes: Vec<Outcome>) {
        if outcomes.is_empty() {
            return;
        }
        self.commands.drain(..outcomes.len());
        let publishers = self.publishers.take(outcomes.len());
        let mut responses = Responses::new(&*self.events);
        responses.complete(Waiters::Publishers(publishers), outcomes.into_iter());
        responses.send();
    }

    fn refuse(self, error: &Error) {
        let mut responses = Responses::new(&*self.events);
        responses.refuse(Waiters::Publishers(self.publishers), error);
        responses.send();
    }
}
