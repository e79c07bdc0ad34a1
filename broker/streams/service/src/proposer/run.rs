//! The proposer task, which packs chunks into log entries.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{FuturesOrdered, Stream};
use mainstem_core::limits::Limit;
use mainstem_record::EntryBuilder;
use tokio::sync::oneshot;

use super::ENTRY_BYTES;
use super::buffered::BufferedPublishes;
use super::chunk::{Chunk, Waiters};
use super::doubt;
use super::in_flight::NextEntry;
use super::leader_tracker::LeaderTracker;
use super::linger::Linger;
use super::proposal_queue::ProposalQueue;
use super::redirect::is_moving;
use super::responses::Responses;
use super::route::{self, Leader, LeaderRoute, ProposalFailure, ProposalResult, SentCommands};
use super::searches::Searches;
use super::undecided::WaitingPublishes;
use crate::clock::Clock;
use crate::error::Error;
use crate::events::StreamEvents;
use crate::from_storage;
use crate::queue::Queue;

/// Entries completed per poll before the task yields.
const MAX_COMPLETIONS_PER_POLL: usize = 16;

/// Time that commands wait for a leader before they are refused. An election takes one to two seconds.
const LEADER_WAIT_NS: u64 = 5_000_000_000;

type PendingProposal = Pin<Box<dyn Future<Output = CompletedProposal> + Send>>;

struct CompletedProposal {
    started_ns: u64,
    waiters: Vec<Waiters>,
    sent: SentCommands,
    outcome: ProposalResult,
}

/// The commands collected for one entry. They are copied only once their total size is known.
#[derive(Default)]
struct EntryContents {
    waiters: Vec<Waiters>,
    /// The commands, in their chunks' buffers.
    pieces: Vec<Bytes>,
    /// The end offset of each command.
    ends: Vec<u32>,
    bytes: usize,
}

/// Drains a proposal queue until it is closed and empty.
pub(crate) struct Proposer {
    pub(super) proposals: Arc<ProposalQueue>,
    /// The inner queue of `proposals`.
    pub(super) queue: Arc<Queue<Chunk>>,
    pub(super) route: Arc<LeaderRoute>,
    events: Arc<dyn StreamEvents>,
    clock: Arc<dyn Clock>,
    /// The group stores publishes on disk, so they are refused while it is full.
    on_disk: bool,
    /// The chunk being packed, and the index of its first command that is not yet in an entry.
    pub(super) current: Option<(Chunk, usize)>,
    /// Dequeued chunks, which are proposed before any that are still queued.
    pub(super) ready: VecDeque<Chunk>,
    /// Buffered publishes that wait for a stream move or a new leader.
    pub(super) buffered: BufferedPublishes,
    /// Total bytes in `ready` and `buffered`.
    pub(super) buffered_bytes: usize,
    /// Fires when the buffered publishes must be checked again.
    pub(super) buffer_timer: Option<Pin<Box<tokio::time::Sleep>>>,
    in_flight: FuturesOrdered<PendingProposal>,
    leader_tracker: LeaderTracker,
    linger: Linger,
    /// Running totals of the proposals started and completed.
    pub(super) started_count: u64,
    pub(super) completed_count: u64,
    /// Completes when the group has a leader, or after [`LEADER_WAIT_NS`].
    leader_wait: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    last_timestamp_ns: u64,
    /// The value of `started_count` for the last proposal with counter increments. Nothing else is proposed until it completes.
    counter_proposal: u64,
    /// Dropped to let the proposal with counter increments start, once all earlier ones have completed.
    counter_gate: Option<oneshot::Sender<()>>,
    pub(super) searches: Searches,
    pub(super) undecided: WaitingPublishes,
}

impl Proposer {
    pub(super) fn new(
        proposals: Arc<ProposalQueue>,
        route: Arc<LeaderRoute>,
        clock: Arc<dyn Clock>,
        on_disk: bool,
    ) -> Self {
        Self {
            queue: Arc::clone(&proposals.queue),
            events: Arc::clone(&proposals.events),
            proposals,
            route,
            linger: Linger::new(Arc::clone(&clock)),
            clock,
            on_disk,
            current: None,
            ready: VecDeque::new(),
            buffered: BufferedPublishes::default(),
            buffered_bytes: 0,
            buffer_timer: None,
            in_flight: FuturesOrdered::new(),
            leader_tracker: LeaderTracker::default(),
            started_count: 0,
            completed_count: 0,
            leader_wait: None,
            last_timestamp_ns: 0,
            counter_proposal: 0,
            counter_gate: None,
            searches: Searches::default(),
            undecided: WaitingPublishes::default(),
        }
    }

    /// Runs until the queue is closed and all its commands have completed.
    pub(crate) async fn run(mut self) {
        std::future::poll_fn(|cx| self.poll(cx)).await;
        self.proposals.on_proposer_exit();
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut completed = 0;
        loop {
            let mut progressed = false;
            while let Poll::Ready(Some(pending)) = Pin::new(&mut self.in_flight).poll_next(cx) {
                self.complete(pending);
                progressed = true;
                completed += 1;
            }
            progressed |= self.poll_buffered(cx);
            let mut empty = false;
            while self.may_start(cx) {
                match self.poll_chunk(cx) {
                    Poll::Ready(true) => {}
                    Poll::Ready(false) => {
                        empty = true;
                        break;
                    }
                    Poll::Pending => break,
                }
                let Poll::Ready(leader) = self.poll_leader(cx) else {
                    break;
                };
                self.start(leader);
                progressed = true;
            }
            if empty && self.in_flight.is_empty() && self.buffered.is_empty() {
                return Poll::Ready(());
            }
            if !progressed {
                self.queue.register(cx);
                // Check again: a chunk enqueued before the waker was registered caused no wake-up.
                if !self.may_start(cx) || self.poll_chunk(cx) != Poll::Ready(true) {
                    return Poll::Pending;
                }
                match self.poll_leader(cx) {
                    Poll::Ready(leader) => self.start(leader),
                    Poll::Pending => return Poll::Pending,
                }
            }
            if completed >= MAX_COMPLETIONS_PER_POLL {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    fn may_start(&mut self, cx: &mut Context<'_>) -> bool {
        if self.proposals.is_paused() {
            return false;
        }
        if self.in_flight.is_empty() {
            return self.linger.poll(cx, &self.queue).is_ready();
        }
        if self.completed_count < self.counter_proposal {
            return false;
        }
        let next = NextEntry {
            waiting_bytes: self.queue.waiting_bytes(),
            has_dequeued: self.current.is_some() || !self.ready.is_empty(),
        };
        next.may_propose(self.in_flight.len(), self.route.has_peers())
    }

    /// Ensures that there is a current chunk. Returns false if the queue is closed and empty.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if self.current.is_none() {
            self.current = self.ready.pop_front().map(|chunk| (chunk, 0));
        }
        if self.current.is_some() {
            return Poll::Ready(true);
        }
        self.queue.poll_pop(cx).map(|chunk| {
            self.current = chunk.map(|chunk| (chunk, 0));
            self.current.is_some()
        })
    }

    /// Resolves the leader for the next entry, waiting up to [`LEADER_WAIT_NS`] if there is none.
    fn poll_leader(&mut self, cx: &mut Context<'_>) -> Poll<Leader> {
        let leader = self.route.leader();
        let may_wait = self
            .current
            .as_ref()
            .is_none_or(|(chunk, _)| chunk.may_be_forwarded());
        if leader != Leader::Unknown || self.queue.is_closed() || !may_wait {
            self.leader_wait = None;
            return self.poll_may_send(leader);
        }
        let leader_wait = self.leader_wait.get_or_insert_with(|| {
            let route = Arc::clone(&self.route);
            let end = self.clock.sleep_until(self.clock.steady_ns() + LEADER_WAIT_NS);
            Box::pin(async move {
                tokio::select! {
                    () = route.wait_for_leader() => {}
                    () = end => {}
                }
            })
        });
        std::task::ready!(leader_wait.as_mut().poll(cx));
        self.leader_wait = None;
        self.poll_may_send(self.route.leader())
    }

    /// Returns `Pending` while the next entry must wait for those in flight.
    fn poll_may_send(&mut self, leader: Leader) -> Poll<Leader> {
        let has_in_flight = !self.in_flight.is_empty();
        if leader == Leader::Unknown
            || self
                .leader_tracker
                .may_send_to((leader, self.route.term()), has_in_flight)
        {
            Poll::Ready(leader)
        } else {
            Poll::Pending
        }
    }

    /// Proposes or forwards the queued commands, or refuses them if there is no leader.
    fn start(&mut self, leader: Leader) {
        match leader {
            Leader::Local => self.propose(),
            Leader::Remote(node) => self.forward(node),
            Leader::Unknown => match self.current.take() {
                // A chunk that only this node may propose is refused at once. Holding it could reorder it behind later commands
                // sent to the new leader.
                Some((chunk, _)) if !chunk.may_be_forwarded() => self.refuse(chunk, &Error::NotAvailable),
                current => {
                    self.current = current;
                    self.refuse_all();
                }
            },
        }
    }

    /// Packs queued commands into one entry and proposes it.
    fn propose(&mut self) {
        // Timestamps must be unique: they determine which messages predate a consumer.
        let (wall_ns, doubted_step) = doubt::read_clock(&*self.clock);
        // After a step back, the group's time is rewound too.
        if self.last_timestamp_ns.saturating_sub(wall_ns) > crate::machine::MAX_LEAD_NS {
            self.last_timestamp_ns = 0;
        }
        self.last_timestamp_ns = wall_ns.max(self.last_timestamp_ns + 1);
        let full = self.route.disk_full_error().filter(|_| self.on_disk);
        let term = self.route.term();
        let mut contents = EntryContents::default();
        while let Some((chunk, from)) = self.next_chunk() {
            if !chunk.may_be_proposed_in(term) {
                self.refuse(chunk, &Error::NotAvailable);
                continue;
            }
            // Only publishes are refused. Other commands may remove messages and free space.
            if let Some(reason) = full.as_ref().filter(|_| chunk.is_published()) {
                if matches!(reason, mainstem_storage::StorageError::Full { .. }) {
                    Limit::FreeDisk
                        .report("refused publishes, because a replica that they need has no disk space");
                }
                self.refuse(chunk, &from_storage(reason.clone()));
                continue;
            }
            if self.gather(&mut contents, chunk, from) {
                break;
            }
        }
        if !contents.waiters.is_empty() {
            let (pending, sent) = match contents.bytes {
                0 => route::empty_proposal(),
                _ => {
                    let mut entry =
                        EntryBuilder::from_pieces(self.last_timestamp_ns, &contents.pieces, &contents.ends);
                    if let Some(step) = doubted_step {
                        doubt::record(&self.route, &mut entry, step, self.last_timestamp_ns);
                    }
                    self.propose_entry(entry.stepped(true).finish(), term)
                }
            };
            self.track(contents, pending, sent);
        }
    }

    fn propose_entry(&mut self, entry: Bytes, term: u64) -> (route::ProposalFuture, SentCommands) {
        let entry = self.searches.add_hints(&self.route, entry);
        let state = self.route.state.load_full();
        let Some(state) =
            state.filter(|state| !crate::counter::counter_streams_in(&state.machine, &entry).is_empty())
        else {
            return self.route.propose(entry);
        };
        let (gate, opened) = oneshot::channel();
        self.counter_gate = (!self.in_flight.is_empty()).then_some(gate);
        self.counter_proposal = self.started_count + 1;
        self.last_timestamp_ns += super::counting::timestamps_to_reserve(&entry);
        let proposal = state.propose_increments(Arc::clone(&self.route), term, entry.clone());
        let pending = async move {
            let _ = opened.await;
            proposal.await
        };
        (Box::pin(pending), SentCommands::Entry(entry))
    }

    /// Forwards queued commands to the leader. One request never mixes client publishes with other commands.
    fn forward(&mut self, node: u64) {
        let mut contents = EntryContents::default();
        let mut published = false;
        while let Some((chunk, from)) = self.next_chunk() {
            if !chunk.may_be_forwarded() {
                self.refuse(chunk, &Error::NotAvailable);
                continue;
            }
            if contents.waiters.is_empty() {
                published = chunk.is_published();
            } else if published != chunk.is_published() {
                self.current = Some((chunk, from));
                break;
            }
            if self.gather(&mut contents, chunk, from) {
                break;
            }
        }
        if !contents.waiters.is_empty() {
            let (pending, sent) = match contents.bytes {
                0 => route::empty_proposal(),
                _ => self.route.forward(
                    node,
                    published,
                    contents.pieces.concat(),
                    std::mem::take(&mut contents.ends),
                ),
            };
            self.track(contents, pending, sent);
        }
    }

    fn refuse_all(&mut self) {
        while let Some((chunk, _)) = self.next_chunk() {
            self.refuse(chunk, &Error::NotAvailable);
        }
    }

    pub(super) fn refuse(&self, chunk: Chunk, error: &Error) {
        let mut replies = Responses::new(&*self.events);
        replies.refuse(chunk.into_waiters(), error);
        replies.send();
    }

    /// Returns the next chunk and the index of its first unproposed command. Publishes to streams with buffered publishes are
    /// buffered too.
    fn next_chunk(&mut self) -> Option<(Chunk, usize)> {
        loop {
            let (chunk, from) = self.current.take().or_else(|| {
                let chunk = self.ready.pop_front().or_else(|| self.queue.pop())?;
                Some((chunk, 0))
            })?;
            if chunk.has_broken_pipeline() {
                self.refuse(chunk, &Error::NotAvailable);
                continue;
            }
            if self.buffered.is_empty() || !chunk.has_any(|stream| self.buffered.contains(stream)) {
                return Some((chunk, from));
            }
            self.buffer_moving(chunk.skip_commands(from));
        }
    }

    /// Adds as much of a chunk as fits, and returns whether the entry is full.
    fn gather(&mut self, contents: &mut EntryContents, mut chunk: Chunk, from: usize) -> bool {
        let capacity = ENTRY_BYTES.saturating_sub(contents.bytes);
        let rest = chunk.len() - from;
        let count = if chunk.may_be_split() {
            chunk.count_fitting(from, capacity).min(rest)
        } else {
            rest
        };
        let (commands, ends) = chunk.shared_range(from, count);
        let start = contents.bytes as u32;
        contents.ends.extend(ends.map(|end| start + end));
        contents.bytes += commands.len();
        contents.pieces.push(commands);
        contents.waiters.push(chunk.take_waiters(count));
        if count < rest {
            self.current = Some((chunk, from + count));
        }
        contents.bytes >= ENTRY_BYTES || self.current.is_some()
    }

    fn track(&mut self, contents: EntryContents, pending: super::route::ProposalFuture, sent: SentCommands) {
        self.started_count += 1;
        let started_ns = self.clock.steady_ns();
        self.in_flight.push_back(Box::pin(async move {
            CompletedProposal {
                started_ns,
                waiters: contents.waiters,
                sent,
                outcome: pending.await,
            }
        }));
    }

    fn complete(&mut self, completed: CompletedProposal) {
        self.completed_count += 1;
        if self.in_flight.len() == 1 {
            self.counter_gate = None;
        }
        let took_ns = self.clock.steady_ns().saturating_sub(completed.started_ns);
        let is_barrier = completed.waiters.iter().all(|waiters| waiters.len() == 0);
        let chunks = completed.waiters.len();
        let waiting = self.queue.len();
        let events = Arc::clone(&self.events);
        let mut published = Responses::new(&*events);
        if !is_barrier {
            self.leader_tracker.on_completed(completed.outcome.is_ok());
        }
        if let Ok(outcomes) = &completed.outcome {
            self.acknowledge_rollups_later(&completed.waiters, outcomes);
            self.retry_undecided(&completed.waiters, outcomes, &completed.sent);
        }
        match completed.outcome {
            Ok(outcomes) if outcomes.iter().any(is_moving) => {
                let mut outcomes = outcomes.into_iter();
                let mut first = 0;
                for waiters in completed.waiters {
                    let count = waiters.len();
                    let own_outcomes = outcomes.by_ref().take(count).collect();
                    self.on_moving(&mut published, waiters, own_outcomes, (&completed.sent, first));
                    first += count;
                }
            }
            Ok(outcomes) => {
                let mut outcomes = outcomes.into_iter();
                for waiters in completed.waiters {
                    let count = waiters.len();
                    if count == 0 && !self.buffered.is_empty() {
                        // A barrier cannot succeed while earlier publishes are still buffered.
                        published.refuse(waiters, &Error::NotAvailable);
                        continue;
                    }
                    self.on_possibly_applied(&mut published, &waiters);
                    published.complete(waiters, outcomes.by_ref().take(count));
                }
            }
            Err(ProposalFailure::Unknown) => {
                for waiters in completed.waiters {
                    self.on_possibly_applied(&mut published, &waiters);
                    published.abandon(waiters);
                }
            }
            Err(ProposalFailure::NotLeader) => {
                self.on_not_leader(&mut published, completed.waiters, &completed.sent)
            }
            Err(ProposalFailure::Refused(error)) => {
                for waiters in completed.waiters {
                    published.refuse(waiters, &error);
                }
            }
        }
        published.send();
        if self.in_flight.is_empty() && self.current.is_none() && self.ready.is_empty() && !is_barrier {
            self.linger.on_committed(chunks, took_ns, waiting, &self.queue);
        }
    }
}
