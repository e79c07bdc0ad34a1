//! The proposer task, which packs chunks into log entries.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{FuturesOrdered, Stream};
use mainstem_core::config::allowances::PENDING_WRITES;
use mainstem_core::limits::Limit;
use mainstem_record::EntryBuilder;

use super::ENTRY_BYTES;
use super::buffered::BufferedPublishes;
use super::chunk::{Chunk, ChunkCursor, Waiters};
use super::clock_step;
use super::counting::CounterGate;
use super::fencing::Numbering;
use super::in_flight::NextEntry;
use super::leader_tracker::{LeaderTerm, LeaderTracker};
use super::linger::Linger;
use super::proposal_queue::ProposalQueue;
use super::responses::Responses;
use super::route::{self, Leader, LeaderRoute, Proposal, ProposalFailure, ProposalResult, SentCommands};
use super::searches::Searches;
use super::undecided::WaitingPublishes;
use crate::command::{ProposalTag, TagKind};
use crate::error::Error;
use crate::events::StreamEvents;
use crate::from_storage;
use crate::instants::SteadyTime;
use crate::queue::Queue;
use crate::trusted_time::TrustedClock;

/// Entries completed per poll before the task yields.
const MAX_COMPLETIONS_PER_POLL: usize = 16;

/// Time that commands wait for a leader before they are refused. An election takes one to two seconds.
pub(super) const LEADER_WAIT_NS: u64 = 5_000_000_000;

type PendingProposal = Pin<Box<dyn Future<Output = CompletedProposal> + Send>>;

struct CompletedProposal {
    started_at: SteadyTime,
    bytes: usize,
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
    has_local_publishes: bool,
    tag: Option<ProposalTag>,
}

impl EntryContents {
    /// Adds a trailer after the commands, or a header before them.
    fn add_tag(&mut self, tag: ProposalTag) {
        let command = Bytes::from(tag.encode());
        self.bytes += command.len();
        if tag.kind == TagKind::Trailer {
            self.ends.push(self.bytes as u32);
            self.pieces.push(command);
        } else {
            self.ends.insert(0, 0);
            self.ends.iter_mut().for_each(|end| *end += command.len() as u32);
            self.pieces.insert(0, command);
        }
        self.tag = Some(tag);
    }
}

/// Drains a proposal queue until it is closed and empty.
pub(crate) struct Proposer {
    pub(super) proposals: Arc<ProposalQueue>,
    /// The inner queue of `proposals`.
    pub(super) queue: Arc<Queue<Chunk>>,
    pub(super) route: Arc<LeaderRoute>,
    events: Arc<dyn StreamEvents>,
    pub(super) clock: Arc<TrustedClock>,
    /// Whether the group stores messages on disk, so that a full disk refuses its publishes.
    on_disk: bool,
    /// The chunk being packed. Its commands precede those in `ready`.
    pub(super) current: Option<ChunkCursor>,
    /// Dequeued chunks, which are proposed before any that are still queued.
    pub(super) ready: VecDeque<Chunk>,
    /// Buffered publishes that wait for a stream move or a new leader.
    pub(super) buffered: BufferedPublishes,
    /// Total bytes in `ready` and `buffered`.
    pub(super) buffered_bytes: usize,
    /// The timer for the next check of the buffered publishes.
    pub(super) buffer_timer: Option<Pin<Box<tokio::time::Sleep>>>,
    in_flight: FuturesOrdered<PendingProposal>,
    in_flight_bytes: usize,
    leader_tracker: LeaderTracker,
    linger: Linger,
    /// Running totals of the proposals started and completed.
    pub(super) started_count: u64,
    pub(super) completed_count: u64,
    /// The wait for a leader, which ends when the group has one, or after [`LEADER_WAIT_NS`].
    leader_wait: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    last_timestamp_ns: u64,
    counter_gate: CounterGate,
    pub(super) numbering: Numbering,
    pub(super) searches: Searches,
    pub(super) undecided: WaitingPublishes,
}

impl Proposer {
    pub(super) fn new(
        proposals: Arc<ProposalQueue>,
        route: Arc<LeaderRoute>,
        clock: Arc<TrustedClock>,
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
            in_flight_bytes: 0,
            leader_tracker: LeaderTracker::default(),
            started_count: 0,
            completed_count: 0,
            leader_wait: None,
            last_timestamp_ns: 0,
            counter_gate: CounterGate::default(),
            numbering: Numbering::new(),
            searches: Searches::default(),
            undecided: WaitingPublishes::default(),
        }
    }

    /// Runs until the queue is closed and all its commands have completed.
    pub(crate) async fn run(mut self) {
        std::future::poll_fn(|cx| self.poll(cx)).await;
        self.proposals.on_proposer_exit();
    }

    /// Completes and starts proposals until neither is possible. Returns `Ready` once the closed queue is fully drained.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut completed = 0;
        loop {
            let mut progressed = false;
            // Report finished proposals, in the order in which they started. This also polls new ones for the first time.
            while let Poll::Ready(Some(pending)) = Pin::new(&mut self.in_flight).poll_next(cx) {
                self.complete(pending);
                progressed = true;
                completed += 1;
            }
            // Release buffered publishes before taking new chunks, which must not overtake them.
            progressed |= self.poll_buffered(cx);
            // Start proposals while the in-flight limit allows, a chunk is available, and the leader is resolved.
            let mut is_drained = false;
            while self.may_start(cx) {
                match self.poll_chunk(cx) {
                    Poll::Ready(true) => {}
                    Poll::Ready(false) => {
                        is_drained = true;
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
            // Exit when the queue is closed and empty, and no command can come back for a retry.
            if is_drained && self.in_flight.is_empty() && self.buffered.is_empty() {
                debug_assert!(
                    self.current.is_none() && self.ready.is_empty(),
                    "the proposer must not exit with dequeued chunks"
                );
                return Poll::Ready(());
            }
            // With nothing left to do, sleep until the queue, a proposal or a timer wakes the task.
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
            // Yield, so that a busy group does not starve the other tasks on this thread.
            if completed >= MAX_COMPLETIONS_PER_POLL {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    /// Whether another proposal may start now. A backup, a linger, counter increments or the in-flight limit can delay it.
    fn may_start(&mut self, cx: &mut Context<'_>) -> bool {
        if self.proposals.is_paused() {
            return false;
        }
        if self.in_flight.is_empty() {
            return self.linger.poll(cx, &self.queue).is_ready();
        }
        // An entry can be one message of any size, so the number of entries does not bound their memory.
        if self.in_flight_bytes >= PENDING_WRITES.limit() / 2
            || self.counter_gate.is_blocking(self.completed_count)
        {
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
            self.current = self.ready.pop_front().map(ChunkCursor::new);
        }
        if self.current.is_some() {
            return Poll::Ready(true);
        }
        self.queue.poll_pop(cx).map(|chunk| {
            self.current = chunk.map(ChunkCursor::new);
            self.current.is_some()
        })
    }

    /// Resolves the leader for the next entry, waiting up to [`LEADER_WAIT_NS`] if there is none.
    fn poll_leader(&mut self, cx: &mut Context<'_>) -> Poll<Leader> {
        let leader = self.route.leader();
        let may_wait = self
            .current
            .as_ref()
            .is_none_or(|cursor| cursor.chunk.may_be_forwarded());
        if leader != Leader::Unknown || self.queue.is_closed() || !may_wait {
            self.leader_wait = None;
            return self.poll_may_send(leader);
        }
        let leader_wait = self.leader_wait.get_or_insert_with(|| {
            let route = Arc::clone(&self.route);
            let end = self.clock.sleep_until(self.clock.steady() + LEADER_WAIT_NS);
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
            || self.leader_tracker.may_send_to(
                LeaderTerm {
                    leader,
                    term: self.route.term(),
                },
                has_in_flight,
            )
        {
            Poll::Ready(leader)
        } else {
            Poll::Pending
        }
    }

    /// Proposes or forwards the queued commands, or refuses them if there is no leader.
    fn start(&mut self, leader: Leader) {
        debug_assert!(self.current.is_some(), "a proposal must start with a chunk");
        debug_assert!(
            !self.counter_gate.is_blocking(self.completed_count),
            "no proposal may start while counter increments are in flight"
        );
        match leader {
            Leader::Local => self.propose(),
            Leader::Remote(node) => self.forward(node),
            Leader::Unknown => match self.current.take() {
                // A chunk that only this node may propose is refused at once. Holding it could reorder it behind later commands
                // sent to the new leader.
                Some(ChunkCursor { chunk, .. }) if !chunk.may_be_forwarded() => {
                    self.refuse(chunk, &Error::NotAvailable)
                }
                current => {
                    self.current = current;
                    self.refuse_all();
                }
            },
        }
    }

    /// Sets `last_timestamp_ns` to the timestamp of the next entry.
    fn advance_timestamp(&mut self, wall_ns: u64) {
        // Follow a large backward step of the clock, because the group's time is rewound too.
        if self.last_timestamp_ns.saturating_sub(wall_ns) > crate::machine::MAX_LEAD_NS {
            self.last_timestamp_ns = 0;
        }
        // Timestamps must be unique: they determine which messages predate a consumer.
        self.last_timestamp_ns = wall_ns.max(self.last_timestamp_ns + 1);
    }

    /// Packs queued commands into one entry and proposes it.
    fn propose(&mut self) {
        let reading = clock_step::read_clock(&self.clock);
        self.advance_timestamp(reading.wall_ns);
        let disk_full = self.route.disk_full_error();
        let term = self.route.term();
        let mut contents = EntryContents::default();
        while let Some(ChunkCursor { chunk, from }) = self.next_chunk() {
            if !chunk.may_be_proposed_in(term) {
                self.refuse(chunk, &Error::NotAvailable);
                continue;
            }
            // A full disk refuses only publishes. Other commands may remove messages and free space.
            if let Some(reason) = &disk_full
                && self.on_disk
                && chunk.is_published()
            {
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
        if contents.has_local_publishes
            && let Some(trailer) = self.next_tag(TagKind::Trailer)
        {
            contents.add_tag(trailer);
        }
        if !contents.waiters.is_empty() {
            let proposal = match contents.bytes {
                // Barriers have waiters but no commands, so they need no log entry.
                0 => route::empty_proposal(),
                _ => {
                    let mut entry =
                        EntryBuilder::from_pieces(self.last_timestamp_ns, &contents.pieces, &contents.ends);
                    if let Some(step) = reading.unconfirmed_step {
                        clock_step::record(
                            &self.clock,
                            &self.route,
                            &mut entry,
                            step,
                            self.last_timestamp_ns,
                        );
                    }
                    self.propose_entry(entry.stepped(true).finish(), term)
                }
            };
            self.track(contents, proposal);
        }
    }

    /// Adds wildcard hints to an entry and proposes it. An entry with counter increments first waits for those in flight.
    fn propose_entry(&mut self, entry: Bytes, term: u64) -> Proposal {
        let entry = self.searches.add_hints(&self.route, entry);
        let Some(state) = self.route.state.load_full() else {
            return self.route.propose(entry);
        };
        if crate::counter::counter_streams_in(&state.machine, &entry).is_empty() {
            return self.route.propose(entry);
        }
        let may_start = self
            .counter_gate
            .enter(self.started_count + 1, !self.in_flight.is_empty());
        self.last_timestamp_ns += super::counting::timestamps_to_reserve(&entry);
        let proposal = state.propose_increments(Arc::clone(&self.route), term, entry.clone());
        let pending = async move {
            let _ = may_start.await;
            proposal.await
        };
        Proposal {
            future: Box::pin(pending),
            sent: SentCommands::Entry(entry),
        }
    }

    /// Forwards queued commands to the leader. One request never mixes client publishes with other commands.
    fn forward(&mut self, node: u64) {
        let mut contents = EntryContents::default();
        let mut published = false;
        while let Some(ChunkCursor { chunk, from }) = self.next_chunk() {
            if !chunk.may_be_forwarded() {
                self.refuse(chunk, &Error::NotAvailable);
                continue;
            }
            if contents.waiters.is_empty() {
                published = chunk.is_published();
            } else if published != chunk.is_published() {
                self.current = Some(ChunkCursor { chunk, from });
                break;
            }
            if self.gather(&mut contents, chunk, from) {
                break;
            }
        }
        if contents.has_local_publishes
            && let Some(header) = self.next_header(contents.ends.len())
        {
            contents.add_tag(header);
        }
        if !contents.waiters.is_empty() {
            let proposal = match contents.bytes {
                0 => route::empty_proposal(),
                _ => self.route.forward(
                    node,
                    published,
                    contents.pieces.concat(),
                    std::mem::take(&mut contents.ends),
                    usize::from(contents.tag.is_some()),
                ),
            };
            self.track(contents, proposal);
        }
    }

    fn refuse_all(&mut self) {
        while let Some(ChunkCursor { chunk, .. }) = self.next_chunk() {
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
    fn next_chunk(&mut self) -> Option<ChunkCursor> {
        loop {
            let cursor = match self.current.take() {
                Some(cursor) => cursor,
                None => ChunkCursor::new(self.ready.pop_front().or_else(|| self.queue.pop())?),
            };
            if cursor.chunk.has_broken_pipeline() {
                self.refuse(cursor.chunk, &Error::NotAvailable);
                continue;
            }
            if self.buffered.is_empty() || !cursor.chunk.has_any(|stream| self.buffered.contains(stream)) {
                return Some(self.join_ready_parts(cursor));
            }
            self.buffer_moving(cursor.into_remainder());
        }
    }

    /// Adds as much of a chunk as fits, and returns whether the entry is full.
    fn gather(&mut self, contents: &mut EntryContents, mut chunk: Chunk, from: usize) -> bool {
        debug_assert!(self.current.is_none(), "only one chunk may be packed at a time");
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
        contents.has_local_publishes |= chunk.has_local_publishes();
        let waiters = chunk.take_waiters(count);
        debug_assert_eq!(waiters.len(), count, "each packed command must have a waiter");
        contents.waiters.push(waiters);
        if count < rest {
            self.current = Some(ChunkCursor {
                chunk,
                from: from + count,
            });
        }
        contents.bytes >= ENTRY_BYTES || self.current.is_some()
    }

    /// Adds a proposal to those in flight, together with the waiters for its outcomes.
    fn track(&mut self, contents: EntryContents, proposal: Proposal) {
        let Proposal { mut future, sent } = proposal;
        if let Some(tag) = contents.tag {
            future = self.with_fence(future, tag);
        }
        self.started_count += 1;
        self.in_flight_bytes += contents.bytes;
        let started_at = self.clock.steady();
        self.in_flight.push_back(Box::pin(async move {
            CompletedProposal {
                started_at,
                bytes: contents.bytes,
                waiters: contents.waiters,
                sent,
                outcome: future.await,
            }
        }));
    }

    /// Handles the result of the oldest proposal, which has just been removed from `in_flight`.
    fn complete(&mut self, completed: CompletedProposal) {
        self.completed_count += 1;
        self.in_flight_bytes -= completed.bytes;
        debug_assert_eq!(
            self.completed_count + self.in_flight.len() as u64,
            self.started_count,
            "each started proposal must be in flight or completed"
        );
        self.counter_gate.on_completed(self.in_flight.len());
        // Take the measurements for the linger first, because the responses make publishers send more.
        let took_ns = self.clock.steady().ns_since(completed.started_at);
        let is_barrier = completed.waiters.iter().all(|waiters| waiters.len() == 0);
        let chunks = completed.waiters.len();
        let waiting = self.queue.len();
        // A barrier never reaches the leader, so it does not show whether the leader accepts entries.
        if !is_barrier {
            self.leader_tracker.on_completed(completed.outcome.is_ok());
        }
        // Unfinished rollups and undecided publishes get their responses from separate tasks.
        if let Ok(outcomes) = &completed.outcome {
            self.acknowledge_rollups_later(&completed.waiters, outcomes);
            self.retry_undecided(&completed.waiters, outcomes, &completed.sent);
        }
        self.respond(completed);
        // If the proposer is idle now, wait briefly for the publishers that just got their responses.
        if self.in_flight.is_empty() && self.current.is_none() && self.ready.is_empty() && !is_barrier {
            self.linger.on_committed(chunks, took_ns, waiting, &self.queue);
        }
    }

    /// Reports a proposal's outcomes to its waiters. Publishes that a stream move or a non-leader refused are buffered instead.
    fn respond(&mut self, completed: CompletedProposal) {
        let events = Arc::clone(&self.events);
        let mut replies = Responses::new(&*events);
        match completed.outcome {
            Ok(outcomes) if outcomes.iter().any(|outcome| self.route.may_have_moved(outcome)) => {
                let mut outcomes = outcomes.into_iter();
                let mut first = 0;
                for waiters in completed.waiters {
                    let count = waiters.len();
                    let own_outcomes = outcomes.by_ref().take(count).collect();
                    self.on_moving(&mut replies, waiters, own_outcomes, &completed.sent, first);
                    first += count;
                }
            }
            Ok(outcomes) => {
                let mut outcomes = outcomes.into_iter();
                for waiters in completed.waiters {
                    let count = waiters.len();
                    if count == 0 && !self.buffered.is_empty() {
                        // A barrier cannot succeed while earlier publishes are still buffered.
                        replies.refuse(waiters, &Error::NotAvailable);
                        continue;
                    }
                    self.on_possibly_applied(&mut replies, &waiters);
                    replies.complete(waiters, outcomes.by_ref().take(count));
                }
            }
            Err(ProposalFailure::Unknown) => {
                for waiters in completed.waiters {
                    self.on_possibly_applied(&mut replies, &waiters);
                    replies.abandon(waiters);
                }
            }
            Err(ProposalFailure::NotLeader) => {
                self.on_not_leader(&mut replies, completed.waiters, &completed.sent)
            }
            Err(ProposalFailure::Refused(error)) => {
                for waiters in completed.waiters {
                    replies.refuse(waiters, &error);
                }
            }
        }
        replies.send();
    }
}
