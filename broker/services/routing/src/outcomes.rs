//! Joining the outcomes of a message's copies into one for its publisher.

use std::borrow::Cow;
use std::sync::Arc;

use foldhash::HashMap;
use mainstem_streams::command::StreamId;
use mainstem_streams::{DeadLetter, Error, FrontId, Published, Stored, StreamRef};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::Copies;
use crate::backlog::BufferedMessage;
use crate::failures::{FailureReason, is_permanent};
use crate::ingest::{Receipt, ReceiptCollector};
use crate::router::Shared;

pub(crate) type Outcome = Result<Stored, Error>;

/// The outcome reported for a stored message. Its sequence is 0, because a message has no single sequence across its
/// destinations.
pub(crate) const SUCCESS: Stored = Stored {
    seq: 0,
    duplicate: false,
};

/// The outcome of a duplicate, which leaves a joined outcome as it is.
pub(crate) const DUPLICATE: Stored = Stored {
    duplicate: true,
    ..SUCCESS
};

/// The recipient of a message's outcome.
pub(crate) enum Waiter<'a> {
    None,
    Front(FrontId, Cow<'a, [u8]>),
    /// A task that retries until it succeeds, and so must skip destinations that the message can never fit.
    Task(oneshot::Sender<Outcome>),
    /// An in-process client, which receives every refusal.
    Client(oneshot::Sender<Outcome>),
    /// A JetStream publisher whose own stream has the message.
    PubAck {
        reply: Vec<u8>,
        stream: StreamRef,
        stored: Stored,
        total: Box<str>,
    },
    /// The destinations in one of the accounts that a message reaches.
    Part(Parts),
}

/// Joins the outcomes of one message in several accounts.
#[derive(Clone)]
pub(crate) struct Parts {
    join: Option<Arc<Mutex<JoinedOutcome>>>,
    is_task: bool,
    is_client: bool,
}

impl Parts {
    pub(crate) fn new(waiter: Waiter<'_>) -> Self {
        Self {
            is_task: waiter.is_task(),
            is_client: waiter.is_client(),
            join: waiter
                .is_some()
                .then(|| Arc::new(Mutex::new(JoinedOutcome::new(waiter.into_owned(), 0, None)))),
        }
    }

    /// Adds a part. The waiter is notified as soon as no part is outstanding.
    pub(crate) fn add(&self) -> Waiter<'static> {
        self.join.as_ref().map_or(Waiter::None, |join| {
            join.lock().remaining += 1;
            Waiter::Part(self.clone())
        })
    }

    fn complete(self, outcome: Outcome) -> Option<(Waiter<'static>, Outcome)> {
        let mut join = self.join.as_ref()?.lock();
        join.record(outcome).then(|| {
            (
                std::mem::replace(&mut join.waiter, Waiter::None),
                join.outcome.clone(),
            )
        })
    }
}

impl Waiter<'_> {
    pub(crate) fn is_task(&self) -> bool {
        matches!(self, Self::Task(_) | Self::Part(Parts { is_task: true, .. }))
    }

    pub(crate) fn is_client(&self) -> bool {
        matches!(self, Self::Client(_) | Self::Part(Parts { is_client: true, .. }))
    }

    pub(crate) fn is_some(&self) -> bool {
        !matches!(self, Self::None)
    }

    pub(crate) fn into_owned(self) -> Waiter<'static> {
        match self {
            Self::None => Waiter::None,
            Self::Front(front, ticket) => Waiter::Front(front, ticket.into_owned().into()),
            Self::Task(task) => Waiter::Task(task),
            Self::Client(client) => Waiter::Client(client),
            Self::Part(parts) => Waiter::Part(parts),
            Self::PubAck {
                reply,
                stream,
                stored,
                total,
            } => Waiter::PubAck {
                reply,
                stream,
                stored,
                total,
            },
        }
    }
}

/// First byte of every routing ticket. The ticket of a plain JetStream publish is its reply subject, which cannot contain this
/// byte.
const TICKET_MARKER: u8 = b' ';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ticket<'a> {
    Unawaited,
    /// A message with a single copy, which needs no join state.
    Single(FrontId, &'a [u8]),
    /// One of several copies. Includes the copy's stream if the publisher tracks [`Copies`].
    Joined(u64, Option<StreamId>),
    Staged(u64),
    /// One message of an [`Ingest::store`](crate::Ingest::store) batch. Used instead of a reply subject.
    BatchMember(u64, u32),
    /// Wraps the ticket of a copy that becomes a dead letter if its queue is full.
    Overflowing(u64, &'a [u8]),
}

impl<'a> Ticket<'a> {
    fn encode(self) -> Vec<u8> {
        match self {
            Self::Overflowing(id, ticket) => [&[TICKET_MARKER, 4][..], &id.to_le_bytes(), ticket].concat(),
            Self::BatchMember(id, at) => {
                [&[TICKET_MARKER, 5][..], &id.to_le_bytes(), &at.to_le_bytes()].concat()
            }
            Self::Unawaited => vec![TICKET_MARKER, 0],
            Self::Single(front, ticket) => [&[TICKET_MARKER, 1, front.0][..], ticket].concat(),
            Self::Joined(id, None) => [&[TICKET_MARKER, 2][..], &id.to_le_bytes()].concat(),
            Self::Joined(id, Some(stream)) => [
                &[TICKET_MARKER, 2][..],
                &id.to_le_bytes(),
                &stream.0.to_le_bytes(),
            ]
            .concat(),
            Self::Staged(id) => [&[TICKET_MARKER, 3][..], &id.to_le_bytes()].concat(),
        }
    }

    /// Returns `None` for a plain reply subject.
    fn decode(bytes: &'a [u8]) -> Option<Self> {
        Some(match bytes.strip_prefix(&[TICKET_MARKER])? {
            [1, front, ticket @ ..] => Self::Single(FrontId(*front), ticket),
            [2, rest @ ..] => {
                let (id, stream) = rest.split_first_chunk()?;
                let stream = stream.try_into().ok().map(u64::from_le_bytes).map(StreamId);
                Self::Joined(u64::from_le_bytes(*id), stream)
            }
            [3, id @ ..] => Self::Staged(u64::from_le_bytes(id.try_into().ok()?)),
            [4, rest @ ..] => {
                let (id, ticket) = rest.split_first_chunk()?;
                Self::Overflowing(u64::from_le_bytes(*id), ticket)
            }
            [5, rest @ ..] => {
                let (id, at) = rest.split_first_chunk()?;
                Self::BatchMember(u64::from_le_bytes(*id), u32::from_le_bytes(at.try_into().ok()?))
            }
            _ => Self::Unawaited,
        })
    }
}

pub(crate) fn member_ticket(id: u64, at: u32) -> Vec<u8> {
    Ticket::BatchMember(id, at).encode()
}

/// The ticket of one of a message's several copies; `None` for its only copy.
pub(crate) fn copy_ticket(ticket: &[u8], stream: StreamId) -> Option<Vec<u8>> {
    match Ticket::decode(ticket)? {
        Ticket::Joined(id, _) => Some(Ticket::Joined(id, Some(stream)).encode()),
        _ => None,
    }
}

/// State of publishes awaiting outcomes. Every ticket gets exactly one outcome, so the proposal queues bound these maps.
#[derive(Default)]
pub(crate) struct InFlight {
    last_id: u64,
    joined: HashMap<u64, JoinedOutcome>,
    staged: HashMap<u64, Staged>,
    collectors: HashMap<u64, ReceiptCollector>,
    overflowing: HashMap<u64, (StreamRef, DeadLetter)>,
}

struct JoinedOutcome {
    waiter: Waiter<'static>,
    remaining: usize,
    outcome: Outcome,
    copies: Option<Copies>,
}

impl JoinedOutcome {
    fn new(waiter: Waiter<'static>, remaining: usize, copies: Option<Copies>) -> Self {
        Self {
            waiter,
            remaining,
            outcome: Ok(DUPLICATE),
            copies,
        }
    }

    /// Records one outcome, and returns whether it was the last. The joined outcome is the first error, or a duplicate if all
    /// were duplicates.
    fn record(&mut self, outcome: Outcome) -> bool {
        if let Ok(before) = self.outcome {
            self.outcome = outcome.map(|stored| Stored {
                duplicate: before.duplicate && stored.duplicate,
                ..SUCCESS
            });
        } else if outcome.is_err() && self.outcome.as_ref().is_err_and(is_permanent) {
            // An error that a retry may cure takes precedence.
            self.outcome = outcome;
        }
        self.remaining -= 1;
        self.remaining == 0
    }
}

/// A JetStream publish that waits for its own stream before it goes anywhere else.
pub(crate) struct Staged {
    pub(crate) buffered: BufferedMessage,
    pub(crate) stream: StreamRef,
    pub(crate) reply: Vec<u8>,
    /// The publish has a message ID, so a retry gets the same sequence.
    pub(crate) is_idempotent: bool,
}

impl InFlight {
    pub(crate) fn add_collector(&mut self, collector: ReceiptCollector) -> u64 {
        self.last_id += 1;
        self.collectors.insert(self.last_id, collector);
        self.last_id
    }

    /// Records one receipt. Returns the collector once it has all of them.
    fn record_receipt(&mut self, id: u64, at: u32, receipt: Receipt) -> Option<ReceiptCollector> {
        let collector = self.collectors.get_mut(&id)?;
        *collector.receipts.get_mut(at as usize)? = receipt;
        collector.remaining -= 1;
        if collector.remaining > 0 {
            return None;
        }
        self.collectors.remove(&id)
    }

    fn join(&mut self, waiter: Waiter<'static>, count: usize, copies: Option<Copies>) -> u64 {
        self.last_id += 1;
        self.joined
            .insert(self.last_id, JoinedOutcome::new(waiter, count, copies));
        self.last_id
    }

    /// Records one copy's outcome, and returns the join after the last.
    fn complete_copy(
        &mut self,
        id: u64,
        stream: Option<StreamId>,
        outcome: Outcome,
    ) -> Option<JoinedOutcome> {
        let join = self.joined.get_mut(&id)?;
        if let (Some(copies), Some(stream), Ok(_)) = (&join.copies, stream, &outcome) {
            copies.add(stream);
        }
        let outcome = match (join.waiter.is_task(), outcome) {
            (true, Err(error))
                if FailureReason::from_error(&error) == FailureReason::TooLarge
                    || matches!(error, Error::Counter(_)) =>
            {
                Ok(SUCCESS)
            }
            (_, outcome) => outcome,
        };
        if !join.record(outcome) {
            return None;
        }
        self.joined.remove(&id)
    }
}

impl Shared {
    /// The ticket for all copies of a message.
    pub(crate) fn ticket(&self, waiter: Waiter<'_>, count: usize, copies: Option<&Copies>) -> Vec<u8> {
        match waiter {
            Waiter::None => Ticket::Unawaited.encode(),
            Waiter::Front(front, ticket) if count == 1 => Ticket::Single(front, &ticket).encode(),
            waiter => {
                let waiter = waiter.into_owned();
                let id = self.in_flight.lock().join(waiter, count, copies.cloned());
                Ticket::Joined(id, None).encode()
            }
        }
    }

    /// Registers a JetStream publish that goes to its other destinations once its own stream has stored it, and returns the
    /// ticket for that first write.
    pub(crate) fn stage(&self, staged: Staged) -> Vec<u8> {
        let mut in_flight = self.in_flight.lock();
        in_flight.last_id += 1;
        let id = in_flight.last_id;
        in_flight.staged.insert(id, staged);
        Ticket::Staged(id).encode()
    }

    pub(crate) fn register_overflow(&self, ticket: &[u8], queue: &StreamRef, letter: DeadLetter) -> Vec<u8> {
        let mut in_flight = self.in_flight.lock();
        in_flight.last_id += 1;
        let id = in_flight.last_id;
        in_flight.overflowing.insert(id, (queue.clone(), letter));
        Ticket::Overflowing(id, ticket).encode()
    }

    pub(crate) fn complete(&self, account: &str, waiter: Waiter<'_>, outcome: Outcome) {
        self.send(
            account,
            notify_waiter(waiter, outcome)
                .and_then(|response| self.intercept_batch_member(response))
                .as_slice(),
        );
    }

    pub(crate) fn published(&self, account: &str, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        let mut outcomes = outcomes.peekable();
        let is_plain = |published: &Published<'_>| published.ticket.first() != Some(&TICKET_MARKER);
        while let Some(next) = outcomes.peek() {
            if is_plain(next) {
                let plain = std::iter::from_fn(|| outcomes.next_if(is_plain));
                // NATS clients get no response for an unknown outcome.
                let mut known =
                    plain.filter(|published| !matches!(published.result, Err(Error::OutcomeUnknown)));
                match self.events() {
                    Some(events) => events.on_published(FrontId::NATS, account, &mut known),
                    None => known.for_each(drop),
                }
            } else {
                let routed = std::iter::from_fn(|| outcomes.next_if(|published| !is_plain(published)));
                let responses: Vec<_> = routed
                    .filter_map(|published| self.on_outcome(account, published))
                    .collect();
                self.send(account, &responses);
            }
        }
    }

    fn on_outcome<'a>(&self, account: &str, published: Published<'a>) -> Option<FrontResponse<'a>> {
        let Published {
            ticket,
            stream,
            result,
            total,
        } = published;
        match Ticket::decode(ticket)? {
            Ticket::Unawaited => notify_waiter(Waiter::None, self.record_failure(account, stream, result)),
            Ticket::Single(front, ticket) => notify_waiter(
                Waiter::Front(front, ticket.into()),
                self.record_failure(account, stream, result),
            ),
            Ticket::Joined(id, copy) => {
                let outcome = self.record_failure(account, stream, result);
                let join = self.in_flight.lock().complete_copy(id, copy, outcome)?;
                self.intercept_batch_member(notify_waiter(join.waiter, join.outcome)?)
            }
            Ticket::Overflowing(id, ticket) => {
                let (queue, letter) = self.in_flight.lock().overflowing.remove(&id)?;
                if let (Err(Error::StoreFailed(_)), Some(overflow)) = (&result, self.overflow()) {
                    self.runtime.spawn(overflow.dead_letter(queue, letter));
                }
                self.on_outcome(
                    account,
                    Published {
                        ticket,
                        stream,
                        result,
                        total,
                    },
                )
            }
            Ticket::Staged(id) => {
                let staged = self.in_flight.lock().staged.remove(&id)?;
                self.intercept_batch_member(staged.resume(result, total.into())?)
            }
            Ticket::BatchMember(id, at) => {
                self.deliver_receipt(id, at, result);
                None
            }
        }
    }

    /// If the response is the PubAck of a batch member, records it as a receipt. Returns any other response unchanged.
    fn intercept_batch_member<'a>(&self, response: FrontResponse<'a>) -> Option<FrontResponse<'a>> {
        let (Some(_), Some(Ticket::BatchMember(id, at))) =
            (&response.stream, Ticket::decode(&response.ticket))
        else {
            return Some(response);
        };
        self.deliver_receipt(id, at, response.outcome);
        None
    }

    fn deliver_receipt(&self, id: u64, at: u32, receipt: Receipt) {
        let complete = self.in_flight.lock().record_receipt(id, at, receipt);
        if let Some(ReceiptCollector { receipts, done, .. }) = complete {
            done(receipts);
        }
    }

    /// Counts and logs a failure to store a routed message in `stream`, and returns the outcome. If the stream has since been
    /// deleted, the outcome becomes a success.
    fn record_failure(&self, account: &str, stream: &str, outcome: Outcome) -> Outcome {
        let is_deleted = || {
            self.streams().is_some_and(|streams| {
                let registered = streams.find(account, stream).ok();
                registered.is_none_or(|registered| streams.is_deleted(registered.id()))
            })
        };
        match &outcome {
            Err(Error::StreamNotFound) if is_deleted() => return Ok(SUCCESS),
            // `WrongLastSequence` means that an earlier forwarded copy failed, which was already recorded.
            Ok(_) | Err(Error::WrongLastSequence { .. }) => {}
            Err(error) => self.failures.record(account, Some(stream), error),
        }
        outcome
    }

    fn send(&self, account: &str, responses: &[FrontResponse<'_>]) {
        for responses in responses.chunk_by(|one, other| one.front == other.front) {
            let Some(events) = self.events() else { return };
            let mut published = responses.iter().map(|response| Published {
                ticket: &response.ticket,
                stream: response.stream.as_ref().map_or("", |stream| stream.name()),
                result: response.outcome.clone(),
                total: &response.total,
            });
            events.on_published(responses[0].front, account, &mut published);
        }
    }
}

impl Staged {
    /// Forwards the message to its other destinations once its own stream has it. Duplicates too: the first attempt may have
    /// failed between the two steps.
    fn resume(self, outcome: Outcome, total: Box<str>) -> Option<FrontResponse<'static>> {
        let Self {
            mut buffered,
            stream,
            reply,
            is_idempotent,
        } = self;
        let routes = &buffered.routes;
        let is_done = || {
            !routes.committed.is_active()
                && routes.is_current()
                && !routes
                    .table
                    .load()
                    .has_other_destinations(buffered.message.as_message().subject)
        };
        match outcome {
            Ok(stored) if !is_done() => {
                if is_idempotent {
                    buffered.message.id = format!("stream/{}/{}", stream.id().0, stored.seq)
                        .into_bytes()
                        .into();
                }
                buffered.enqueue(
                    |routes| &routes.committed,
                    Waiter::PubAck {
                        reply,
                        stream,
                        stored,
                        total,
                    },
                );
                None
            }
            outcome => pub_ack(reply, stream, outcome, total),
        }
    }
}

/// An outcome for a frontend.
struct FrontResponse<'a> {
    front: FrontId,
    ticket: Cow<'a, [u8]>,
    stream: Option<StreamRef>,
    outcome: Outcome,
    total: Box<str>,
}

/// Wakes a waiting task, or returns the response for a frontend.
fn notify_waiter(waiter: Waiter<'_>, outcome: Outcome) -> Option<FrontResponse<'_>> {
    match waiter {
        Waiter::None => None,
        Waiter::Front(front, ticket) => Some(FrontResponse {
            front,
            ticket,
            stream: None,
            outcome,
            total: Box::default(),
        }),
        Waiter::Part(parts) => {
            let (waiter, outcome) = parts.complete(outcome)?;
            notify_waiter(waiter, outcome)
        }
        Waiter::Task(task) | Waiter::Client(task) => {
            // The task may have been cancelled.
            let _ = task.send(outcome);
            None
        }
        Waiter::PubAck {
            reply,
            stream,
            stored,
            total,
        } => {
            // A plain refusal would wrongly promise that nothing was stored, although the capturing stream has the message.
            let partial = |error| match FailureReason::from_error(&error) {
                FailureReason::Unavailable => Error::OutcomeUnknown,
                _ => Error::StoreBroken(
                    format!(
                        "stored as sequence {}, but another destination refused it: {error}",
                        stored.seq
                    )
                    .into(),
                ),
            };
            pub_ack(reply, stream, outcome.map(|_| stored).map_err(partial), total)
        }
    }
}

fn pub_ack(
    reply: Vec<u8>,
    stream: StreamRef,
    outcome: Outcome,
    total: Box<str>,
) -> Option<FrontResponse<'static>> {
    let needs_response =
        reply.starts_with(&[TICKET_MARKER]) || (!stream.is_no_ack() && outcome != Err(Error::OutcomeUnknown));
    needs_response.then(|| FrontResponse {
        front: FrontId::NATS,
        ticket: reply.into(),
        stream: Some(stream),
        outcome,
        total,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DUPLICATE: Outcome = Ok(super::DUPLICATE);

    fn joined(waiter: Waiter<'static>, [first, second]: [Outcome; 2]) -> Outcome {
        let mut in_flight = InFlight::default();
        let id = in_flight.join(waiter, 2, None);
        assert!(in_flight.complete_copy(id, None, first).is_none());
        let join = in_flight.complete_copy(id, None, second).unwrap();
        assert!(in_flight.joined.is_empty());
        join.outcome
    }

    #[test]
    fn tickets_round_trip_and_differ_from_reply_subjects() {
        for ticket in [
            Ticket::Unawaited,
            Ticket::Single(FrontId::AMQP, b" x"),
            Ticket::Joined(u64::MAX, None),
            Ticket::Joined(1, Some(StreamId(u64::MAX))),
            Ticket::Staged(7),
            Ticket::Overflowing(8, b"x"),
        ] {
            assert_eq!(Ticket::decode(&ticket.encode()), Some(ticket));
        }
        assert_eq!(Ticket::decode(b"_INBOX.1"), None);
    }

    #[test]
    fn a_message_succeeds_only_if_every_copy_does() {
        let failed = || Err(Error::NotAvailable);
        assert_eq!(joined(Waiter::None, [failed(), Ok(SUCCESS)]), failed());
        assert_eq!(joined(Waiter::None, [Ok(SUCCESS), failed()]), failed());
        assert_eq!(joined(Waiter::None, [Ok(SUCCESS), DUPLICATE]), Ok(SUCCESS));
        assert_eq!(joined(Waiter::None, [DUPLICATE, DUPLICATE]), DUPLICATE);
    }

    #[test]
    fn only_a_task_skips_oversized_copies() {
        let large = || Err(Error::MessageTooLarge);
        let retrying = || Waiter::Task(oneshot::channel().0);
        assert_eq!(joined(Waiter::None, [large(), Ok(SUCCESS)]), large());
        assert_eq!(joined(retrying(), [large(), Ok(SUCCESS)]), Ok(SUCCESS));
        assert_eq!(
            joined(retrying(), [large(), Err(Error::Moving)]),
            Err(Error::Moving)
        );
    }
}
