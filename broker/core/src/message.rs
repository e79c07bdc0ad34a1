//! Messages in transit: runs of one subject, and batches of runs between workers and nodes.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::account::AccountId;
use crate::inject::BackpressureGate;
use crate::interest::Destinations;

/// A byte range in a buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    start: u32,
    len: u32,
}

impl Span {
    #[inline]
    pub fn new(start: usize, len: usize) -> Self {
        Self {
            start: start as u32,
            len: len as u32,
        }
    }

    /// Returns the range of `part` within `whole`. `part` must be a subslice of it, or empty.
    #[inline]
    pub fn within(whole: &[u8], part: &[u8]) -> Self {
        if part.is_empty() {
            return Self::default();
        }
        let start = part.as_ptr() as usize - whole.as_ptr() as usize;
        debug_assert!(start + part.len() <= whole.len(), "part of another buffer");
        Self::new(start, part.len())
    }

    #[inline]
    pub fn range(self) -> Range<usize> {
        let start = self.start as usize;
        start..start + self.len as usize
    }

    #[inline]
    pub fn len(self) -> usize {
        self.len as usize
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.len == 0
    }
}

/// One message of a run.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The reply subject, in the run's `reply_buffer`; empty if there is none.
    pub reply: Span,
    /// Headers and payload, in the run's `buffer`.
    pub body: Span,
    /// Length of the headers at the start of the body.
    pub header_len: u32,
}

impl Entry {
    /// `reply` and `body` are slices of `buffer`.
    #[inline]
    pub(crate) fn within(buffer: &[u8], reply: &[u8], header_len: usize, body: &[u8]) -> Self {
        Self {
            reply: Span::within(buffer, reply),
            body: Span::within(buffer, body),
            header_len: header_len as u32,
        }
    }
}

/// Consecutive messages with the same subject, from one socket read.
#[derive(Clone, Copy)]
pub struct Run<'a> {
    pub subject: &'a [u8],
    /// The buffer that body spans refer to.
    pub buffer: &'a [u8],
    /// The buffer that reply spans refer to.
    pub reply_buffer: &'a [u8],
    pub entries: &'a [Entry],
    /// Set when `buffer` is reference-counted: large bodies can then be delivered without a copy.
    pub shared: Option<&'a Bytes>,
}

impl<'a> Run<'a> {
    pub(crate) fn of_one(subject: &'a [u8], buffer: &'a [u8], entry: &'a Entry) -> Self {
        Self {
            subject,
            buffer,
            reply_buffer: buffer,
            entries: std::slice::from_ref(entry),
            shared: None,
        }
    }

    #[inline]
    pub fn bytes(&self, span: Span) -> &'a [u8] {
        &self.buffer[span.range()]
    }

    /// Returns an entry's reply subject, which is empty if it has none.
    #[inline]
    pub fn reply(&self, entry: &Entry) -> &'a [u8] {
        &self.reply_buffer[entry.reply.range()]
    }

    /// Returns an entry's headers and payload.
    #[inline]
    pub fn body(&self, entry: &Entry) -> &'a [u8] {
        &self.buffer[entry.body.range()]
    }

    /// Returns an entry's headers, and its payload.
    #[inline]
    pub(crate) fn parts(&self, entry: &Entry) -> (&'a [u8], &'a [u8]) {
        self.body(entry).split_at(entry.header_len as usize)
    }

    /// The same run with its first `count` entries.
    #[inline]
    pub(crate) fn first(&self, count: usize) -> Self {
        Self {
            entries: &self.entries[..count],
            ..*self
        }
    }

    /// The same run without its first `count` entries.
    #[inline]
    pub(crate) fn skip_first(&self, count: usize) -> Self {
        Self {
            entries: &self.entries[count..],
            ..*self
        }
    }

    pub(crate) fn single(&self, index: usize) -> Self {
        Self {
            entries: &self.entries[index..=index],
            ..*self
        }
    }

    /// Returns the total size of all bodies.
    #[inline]
    pub fn body_bytes(&self) -> u64 {
        self.entries.iter().map(|entry| u64::from(entry.body.len)).sum()
    }
}

/// Runs that are sent to other workers and peers together. Immutable once sent.
#[derive(Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    pub(crate) runs: Vec<BatchRun>,
    /// Closed when a recipient of injected messages falls behind.
    pub(crate) gate: Option<Arc<BackpressureGate>>,
    /// Dropped when all destinations have processed the batch.
    pub(crate) receipt: Option<Receipt>,
}

/// A guard whose drop signals that its batch has been processed.
pub(crate) type Receipt = Box<dyn std::any::Any + Send + Sync>;

/// One run of a batch.
pub(crate) struct BatchRun {
    pub(crate) account: AccountId,
    pub(crate) destinations: Destinations,
    /// The target queue group, or `None` for plain subscriptions.
    queue: Option<Span>,
    /// The workers of this node, and the peers of the publisher's node, on which no member of the queue group took the run.
    pub(crate) declined: Destinations,
    /// The whole queue group has declined this stored message once, so a member takes it even if it has no room.
    pub(crate) is_last_offer: bool,
    /// The run has no other recipient, so its publisher gets a "no responders" status if this destination cannot deliver it.
    pub(crate) sole: bool,
    /// The publisher, for "no responders" and backpressure. `None` for the broker's own messages.
    pub(crate) origin: Option<Origin>,
    /// The destination index of the peer on which the run was published. The run may return there, but goes to no other peer.
    pub(crate) from_peer: Option<u8>,
    /// Whether the destination also passes the run to its taps (internal subscribers, such as streams).
    pub(crate) tapped: bool,
    /// The subject that recipients see.
    subject: Span,
    /// The subject used for matching. It differs from `subject` when the broker delivers to an inbox.
    route: Span,
    pub(crate) entries: Range<u32>,
    shared: Option<Bytes>,
}

/// One message that the broker itself publishes.
pub(crate) struct Message<'a> {
    /// The subject used for matching.
    pub(crate) route: &'a [u8],
    /// The subject that recipients see.
    pub(crate) subject: &'a [u8],
    /// Empty if there is none.
    pub(crate) reply: &'a [u8],
    /// Length of the headers at the start of the body.
    pub(crate) header_len: usize,
    pub(crate) body: Body<'a>,
}

/// Headers and payload.
pub(crate) enum Body<'a> {
    /// Copied into the batch.
    Parts(&'a [u8], &'a [u8]),
    /// Referenced without a copy.
    Shared(&'a Bytes),
}

/// Identifies a publishing connection across workers and nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    /// The destination index of the publisher's node, or `None` for this node.
    pub(crate) peer: Option<usize>,
    pub(crate) worker: usize,
    pub(crate) conn: u64,
}

/// The routing fields of a run that is added to a batch; see [`BatchRun`].
pub(crate) struct RunAddress<'a> {
    pub(crate) account: AccountId,
    pub(crate) destinations: Destinations,
    pub(crate) queue: Option<&'a [u8]>,
    pub(crate) declined: Destinations,
    pub(crate) is_last_offer: bool,
    pub(crate) sole: bool,
    pub(crate) origin: Option<Origin>,
    pub(crate) from_peer: Option<u8>,
    pub(crate) tapped: bool,
    /// The subject used for matching, if it is not the run's.
    pub(crate) route: Option<&'a [u8]>,
}

impl RunAddress<'_> {
    /// For a run that a batch only stores.
    pub(crate) fn unrouted(account: AccountId) -> Self {
        Self {
            account,
            destinations: 0,
            queue: None,
            declined: 0,
            is_last_offer: false,
            sole: false,
            origin: None,
            from_peer: None,
            tapped: false,
            route: None,
        }
    }
}

/// Maximum initial capacity of a batch.
const MAX_INITIAL_BYTES: usize = 64 << 10;

impl Batch {
    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(crate) fn reserve(&mut self, messages: usize, bytes: usize) {
        self.entries.reserve(messages);
        self.bytes.reserve(bytes);
    }

    /// Returns the approximate memory used.
    pub(crate) fn size_bytes(&self) -> usize {
        let shared: usize = self
            .runs
            .iter()
            .filter_map(|run| run.shared.as_ref())
            .map(Bytes::len)
            .sum();
        self.bytes.len()
            + shared
            + self.entries.len() * size_of::<Entry>()
            + self.runs.len() * size_of::<BatchRun>()
    }

    /// Counts the messages addressed to one destination.
    pub(crate) fn messages_for(&self, destination: usize) -> u64 {
        let runs = self
            .runs
            .iter()
            .filter(|run| run.destinations & (1 << destination) != 0);
        runs.map(|run| run.entries.len() as u64).sum()
    }

    /// Copies a run into the batch; a reference-counted buffer is only referenced.
    pub(crate) fn push(&mut self, address: RunAddress<'_>, run: &Run<'_>) {
        if self.bytes.capacity() == 0 {
            // Most batches end up about the size of one read. Reserving that avoids repeated reallocation.
            self.bytes.reserve(run.buffer.len().min(MAX_INITIAL_BYTES));
        }
        let queue = address.queue.map(|queue| self.put(queue));
        let subject = self.put(run.subject);
        let route = address.route.map_or(subject, |route| self.put(route));
        let first = self.entries.len() as u32;
        self.copy_entries(run);
        self.runs.push(BatchRun {
            account: address.account,
            destinations: address.destinations,
            queue,
            declined: address.declined,
            is_last_offer: address.is_last_offer,
            sole: address.sole,
            origin: address.origin,
            from_peer: address.from_peer,
            tapped: address.tapped,
            subject,
            route,
            entries: first..self.entries.len() as u32,
            shared: run.shared.cloned(),
        });
    }

    /// Adds one of the broker's own messages, extending the last run if it has the same subject and route. The caller must still
    /// set [`BatchRun::destinations`].
    pub(crate) fn add(&mut self, account: AccountId, message: &Message<'_>) {
        let reply = self.put_unless_empty(message.reply);
        let (body, shared) = match &message.body {
            Body::Parts(headers, payload) => {
                let start = self.bytes.len();
                self.bytes.extend_from_slice(headers);
                self.bytes.extend_from_slice(payload);
                (Span::new(start, self.bytes.len() - start), None)
            }
            Body::Shared(bytes) => (Span::new(0, bytes.len()), Some((*bytes).clone())),
        };
        self.entries.push(Entry {
            reply,
            body,
            header_len: message.header_len as u32,
        });
        let end = self.entries.len() as u32;
        if shared.is_none()
            && let Some(last) = self.runs.last()
            && last.shared.is_none()
            && self.bytes[last.subject.range()] == *message.subject
            && self.bytes[last.route.range()] == *message.route
            && let Some(last) = self.runs.last_mut()
        {
            last.entries.end = end;
            return;
        }
        let subject = self.put(message.subject);
        let route = if message.route == message.subject {
            subject
        } else {
            self.put(message.route)
        };
        self.runs.push(BatchRun {
            account,
            destinations: 0,
            queue: None,
            declined: 0,
            is_last_offer: false,
            sole: false,
            origin: None,
            from_peer: None,
            tapped: false,
            subject,
            route,
            entries: end - 1..end,
            shared,
        });
    }

    /// Adds a run that sends `entries` of the run at index `at` to a queue group or to leaf links on `destination`, without
    /// copying the messages.
    pub(crate) fn add_queue_run(&mut self, at: usize, entries: Range<u32>, queue: &[u8], destination: usize) {
        let queue = self.put(queue);
        let source = &self.runs[at];
        let run = BatchRun {
            account: source.account,
            destinations: 1 << destination,
            queue: Some(queue),
            declined: 0,
            is_last_offer: false,
            sole: false,
            origin: None,
            from_peer: source.from_peer,
            tapped: false,
            subject: source.subject,
            route: source.route,
            entries,
            shared: source.shared.clone(),
        };
        self.runs.push(run);
    }

    fn copy_entries(&mut self, run: &Run<'_>) {
        self.entries.reserve(run.entries.len());
        for entry in run.entries {
            let reply = self.put_unless_empty(run.reply(entry));
            let body = match run.shared {
                Some(_) => entry.body,
                None => self.put(run.body(entry)),
            };
            self.entries.push(Entry {
                reply,
                body,
                header_len: entry.header_len,
            });
        }
    }

    fn put_unless_empty(&mut self, bytes: &[u8]) -> Span {
        if bytes.is_empty() {
            return Span::default();
        }
        self.put(bytes)
    }

    fn put(&mut self, bytes: &[u8]) -> Span {
        let span = Span::new(self.bytes.len(), bytes.len());
        self.bytes.extend_from_slice(bytes);
        span
    }

    pub(crate) fn run<'a>(&'a self, run: &'a BatchRun) -> Run<'a> {
        Run {
            subject: &self.bytes[run.subject.range()],
            buffer: run.shared.as_ref().map_or(&self.bytes[..], |shared| &shared[..]),
            reply_buffer: &self.bytes,
            entries: &self.entries[run.entries.start as usize..run.entries.end as usize],
            shared: run.shared.as_ref(),
        }
    }

    /// Returns the subject used for matching the run.
    pub(crate) fn route<'a>(&'a self, run: &BatchRun) -> &'a [u8] {
        &self.bytes[run.route.range()]
    }

    pub(crate) fn queue<'a>(&'a self, run: &BatchRun) -> Option<&'a [u8]> {
        run.queue.map(|queue| &self.bytes[queue.range()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_round_trip_through_a_batch() {
        let buffer = b"inboxhello";
        let entries = [
            Entry {
                reply: Span::new(0, 5),
                body: Span::new(5, 5),
                header_len: 2,
            },
            Entry {
                reply: Span::default(),
                body: Span::new(9, 1),
                header_len: 0,
            },
        ];
        let run = Run {
            subject: b"a.b",
            buffer,
            reply_buffer: buffer,
            entries: &entries,
            shared: None,
        };
        let shared = Bytes::from_static(buffer);
        let mut batch = Batch::default();
        let address = |queue| RunAddress {
            account: AccountId(3),
            destinations: 2,
            queue,
            declined: 0,
            is_last_offer: false,
            sole: false,
            origin: Some(Origin {
                peer: None,
                worker: 0,
                conn: 9,
            }),
            from_peer: None,
            tapped: true,
            route: queue.is_some().then_some(&b"r"[..]),
        };
        batch.push(address(Some(&b"q"[..])), &run);
        batch.push(
            address(None),
            &Run {
                shared: Some(&shared),
                ..run
            },
        );
        for at in 0..2 {
            let run = batch.run(&batch.runs[at]);
            assert_eq!(run.subject, b"a.b");
            let seen: Vec<_> = run.entries.iter().map(|e| (run.reply(e), run.body(e))).collect();
            assert_eq!(seen, [(&b"inbox"[..], &b"hello"[..]), (&b""[..], &b"o"[..])]);
        }
        assert_eq!(batch.queue(&batch.runs[0]), Some(&b"q"[..]));
        assert_eq!(batch.queue(&batch.runs[1]), None);
        assert_eq!(batch.route(&batch.runs[0]), b"r");
        assert_eq!(batch.route(&batch.runs[1]), b"a.b");
    }
}
