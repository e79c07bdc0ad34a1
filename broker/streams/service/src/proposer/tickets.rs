//! Tickets: opaque per-publish tokens that are returned to the frontend with each outcome.

use std::ops::Range;
use std::sync::Arc;

use super::Pipeline;
use crate::command::{Outcome, StreamId};
use crate::error::Error;
use crate::events::FrontId;
use crate::spans::PendingCommits;

/// The tickets of one batch of publishes from one frontend and account.
pub(super) struct Tickets {
    front: FrontId,
    account: Arc<str>,
    /// Each stream name, followed by the tickets of the messages published to it.
    buffer: Vec<u8>,
    /// End offset of each message's ticket in `buffer`.
    ends: Vec<u32>,
    spans: Vec<StreamSpan>,
    pub(super) pipeline: Option<Pipeline>,
    pub(super) commits: PendingCommits,
}

/// Consecutive messages to one stream.
struct StreamSpan {
    stream: StreamId,
    /// Index of the first message.
    first: usize,
    /// Location of the stream name in the buffer.
    name: Range<usize>,
}

impl Tickets {
    pub(super) fn new(front: FrontId, account: Arc<str>) -> Self {
        Self {
            front,
            account,
            buffer: Vec::new(),
            ends: Vec::new(),
            spans: Vec::new(),
            pipeline: None,
            commits: PendingCommits::default(),
        }
    }

    pub(super) fn front(&self) -> FrontId {
        self.front
    }

    pub(super) fn account(&self) -> &Arc<str> {
        &self.account
    }

    /// Adds a message's ticket. An empty ticket requests no reply.
    pub(super) fn push(&mut self, stream: StreamId, name: &str, ticket: &[u8]) {
        if self.spans.last().is_none_or(|part| part.stream != stream) {
            let start = self.buffer.len();
            self.buffer.extend_from_slice(name.as_bytes());
            self.spans.push(StreamSpan {
                stream,
                first: self.ends.len(),
                name: start..self.buffer.len(),
            });
        }
        self.buffer.extend_from_slice(ticket);
        self.ends.push(self.buffer.len() as u32);
    }

    fn name(&self, part: &StreamSpan) -> &str {
        std::str::from_utf8(&self.buffer[part.name.clone()]).unwrap_or_default()
    }

    fn ticket(&self, part: &StreamSpan, index: usize) -> &[u8] {
        let start = if index == part.first {
            part.name.end
        } else {
            self.ends[index - 1] as usize
        };
        &self.buffer[start..self.ends[index] as usize]
    }
}

/// A contiguous range of a batch's tickets: the publishers that wait for those messages.
#[derive(Clone)]
pub(crate) struct Publishers {
    all: Arc<Tickets>,
    indices: Range<usize>,
}

impl Publishers {
    pub(super) fn new(tickets: Tickets) -> Self {
        Self {
            indices: 0..tickets.ends.len(),
            all: Arc::new(tickets),
        }
    }

    pub(super) fn account(&self) -> &Arc<str> {
        &self.all.account
    }

    pub(super) fn front(&self) -> FrontId {
        self.all.front
    }

    pub(super) fn pipeline(&self) -> Option<&Pipeline> {
        self.all.pipeline.as_ref()
    }

    pub(super) fn len(&self) -> usize {
        self.indices.len()
    }

    /// Makes the commit spans of the sampled messages.
    pub(super) fn trace_commits(&self, outcomes: Result<&[Outcome], &Error>) {
        self.all.commits.finish(self.indices.clone(), outcomes);
    }

    /// Splits off the first `count` messages.
    pub(super) fn take(&mut self, count: usize) -> Self {
        let middle = (self.indices.start + count).min(self.indices.end);
        let first = self.indices.start..middle;
        self.indices.start = middle;
        Self {
            all: Arc::clone(&self.all),
            indices: first,
        }
    }

    /// Whether this range starts where `previous` ends, in the same batch.
    pub(super) fn follows(&self, previous: &Self) -> bool {
        Arc::ptr_eq(&self.all, &previous.all) && self.indices.start == previous.indices.end
    }

    /// Takes over the batch's next `count` messages from the ranges that [follow](Self::follows) this one.
    pub(super) fn extend(&mut self, count: usize) {
        self.indices.end += count;
    }

    /// Iterates over the destination streams in message order. A stream can occur more than once.
    pub(super) fn streams(&self) -> impl Iterator<Item = StreamId> + '_ {
        self.parts().map(|(part, _)| part.stream)
    }

    /// Splits the range wherever `key`, evaluated for each stream, changes.
    pub(super) fn split<K: PartialEq>(&self, key: impl Fn(StreamId) -> K) -> Vec<(K, Self)> {
        let mut pieces_by_key: Vec<(K, Self)> = Vec::new();
        for (part, indices) in self.parts() {
            let key = key(part.stream);
            match pieces_by_key.last_mut() {
                Some((last, subset)) if *last == key => subset.indices.end = indices.end,
                _ => pieces_by_key.push((
                    key,
                    Self {
                        all: Arc::clone(&self.all),
                        indices,
                    },
                )),
            }
        }
        pieces_by_key
    }

    /// Iterates over each message's stream name and ticket.
    pub(super) fn tickets(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.parts().flat_map(move |(part, indices)| {
            let name = self.all.name(part);
            indices.map(move |index| (name, self.all.ticket(part, index)))
        })
    }

    /// Iterates over the stream spans that overlap this range, each with the indices of its messages in the range.
    fn parts(&self) -> impl Iterator<Item = (&StreamSpan, Range<usize>)> {
        let parts = &self.all.spans;
        let started = parts.partition_point(|part| part.first <= self.indices.start);
        let parts = &parts[started.saturating_sub(1)..];
        let ends = parts.iter().skip(1).map(|next| next.first);
        parts
            .iter()
            .zip(ends.chain([self.all.ends.len()]))
            .map(|(part, end)| {
                let indices = part.first.max(self.indices.start)..end.min(self.indices.end);
                (part, indices)
            })
            .take_while(|(_, indices)| !indices.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Collects the stream name and ticket of each message.
    fn collect_tickets(publishers: &Publishers) -> Vec<(String, Vec<u8>)> {
        let tickets = publishers.tickets();
        tickets
            .map(|(name, ticket)| (name.to_owned(), ticket.to_vec()))
            .collect()
    }

    proptest! {
        #[test]
        fn each_message_keeps_its_stream_and_its_ticket(
            messages in prop::collection::vec((0..4_u64, "[a-c]{0,3}"), 0..40),
            cuts in prop::collection::vec(0..10_usize, 0..6),
            wanted in 0..4_u64,
        ) {
            let mut tickets = Tickets::new(FrontId::NATS, "account".into());
            for (stream, ticket) in &messages {
                tickets.push(StreamId(*stream), &format!("S{stream}"), ticket.as_bytes());
            }
            let expected: Vec<_> = messages
                .iter()
                .map(|(stream, ticket)| (format!("S{stream}"), ticket.clone().into_bytes()))
                .collect();
            let mut rest = Publishers::new(tickets);
            prop_assert_eq!(collect_tickets(&rest), expected.clone());
            let mut pieces: Vec<_> = cuts.into_iter().map(|count| rest.take(count)).collect();
            pieces.push(rest);
            let mut found = Vec::new();
            for piece in pieces {
                let pieces_by_key = piece.split(|stream| stream.0 == wanted);
                prop_assert!(pieces_by_key.windows(2).all(|two| two[0].0 != two[1].0));
                for (is_wanted, subset) in pieces_by_key {
                    prop_assert!(subset.len() > 0);
                    prop_assert!(subset.streams().all(|stream| (stream.0 == wanted) == is_wanted));
                    found.extend(collect_tickets(&subset));
                }
            }
            prop_assert_eq!(found, expected);
        }
    }
}
