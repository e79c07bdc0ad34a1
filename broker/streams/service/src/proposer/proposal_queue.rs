//! The bounded queue of commands in front of a group's proposer.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering, fence};
use std::sync::{Arc, Weak};

use crossbeam::queue::SegQueue;
use mainstem_core::config::allowances::PENDING_WRITES;
use mainstem_core::limits::Limit;
use send_sync::SendSync;
use tokio::sync::oneshot;

use super::chunk::{Chunk, ChunkResult};
use super::responses::Responses;
use super::route::LeaderRoute;
use super::run::Proposer;
use super::{ENTRY_BYTES, MIN_PIPELINED_BYTES};
use crate::command::{Command, StreamId};
use crate::error::Error;
use crate::events::StreamEvents;
use crate::handle::StreamRef;
use crate::queue::Queue;
use crate::registry::Registry;
use crate::trusted_time::TrustedClock;

/// Queue size at which publishers get backpressure, if that is at most half of [`PENDING_WRITES`].
const BACKPRESSURE_BYTES: usize = 16 << 20;

/// Queue size that a group may reach whatever the others hold, so that stalled groups stop no other.
const GUARANTEED_BYTES: usize = 4 * ENTRY_BYTES;

/// Queue size at which publishes that arrive despite backpressure are refused.
const REFUSE_BYTES: usize = 64 << 20;

/// Accepts commands for one group from any thread, without blocking.
#[derive(SendSync)]
pub(crate) struct ProposalQueue {
    pub(super) queue: Arc<Queue<Chunk>>,
    pub(super) events: Arc<dyn StreamEvents>,
    streams: Weak<Registry>,
    /// Streams that used this queue and have since moved to another group.
    moved_streams: SegQueue<StreamId>,
    /// The proposer task has exited.
    has_ended: AtomicBool,
    /// Number of backups that have paused proposals to take a snapshot.
    pauses: AtomicU32,
}

impl ProposalQueue {
    pub(crate) fn new(events: Arc<dyn StreamEvents>, streams: &Arc<Registry>) -> Arc<Self> {
        Arc::new(Self {
            queue: Arc::new(Queue::new(Some(&PENDING_WRITES))),
            events,
            streams: Arc::downgrade(streams),
            moved_streams: SegQueue::new(),
            has_ended: AtomicBool::new(false),
            pauses: AtomicU32::new(0),
        })
    }

    /// Creates the proposer that drains this queue. With `on_disk`, it refuses publishes while the disk is full.
    pub(crate) fn proposer(
        self: &Arc<Self>,
        route: Arc<LeaderRoute>,
        clock: Arc<TrustedClock>,
        on_disk: bool,
    ) -> Proposer {
        Proposer::new(Arc::clone(self), route, clock, on_disk)
    }

    /// Whether publishers should get backpressure.
    pub(crate) fn is_full(&self) -> bool {
        self.exceeds(
            BACKPRESSURE_BYTES.min(PENDING_WRITES.limit() / 2),
            PENDING_WRITES.limit(),
        )
    }

    /// Whether this queue has reached `own_bytes`, or has a part in all queues having reached `node_bytes`.
    fn exceeds(&self, own_bytes: usize, node_bytes: usize) -> bool {
        let bytes = self.queue.total_bytes();
        bytes >= own_bytes || (bytes >= GUARANTEED_BYTES && PENDING_WRITES.used() >= node_bytes)
    }

    /// Submits commands to be applied in one entry. The channel closes without a reply if their outcome is unknown.
    pub(crate) fn submit<'a>(
        &self,
        commands: impl IntoIterator<Item = &'a Command>,
    ) -> oneshot::Receiver<ChunkResult> {
        let mut bytes = Vec::new();
        let mut ends = Vec::new();
        for command in commands {
            command.encode(&mut bytes);
            ends.push(bytes.len() as u32);
        }
        self.submit_chunk(|reply_tx| Chunk::from_caller(bytes, ends, reply_tx))
    }

    /// Submits one command, which is refused unless this node leads in `term` when it is proposed.
    pub(crate) fn submit_in_term(&self, command: &Command, term: u64) -> oneshot::Receiver<ChunkResult> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        let ends = vec![bytes.len() as u32];
        self.submit_encoded(bytes, ends, term)
    }

    /// Submits encoded commands, with the end offset of each in `ends`. They are refused unless this node leads in `term` when
    /// they are proposed.
    pub(crate) fn submit_encoded(
        &self,
        commands: Vec<u8>,
        ends: Vec<u32>,
        term: u64,
    ) -> oneshot::Receiver<ChunkResult> {
        self.submit_chunk(|reply_tx| Chunk::from_caller(commands, ends, reply_tx).in_term(term))
    }

    /// Submits commands forwarded by another node; `published` marks them as client publishes. They are refused unless this node
    /// leads when they are proposed, and does so in `term` if that is not 0.
    pub(crate) fn submit_forwarded(
        &self,
        commands: Vec<u8>,
        ends: Vec<u32>,
        published: bool,
        term: u64,
    ) -> oneshot::Receiver<ChunkResult> {
        self.submit_chunk(|reply_tx| {
            let chunk = Chunk::from_peer(commands, ends, published, reply_tx);
            match term {
                0 => chunk,
                term => chunk.in_term(term),
            }
        })
    }

    fn submit_chunk(
        &self,
        chunk: impl FnOnce(oneshot::Sender<ChunkResult>) -> Chunk,
    ) -> oneshot::Receiver<ChunkResult> {
        let (reply_tx, reply) = oneshot::channel();
        if self.queue.is_closed() {
            let _ = reply_tx.send(Err(Error::NotAvailable));
        } else {
            self.push(chunk(reply_tx));
            self.refuse_if_ended();
        }
        reply
    }

    /// Submits one command and waits for its outcome.
    pub(crate) async fn call(&self, command: &Command) -> Result<crate::command::Outcome, Error> {
        Self::outcome(self.submit([command])).await
    }

    /// Waits for the outcome of a single submitted command.
    pub(crate) async fn outcome(
        reply: oneshot::Receiver<ChunkResult>,
    ) -> Result<crate::command::Outcome, Error> {
        let reply = reply.await.map_err(|_| Error::OutcomeUnknown)??;
        reply.into_iter().next().ok_or(Error::OutcomeUnknown)
    }

    /// Submits an empty chunk, which gets its reply once all earlier chunks have completed.
    pub(crate) fn barrier(&self) -> oneshot::Receiver<ChunkResult> {
        self.submit([])
    }

    /// Refuses new commands. Queued ones are still proposed.
    pub(crate) fn close(&self) {
        self.queue.close();
    }

    /// Submits encoded commands to be applied in one entry, whichever node leads. Like publishes, they are refused if the disk
    /// is full.
    pub(crate) fn submit_as_publishes(
        &self,
        commands: Vec<u8>,
        ends: Vec<u32>,
    ) -> oneshot::Receiver<ChunkResult> {
        self.submit_chunk(|reply_tx| Chunk::from_caller(commands, ends, reply_tx).treat_as_published())
    }

    /// Like [`submit_as_publishes`](Self::submit_as_publishes) for one command of a sequence. It is refused if this node does
    /// not lead in `term`, or if an earlier command that shares `is_broken` was refused.
    pub(crate) fn submit_chained(
        &self,
        command: Vec<u8>,
        term: u64,
        is_broken: &Arc<AtomicBool>,
    ) -> oneshot::Receiver<ChunkResult> {
        let ends = vec![command.len() as u32];
        self.submit_chunk(|reply_tx| {
            let chunk = Chunk::from_caller(command, ends, reply_tx).treat_as_published();
            chunk.in_term(term).chained(is_broken)
        })
    }

    /// Wakes the proposer to recheck the publishes it has buffered for moving streams.
    pub(crate) fn wake(&self) {
        self.queue.wake();
    }

    /// Holds commands in the queue until [`resume`](Self::resume).
    pub(crate) fn pause(&self) {
        self.pauses.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn resume(&self) {
        let pauses = self.pauses.fetch_sub(1, Ordering::SeqCst);
        debug_assert!(pauses > 0, "each resume must follow a pause");
        self.wake();
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pauses.load(Ordering::SeqCst) > 0
    }

    /// Enqueues a chunk without checking limits or closure, as for one transferred from another queue. Call
    /// [`refuse_if_ended`](Self::refuse_if_ended) afterwards.
    pub(super) fn push(&self, chunk: Chunk) {
        let bytes = chunk.bytes();
        self.queue.push(chunk, bytes, &[MIN_PIPELINED_BYTES, ENTRY_BYTES]);
    }

    /// Enqueues client publishes, or refuses them if the queue is closed or over its limit.
    pub(super) fn admit(&self, chunk: Chunk) {
        if self.queue.is_closed() {
            self.refuse(chunk, &Error::NotAvailable);
        } else if self.exceeds(REFUSE_BYTES, REFUSE_BYTES + 2 * PENDING_WRITES.limit()) {
            Limit::PendingWrites.report("refused publishes, because their Raft group cannot keep up");
            self.refuse(chunk, &Error::TooManyRequests);
        } else {
            self.push(chunk);
            self.refuse_if_ended();
        }
    }

    /// Refuses chunks enqueued after the proposer exited. A sender can stall between checking for closure and pushing.
    pub(crate) fn refuse_if_ended(&self) {
        // Senders push and then check the flag; the proposer sets the flag and then drains. At least one of them sees the chunk.
        if self.has_ended.load(Ordering::SeqCst) {
            while let Some(chunk) = self.queue.pop() {
                self.refuse(chunk, &Error::NotAvailable);
            }
        }
    }

    /// Splits a chunk by stream, and admits each part to that stream's current queue.
    pub(super) fn admit_by_stream(&self, chunk: Chunk) {
        for (stream, chunk) in chunk.split_by_stream(|_| true) {
            match stream.and_then(|stream| self.stream(stream)) {
                Some(stream) => stream.ingress().proposals().admit(chunk),
                None => self.admit(chunk),
            }
        }
    }

    /// Records that the stream has moved to another group, so that its queued publishes are redirected.
    pub(crate) fn mark_moved(&self, stream: StreamId) {
        self.moved_streams.push(stream);
        if self.has_ended.load(Ordering::SeqCst) {
            self.redirect_moved()
        } else {
            self.wake()
        }
    }

    /// Marks the proposer as exited, and refuses anything enqueued since.
    pub(super) fn on_proposer_exit(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        self.refuse_if_ended();
        self.redirect_moved();
    }

    /// Redirects moved streams to their new queues. None of their publishes may remain in this one.
    fn redirect_moved(&self) {
        while let Some(stream) = self.pop_moved() {
            if let Some(stream) = self.stream(stream) {
                stream.redirect_publishes(|_| ());
            }
        }
    }

    pub(super) fn pop_moved(&self) -> Option<StreamId> {
        self.moved_streams.pop()
    }

    pub(super) fn stream(&self, stream: StreamId) -> Option<StreamRef> {
        self.streams.upgrade()?.by_id(stream)
    }

    fn refuse(&self, chunk: Chunk, error: &Error) {
        let mut replies = Responses::new(&*self.events);
        replies.refuse(chunk.into_waiters(), error);
        replies.send();
    }
}
