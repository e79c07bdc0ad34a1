//! Redirects publishes when their stream moves. Publishes refused because of the move are buffered together with later ones, and
//! passed to the new group in order.

use std::collections::VecDeque;
use std::future::Future;
use std::task::Context;

use super::answers::Answers;
use super::aside::Turn;
use super::chunk::{Chunk, Waiters};
use super::run::Proposer;
use super::tickets::Publishers;
use super::way::Sent;
use crate::command::Outcome;
use crate::command::share::select;
use crate::error::Error;
use crate::handle::StreamRef;

impl Proposer {
    /// Starts buffering publishes for streams that have moved away, until they can be passed on in order.
    fn expect_left(&mut self) {
        while let Some(stream) = self.door.next_left() {
            let stream = self.door.stream(stream);
            if let Some(stream) = stream.filter(|stream| stream.group() != self.way.number()) {
                self.aside.expect(&stream, self.begun_flights);
            }
        }
    }

    /// Buffers the parts of a chunk whose streams already have buffered publishes. The other parts are proposed next.
    pub(super) fn keep_aside(&mut self, chunk: Chunk) {
        let mut rest = VecDeque::new();
        for (stream, chunk) in chunk.part(|stream| self.aside.keeps(stream)) {
            match stream {
                Some(stream) => self.aside.keep_later(stream, chunk),
                None => rest.push_back(chunk),
            }
        }
        self.put_first(rest);
    }

    /// Retries, redirects or refuses the buffered publishes that are due. Returns whether there were any.
    pub(super) fn turn_aside(&mut self, cx: &mut Context<'_>) -> bool {
        self.expect_left();
        let mut turned = false;
        let is_closed = self.queue.is_closed();
        while let Some(turn) = self.aside.next(self.way.number(), self.landed_flights, is_closed) {
            turned = true;
            match turn {
                Turn::Here(chunks) => self.propose_first(chunks),
                Turn::Elsewhere(stream, chunks) => self.hand_over(&stream, chunks),
                Turn::Over(chunks) => {
                    for chunk in chunks {
                        self.refuse(chunk, &Error::NotAvailable);
                    }
                }
            }
        }
        self.count_aside();
        self.aside_look = self
            .aside
            .next_look()
            .map(|at| Box::pin(tokio::time::sleep_until(at)));
        if let Some(look) = &mut self.aside_look
            && look.as_mut().poll(cx).is_ready()
        {
            cx.waker().wake_by_ref();
        }
        turned
    }

    /// Puts `chunks` ahead of all other commands, including the partly proposed chunk and earlier retries, which may be for the
    /// same stream.
    fn propose_first(&mut self, mut chunks: VecDeque<Chunk>) {
        chunks.extend(self.begun.take().map(|(chunk, from)| chunk.without(from)));
        self.put_first(chunks);
    }

    fn put_first(&mut self, mut chunks: VecDeque<Chunk>) {
        chunks.append(&mut self.ready);
        self.ready = chunks;
    }

    /// Reports the bytes held outside the queue, so that they count towards backpressure.
    fn count_aside(&mut self) {
        let ready: usize = self.ready.iter().map(Chunk::bytes).sum();
        let bytes = self.aside.bytes() + ready;
        if std::mem::replace(&mut self.aside_bytes, bytes) != bytes {
            self.queue.set_aside(bytes);
        }
    }

    /// Redirects the stream to its new group's queue, transferring first `chunks` and then its publishes that are still queued
    /// here.
    fn hand_over(&mut self, stream: &StreamRef, chunks: VecDeque<Chunk>) {
        stream.follow_seat(|door| {
            chunks.into_iter().for_each(|chunk| door.push(chunk));
            let begun = self.begun.take().map(|(chunk, from)| chunk.without(from));
            let ready = std::mem::take(&mut self.ready);
            // Drain first: the destination is this same queue if the stream has moved back.
            let waiting: Vec<_> = std::iter::from_fn(|| self.queue.pop()).collect();
            for chunk in begun.into_iter().chain(ready).chain(waiting) {
                if !chunk.has_any(|of| of == stream.id()) {
                    self.ready.push_back(chunk);
                    continue;
                }
                for (of_stream, chunk) in chunk.part(|of| of == stream.id()) {
                    match of_stream {
                        Some(_) => door.push(chunk),
                        None => self.ready.push_back(chunk),
                    }
                }
            }
        });
    }

    /// Handles commands rejected by a non-leader. They had no effect, so publishes are buffered for the next leader; the rest
    /// are refused.
    pub(super) fn land_not_led(&mut self, answers: &mut Answers<'_>, all: Vec<Waiters>, sent: &Sent) {
        let may_wait = !self.queue.is_closed() && !matches!(sent, Sent::Nothing);
        let mut first = 0;
        for waiters in all {
            let count = waiters.len();
            match waiters {
                Waiters::Publishers(publishers) if may_wait => {
                    self.keep_refused(answers, &publishers, (sent, first));
                }
                waiters => answers.refuse(waiters, &Error::NotAvailable),
            }
            first += count;
        }
    }

    /// Records that these publishes took effect, or may have. Earlier refused publishes to the same streams can no longer be
    /// retried in order, so they fail. The timeout for buffered publishes restarts.
    pub(super) fn had_turn(&mut self, answers: &mut Answers<'_>, waiters: &Waiters) {
        let Waiters::Publishers(publishers) = waiters else {
            return;
        };
        self.aside.went_on(publishers.streams());
        if self.aside.is_empty() {
            return;
        }
        for chunk in publishers
            .streams()
            .flat_map(|stream| self.aside.take_refused(stream))
        {
            answers.refuse(chunk.into_waiters(), &Error::NotAvailable);
        }
    }

    /// Reports the outcomes, except for publishes refused because their stream is moving, which are buffered.
    pub(super) fn land_moving(
        &mut self,
        answers: &mut Answers<'_>,
        waiters: Waiters,
        outcomes: Vec<Outcome>,
        (sent, mut first): (&Sent, usize),
    ) {
        let mut publishers = match waiters {
            Waiters::Publishers(publishers) => publishers,
            Waiters::Caller { count: 0, .. } => return answers.refuse(waiters, &Error::NotAvailable),
            waiters => return answers.answer(waiters, outcomes.into_iter()),
        };
        let mut outcomes = outcomes.into_iter().peekable();
        while let Some(outcome) = outcomes.next() {
            let is_refused = is_moving(&outcome);
            let mut same = vec![outcome];
            same.extend(std::iter::from_fn(|| {
                outcomes.next_if(|next| is_moving(next) == is_refused)
            }));
            let (count, some) = (same.len(), publishers.take(same.len()));
            if is_refused {
                self.keep_refused(answers, &some, (sent, first));
            } else {
                let waiters = Waiters::Publishers(some);
                self.had_turn(answers, &waiters);
                answers.answer(waiters, same.into_iter());
            }
            first += count;
        }
        // The remaining publishes got no outcome.
        answers.let_go(Waiters::Publishers(publishers));
    }

    /// Buffers publishes that had no effect, for a retry. Their commands are in `sent`, starting at index `first`.
    fn keep_refused(
        &mut self,
        answers: &mut Answers<'_>,
        publishers: &Publishers,
        (sent, mut first): (&Sent, usize),
    ) {
        for (stream, publishers) in publishers.split(|stream| stream) {
            let numbers = first..first + publishers.len();
            first = numbers.end;
            let Some(stream) = self.door.stream(stream) else {
                answers.refuse(Waiters::Publishers(publishers), &Error::NotAvailable);
                continue;
            };
            let (commands, ends) = select(numbers, |at| sent.command(at));
            let chunk = Chunk::of_publishers(commands, ends, publishers);
            self.aside.keep_refused(&stream, chunk, self.begun_flights);
        }
    }
}

pub(super) fn is_moving(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(Error::Moving))
}
