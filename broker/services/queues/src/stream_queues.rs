//! Stream queues (`x-queue-type: stream`): consumed messages are kept, and each reader starts at an offset of its choice.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::credit::CreditLine;
use mainstem_core::{Injection, Node};
use mainstem_streams::config::Metadata;
use mainstem_streams::error::Error;
use mainstem_streams::{GetMessage, Selector, StreamRef, Streams, Tail, TrustedClock};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::task::AbortHandle;

use crate::delivery::{DeliveryId, InboxNotice};
use crate::queues::Queues;

/// The metadata key that marks a stream queue.
const STREAM_QUEUE_KEY: &str = "mainstem.queue.log";

/// Retry delay while the stream is unavailable.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Attempts to find the local replica of a newly created stream queue.
const MAX_REPLICA_CHECKS: usize = 20;

const SECOND_NS: u64 = 1_000_000_000;

/// Selects the messages of a stream queue by their `x-stream-filter-value`.
#[derive(Clone, Debug, Default)]
pub struct StreamFilter {
    /// If empty, all messages match.
    pub values: Vec<Box<str>>,
    /// Messages without the header match too.
    pub match_unfiltered: bool,
    /// A further condition that a message must meet.
    pub condition: Option<Selector>,
}

impl StreamFilter {
    pub const VALUES: &str = "x-stream-filter";
    pub const MATCH_UNFILTERED: &str = "x-stream-match-unfiltered";

    fn matches(&self, block: &[u8]) -> bool {
        if self
            .condition
            .as_ref()
            .is_some_and(|condition| !condition.selects(block))
        {
            return false;
        }
        if self.values.is_empty() {
            return true;
        }
        let headers = mainstem_message::stomp::decode(block, b"");
        let found = headers.iter().find(|(name, _)| name == "x-stream-filter-value");
        found.map_or(self.match_unfiltered, |(_, value)| {
            self.values.iter().any(|wanted| **wanted == **value)
        })
    }
}

/// A reader's start position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Offset {
    First,
    Last,
    /// The next message published.
    #[default]
    Next,
    /// A zero-based offset.
    At(u64),
    /// The first message stored at or after this time, in nanoseconds since the Unix epoch.
    Since(u64),
}

impl Offset {
    /// Parses `first`, `last`, `next`, an age such as `7D`, or STOMP's `offset=5` and `timestamp=1700000000`.
    pub fn parse(text: &str, clock: &TrustedClock) -> Option<Self> {
        match text {
            "first" => return Some(Self::First),
            "last" => return Some(Self::Last),
            "next" => return Some(Self::Next),
            _ => {}
        }
        if let Some(offset) = text.strip_prefix("offset=") {
            return offset.parse().ok().map(Self::At);
        }
        if let Some(seconds) = text.strip_prefix("timestamp=") {
            return seconds.parse().ok().map(Self::since_seconds);
        }
        let now_ns = clock.wall_ns();
        Some(Self::Since(now_ns.saturating_sub(interval_ns(text)?)))
    }

    pub fn since_seconds(seconds: u64) -> Self {
        Self::Since(seconds.saturating_mul(SECOND_NS))
    }
}

/// Whether the metadata marks a stream queue. Queues created by earlier versions are ordinary queues, even if declared with that
/// type.
pub fn is_stream_queue(metadata: &Metadata) -> bool {
    metadata.contains_key(STREAM_QUEUE_KEY)
}

pub(crate) fn mark_as_stream_queue(metadata: &mut Metadata) {
    metadata.insert(STREAM_QUEUE_KEY.into(), "true".into());
}

/// Parses an interval such as `7D` into nanoseconds. The units are `Y`, `M` (30 days), `D`, `h`, `m` and `s`.
pub(crate) fn interval_ns(text: &str) -> Option<u64> {
    const DAY: u64 = 24 * 3600;
    let unit = text.chars().last()?;
    let number = text.get(..text.len().checked_sub(1)?)?;
    let seconds = match unit {
        'Y' => 365 * DAY,
        'M' => 30 * DAY,
        'D' => DAY,
        'h' => 3600,
        'm' => 60,
        's' => 1,
        _ => return None,
    };
    let is_number = number.bytes().all(|byte| byte.is_ascii_digit());
    let number = number.parse::<u64>().ok().filter(|_| is_number)?;
    number.checked_mul(seconds)?.checked_mul(SECOND_NS)
}

/// A reader's position and credit in a stream queue. Dropping it stops delivery.
pub struct StreamCursor {
    credit: Arc<Semaphore>,
    drain: Arc<Notify>,
    task: AbortHandle,
}

impl Drop for StreamCursor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl StreamCursor {
    /// Starts the delivery task. Nothing is delivered until credit is granted.
    pub fn start(
        runtime: &Handle,
        (streams, node): (&Arc<Streams>, &Arc<Node>),
        (stream, inbox): (StreamRef, Bytes),
        offset: Offset,
        filter: StreamFilter,
    ) -> Self {
        // Resolve the offset before spawning the task: the client may publish as soon as its subscription is confirmed.
        let end = streams
            .reads()
            .tail(stream.account(), stream.name(), 1)
            .map(|tail| tail.last_seq());
        let offset = match (offset, end) {
            (Offset::Next, Ok(end)) => Offset::At(end),
            (Offset::Last, Ok(end)) => Offset::At(end.saturating_sub(1)),
            (Offset::At(at), Ok(end)) => Offset::At(at.min(end)),
            _ => offset,
        };
        let drain = Arc::new(Notify::new());
        let credit = Arc::new(Semaphore::new(0));
        let cursor_task = CursorTask {
            streams: Arc::downgrade(streams),
            node: Arc::clone(node),
            stream,
            inbox,
            credit: Arc::clone(&credit),
            drain: Arc::clone(&drain),
            filter,
        };
        let task = runtime.spawn(cursor_task.run(offset)).abort_handle();
        Self { credit, drain, task }
    }

    /// Requests an [`InboxNotice::Drained`] for when the cursor has credit, but no message to deliver.
    pub fn drain(&self) {
        self.drain.notify_one();
    }

    /// Allows `count` more deliveries.
    pub fn grant_credit(&self, count: u32) {
        self.credit.add_permits(count as usize);
    }
}

impl Queues {
    /// Whether this node has a replica of the stream queue. Also brings it up to date, which a new reader relies on.
    pub async fn is_readable_here(&self, queue: &StreamRef) -> bool {
        for _ in 0..MAX_REPLICA_CHECKS {
            let streams = self.streams().ok();
            if let Some(streams) =
                streams.filter(|streams| streams.cluster().has_replica(queue.account(), queue.name()))
                && streams
                    .reads()
                    .catch_up(queue.account(), queue.name())
                    .await
                    .is_ok()
            {
                return true;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        false
    }
}

struct CursorTask {
    streams: Weak<Streams>,
    node: Arc<Node>,
    stream: StreamRef,
    inbox: Bytes,
    credit: Arc<Semaphore>,
    drain: Arc<Notify>,
    filter: StreamFilter,
}

impl CursorTask {
    async fn run(self, offset: Offset) {
        let mut next_seq = None;
        while let Some(streams) = self.streams.upgrade() {
            let mut begun = self.open_tail(&streams, offset, next_seq).await;
            drop(streams);
            let ended = match &mut begun {
                Ok(tail) => {
                    let ended = self.follow(tail).await;
                    next_seq = Some(tail.position());
                    ended
                }
                Err(error) => error.clone(),
            };
            if ended == Error::StreamNotFound {
                return self.send_to_inbox(InboxNotice::NoConsumer, b"", b"");
            }
            // The stream is moving or disabled, or this node has only just joined.
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn open_tail(
        &self,
        streams: &Streams,
        offset: Offset,
        next_seq: Option<u64>,
    ) -> Result<Tail, Error> {
        let reads = streams.reads();
        let account = self.stream.account();
        let name = self.stream.name();
        if streams.look_up(account, name).await?.id() != self.stream.id() {
            return Err(Error::StreamNotFound);
        }
        if let Some(next_seq) = next_seq {
            return reads.tail(account, name, next_seq);
        }
        reads.catch_up(account, name).await?;
        let last_seq = reads.tail(account, name, 1)?.last_seq();
        let seq = match offset {
            Offset::First => 1,
            Offset::Last => last_seq,
            Offset::Next => last_seq + 1,
            Offset::At(offset) => offset.saturating_add(1),
            Offset::Since(start_ns) => {
                let since = GetMessage::Since {
                    subject: None,
                    start_ns,
                };
                match reads.get_message_local(account, name, &since).await {
                    Ok(message) => message.seq,
                    Err(Error::NoMessageFound) => last_seq + 1,
                    Err(error) => return Err(error),
                }
            }
        };
        reads.tail(account, name, seq)
    }

    /// Delivers messages until an error occurs, and returns that error.
    async fn follow(&self, tail: &mut Tail) -> Error {
        let account = self.node.accounts.get_or_create(self.stream.account());
        let mut byte_credit = CreditLine::new(&self.node, &account, &self.inbox);
        let mut is_draining = false;
        loop {
            // The semaphore is never closed while this task runs.
            let Ok(permit) = self.credit.acquire().await else {
                return Error::NotAvailable;
            };
            if !self.stream.is_enabled() {
                return Error::AccountDisabled;
            }
            let is_readable = if is_draining {
                tail.has_next().await
            } else {
                tokio::select! {
                    readable = tail.readable() => readable.map(|()| true),
                    () = self.drain.notified() => {
                        is_draining = true;
                        continue;
                    }
                }
            };
            let delivered = match is_readable {
                Ok(true) => {
                    byte_credit.acquire().await;
                    let sent_bytes = self.deliver_next(tail, permit).await;
                    byte_credit.release(*sent_bytes.as_ref().unwrap_or(&0));
                    sent_bytes.map(drop)
                }
                Ok(false) => {
                    is_draining = false;
                    self.send_to_inbox(InboxNotice::Drained, b"", b"");
                    Ok(())
                }
                Err(error) => Err(error),
            };
            match delivered {
                Ok(()) => {}
                Err(Error::TooManyRequests) => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => return error,
            }
        }
    }

    /// Delivers the next messages that `permit` and the remaining credit allow, and returns their size.
    async fn deliver_next(&self, tail: &mut Tail, permit: SemaphorePermit<'_>) -> Result<usize, Error> {
        let mut messages = tail.try_next(1 + self.credit.available_permits()).await?;
        messages.retain(|message| self.filter.matches(&message.headers));
        if messages.is_empty() {
            return Ok(0);
        }
        permit.forget();
        self.credit.forget_permits(messages.len() - 1);
        let last_seq = tail.last_seq();
        let mut sent_bytes = 0;
        for message in &messages {
            let notice = InboxNotice::Message {
                delivery_id: DeliveryId {
                    seq: message.seq,
                    delivery_count: 1,
                    ..DeliveryId::default()
                },
                timestamp_ns: message.timestamp_ns,
                remaining: last_seq.saturating_sub(message.seq),
                was_released: false,
            };
            let headers = mainstem_message::with_offset(&message.headers, message.seq - 1);
            self.send_to_inbox(notice, &headers, &message.payload);
            sent_bytes += headers.len() + message.payload.len();
        }
        Ok(sent_bytes)
    }

    fn send_to_inbox(&self, notice: InboxNotice, headers: &[u8], payload: &[u8]) {
        let account = self.node.accounts.get_or_create(self.stream.account());
        let mut injection = Injection::new(&account);
        let mut reply = Vec::new();
        notice.encode(&mut reply);
        injection.push(&self.inbox, &self.inbox, &reply, headers, payload);
        self.node.inject(injection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_read_as_rabbitmq_does() {
        let clock = TrustedClock::system();
        assert_eq!(Offset::parse("first", &clock), Some(Offset::First));
        assert_eq!(Offset::parse("offset=5", &clock), Some(Offset::At(5)));
        assert_eq!(
            Offset::parse("timestamp=2", &clock),
            Some(Offset::Since(2 * SECOND_NS))
        );
        assert!(matches!(Offset::parse("7D", &clock), Some(Offset::Since(_))));
        for wrong in ["", "7", "D", "-1D", "+1D", "1d", "é", "offset=x", "99999999999Y"] {
            assert_eq!(Offset::parse(wrong, &clock), None, "{wrong}");
        }
        assert_eq!(interval_ns("2h"), Some(7_200 * SECOND_NS));
    }
}
