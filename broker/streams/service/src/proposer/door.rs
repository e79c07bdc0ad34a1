//! Where commands come in.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering, fence};
use std::sync::{Arc, Weak};

use crossbeam::queue::SegQueue;
use tokio::sync::oneshot;

use super::answers::Answers;
use super::chunk::{Answer, Chunk};
use super::run::Proposer;
use super::way::Way;
use super::{ENTRY_BYTES, WORTH_BYTES};
use crate::clock::Clock;
use crate::command::{Command, StreamId};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::outlet::Outlet;
use crate::queue::Queue;
use crate::registry::Registry;

/// Above this, publishers are held back.
const FULL_BYTES: usize = 16 << 20;

/// Above this, publishes are refused: their publishers were held back, and this came all the same.
const REFUSE_BYTES: usize = 64 << 20;

/// The way into one group, from any thread. Nothing here waits.
pub(crate) struct Door {
    pub(super) queue: Arc<Queue<Chunk>>,
    pub(super) outlet: Arc<dyn Outlet>,
    streams: Weak<Registry>,
    /// Streams that were published to by this door, and are in another group now.
    left: SegQueue<StreamId>,
    /// Nobody proposes what comes in here any more.
    has_ended: AtomicBool,
    /// Backups that are taking their snapshots.
    pauses: AtomicU32,
}

impl Door {
    pub(crate) fn new(outlet: Arc<dyn Outlet>, streams: &Arc<Registry>) -> Arc<Self> {
        Arc::new(Self {
            queue: Arc::default(),
            outlet,
            streams: Arc::downgrade(streams),
            left: SegQueue::new(),
            has_ended: AtomicBool::new(false),
            pauses: AtomicU32::new(0),
        })
    }

    /// The task that proposes what comes in here. `on_disk`: what is published is refused when the disk is full.
    pub(crate) fn proposer(
        self: &Arc<Self>,
        way: Arc<Way>,
        clock: Arc<dyn Clock>,
        on_disk: bool,
    ) -> Proposer {
        Proposer::new(Arc::clone(self), way, clock, on_disk)
    }

    /// So much waits that publishers are to be held back.
    pub(crate) fn is_full(&self) -> bool {
        self.queue.kept_bytes() >= FULL_BYTES
    }

    /// Commands of one caller, to be applied in one entry. The receiver is dropped without a word when their outcome is
    /// not known.
    pub(crate) fn submit<'a>(
        &self,
        commands: impl IntoIterator<Item = &'a Command>,
    ) -> oneshot::Receiver<Answer> {
        let (mut bytes, mut ends) = (Vec::new(), Vec::new());
        for command in commands {
            command.encode(&mut bytes);
            ends.push(bytes.len() as u32);
        }
        self.submit_chunk(|tell| Chunk::of_caller(bytes, ends, tell))
    }

    /// One command, which is refused unless this node leads in `term` when it is proposed.
    pub(crate) fn submit_in_term(&self, command: &Command, term: u64) -> oneshot::Receiver<Answer> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        let ends = vec![bytes.len() as u32];
        self.submit_encoded(bytes, ends, term)
    }

    /// The same, for commands that are encoded already, and where each ends. They are refused unless this node leads in
    /// `term` when they are proposed.
    pub(crate) fn submit_encoded(
        &self,
        commands: Vec<u8>,
        ends: Vec<u32>,
        term: u64,
    ) -> oneshot::Receiver<Answer> {
        self.submit_chunk(|tell| Chunk::of_caller(commands, ends, tell).in_term(term))
    }

    /// Commands that another node forwards. `published`: they are publishes of its clients. They are refused unless this node
    /// leads when they are proposed, and in `term`, if that is not 0.
    pub(crate) fn submit_forwarded(
        &self,
        commands: Vec<u8>,
        ends: Vec<u32>,
        published: bool,
        term: u64,
    ) -> oneshot::Receiver<Answer> {
        self.submit_chunk(|tell| {
            let chunk = Chunk::of_node(commands, ends, published, tell);
            match term {
                0 => chunk,
                term => chunk.in_term(term),
            }
        })
    }

    fn submit_chunk(
        &self,
        chunk: impl FnOnce(oneshot::Sender<Answer>) -> Chunk,
    ) -> oneshot::Receiver<Answer> {
        let (tell, answer) = oneshot::channel();
        match self.queue.is_closed() {
            true => drop(tell.send(Err(Error::NotAvailable))),
            false => {
                self.push(chunk(tell));
                self.refuse_late();
            }
        }
        answer
    }

    /// One command, and what came of it.
    pub(crate) async fn call(&self, command: &Command) -> Result<crate::command::Outcome, Error> {
        Self::outcome(self.submit([command])).await
    }

    /// What came of the one command that was submitted.
    pub(crate) async fn outcome(answer: oneshot::Receiver<Answer>) -> Result<crate::command::Outcome, Error> {
        let answer = answer.await.map_err(|_| Error::OutcomeUnknown)??;
        answer.into_iter().next().ok_or(Error::OutcomeUnknown)
    }

    /// Nothing, which is answered when all that came in before has its outcome. Whatever the answer is says that.
    pub(crate) fn mark(&self) -> oneshot::Receiver<Answer> {
        self.submit([])
    }

    /// Nothing more is taken in; what waits is still proposed.
    pub(crate) fn close(&self) {
        self.queue.close();
    }

    /// Commands of this node, encoded already, wherever the group is led. They are applied in one entry, unless the disk is
    /// full.
    pub(crate) fn submit_stored(&self, commands: Vec<u8>, ends: Vec<u32>) -> oneshot::Receiver<Answer> {
        self.submit_chunk(|tell| Chunk::of_caller(commands, ends, tell).like_published())
    }

    /// The same for one command, which is refused unless this node leads in `term`, and if something before it was.
    pub(crate) fn submit_next(
        &self,
        command: Vec<u8>,
        term: u64,
        is_broken: &Arc<AtomicBool>,
    ) -> oneshot::Receiver<Answer> {
        let ends = vec![command.len() as u32];
        self.submit_chunk(|tell| {
            let chunk = Chunk::of_caller(command, ends, tell).like_published();
            chunk.in_term(term).behind(is_broken)
        })
    }

    /// Who proposes looks again at what it keeps aside.
    pub(crate) fn wake(&self) {
        self.queue.wake();
    }

    /// Commands wait in the queue until [`resume`](Door::resume).
    pub(crate) fn pause(&self) {
        self.pauses.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn resume(&self) {
        self.pauses.fetch_sub(1, Ordering::SeqCst);
        self.wake();
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pauses.load(Ordering::SeqCst) > 0
    }

    /// Takes a chunk that went in by another door. [`refuse_late`](Door::refuse_late) comes after it.
    pub(super) fn push(&self, chunk: Chunk) {
        let bytes = chunk.bytes();
        self.queue.push(chunk, bytes, &[WORTH_BYTES, ENTRY_BYTES]);
    }

    /// Takes in what clients published, or refuses it.
    pub(super) fn take_in(&self, chunk: Chunk) {
        if self.queue.is_closed() {
            self.refuse(chunk, &Error::NotAvailable);
        } else if self.queue.kept_bytes() >= REFUSE_BYTES {
            self.refuse(chunk, &Error::TooManyRequests);
        } else {
            self.push(chunk);
            self.refuse_late();
        }
    }

    /// Refuses what came in when nobody proposed it any more: who looked whether the queue is closed may have stood still since.
    pub(crate) fn refuse_late(&self) {
        // Whoever puts something in looks after that, and who ends looks after saying so: one of them finds it.
        if self.has_ended.load(Ordering::SeqCst) {
            while let Some(chunk) = self.queue.pop() {
                self.refuse(chunk, &Error::NotAvailable);
            }
        }
    }

    /// The same, by the door that each of its streams has now.
    pub(super) fn take_in_where_it_belongs(&self, chunk: Chunk) {
        for (stream, chunk) in chunk.part(|_| true) {
            match stream.and_then(|stream| self.stream(stream)) {
                Some(stream) => stream.entrance().door().take_in(chunk),
                None => self.take_in(chunk),
            }
        }
    }

    /// The stream is in another group now: publishes that come in here follow it.
    pub(crate) fn leave(&self, stream: StreamId) {
        self.left.push(stream);
        match self.has_ended.load(Ordering::SeqCst) {
            true => self.let_go(),
            false => self.wake(),
        }
    }

    /// Nobody proposes what comes in here any more, and nothing waits.
    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        self.refuse_late();
        self.let_go();
    }

    /// Streams that have left are published to where they are now: nothing of them is here.
    fn let_go(&self) {
        while let Some(stream) = self.next_left() {
            if let Some(stream) = self.stream(stream) {
                stream.follow_seat(|_| ());
            }
        }
    }

    /// A stream that has left since the last call.
    pub(super) fn next_left(&self) -> Option<StreamId> {
        self.left.pop()
    }

    /// A stream, if there still is one.
    pub(super) fn stream(&self, stream: StreamId) -> Option<StreamRef> {
        self.streams.upgrade()?.by_id(stream)
    }

    fn refuse(&self, chunk: Chunk, error: &Error) {
        let mut answers = Answers::new(&*self.outlet);
        answers.refuse(chunk.into_waiters(), error);
        answers.send();
    }
}
