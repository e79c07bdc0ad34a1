//! What a front does for streams: the other direction of [`Streams`](crate::Streams).

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstem_core::auth::Reader;
use mainstem_record::{Batch, Native};

use crate::Lead;
use crate::config::{ConsumerConfig, StreamConfig};
use crate::error::Error;
use crate::handle::{ConsumerRef, StreamRef};
use crate::letters::{Cause, DeadLetters, QueuePolicy};
use crate::types::{ClusterInfo, PinnedClient, Said};

/// Who publishes, and is told what became of it. Nothing of it is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FrontId(pub u8);

impl FrontId {
    pub const NATS: Self = Self(0);
    pub const MQTT: Self = Self(1);
    pub const AMQP: Self = Self(2);
    pub const STOMP: Self = Self(3);
    /// Dead letters of queues.
    pub const QUEUES: Self = Self(5);
    pub const KAFKA: Self = Self(4);
    /// Durable routing, which passes outcomes on to the frontends.
    pub const ROUTER: Self = Self(6);

    /// Each of its tickets comes back, also where nobody knows what became of the message, and of streams without
    /// acknowledgements. Clients of NATS stop waiting by themselves, and take no answer for one that is not known.
    pub(crate) fn wants_every_answer(self) -> bool {
        self != Self::NATS
    }
}

/// Takes what streams have to say. Called from the service's tasks; must not block.
pub trait Outlet: Send + Sync + 'static {
    /// Messages for one recipient, in order. The answer says whether more may follow at once.
    fn deliver(&self, to: &Target, consumer: &ConsumerRef, deliveries: &[Delivery<'_>]) -> Room;

    /// A word about a pull request or a push consumer instead of a message.
    fn status(&self, to: &Target, consumer: &ConsumerRef, status: &Status);

    /// Bytes that the front adds to a delivery: they count for requests that are bounded in bytes.
    fn added_bytes(&self, consumer: &ConsumerRef, delivery: &Delivery<'_>) -> isize;

    /// Somebody subscribes to the subject.
    fn has_interest(&self, account: &str, subject: &[u8]) -> bool;

    /// Whether the user who published a schedule may still use the target and the source in its headers.
    fn may_fire(&self, _account: &str, _owner: &str, _headers: &[u8]) -> bool {
        true
    }

    /// The recipients of a push consumer who would lose a message that they may not read. It pauses before such a message.
    ///
    /// # Errors
    /// Why permissions keep it from delivering anything now. It is paused meanwhile.
    fn authorize_push(
        &self,
        _to: &Target,
        _consumer: &ConsumerRef,
        _config: &ConsumerConfig,
    ) -> Result<Vec<Reader>, String> {
        Ok(Vec::new())
    }

    /// The reader of the pull of this [`asker`](crate::PullRequest::asker): the pull ends before a message that it may not read.
    /// `None`: the pull is refused, and the frontend has answered it.
    fn authorize_pull(
        &self,
        _to: &Target,
        _consumer: &ConsumerRef,
        _config: &ConsumerConfig,
        _asker: &[u8],
    ) -> Option<Reader> {
        Some(Reader::default())
    }

    /// Changes whenever waiting pulls must be authorized again.
    fn access_generation(&self) -> u64 {
        0
    }

    /// What became of publishes of an account by one front, in the order of the log: each ticket comes back once. Those whose
    /// outcome is unknown come with [`Error::OutcomeUnknown`], and to [`FrontId::NATS`] never. Nobody is told of those without
    /// a ticket. It may be called by whoever hands publishes over: to publish in turn, another task has to be asked.
    fn published(&self, front: FrontId, account: &str, outcomes: &mut dyn Iterator<Item = Published<'_>>);

    /// An acknowledgement that asked for confirmation is committed. `reply` is where its sender waits.
    fn confirmed(&self, account: &str, reply: Bytes);

    /// Another node leads the consumer's group now: says to it what a client said here.
    fn pass_on(&self, consumer: &ConsumerRef, said: Said);

    /// A stream was created or reconfigured, or deleted (`None`). Also called for each stream during the start, and may repeat.
    fn stream_changed(&self, _stream: &StreamRef, _config: Option<&Arc<StreamConfig>>) {}

    /// Another node [enforces](crate::Streams::enforce) the routes that the stream holds. Completes once they apply here.
    fn catch_up(&self, _stream: &StreamRef) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Something happened that operators may want to know.
    fn advisory(&self, account: &str, advisory: Advisory);

    /// Like an advisory, but for the operators of the whole cluster too.
    fn cluster_event(&self, _event: ClusterEvent<'_>) {}

    /// When messages of this stream are dead, if it is a queue.
    fn queue_policy(&self, stream: &StreamConfig) -> QueuePolicy {
        let _ = stream;
        QueuePolicy::default()
    }

    /// Subjects whose messages leave a queue before all others, the most urgent first. None: it keeps their order.
    fn urgent_subjects(&self, stream: &StreamConfig) -> Vec<Box<str>> {
        let _ = stream;
        Vec::new()
    }

    /// How urgent it is that whoever listens at an inbox reads a queue: the others get what it has no room for.
    fn urgency(&self, inbox: &[u8]) -> i64 {
        let _ = inbox;
        0
    }

    /// Which messages of a queue whoever listens at an inbox takes; `None`: all. The others stay for other readers.
    fn selector(&self, inbox: &[u8]) -> Option<Selector> {
        let _ = inbox;
        None
    }

    /// How long a message with these headers may wait in a queue; `None`: it does not say.
    fn life_ns(&self, headers: &[u8]) -> Option<u64> {
        let _ = headers;
        None
    }

    /// So many messages of a queue died.
    fn died(&self, queue: &ConsumerRef, cause: Cause, count: u64) {
        let _ = (queue, cause, count);
    }

    /// Nobody used a queue for as long as it is to [last](QueuePolicy::unused_ns) then.
    fn unused(&self, queue: &ConsumerRef) {
        let _ = queue;
    }

    /// Dead messages of a queue that [keeps](QueuePolicy::keeps_dead) them.
    fn dead_letters(&self, letters: DeadLetters) {
        drop(letters);
    }

    /// Takes a batch apart that streams keep whole: shows its messages from number `from` on, in order, until it is told to stop.
    /// One that can not be read is passed over.
    fn unpack(&self, batch: &Batch<'_>, from: u32, show: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>) {
        let _ = (batch, from, show);
    }

    /// As [`unpack`](Outlet::unpack), for an async task. Returns false if decompression takes too long for that; `unpack` is then
    /// called on a thread of its own.
    fn try_unpack(
        &self,
        batch: &Batch<'_>,
        from: u32,
        show: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>,
    ) -> bool {
        self.unpack(batch, from, show);
        true
    }

    /// The data of a batch without the messages of these numbers, which are in order. The others keep theirs. `None`: it would be
    /// no shorter. Called by who cleans the log.
    fn thin(&self, batch: &Batch<'_>, gone: &[u64]) -> Option<Vec<u8>> {
        let _ = (batch, gone);
        None
    }
}

/// Says by a message's header block whether a reader of a queue takes it.
#[derive(Clone)]
pub struct Selector(Arc<Selects>);

type Selects = dyn Fn(&[u8]) -> bool + Send + Sync;

impl Selector {
    pub fn new(selects: impl Fn(&[u8]) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(selects))
    }

    pub fn selects(&self, headers: &[u8]) -> bool {
        (self.0)(headers)
    }
}

impl std::fmt::Debug for Selector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Selector")
    }
}

/// What a front answers to itself on another node.
pub type Asked = std::pin::Pin<Box<dyn Future<Output = Option<Bytes>> + Send>>;

/// Whether the way to a recipient has room for more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// More may follow at once.
    More,
    /// These were taken, but the queue that they went into is above its mark: try again in a moment.
    Full,
}

/// Where deliveries go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub account: Arc<str>,
    /// Inbox of a pull request, or the deliver subject of a push consumer.
    pub subject: Bytes,
}

/// One message for a consumer.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// The subject that it was published to.
    pub subject: &'a [u8],
    /// The header block as it was published; empty: none.
    pub headers: &'a [u8],
    /// The payload; empty for a consumer of headers only.
    pub payload: &'a [u8],
    /// Bytes of the payload, also where it is left out.
    pub payload_len: usize,
    /// The consumer gets headers only.
    pub headers_only: bool,
    /// What the three slices above point into: large payloads can be sent without a copy.
    pub frame: &'a Bytes,
    pub timestamp_ns: u64,
    pub stream_seq: u64,
    pub consumer_seq: u64,
    /// How often it was delivered, this one included.
    pub delivered: u64,
    /// Messages that wait for the consumer after this one.
    pub pending: u64,
    /// The consumer takes acknowledgements.
    pub ack: bool,
    /// During which it is delivered.
    pub lead: Lead,
    pub pinned: Option<&'a PinnedClient>,
}

/// A word about a pull request or a push consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// 100: the consumer lives. `stalled` names the flow control request that it waits for.
    Heartbeat {
        last_consumer_seq: u64,
        last_stream_seq: u64,
        stalled: Option<u64>,
    },
    /// 100: answer to go on. `id` comes back in [`Streams::flow_control`](crate::Streams::flow_control).
    FlowControl { id: u64 },
    /// 400, with the reason.
    BadRequest(&'static str),
    /// 403: the requester may not read the next message, which the consumer would not deliver again.
    Denied,
    /// 423: another client is pinned.
    PinMismatch,
    /// 423: the request's pin has ended; what it still wanted.
    PinLost { messages: u64, bytes: u64 },
    /// 404: nothing there now, and the request does not wait.
    NoMessages,
    /// 408: those who wait already want more than there is, and the request does not wait.
    RequestsPending,
    /// 408: the request's time is over; what it still wanted.
    RequestTimeout { messages: u64, bytes: u64 },
    /// 408: the subscription of the request is gone; what it still wanted.
    InterestExpired { messages: u64, bytes: u64 },
    /// 409: too many requests wait.
    MaxWaiting,
    /// 409
    ConsumerDeleted,
    /// 409: a pull request for a push consumer.
    PushBased,
    /// 409: the consumer's `max_batch`.
    MaxBatch { limit: u64 },
    /// 409: the consumer's `max_expires`.
    MaxExpires { limit_ns: u64 },
    /// 409: the consumer's `max_bytes`.
    MaxBytes { limit: u64 },
    /// 409: the next message is larger than the bytes that the request has left.
    MessageTooLarge { messages: u64, bytes: u64 },
    /// 409: the bytes that the request asked for are used up.
    BatchCompleted { messages: u64, bytes: u64 },
    /// 409: the node stops; what the request still wanted.
    ServerShutdown { messages: u64, bytes: u64 },
    /// 409: another node leads the stream's group now; what the request still wanted.
    LeadershipChange { messages: u64, bytes: u64 },
    /// 503: there is no such consumer, or none that takes acknowledgements, so nobody answers.
    NoConsumer {
        /// What came with the request or acknowledgement.
        asker: Bytes,
    },
}

/// What became of a publish.
#[derive(Debug)]
pub struct Published<'a> {
    /// What the front gave with the message: who waits for this.
    pub ticket: &'a [u8],
    /// The stream's name.
    pub stream: &'a str,
    pub result: Result<Stored, Error>,
    /// The new total if the message incremented a counter, or empty.
    pub total: &'a str,
}

/// Where a publish went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    pub seq: u64,
    /// A message with the same id was stored before: this is its sequence.
    pub duplicate: bool,
}

/// Something that operators may want to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Advisory {
    Consumer {
        stream: Arc<str>,
        consumer: Arc<str>,
        event: ConsumerEvent,
    },
    StreamCreated {
        stream: Arc<str>,
    },
    StreamUpdated {
        stream: Arc<str>,
    },
    StreamDeleted {
        stream: Arc<str>,
    },
    ConsumerCreated {
        stream: Arc<str>,
        consumer: Arc<str>,
    },
    ConsumerDeleted {
        stream: Arc<str>,
        consumer: Arc<str>,
    },
    /// A message was delivered as often as the consumer allows, and was not acknowledged.
    MaxDeliver {
        stream: Arc<str>,
        consumer: Arc<str>,
        stream_seq: u64,
        deliveries: u64,
    },
    /// A client gave a message up.
    Terminated {
        stream: Arc<str>,
        consumer: Arc<str>,
        stream_seq: u64,
        consumer_seq: u64,
        deliveries: u64,
        reason: String,
    },
    /// A client acknowledged a message, and the consumer wants to know how long that took.
    Acknowledged {
        stream: Arc<str>,
        consumer: Arc<str>,
        stream_seq: u64,
        consumer_seq: u64,
        deliveries: u64,
        /// Since it was last delivered.
        took_ns: u64,
    },
    /// A client could not process a message now.
    Nak {
        stream: Arc<str>,
        consumer: Arc<str>,
        stream_seq: u64,
        consumer_seq: u64,
        deliveries: u64,
    },
}

/// A change in who gets a consumer's messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsumerEvent {
    Pause { is_paused: bool, until_ns: u64 },
    Pinned { group: String, id: Arc<str> },
    Unpinned { group: String, reason: &'static str },
}

impl ConsumerEvent {
    pub(crate) fn announce(self, outlet: &dyn Outlet, consumer: &ConsumerRef) {
        let stream = consumer.stream();
        let advisory = Advisory::Consumer {
            stream: Arc::clone(stream.name()),
            consumer: Arc::clone(consumer.name()),
            event: self,
        };
        outlet.advisory(stream.account(), advisory);
    }
}

/// A change in availability.
#[derive(Clone, Copy, Debug)]
pub enum ClusterEvent<'a> {
    /// A replicated stream or consumer has a new leader. If `group` names none, it has lost its quorum.
    Leadership {
        stream: &'a StreamRef,
        consumer: Option<&'a str>,
        group: &'a ClusterInfo,
    },
    /// This node leads the metadata group now.
    MetadataLeader,
    DiskFull,
}
