//! Redirects publishes when their stream moves. Publishes refused because of the move are buffered together with later ones, and
//! passed to the new group in order.

use std::collections::VecDeque;
use std::future::Future;
use std::task::Context;

use tokio::time::Instant;

use super::buffered::{Chunks, Release};
use super::chunk::{Chunk, ChunkCursor, Waiters};
use super::parts::Splitter;
use super::responses::Responses;
use super::route::{LeaderRoute, SentCommands};
use super::run::Proposer;
use super::tickets::Publishers;
use crate::command::Outcome;
use crate::error::Error;
use crate::handle::StreamRef;

impl Proposer {
    /// Starts buffering publishes for streams that have moved away, until they can be passed on in order.
    fn buffer_moved_streams(&mut self) {
        while let Some(stream) = self.proposals.pop_moved() {
            if let Some(stream) = self.proposals.stream(stream)
                && stream.group() != self.route.group_number()
            {
                self.buffered.start_buffering(&stream, self.started_count);
            }
        }
    }

    /// Buffers the parts of a chunk whose streams already have buffered publishes. The other parts are proposed next.
    pub(super) fn buffer_moving(&mut self, chunk: Chunk) {
        let mut rest = VecDeque::new();
        for (stream, chunk) in chunk.split_by_stream(|stream| self.buffered.contains(stream)) {
            match stream {
                Some(stream) => self.buffered.push_later(stream, chunk),
                None => rest.push_back(chunk),
            }
        }
        self.put_first(rest);
    }

    /// Joins a chunk with the ready parts that share its last message, so that the message is proposed once.
    pub(super) fn join_ready_parts(&mut self, cursor: ChunkCursor) -> ChunkCursor {
        let mut rest = Vec::new();
        while let Some(next) = self.ready.front()
            && next.continues(rest.last().unwrap_or(&cursor.chunk))
            && !next.has_any(|stream| self.buffered.contains(stream))
        {
            rest.extend(self.ready.pop_front());
        }
        if rest.is_empty() && cursor.chunk.shared_publish.is_none() {
            return cursor;
        }
        ChunkCursor::new(cursor.into_remainder().join(&rest))
    }

    /// Retries, redirects or refuses the buffered publishes that are due. Returns whether there were any.
    pub(super) fn poll_buffered(&mut self, cx: &mut Context<'_>) -> bool {
        self.buffer_moved_streams();
        let mut progressed = false;
        let is_closed = self.queue.is_closed();
        // Merging the retries of all streams puts the parts of a shared message next to each other again.
        let mut retries = Chunks::new();
        while let Some(release) =
            self.buffered
                .pop_releasable(self.route.group_number(), self.completed_count, is_closed)
        {
            progressed = true;
            match release {
                Release::Retry(chunks) => retries.extend(chunks),
                Release::Redirect(stream, chunks) => self.redirect_stream(&stream, chunks),
                Release::Refuse(chunks) => {
                    for chunk in chunks.into_values() {
                        self.refuse(chunk, &Error::NotAvailable);
                    }
                }
            }
        }
        if !retries.is_empty() {
            self.propose_first(retries.into_values().collect());
        }
        self.report_buffered_bytes();
        // Poll the new timer once to register the waker. No timer runs while nothing is buffered.
        self.buffer_timer = self
            .buffered
            .next_check()
            .map(|at| Box::pin(tokio::time::sleep_until(at)));
        if let Some(timer) = &mut self.buffer_timer
            && timer.as_mut().poll(cx).is_ready()
        {
            cx.waker().wake_by_ref();
        }
        progressed
    }

    /// Puts `chunks` ahead of all other commands, including the partly proposed chunk and earlier retries, which may be for the
    /// same stream.
    fn propose_first(&mut self, mut chunks: VecDeque<Chunk>) {
        chunks.extend(self.current.take().map(ChunkCursor::into_remainder));
        self.put_first(chunks);
    }

    fn put_first(&mut self, mut chunks: VecDeque<Chunk>) {
        chunks.append(&mut self.ready);
        self.ready = chunks;
    }

    /// Reports the bytes held outside the queue, so that they count towards backpressure.
    fn report_buffered_bytes(&mut self) {
        let ready: usize = self.ready.iter().map(Chunk::bytes).sum();
        let bytes = self.buffered.bytes() + ready;
        if std::mem::replace(&mut self.buffered_bytes, bytes) != bytes {
            self.queue.set_buffered_bytes(bytes);
        }
    }

    /// Redirects the stream to its new group's queue, transferring first `chunks` and then its publishes that are still queued
    /// here.
    fn redirect_stream(&mut self, stream: &StreamRef, chunks: Chunks) {
        stream.redirect_publishes(|proposals| {
            chunks.into_values().for_each(|chunk| proposals.push(chunk));
            let partial = self.current.take().map(ChunkCursor::into_remainder);
            let ready = std::mem::take(&mut self.ready);
            // Drain first: the destination is this same queue if the stream has moved back.
            let waiting: Vec<_> = std::iter::from_fn(|| self.queue.pop()).collect();
            for chunk in partial.into_iter().chain(ready).chain(waiting) {
                if !chunk.has_any(|id| id == stream.id()) {
                    self.ready.push_back(chunk);
                    continue;
                }
                for (matched, chunk) in chunk.split_by_stream(|id| id == stream.id()) {
                    match matched {
                        Some(_) => proposals.push(chunk),
                        None => self.ready.push_back(chunk),
                    }
                }
            }
        });
    }

    /// Handles commands rejected by a non-leader. They had no effect, so publishes are buffered for the next leader; the rest
    /// are refused.
    pub(super) fn on_not_leader(
        &mut self,
        replies: &mut Responses<'_>,
        all: Vec<Waiters>,
        sent: &SentCommands,
    ) {
        let may_wait = !self.queue.is_closed() && !matches!(sent, SentCommands::Nothing);
        let mut first = 0;
        for waiters in all {
            let count = waiters.len();
            match waiters {
                Waiters::Publishers(publishers) if may_wait => {
                    self.buffer_refused(replies, &publishers, sent, first);
                }
                waiters => replies.refuse(waiters, &Error::NotAvailable),
            }
            first += count;
        }
    }

    /// Records that these publishes took effect, or may have. Earlier refused publishes to the same streams can no longer be
    /// retried in order, so they fail. The timeout for buffered publishes restarts.
    pub(super) fn on_possibly_applied(&mut self, replies: &mut Responses<'_>, waiters: &Waiters) {
        let Waiters::Publishers(publishers) = waiters else {
            return;
        };
        self.buffered.on_accepted(publishers.streams());
        if self.buffered.is_empty() {
            return;
        }
        for chunk in publishers
            .streams()
            .flat_map(|stream| self.buffered.take_refused(stream).into_values())
        {
            replies.refuse(chunk.into_waiters(), &Error::NotAvailable);
        }
    }

    /// Reports the outcomes, except for publishes refused because their stream is moving, which are buffered. The waiters'
    /// commands are in `sent`, starting at index `first`.
    pub(super) fn on_moving(
        &mut self,
        replies: &mut Responses<'_>,
        waiters: Waiters,
        outcomes: Vec<Outcome>,
        sent: &SentCommands,
        mut first: usize,
    ) {
        let mut publishers = match waiters {
            Waiters::Publishers(publishers) => publishers,
            // A barrier fails, because earlier publishes may now be buffered.
            Waiters::Caller { count: 0, .. } => return replies.refuse(waiters, &Error::NotAvailable),
            waiters => return replies.complete(waiters, outcomes.into_iter()),
        };
        // Split the publishes into runs that the move either refused or did not affect, and handle the runs in order.
        let mut outcomes = outcomes.into_iter().peekable();
        while let Some(outcome) = outcomes.next() {
            let is_refused = self.route.may_have_moved(&outcome);
            let mut run = vec![outcome];
            run.extend(std::iter::from_fn(|| {
                outcomes.next_if(|next| self.route.may_have_moved(next) == is_refused)
            }));
            let count = run.len();
            let subset = publishers.take(run.len());
            if is_refused {
                self.buffer_refused(replies, &subset, sent, first);
            } else {
                let waiters = Waiters::Publishers(subset);
                self.on_possibly_applied(replies, &waiters);
                replies.complete(waiters, run.into_iter());
            }
            first += count;
        }
        // The remaining publishes got no outcome.
        replies.abandon(Waiters::Publishers(publishers));
    }

    /// Buffers publishes that had no effect, for a retry. Their commands are in `sent`, starting at index `first`.
    fn buffer_refused(
        &mut self,
        replies: &mut Responses<'_>,
        publishers: &Publishers,
        sent: &SentCommands,
        first: usize,
    ) {
        // With one time for all streams, the parts of a shared message become due together.
        let now = Instant::now();
        let mut splitter = Splitter::new(first, None, |at| sent.command(at));
        for (stream, publishers) in publishers.split(|stream| stream) {
            let chunk = splitter.take(publishers);
            match self.proposals.stream(stream) {
                Some(stream) => self
                    .buffered
                    .push_refused(&stream, chunk, self.started_count, now),
                None => replies.refuse(chunk.into_waiters(), &Error::StreamNotFound),
            }
        }
    }
}

impl LeaderRoute {
    /// Whether a stream move can explain an outcome. A group soon forgets a stream that has left it, so in a cluster only the
    /// metadata can tell whether a stream that was not found has been deleted.
    pub(super) fn may_have_moved(&self, outcome: &Outcome) -> bool {
        is_moving(outcome) || (matches!(outcome, Outcome::Refused(Error::StreamNotFound)) && self.has_peers())
    }
}

pub(super) fn is_moving(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(Error::Moving))
}
