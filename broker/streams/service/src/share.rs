//! Share consumers, whose readers lock single messages and fetch their contents themselves. They carry Kafka's share groups.
//!
//! Locks exist only in the leader's memory. Verdicts other than renewals are replicated before they are confirmed.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use crate::config::{ConsumerConfig, share_consumer_name, share_group_of};
use crate::dead_letters::DeadLetterCause;
use crate::delivery::{ConsumerEngine, EngineInbox};
use crate::error::Error;
use crate::handle::{ConsumerRef, StreamRef};

/// Maximum dead messages that are handed out at once.
pub const MAX_DEAD_RECORDS: usize = 256;

/// Identifies the reader that holds a lock, among the readers of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockHolder(NonZeroU32);

impl LockHolder {
    pub fn unique() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        Self(NonZeroU32::new(NEXT.fetch_add(1, Ordering::Relaxed)).unwrap_or(NonZeroU32::MAX))
    }
}

/// Consecutive messages that a reader has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcquiredRange {
    pub first_seq: u64,
    pub last_seq: u64,
    /// The number of deliveries, including this one.
    pub deliveries: u64,
}

/// What a reader decides about a message that it has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Accept,
    /// The message is delivered again, unless it has reached the delivery limit.
    Release,
    Reject,
    /// Restarts the lock.
    Renew,
    /// The reader found no message at this sequence.
    Gap,
    /// The message was never sent to the reader, so the delivery does not count.
    Unsent,
}

/// The reason that a reader gives up all of its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// Its client has closed or disconnected. The messages that it was sent count as failed.
    Left,
    /// The broker has disconnected its client, which is not at fault.
    Interrupted,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settlement {
    pub seqs: RangeInclusive<u64>,
    pub verdict: Verdict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettleError {
    /// The reader does not hold the lock of some message. Nothing took effect.
    NotLocked,
    /// This node stopped leading the stream. The verdicts may or may not have taken effect.
    NotAvailable,
}

/// A message that was rejected or has reached the delivery limit. It stays unfinished until it is [archived](Share::archive).
#[derive(Clone, Copy, Debug)]
pub struct DeadRecord {
    pub seq: u64,
    pub cause: DeadLetterCause,
    pub deliveries: u64,
}

pub struct DeadRecords {
    pub config: Arc<ConsumerConfig>,
    /// In ascending order, and never empty.
    pub records: Vec<DeadRecord>,
}

/// A share consumer's progress.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShareStatus {
    /// All messages before this one are finished.
    pub start_seq: u64,
    pub unfinished: u64,
    pub locked: u64,
    /// Unfinished messages that were delivered more than once.
    pub redelivered: u64,
    /// Messages that wait to be archived.
    pub dead: u64,
}

/// One share group's consumer on one stream. Its methods work on the stream's leader.
#[derive(Clone)]
pub struct Share {
    pub(crate) consumer: ConsumerRef,
    /// The engine that reported dead messages. During a move, the stream's handle can still lead to the former engine.
    pub(crate) engine: Option<EngineInbox>,
}

impl Share {
    pub fn new(stream: StreamRef, group: &str) -> Self {
        Self {
            consumer: ConsumerRef::new(stream, share_consumer_name(group).into()),
            engine: None,
        }
    }

    pub fn stream(&self) -> &StreamRef {
        self.consumer.stream()
    }

    pub fn group(&self) -> &str {
        share_group_of(self.consumer.name()).unwrap_or_default()
    }

    /// Asks for messages, now or when there are some. The outcome is added to `acquisition` under `index`.
    pub fn acquire(&self, acquisition: &Acquisition, index: usize) {
        let waiter = Waiter {
            request: Arc::clone(&acquisition.0),
            index,
            is_answered: false,
        };
        self.run(move |engine, share| engine.acquire(share, waiter));
    }

    /// Submits verdicts on messages that `holder` has locked. They must not overlap. The future only waits for their commit.
    pub fn settle(
        &self,
        holder: LockHolder,
        settlements: Vec<Settlement>,
    ) -> impl Future<Output = Result<(), SettleError>> + use<> {
        let (reply, response) = oneshot::channel();
        self.run(move |engine, share| engine.settle(share, holder, &settlements, reply));
        async { response.await.unwrap_or(Err(SettleError::NotAvailable)) }
    }

    /// Reports that the messages in `seqs` that `holder` has locked are being sent to its client. Until then, their deliveries do
    /// not count if the locks end.
    pub fn confirm_sent(&self, holder: LockHolder, seqs: RangeInclusive<u64>) {
        if !seqs.is_empty() {
            self.run(move |engine, share| engine.confirm_sent(share, holder, seqs));
        }
    }

    /// Ends the deliveries of all messages that `holder` has locked.
    pub fn release_all(&self, holder: LockHolder, departure: Departure) {
        self.run(move |engine, share| engine.release_all(share, holder, departure));
    }

    /// Returns some dead messages, starting after `after_seq` and wrapping around. `None` if there are none, or if this node no
    /// longer leads the stream. Then [`Consumers::await_dead_records`](crate::Consumers::await_dead_records) reports the next.
    pub async fn dead_records(&self, after_seq: u64) -> Option<DeadRecords> {
        let (reply, response) = oneshot::channel();
        self.run(move |engine, share| drop(reply.send(engine.dead_records(share, after_seq))));
        response.await.ok()?
    }

    /// Finishes dead messages.
    pub fn archive(&self, seqs: Vec<u64>) {
        self.run(move |engine, share| engine.archive(share, &seqs));
    }

    fn run(&self, work: impl FnOnce(&mut ConsumerEngine, &Share) + Send + 'static) {
        let share = self.clone();
        let work = move |engine: &mut ConsumerEngine| work(engine, &share);
        match &self.engine {
            Some(inbox) => inbox.run(work),
            None => self.stream().inbox().run(work),
        }
    }
}

/// The limits of an [`Acquisition`], over all of its streams.
#[derive(Clone, Copy, Debug)]
pub struct AcquireLimits {
    pub max_messages: u64,
    /// Whether `max_messages` is rounded up to the end of a batch.
    pub takes_whole_batches: bool,
    /// The first batch is acquired even if it is larger.
    pub max_bytes: u64,
}

/// What one [`Share::acquire`] call got.
pub struct AcquireOutcome {
    pub index: usize,
    /// In ascending order, and never empty.
    pub ranges: Result<Vec<AcquiredRange>, Error>,
}

/// A reader's request for messages from any of several share consumers, which may run on different threads.
pub struct Acquisition(Arc<AcquireRequest>);

struct AcquireRequest {
    demand: Mutex<Demand>,
    answered: Notify,
}

/// The state of an [`Acquisition`].
pub(crate) struct Demand {
    pub(crate) holder: LockHolder,
    pub(crate) limits: AcquireLimits,
    /// The messages and bytes acquired so far.
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// Whether the acquisition takes no more messages.
    pub(crate) is_closed: bool,
    outcomes: Vec<AcquireOutcome>,
}

impl Acquisition {
    pub fn new(holder: LockHolder, limits: AcquireLimits) -> Self {
        Self(Arc::new(AcquireRequest {
            demand: Mutex::new(Demand {
                holder,
                limits,
                messages: 0,
                bytes: 0,
                is_closed: false,
                outcomes: Vec::new(),
            }),
            answered: Notify::new(),
        }))
    }

    /// Waits for another outcome, and returns whether any messages have been acquired.
    pub async fn wait(&self) -> bool {
        self.0.answered.notified().await;
        self.0.demand.lock().messages > 0
    }

    /// Stops acquiring messages, and returns the outcomes.
    pub fn finish(self) -> Vec<AcquireOutcome> {
        let mut demand = self.0.demand.lock();
        demand.is_closed = true;
        std::mem::take(&mut demand.outcomes)
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        self.0.demand.lock().is_closed = true;
    }
}

/// An acquisition's place in one consumer's queue. If it is dropped unanswered, as when the engine stops, its outcome is
/// [`Error::NotAvailable`].
pub(crate) struct Waiter {
    request: Arc<AcquireRequest>,
    index: usize,
    is_answered: bool,
}

impl Waiter {
    pub(crate) fn demand(&self) -> MutexGuard<'_, Demand> {
        self.request.demand.lock()
    }

    /// Reports the ranges that were acquired for `demand`. The caller has held its lock since, so that none is lost.
    pub(crate) fn grant(&self, demand: &mut Demand, ranges: Vec<AcquiredRange>) {
        self.report(demand, Ok(ranges));
    }

    /// Leaves the queue without a further outcome.
    pub(crate) fn dismiss(mut self) {
        self.is_answered = true;
    }

    pub(crate) fn refuse(self, error: Error) {
        self.report(&mut self.demand(), Err(error));
        self.dismiss();
    }

    fn report(&self, demand: &mut Demand, ranges: Result<Vec<AcquiredRange>, Error>) {
        let index = self.index;
        demand.outcomes.push(AcquireOutcome { index, ranges });
        self.request.answered.notify_one();
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if !self.is_answered {
            let mut demand = self.demand();
            if !demand.is_closed {
                self.report(&mut demand, Err(Error::NotAvailable));
            }
        }
    }
}

/// The share consumers whose dead messages nobody is handling yet.
#[derive(Default)]
pub(crate) struct DeadRecordReports {
    shares: Mutex<Vec<Share>>,
    added: Notify,
}

impl DeadRecordReports {
    pub(crate) fn add(&self, share: Share) {
        self.shares.lock().push(share);
        self.added.notify_one();
    }

    pub(crate) async fn take(&self) -> Vec<Share> {
        self.added.notified().await;
        std::mem::take(&mut self.shares.lock())
    }
}
