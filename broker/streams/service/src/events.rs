//! Callbacks from the stream service to the frontends: the reverse direction of [`Streams`](crate::Streams).

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstem_core::Node;
use mainstem_core::auth::Reader;
use mainstem_record::{Batch, Native};

use crate::Leadership;
use crate::config::{ConsumerConfig, StreamConfig};
use crate::error::Error;
use crate::handle::{ConsumerRef, StreamRef};
use crate::queue_events::{PlainQueues, QueueEvents};
use crate::types::{ClusterInfo, ConsumerInput, PinnedClient};

/// Identifies the frontend that published a message and receives its outcome. Not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FrontId(pub u8);

impl FrontId {
    pub const NATS: Self = Self(0);
    pub const MQTT: Self = Self(1);
    pub const AMQP: Self = Self(2);
    pub const STOMP: Self = Self(3);
    /// The internal publisher of queues' dead letters.
    pub const QUEUES: Self = Self(5);
    pub const KAFKA: Self = Self(4);
    /// The internal publisher that copies routed messages into streams, and passes the outcomes on to the frontends.
    pub const ROUTER: Self = Self(6);
    pub const AMQP10: Self = Self(7);

    /// Whether the frontend needs every ticket returned, even for unknown outcomes and `no_ack` streams. NATS clients instead
    /// time out, and treat a missing response as an unknown outcome.
    pub(crate) fn wants_all_outcomes(self) -> bool {
        self != Self::NATS
    }
}

/// Receives deliveries and events from the stream service. Called from the service's tasks, so methods must not block.
pub trait StreamEvents: Send + Sync + 'static {
    /// Sends messages to one recipient, in order. Returns whether more may follow immediately.
    fn deliver(&self, to: &Target, consumer: &ConsumerRef, deliveries: &[Delivery<'_>]) -> DeliveryCapacity;

    /// The node whose connections grant [credit](mainstem_core::credit) for deliveries. Without one, they need none.
    fn node(&self) -> Option<&Node> {
        None
    }

    /// Sends a status message to a pull request or push consumer.
    fn send_status(&self, to: &Target, consumer: &ConsumerRef, send_status: &Status);

    /// Bytes that the frontend adds to a delivery. They count toward a request's byte limit.
    fn added_bytes(&self, consumer: &ConsumerRef, delivery: &Delivery<'_>) -> isize;

    /// Whether the subject has a subscriber.
    fn has_interest(&self, account: &str, subject: &[u8]) -> bool;

    /// Whether a push consumer's deliver subject has a subscription without wildcards: in the consumer's deliver group if it has
    /// one, and otherwise in no queue group.
    fn has_push_subscriber(&self, to: &Target, _group: Option<&[u8]>) -> bool {
        self.has_interest(&to.account, &to.subject)
    }

    /// Whether the user who published a schedule may still use the target and the source in its headers.
    fn may_fire_schedule(&self, _account: &str, _owner: &str, _headers: &[u8]) -> bool {
        true
    }

    /// Authorizes a push consumer. Returns the recipients that would lose a message that they may not read; the consumer pauses
    /// before such a message.
    ///
    /// # Errors
    /// The reason that permissions forbid any delivery now. The consumer is paused meanwhile.
    fn authorize_push(
        &self,
        _to: &Target,
        _consumer: &ConsumerRef,
        _config: &ConsumerConfig,
    ) -> Result<Vec<Reader>, String> {
        Ok(Vec::new())
    }

    /// Authorizes a pull by its [`requester`](crate::PullRequest::requester). The pull ends before a message that the returned
    /// reader may not read. `None` if the pull is refused, in which case the frontend has responded to it.
    fn authorize_pull(
        &self,
        _to: &Target,
        _consumer: &ConsumerRef,
        _config: &ConsumerConfig,
        _requester: &[u8],
    ) -> Option<Reader> {
        Some(Reader::default())
    }

    /// Changes whenever waiting pulls must be authorized again.
    fn access_generation(&self) -> u64 {
        0
    }

    /// Reports the outcomes of one frontend's publishes in an account, once per ticket. They are in log order, except that a
    /// publish waits for the job that removes what it replaces. Unknown outcomes are reported as [`Error::OutcomeUnknown`],
    /// except to [`FrontId::NATS`]. Publishes without a ticket are not reported. This may run inside the call that submits
    /// publishes, so further publishing must be left to another task.
    fn on_published(&self, front: FrontId, account: &str, outcomes: &mut dyn Iterator<Item = Published<'_>>);

    /// Confirms to `reply` that an acknowledgement is committed.
    fn on_ack_committed(&self, account: &str, reply: Bytes);

    /// Forwards a client's pull or acknowledgement to the node that now leads the consumer's group.
    fn forward_to_leader(&self, consumer: &ConsumerRef, request: ConsumerInput);

    /// A stream was created or reconfigured, or deleted (`None`). Also called for each stream during the start, and may repeat.
    fn stream_changed(&self, _stream: &StreamRef, _config: Option<&Arc<StreamConfig>>) {}

    /// Called when another node [enforces](crate::Cluster::enforce) a change to the routes stored in this stream. Completes once
    /// this node has applied the change.
    fn catch_up(&self, _stream: &StreamRef) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Publishes an advisory for the account's operators.
    fn publish_advisory(&self, account: &str, publish_advisory: Advisory);

    /// Reports an availability change to the affected account's operators and to those of the whole cluster.
    fn cluster_event(&self, _event: ClusterEvent<'_>) {}

    /// The receiver of the callbacks that concern only queues.
    fn queues(&self) -> &dyn QueueEvents {
        &PlainQueues
    }

    /// Unpacks a batch record: visits its messages in order from offset `from`, until `visit` breaks. Unreadable messages are
    /// skipped.
    fn unpack(
        &self,
        batch: &Batch<'_>,
        from: u32,
        visit: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>,
    ) {
        let _ = (batch, from, visit);
    }

    /// Like [`unpack`](StreamEvents::unpack), but for an async task. Returns `false` if decompression would take too long there;
    /// `unpack` is then called on a reader thread.
    fn try_unpack(
        &self,
        batch: &Batch<'_>,
        from: u32,
        visit: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>,
    ) -> bool {
        self.unpack(batch, from, visit);
        true
    }

    /// Rewrites a batch's data without the messages at the ascending offsets `deleted`; the others keep their offsets. `None` if
    /// the result would be no smaller. Called by the log cleaner.
    fn compact_batch(&self, batch: &Batch<'_>, deleted: &[u64]) -> Option<Vec<u8>> {
        let _ = (batch, deleted);
        None
    }
}

/// The future response of a frontend to a call from its counterpart on another node.
pub type CallResponse = std::pin::Pin<Box<dyn Future<Output = Option<Bytes>> + Send>>;

/// Whether the queue to a recipient's worker or node can take more deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryCapacity {
    /// More may follow at once.
    Available,
    /// The deliveries were accepted, but the queue is above its high-water mark: pause briefly.
    Full,
}

/// The recipient of deliveries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub account: Arc<str>,
    /// Inbox of a pull request, or the deliver subject of a push consumer.
    pub subject: Bytes,
}

/// One message for a consumer.
#[derive(Clone, Debug)]
pub struct Delivery<'a> {
    /// The subject that the message was published to.
    pub subject: &'a [u8],
    /// The header block as it was published; empty: none.
    pub headers: &'a [u8],
    /// Empty for a headers-only consumer.
    pub payload: &'a [u8],
    /// Length of the stored payload, even if it is omitted.
    pub payload_len: usize,
    pub headers_only: bool,
    /// The buffer that `subject`, `headers` and `payload` point into, so that large payloads can be sent without a copy.
    pub frame: &'a Bytes,
    pub timestamp_ns: u64,
    pub stream_seq: u64,
    pub consumer_seq: u64,
    /// Delivery count, including this one.
    pub delivered: u64,
    /// Number of messages that remain for the consumer after this one.
    pub pending: u64,
    /// Whether the consumer expects an acknowledgement.
    pub ack: bool,
    /// The group and leader term of this delivery.
    pub lead: Leadership,
    pub pinned: Option<&'a PinnedClient>,
    /// Set if a queue's reader has [released](crate::AckKind::Release) or [annotated](crate::AckKind::Annotated) the message.
    pub annotations: Option<Arc<[u8]>>,
}

/// A status message for a pull request or push consumer. Numbers are NATS status codes; `messages` and `bytes` are the request's
/// unfulfilled demand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// 100: idle heartbeat. `stalled` is the ID of an unanswered flow control request.
    Heartbeat {
        last_consumer_seq: u64,
        last_stream_seq: u64,
        stalled: Option<u64>,
    },
    /// 100: flow control request. The client's response passes `id` to [`Consumers::flow_control`](crate::Consumers::flow_control).
    FlowControl { id: u64 },
    /// 400, with the reason.
    BadRequest(&'static str),
    /// 403: the requester may not read the next message, which the consumer would not deliver again.
    Denied,
    /// 423: another client is pinned.
    PinMismatch,
    /// 423: the request's pin has ended.
    PinLost { messages: u64, bytes: u64 },
    /// 404: no messages are available for a `no_wait` request.
    NoMessages,
    /// 404: a [drain](crate::Window::is_drain) has ended, and no delivery for it follows.
    Drained,
    /// 408: earlier requests already want all available messages, so a `no_wait` request ends.
    RequestsPending,
    /// 408: the request expired.
    RequestTimeout { messages: u64, bytes: u64 },
    /// 408: the request's inbox lost its subscriber.
    InterestExpired { messages: u64, bytes: u64 },
    /// 409: too many requests are waiting.
    MaxWaiting,
    /// 409: the consumer was deleted.
    ConsumerDeleted,
    /// 409: a pull request for a push consumer.
    PushBased,
    /// 409: the request exceeds the consumer's `max_batch`.
    MaxBatch { limit: u64 },
    /// 409: the request exceeds the consumer's `max_expires`.
    MaxExpires { limit_ns: u64 },
    /// 409: the request exceeds the consumer's `max_bytes`.
    MaxBytes { limit: u64 },
    /// 409: the next message exceeds the request's remaining bytes.
    MessageTooLarge { messages: u64, bytes: u64 },
    /// 409: the batch is complete, with some of the requested bytes left over.
    BatchCompleted { messages: u64, bytes: u64 },
    /// 409: the node is shutting down.
    ServerShutdown { messages: u64, bytes: u64 },
    /// 409: the stream's group has a new leader.
    LeadershipChange { messages: u64, bytes: u64 },
    /// 503: no responders, because the consumer does not exist or takes no acknowledgements, or its account has lost streams.
    NoConsumer {
        /// The requester token that came with the pull or acknowledgement.
        requester: Bytes,
    },
}

/// The outcome of a publish.
#[derive(Debug)]
pub struct Published<'a> {
    /// The opaque value that the frontend submitted with the message, to identify the waiting publisher.
    pub ticket: &'a [u8],
    /// The stream's name.
    pub stream: &'a str,
    pub result: Result<Stored, Error>,
    /// The new total if the message incremented a counter, or empty.
    pub total: &'a str,
}

/// Tells the sender of a pull request or an acknowledgement that the consumer does not exist.
pub(crate) fn reply_no_consumer(
    events: &dyn StreamEvents,
    consumer: &ConsumerRef,
    reply: Bytes,
    requester: Bytes,
) {
    let to = Target {
        account: consumer.stream().account().clone(),
        subject: reply,
    };
    events.send_status(&to, consumer, &Status::NoConsumer { requester });
}

/// The result of a successful publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    pub seq: u64,
    /// Whether a message with the same ID was already stored; `seq` is then that message's.
    pub duplicate: bool,
}

/// An event for operators, published as a JetStream advisory.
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
    /// A message reached the consumer's delivery limit without being acknowledged.
    MaxDeliver {
        stream: Arc<str>,
        consumer: Arc<str>,
        stream_seq: u64,
        deliveries: u64,
    },
    /// A client terminated a message, or it was deleted while unacknowledged.
    Terminated {
        stream: Arc<str>,
        consumer: Arc<str>,
        stream_seq: u64,
        consumer_seq: u64,
        deliveries: u64,
        reason: String,
    },
    /// A sampled acknowledgement, with its latency.
    Acknowledged {
        stream: Arc<str>,
        consumer: Arc<str>,
        stream_seq: u64,
        consumer_seq: u64,
        deliveries: u64,
        /// Time since the last delivery.
        took_ns: u64,
    },
    /// A client negatively acknowledged a message.
    Nak {
        stream: Arc<str>,
        consumer: Arc<str>,
        stream_seq: u64,
        consumer_seq: u64,
        deliveries: u64,
    },
}

/// A consumer was paused, resumed, pinned or unpinned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsumerEvent {
    Pause { is_paused: bool, until_ns: u64 },
    Pinned { group: String, id: Arc<str> },
    Unpinned { group: String, reason: &'static str },
}

impl ConsumerEvent {
    pub(crate) fn announce(self, events: &dyn StreamEvents, consumer: &ConsumerRef) {
        let stream = consumer.stream();
        let advisory = Advisory::Consumer {
            stream: Arc::clone(stream.name()),
            consumer: Arc::clone(consumer.name()),
            event: self,
        };
        events.publish_advisory(stream.account(), advisory);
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
    /// This node became the leader of the metadata group.
    MetadataLeader,
    DiskFull,
}
