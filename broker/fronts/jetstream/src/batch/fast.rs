//! Fast ingest: messages are stored as they arrive, and acknowledged at intervals that pace the publisher.
//!
//! One task per batch stores the queued messages and awaits the outcome, so no later message is in flight when one is refused.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use mainstem_routing::{HeldMessage, Ingest, Message, OnRefusal};
use mainstem_streams::{Error, Stored};
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use super::fast_reply::{FastBatchReply, Operation};
use super::{Batches, MAX_ID_BYTES, strip_api_level_header};
use crate::error::ApiError;
use crate::tap::{REQUIRED_API_LEVEL, requires_newer_api_level};
use crate::{headers, publish};

/// Default limits on open batches: per stream and per node.
const DEFAULT_MAX_OPEN: (u64, u64) = (1000, 50_000);
/// Target number of messages between acknowledgements, divided among a stream's open batches.
const ACK_WINDOW: u64 = 500;
/// Capacity of a batch's queue. The account's buffer limit pauses publishers before it is reached.
const QUEUE_CAPACITY: usize = 1 << 17;
/// Limits on the messages stored in one step.
const STEP_MESSAGES: usize = 2048;
const STEP_BYTES: usize = 1 << 20;

pub(super) type Inbox = mpsc::Sender<Box<QueuedMessage>>;

pub(super) struct QueuedMessage {
    held: HeldMessage,
    reply: Box<[u8]>,
    seq: u64,
    operation: Operation,
    requires_newer_api: bool,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum FlowControlMessage<'a> {
    Ack {
        seq: u64,
        msgs: u64,
    },
    /// Messages from `last_seq` to before `seq` are missing.
    Gap {
        last_seq: u64,
        seq: u64,
    },
    Err {
        seq: u64,
        error: &'a ApiError,
    },
}

type Outcome = Result<Stored, ApiError>;

fn unknown_batch() -> ApiError {
    ApiError::new(400, 10208, "batch publish ID unknown")
}

impl Batches {
    pub(super) fn accept_fast(
        self: &Arc<Self>,
        ingest: &Ingest,
        message: &Message<'_>,
        reply: &[u8],
    ) -> Result<(), ApiError> {
        let parsed = FastBatchReply::parse(reply)
            .ok_or_else(|| ApiError::new(400, 10206, "batch publish pattern is invalid"))?;
        if parsed.id.len() > MAX_ID_BYTES {
            return Err(ApiError::new(400, 10207, "batch publish ID is invalid"));
        }
        let block = headers::value(message.headers, REQUIRED_API_LEVEL)
            .map(|_| strip_api_level_header(message.headers));
        let item = Box::new(QueuedMessage {
            held: ingest.hold(&Message {
                headers: block.as_deref().unwrap_or(message.headers),
                ..*message
            })?,
            reply: reply.into(),
            seq: parsed.seq,
            operation: parsed.operation,
            requires_newer_api: block.is_some() && requires_newer_api_level(message.headers),
        });
        let stream = ingest.stream().id();
        let mut open = self.fast.lock();
        if parsed.seq == 1 && open.get(stream, parsed.id).is_none() {
            if open.is_full(stream, &self.limits, DEFAULT_MAX_OPEN) {
                return Err(ApiError::new(429, 10211, "batch publish too many inflight"));
            }
            let batch = Batch {
                batches: Arc::clone(self),
                ingest: ingest.clone(),
                id: parsed.id.into(),
                allows_gaps: parsed.allows_gaps,
                max_interval: parsed.max_ack_interval,
                ack_interval: if open.count_of(stream) == 0 {
                    parsed.max_ack_interval.min(ACK_WINDOW)
                } else {
                    1
                },
                seq: 0,
                acknowledged: 0,
                stream_seq: 0,
            };
            let (inbox, items) = mpsc::channel(QUEUE_CAPACITY);
            open.insert(stream, parsed.id, inbox);
            ingest.runtime().spawn(batch.run(items));
        }
        let inbox = open.get(stream, parsed.id).ok_or_else(unknown_batch)?;
        inbox.try_send(item).map_err(|_| Error::TooManyRequests.into())
    }
}

struct Batch {
    batches: Arc<Batches>,
    ingest: Ingest,
    id: Box<[u8]>,
    allows_gaps: bool,
    max_interval: u64,
    /// Messages per acknowledgement.
    ack_interval: u64,
    /// All messages up to this batch sequence are stored, or were reported as missing or refused.
    seq: u64,
    acknowledged: u64,
    /// Stream sequence of the last stored message.
    stream_seq: u64,
}

impl Batch {
    async fn run(mut self, mut inbox: mpsc::Receiver<Box<QueuedMessage>>) {
        let mut items = Vec::new();
        loop {
            if items.is_empty() {
                let received =
                    tokio::time::timeout(self.batches.timeout(), inbox.recv_many(&mut items, STEP_MESSAGES));
                if !matches!(received.await, Ok(1..)) {
                    self.close();
                    break;
                }
            }
            let (handled, next) = self.step(&items).await;
            items.drain(..handled);
            if next.is_break() {
                break;
            }
        }
        for item in items
            .into_iter()
            .chain(std::iter::from_fn(|| inbox.try_recv().ok()))
        {
            self.batches.refuse(&self.ingest, &item.reply, &unknown_batch());
        }
    }

    /// Handles at least one item. Returns how many, and whether the batch has ended.
    async fn step(&mut self, items: &[Box<QueuedMessage>]) -> (usize, ControlFlow<()>) {
        if let Some(next) = self.handle_control(&items[0]) {
            return (1, next);
        }
        let outcomes = self.store(items).await;
        let count = outcomes.len();
        for (index, outcome) in outcomes.into_iter().enumerate() {
            if self.on_stored(&items[index], outcome).is_break() {
                return (index + 1, Break(()));
            }
        }
        (count, Continue(()))
    }

    /// Detects gaps and answers pings. `None` if the item is to be stored.
    fn handle_control(&mut self, item: &QueuedMessage) -> Option<ControlFlow<()>> {
        if item.requires_newer_api {
            return Some(self.end(item, Err(ApiError::required_api_level())));
        }
        let is_ping = item.operation == Operation::Ping;
        let previous = item.seq - u64::from(!is_ping);
        if previous > self.seq {
            self.send(
                item,
                &FlowControlMessage::Gap {
                    last_seq: self.seq + 1,
                    seq: previous + 1,
                },
            );
            if !self.allows_gaps {
                return Some(self.commit(item));
            }
            self.seq = previous;
        }
        if is_ping {
            self.advance_acknowledged();
            self.acknowledge(item);
            return Some(Continue(()));
        }
        if previous < self.seq || item.operation == Operation::End {
            return Some(self.commit(item));
        }
        if item.seq == 1 && item.operation == Operation::Append {
            self.acknowledge(item);
        }
        None
    }

    /// Stores the first item and those that follow it without a gap.
    async fn store(&self, items: &[Box<QueuedMessage>]) -> Vec<Outcome> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        for item in items {
            let is_next = item.seq - 1 == self.seq + messages.len() as u64;
            if !is_next
                || item.requires_newer_api
                || matches!(item.operation, Operation::End | Operation::Ping)
            {
                break;
            }
            let message = item.held.message();
            match publish::parse_conditions(
                message.headers,
                publish::AllowedHeaders::in_batch(self.ingest.stream()),
            )
            .and_then(|conditions| Ok(self.ingest.prepare(&message).map(|_| conditions)?))
            {
                Ok(conditions) => messages.push((message, conditions)),
                Err(error) if messages.is_empty() => return vec![Err(error)],
                Err(_) => break,
            }
            bytes += message.subject.len() + message.headers.len() + message.payload.len();
            if item.operation == Operation::Commit || bytes >= STEP_BYTES {
                break;
            }
        }
        let on_refusal = if self.allows_gaps {
            OnRefusal::Continue
        } else {
            OnRefusal::Stop
        };
        let (done, receipts) = oneshot::channel();
        let receipts = match self
            .ingest
            .store(&messages, on_refusal, |receipts| drop(done.send(receipts)))
        {
            Ok(()) => receipts.await.map_err(|_| Error::OutcomeUnknown),
            Err(error) => Err(error),
        };
        let receipts = receipts.unwrap_or_else(|error| vec![Err(error); messages.len()]);
        receipts
            .into_iter()
            .map(|receipt| receipt.map_err(ApiError::from))
            .collect()
    }

    fn on_stored(&mut self, item: &QueuedMessage, outcome: Outcome) -> ControlFlow<()> {
        let is_commit = item.operation == Operation::Commit;
        let is_strict_start = item.seq == 1 && !self.allows_gaps;
        match &outcome {
            Ok(stored) if is_commit && (!stored.duplicate || is_strict_start) => {
                self.seq = item.seq;
                return self.end(item, outcome);
            }
            Ok(stored) if stored.duplicate => {}
            Ok(stored) => self.stream_seq = stored.seq,
            // The message may or may not be stored, so no count would be reliable.
            Err(error) if !error.should_respond() && !self.allows_gaps => {
                return self.end(item, Err(unknown_batch()));
            }
            Err(error) if !error.should_respond() => self.send(
                item,
                &FlowControlMessage::Gap {
                    last_seq: item.seq,
                    seq: item.seq + 1,
                },
            ),
            Err(_) if is_strict_start => return self.end(item, outcome),
            Err(error) => {
                self.send(item, &FlowControlMessage::Err { seq: item.seq, error });
                if is_commit || !self.allows_gaps {
                    return self.commit(item);
                }
            }
        }
        self.seq = item.seq;
        if self.advance_acknowledged() {
            self.acknowledge(item);
        }
        if is_commit {
            self.commit(item)
        } else {
            Continue(())
        }
    }

    /// Advances `acknowledged` by whole intervals, and returns whether an acknowledgement is due. If so, also moves the interval
    /// towards this batch's share of `ACK_WINDOW`.
    fn advance_acknowledged(&mut self) -> bool {
        let intervals = (self.seq - self.acknowledged) / self.ack_interval;
        if intervals > 0 {
            self.acknowledged += intervals * self.ack_interval;
            let batches = self.batches.fast.lock().count_of(self.ingest.stream().id());
            let share = (ACK_WINDOW / batches.max(1)).clamp(1, self.max_interval);
            self.ack_interval = share.clamp(self.ack_interval / 2, self.ack_interval * 2);
        }
        intervals > 0
    }

    fn acknowledge(&self, item: &QueuedMessage) {
        self.send(
            item,
            &FlowControlMessage::Ack {
                seq: self.acknowledged,
                msgs: self.ack_interval,
            },
        );
    }

    fn send(&self, item: &QueuedMessage, flow: &FlowControlMessage<'_>) {
        self.batches.send(
            &self.ingest,
            &item.reply,
            &serde_json::to_vec(flow).unwrap_or_default(),
        );
    }

    fn commit(&self, item: &QueuedMessage) -> ControlFlow<()> {
        self.end(
            item,
            Ok(Stored {
                seq: self.stream_seq,
                duplicate: false,
            }),
        )
    }

    fn end(&self, item: &QueuedMessage, outcome: Outcome) -> ControlFlow<()> {
        self.close();
        match outcome {
            Ok(stored) => self
                .batches
                .acknowledge(&self.ingest, &item.reply, (&self.id, self.seq), stored),
            Err(error) => self.batches.refuse(&self.ingest, &item.reply, &error),
        }
        Break(())
    }

    fn close(&self) {
        self.batches
            .fast
            .lock()
            .remove(self.ingest.stream().id(), &self.id);
    }
}
