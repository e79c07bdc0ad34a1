//! The proposer task, which packs chunks into log entries.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{FuturesOrdered, Stream};
use mainstem_record::EntryBuilder;
use tokio::sync::oneshot;

use super::ENTRY_BYTES;
use super::answers::Answers;
use super::aside::Aside;
use super::chunk::{Chunk, Waiters};
use super::delay::Delay;
use super::door::Door;
use super::flying::Next;
use super::follow::is_moving;
use super::lead::Leads;
use super::way::{self, Failure, Landing, Leader, Sent, Way};
use crate::clock::Clock;
use crate::error::Error;
use crate::from_storage;
use crate::outlet::Outlet;
use crate::queue::Queue;

/// Entries completed per poll before the task yields.
const TURN: usize = 16;

/// Time that commands wait for a leader before they are refused. An election takes one to two seconds.
const HOLD_NS: u64 = 5_000_000_000;

type Flight = Pin<Box<dyn Future<Output = Landed> + Send>>;

struct Landed {
    began_ns: u64,
    waiters: Vec<Waiters>,
    sent: Sent,
    outcome: Landing,
}

/// The waiters and total size of the commands collected for one entry.
#[derive(Default)]
struct Gathered {
    waiters: Vec<Waiters>,
    bytes: usize,
}

/// Drains a proposal queue until it is closed and empty.
pub(crate) struct Proposer {
    pub(super) door: Arc<Door>,
    /// The inner queue of `proposals`.
    pub(super) queue: Arc<Queue<Chunk>>,
    pub(super) way: Arc<Way>,
    outlet: Arc<dyn Outlet>,
    clock: Arc<dyn Clock>,
    /// The group stores publishes on disk, so they are refused while it is full.
    on_disk: bool,
    /// The chunk being packed, and the index of its first command that is not yet in an entry.
    pub(super) begun: Option<(Chunk, usize)>,
    /// Dequeued chunks, which are proposed before any that are still queued.
    pub(super) ready: VecDeque<Chunk>,
    /// Buffered publishes that wait for a stream move or a new leader.
    pub(super) aside: Aside,
    /// Total bytes in `ready` and `buffered`.
    pub(super) aside_bytes: usize,
    /// Fires when the buffered publishes must be checked again.
    pub(super) aside_look: Option<Pin<Box<tokio::time::Sleep>>>,
    flights: FuturesOrdered<Flight>,
    leads: Leads,
    delay: Delay,
    /// Running totals of the proposals started and completed.
    pub(super) begun_flights: u64,
    pub(super) landed_flights: u64,
    /// Completes when the group has a leader, or after [`LEADER_WAIT_NS`].
    held: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    last_timestamp_ns: u64,
    /// The number of the last proposal with counter increments.
    counting_flight: u64,
    /// Dropped to let that proposal start, once all earlier ones have completed.
    counting_gate: Option<oneshot::Sender<()>>,
}

impl Proposer {
    pub(super) fn new(door: Arc<Door>, way: Arc<Way>, clock: Arc<dyn Clock>, on_disk: bool) -> Self {
        Self {
            queue: Arc::clone(&door.queue),
            outlet: Arc::clone(&door.outlet),
            door,
            way,
            delay: Delay::new(Arc::clone(&clock)),
            clock,
            on_disk,
            begun: None,
            ready: VecDeque::new(),
            aside: Aside::default(),
            aside_bytes: 0,
            aside_look: None,
            flights: FuturesOrdered::new(),
            leads: Leads::default(),
            begun_flights: 0,
            landed_flights: 0,
            held: None,
            last_timestamp_ns: 0,
            counting_flight: 0,
            counting_gate: None,
        }
    }

    /// Runs until the queue is closed and all its commands have completed.
    pub(crate) async fn run(mut self) {
        std::future::poll_fn(|cx| self.poll(cx)).await;
        self.door.end();
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut landed = 0;
        loop {
            let mut moved = false;
            while let Poll::Ready(Some(flight)) = Pin::new(&mut self.flights).poll_next(cx) {
                self.land(flight);
                moved = true;
                landed += 1;
            }
            moved |= self.turn_aside(cx);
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
                moved = true;
            }
            if empty && self.flights.is_empty() && self.aside.is_empty() {
                return Poll::Ready(());
            }
            if !moved {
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
            if landed >= TURN {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    fn may_start(&mut self, cx: &mut Context<'_>) -> bool {
        if self.door.is_paused() {
            return false;
        }
        if self.flights.is_empty() {
            return self.delay.poll(cx, &self.queue).is_ready();
        }
        if self.landed_flights < self.counting_flight {
            return false;
        }
        let next = Next {
            waiting_bytes: self.queue.waiting_bytes(),
            is_begun: self.begun.is_some() || !self.ready.is_empty(),
        };
        next.may_follow(self.flights.len(), self.way.has_peers())
    }

    /// Ensures that there is a current chunk. Returns false if the queue is closed and empty.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if self.begun.is_none() {
            self.begun = self.ready.pop_front().map(|chunk| (chunk, 0));
        }
        if self.begun.is_some() {
            return Poll::Ready(true);
        }
        self.queue.poll_pop(cx).map(|chunk| {
            self.begun = chunk.map(|chunk| (chunk, 0));
            self.begun.is_some()
        })
    }

    /// Resolves the leader for the next entry, waiting up to [`LEADER_WAIT_NS`] if there is none.
    fn poll_leader(&mut self, cx: &mut Context<'_>) -> Poll<Leader> {
        let leader = self.way.leader();
        let may_be_held = self
            .begun
            .as_ref()
            .is_none_or(|(chunk, _)| chunk.may_be_forwarded());
        if leader != Leader::Nobody || self.queue.is_closed() || !may_be_held {
            self.held = None;
            return self.poll_turn(leader);
        }
        let held = self.held.get_or_insert_with(|| {
            let way = Arc::clone(&self.way);
            let end = self.clock.sleep_until(self.clock.steady_ns() + HOLD_NS);
            Box::pin(async move {
                tokio::select! {
                    () = way.wait_for_leader() => {}
                    () = end => {}
                }
            })
        });
        std::task::ready!(held.as_mut().poll(cx));
        self.held = None;
        self.poll_turn(self.way.leader())
    }

    /// Returns `Pending` while the next entry must wait for those in flight.
    fn poll_turn(&mut self, leader: Leader) -> Poll<Leader> {
        let is_flying = !self.flights.is_empty();
        match leader == Leader::Nobody || self.leads.turn_to((leader, self.way.term()), is_flying) {
            true => Poll::Ready(leader),
            false => Poll::Pending,
        }
    }

    /// Proposes or forwards the queued commands, or refuses them if there is no leader.
    fn start(&mut self, leader: Leader) {
        match leader {
            Leader::Here => self.propose(),
            Leader::There(node) => self.forward(node),
            Leader::Nobody => match self.begun.take() {
                // A chunk that only this node may propose is refused at once. Holding it could reorder it behind later commands
                // sent to the new leader.
                Some((chunk, _)) if !chunk.may_be_forwarded() => self.refuse(chunk, &Error::NotAvailable),
                begun => {
                    self.begun = begun;
                    self.refuse_all();
                }
            },
        }
    }

    /// Packs queued commands into one entry and proposes it.
    fn propose(&mut self) {
        // Timestamps must be unique: they determine which messages predate a consumer.
        self.last_timestamp_ns = self.clock.wall_ns().max(self.last_timestamp_ns + 1);
        let begun_bytes = self.begun.as_ref().map_or(0, |(chunk, _)| chunk.bytes());
        let expected_bytes = begun_bytes + self.queue.waiting_bytes();
        let room = expected_bytes.min(ENTRY_BYTES + 4096);
        let mut entry = EntryBuilder::with_capacity(self.last_timestamp_ns, room);
        let full = self.way.is_full().filter(|_| self.on_disk);
        let term = self.way.term();
        let mut gathered = Gathered::default();
        while let Some((chunk, from)) = self.next_chunk() {
            if !chunk.may_be_proposed_in(term) {
                self.refuse(chunk, &Error::NotAvailable);
                continue;
            }
            // Only publishes are refused. Other commands may remove messages and free space.
            if let Some(reason) = full.as_ref().filter(|_| chunk.is_published()) {
                self.refuse(chunk, &from_storage(reason.clone()));
                continue;
            }
            let is_full = self.gather(&mut gathered, chunk, from, |chunk, count| {
                let (commands, ends) = chunk.range(from, count);
                entry.push_all(commands, ends);
                commands.len()
            });
            if is_full {
                break;
            }
        }
        if !gathered.waiters.is_empty() {
            let (flight, sent) = match gathered.bytes {
                0 => way::nothing(),
                _ => self.propose_entry(entry.finish(), term),
            };
            self.fly(gathered, flight, sent);
        }
    }

    fn propose_entry(&mut self, entry: Bytes, term: u64) -> (way::Flight, Sent) {
        let counters = self.way.counters.load_full();
        let Some(counters) =
            counters.filter(|counters| !crate::counter::streams_in(&counters.machine, &entry).is_empty())
        else {
            return self.way.propose(entry);
        };
        let (gate, opened) = oneshot::channel();
        self.counting_gate = (!self.flights.is_empty()).then_some(gate);
        self.counting_flight = self.begun_flights + 1;
        self.last_timestamp_ns += super::counting::timestamps(&entry);
        let proposal = counters.propose(Arc::clone(&self.way), term, entry.clone());
        let flight = async move {
            let _ = opened.await;
            proposal.await
        };
        (Box::pin(flight), Sent::Entry(entry))
    }

    /// Forwards queued commands to the leader. One request never mixes client publishes with other commands.
    fn forward(&mut self, node: u64) {
        let (mut commands, mut ends) = (Vec::new(), Vec::new());
        let (mut gathered, mut published) = (Gathered::default(), false);
        while let Some((chunk, from)) = self.next_chunk() {
            if !chunk.may_be_forwarded() {
                self.refuse(chunk, &Error::NotAvailable);
                continue;
            }
            if gathered.waiters.is_empty() {
                published = chunk.is_published();
            } else if published != chunk.is_published() {
                self.begun = Some((chunk, from));
                break;
            }
            let is_full = self.gather(&mut gathered, chunk, from, |chunk, count| {
                let (more, more_ends) = chunk.range(from, count);
                let start = commands.len() as u32;
                commands.extend_from_slice(more);
                ends.extend(more_ends.map(|end| start + end));
                more.len()
            });
            if is_full {
                break;
            }
        }
        if !gathered.waiters.is_empty() {
            let (flight, sent) = match gathered.bytes {
                0 => way::nothing(),
                _ => self.way.forward(node, published, commands, ends),
            };
            self.fly(gathered, flight, sent);
        }
    }

    fn refuse_all(&mut self) {
        while let Some((chunk, _)) = self.next_chunk() {
            self.refuse(chunk, &Error::NotAvailable);
        }
    }

    pub(super) fn refuse(&self, chunk: Chunk, error: &Error) {
        let mut answers = Answers::new(&*self.outlet);
        answers.refuse(chunk.into_waiters(), error);
        answers.send();
    }

    /// Returns the next chunk and the index of its first unproposed command. Publishes to streams with buffered publishes are
    /// buffered too.
    fn next_chunk(&mut self) -> Option<(Chunk, usize)> {
        loop {
            let (chunk, from) = self.begun.take().or_else(|| {
                let chunk = self.ready.pop_front().or_else(|| self.queue.pop())?;
                Some((chunk, 0))
            })?;
            if chunk.has_broken_pipeline() {
                self.refuse(chunk, &Error::NotAvailable);
                continue;
            }
            if self.aside.is_empty() || !chunk.has_any(|stream| self.aside.keeps(stream)) {
                return Some((chunk, from));
            }
            self.keep_aside(chunk.without(from));
        }
    }

    /// Adds as much of a chunk as fits, and returns whether the entry is full. `push` appends the given number of commands and
    /// returns their size.
    fn gather(
        &mut self,
        gathered: &mut Gathered,
        mut chunk: Chunk,
        from: usize,
        push: impl FnOnce(&Chunk, usize) -> usize,
    ) -> bool {
        let room = ENTRY_BYTES.saturating_sub(gathered.bytes);
        let rest = chunk.len() - from;
        let count = match chunk.may_be_cut() {
            true => chunk.fitting(from, room).min(rest),
            false => rest,
        };
        gathered.bytes += push(&chunk, count);
        gathered.waiters.push(chunk.take_waiters(count));
        if count < rest {
            self.begun = Some((chunk, from + count));
        }
        gathered.bytes >= ENTRY_BYTES || self.begun.is_some()
    }

    fn fly(&mut self, gathered: Gathered, flight: super::way::Flight, sent: Sent) {
        self.begun_flights += 1;
        let began_ns = self.clock.steady_ns();
        self.flights.push_back(Box::pin(async move {
            Landed {
                began_ns,
                waiters: gathered.waiters,
                sent,
                outcome: flight.await,
            }
        }));
    }

    fn land(&mut self, flight: Landed) {
        self.landed_flights += 1;
        if self.flights.len() == 1 {
            self.counting_gate = None;
        }
        let took_ns = self.clock.steady_ns().saturating_sub(flight.began_ns);
        let is_mark = flight.waiters.iter().all(|waiters| waiters.len() == 0);
        let (chunks, waiting) = (flight.waiters.len(), self.queue.len());
        let outlet = Arc::clone(&self.outlet);
        let mut published = Answers::new(&*outlet);
        if !is_mark {
            self.leads.landed(flight.outcome.is_ok());
        }
        match flight.outcome {
            Ok(outcomes) if outcomes.iter().any(is_moving) => {
                let mut outcomes = outcomes.into_iter();
                let mut first = 0;
                for waiters in flight.waiters {
                    let count = waiters.len();
                    let of_waiters = outcomes.by_ref().take(count).collect();
                    self.land_moving(&mut published, waiters, of_waiters, (&flight.sent, first));
                    first += count;
                }
            }
            Ok(outcomes) => {
                let mut outcomes = outcomes.into_iter();
                for waiters in flight.waiters {
                    let count = waiters.len();
                    if count == 0 && !self.aside.is_empty() {
                        // A barrier cannot succeed while earlier publishes are still buffered.
                        published.refuse(waiters, &Error::NotAvailable);
                        continue;
                    }
                    self.had_turn(&mut published, &waiters);
                    published.answer(waiters, outcomes.by_ref().take(count));
                }
            }
            Err(Failure::Unknown) => {
                for waiters in flight.waiters {
                    self.had_turn(&mut published, &waiters);
                    published.let_go(waiters);
                }
            }
            Err(Failure::NotLed) => self.land_not_led(&mut published, flight.waiters, &flight.sent),
            Err(Failure::Refused(error)) => {
                for waiters in flight.waiters {
                    published.refuse(waiters, &error);
                }
            }
        }
        published.send();
        if self.flights.is_empty() && self.begun.is_none() && self.ready.is_empty() && !is_mark {
            self.delay.landed(chunks, took_ns, waiting, &self.queue);
        }
    }
}
