//! The consumer engine: one task per Raft group, which runs the group's consumers on the group's leader.
//!
//! The engine owns the runtime state of active consumers: waiting pull requests, unacknowledged deliveries and timers. The
//! replicated state lags behind the runtime state: progress is proposed in batches, deliveries are reserved in advance, and a
//! restart marks reserved messages as redelivered. Idle consumers have no runtime state.
//!
//! The modules [`stream`], [`queue`] and [`share`] each hold the code specific to one [kind](consumer::ConsumerKind) of consumer.
//!
//! A *turn* is one iteration of the engine's event loop. A *slice* is a batch of deliveries for one consumer.

mod acks;
mod activation;
mod attempts;
mod changes;
mod consumer;
mod credit;
mod deadlines;
mod disconnects;
mod info;
mod input;
mod invariants;
mod jobs;
mod losses;
mod moves;
mod pending;
mod picks;
mod planner;
mod progress;
mod pulls;
mod queue;
mod quiesce;
mod reading;
mod reset;
mod serve;
mod share;
mod slice;
mod spans;
mod stream;
mod tick;
mod time;
mod timers;
mod waiting;

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use mainstem_storage::LogStore;

use self::consumer::Consumer;
pub(crate) use self::disconnects::Disconnects;
pub use self::disconnects::announce_dropped_clients;
pub(crate) use self::input::{ConsumerKey, EngineInbox, Input};
use self::progress::Proposal;
use self::reading::DiskReads;
pub(crate) use self::stream::subscription_waiters::SubscriptionWaiters;
pub(crate) use self::time::ExpiryGate;
use self::timers::Timers;
use crate::clock::Sleep;
use crate::command::StreamId;
use crate::events::StreamEvents;
use crate::handle::StreamRef;
use crate::instants::{Now, SteadyTime};
use crate::machine::GroupMachine;
use crate::proposer::{LeaderRoute, ProposalQueue};
use crate::readers::Readers;
use crate::registry::Registry;
use crate::trusted_time::TrustedClock;

/// Maximum inputs processed in one turn of the event loop.
const MAX_INPUTS_PER_TURN: usize = 1024;

/// Maximum delivery batches (slices) in one turn of the event loop.
const MAX_SLICES_PER_TURN: usize = 16;

/// Time budget for deliveries in one turn of the event loop. No further batch starts once the budget is spent, because other
/// tasks share the thread.
const TURN_BUDGET_NS: u64 = 2_000_000;

/// Interval between checks of an expired leader lease. Within about a second, the lease is renewed or the leadership ends.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The engine's dependencies.
pub(crate) struct EngineParts {
    pub(crate) group: u32,
    /// The Raft term in which this node leads the group.
    pub(crate) term: u64,
    pub(crate) route: Arc<LeaderRoute>,
    pub(crate) machine: Arc<GroupMachine>,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) proposals: Arc<ProposalQueue>,
    pub(crate) inbox: EngineInbox,
    pub(crate) events: Arc<dyn StreamEvents>,
    pub(crate) clock: Arc<TrustedClock>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) readers: Readers,
    pub(crate) expiry: ExpiryGate,
    /// Returns the format version that is active in the cluster.
    pub(crate) format_version: Box<dyn Fn() -> u32 + Send + Sync>,
}

/// The kinds of engine timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Timer {
    Consumer(ConsumerKey),
    /// Fires when a stream's oldest messages reach `max_age`.
    Expire(StreamId),
    /// Fires when the next message expiry or schedule is due in a stream with per-message TTLs or schedules. Such a stream has no
    /// `Expire` timer.
    Deadline(StreamId),
    /// Fires when non-urgent consumer progress is due to be proposed, or a failed proposal is due to be retried.
    Progress,
}

/// Reason for the engine to exit.
enum ExitReason {
    /// The engine's inbox was closed.
    Closed,
    /// This node lost leadership of the group.
    LostLeadership,
}

/// Runs the active consumers of one group.
pub(crate) struct ConsumerEngine {
    parts: EngineParts,
    consumers: HashMap<ConsumerKey, Box<Consumer>, foldhash::fast::FixedState>,
    /// Active consumers by stream and name.
    keys_by_name: HashMap<(StreamId, Box<str>), ConsumerKey, foldhash::fast::FixedState>,
    by_stream: HashMap<StreamId, BTreeSet<ConsumerKey>, foldhash::fast::FixedState>,
    /// Consumers that had unacknowledged messages when their filters changed. The removal of any message may affect these
    /// consumers, even if the message does not match their new filters.
    refiltered: BTreeSet<ConsumerKey>,
    /// Streams that are about to move to another group.
    leaving_streams: HashSet<StreamId>,
    /// Round-robin queue of consumers that may have messages to deliver.
    ready: VecDeque<ConsumerKey>,
    reads: DiskReads,
    losses: losses::UntracedLosses,
    deadline_rounds: deadlines::DeadlineRounds,
    /// The future that proposes the steps of the group's large message removals (jobs); `None` if no removal is in progress.
    jobs: Option<futures_util::future::BoxFuture<'static, ()>>,
    time: time::GroupTime,
    timers: Timers<Timer>,
    /// Consumers with progress (deliveries and acks) that has not been proposed to Raft yet.
    dirty: BTreeSet<ConsumerKey>,
    /// The consumer whose progress was proposed last. The next proposal starts with the following consumer, round-robin.
    last_proposed: Option<ConsumerKey>,
    proposal: Option<Proposal>,
    /// Earliest time for the next proposal of consumer progress; delays the retry after a failed proposal.
    progress_not_before: SteadyTime,
    /// Set once format version 8 is known to be active in the cluster.
    has_format_8: bool,
    sleep: Option<(SteadyTime, Sleep)>,
    /// Wakes the engine while it waits for the leader lease.
    lease_timer: Option<Sleep>,
    /// Monotonic time at the start of the current turn of the event loop.
    now: SteadyTime,
}

impl ConsumerEngine {
    pub(crate) fn new(parts: EngineParts) -> Self {
        Self {
            parts,
            consumers: HashMap::default(),
            keys_by_name: HashMap::default(),
            by_stream: HashMap::default(),
            refiltered: BTreeSet::new(),
            leaving_streams: HashSet::new(),
            ready: VecDeque::new(),
            reads: DiskReads::default(),
            losses: losses::UntracedLosses::default(),
            deadline_rounds: deadlines::DeadlineRounds::default(),
            jobs: None,
            time: time::GroupTime::new(),
            timers: Timers::default(),
            dirty: BTreeSet::new(),
            last_proposed: None,
            proposal: None,
            progress_not_before: SteadyTime::ORIGIN,
            has_format_8: false,
            sleep: None,
            lease_timer: None,
            now: SteadyTime::ORIGIN,
        }
    }

    /// Runs until the inbox is closed and all progress is committed, or until `lost` signals the loss of leadership.
    pub(crate) async fn run(mut self, lost: impl Future<Output = ()>) {
        self.now = self.parts.clock.steady();
        self.start();
        let ended = std::future::poll_fn(|cx| self.poll_turn(cx));
        let end = tokio::select! {
            end = ended => end,
            () = lost => ExitReason::LostLeadership,
        };
        match end {
            ExitReason::LostLeadership => self.step_down(),
            ExitReason::Closed => self.finish().await,
        }
    }

    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<ExitReason> {
        // After a process stall, another node may already be the leader.
        if !self.parts.route.leads_now() {
            return Poll::Ready(ExitReason::LostLeadership);
        }
        self.parts.inbox.queue().register(cx);
        self.now = self.parts.clock.steady();
        if self.parts.inbox.is_quiescing() && !self.parts.inbox.is_closed() {
            self.poll_quiesce(cx);
            return Poll::Pending;
        }
        // Without the lease, a successor may already have confirmed the acks of messages that this engine would deliver.
        if !self.parts.route.has_lease() {
            self.schedule_lease_check(cx);
            return Poll::Pending;
        }
        if self.poll_group_time(cx).is_pending() && !self.parts.inbox.is_closed() {
            return Poll::Pending;
        }
        // Count the inputs before processing state changes, so that each input sees all log entries applied before the input was
        // sent. For example, a pull sent after a consumer's deletion was confirmed must not find that consumer.
        let input_count = self.parts.inbox.queue().len().min(MAX_INPUTS_PER_TURN);
        self.process_changes();
        let more = self.process_inputs(input_count);
        self.run_timers();
        self.poll_deadline_rounds(cx);
        self.poll_jobs(cx);
        self.serve_ready();
        self.poll_progress(cx);
        if self.parts.inbox.queue().is_closed() {
            return Poll::Ready(ExitReason::Closed);
        }
        if more || !self.ready.is_empty() || self.poll_sleep(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn schedule_lease_check(&mut self, cx: &mut Context<'_>) {
        let timer = self
            .lease_timer
            .insert(Box::pin(tokio::time::sleep(LEASE_POLL_INTERVAL)));
        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }

    /// Processes up to `count` inputs. Returns whether more are queued.
    fn process_inputs(&mut self, count: usize) -> bool {
        for _ in 0..count {
            let Some(input) = self.parts.inbox.queue().pop() else {
                return false;
            };
            match input {
                Input::Pull {
                    stream,
                    consumer,
                    request,
                } => self.pull(&stream, &consumer, request),
                Input::Ack {
                    stream,
                    consumer,
                    ack,
                } => self.ack(stream, &consumer, ack),
                Input::FlowControl {
                    stream,
                    consumer,
                    id,
                    stored_seq,
                } => self.flow_control(stream, &consumer, id, stored_seq),
                Input::Run(work) => work(self),
            }
        }
        self.parts.inbox.queue().len() > 0
    }

    fn serve_ready(&mut self) {
        let end = self.parts.clock.steady() + TURN_BUDGET_NS;
        for _ in 0..MAX_SLICES_PER_TURN {
            let Some(key) = self.ready.pop_front() else {
                return;
            };
            if let Some(consumer) = self.consumers.get_mut(&key) {
                consumer.is_ready = false;
                self.serve(key);
                if cfg!(debug_assertions) {
                    self.assert_invariants(key);
                }
            }
            if self.parts.clock.steady() > end {
                return;
            }
        }
    }

    /// Returns `Ready` when the next timer is due.
    fn poll_sleep(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(next) = self.timers.next() else {
            self.sleep = None;
            return Poll::Pending;
        };
        if self.sleep.as_ref().is_none_or(|(until, _)| *until != next) {
            self.sleep = Some((next, self.parts.clock.sleep_until(next)));
        }
        match &mut self.sleep {
            Some((_, sleep)) => sleep.as_mut().poll(cx).map(|()| self.sleep = None),
            None => Poll::Pending,
        }
    }

    /// Schedules the consumer for delivery, unless it is already scheduled.
    fn make_ready(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.consumers.get_mut(&key)
            && !std::mem::replace(&mut consumer.is_ready, true)
        {
            self.ready.push_back(key);
        }
    }

    /// Returns the monotonic time at the start of the current event loop turn, and the current wall time.
    fn times(&self) -> Now {
        Now {
            steady: self.now,
            wall: self.parts.clock.wall(),
        }
    }

    fn stream(&self, stream: StreamId) -> Option<StreamRef> {
        self.parts.registry.by_id(stream)
    }
}
