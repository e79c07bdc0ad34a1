//! Request and response types of the stream service.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::auth::Reader;

use crate::config::{ConsumerConfig, StreamConfig};

/// Optional details of a stream info request.
#[derive(Clone, Debug, Default)]
pub struct InfoOptions {
    /// List the deleted sequences between the first and the last message.
    pub deleted_details: bool,
    /// List the subjects that match this filter, with their message counts.
    pub subjects_filter: Option<Box<str>>,
    /// Number of subjects to skip.
    pub offset: usize,
    /// The requester's permissions. Subjects that it may not read are omitted.
    pub reader: Reader,
}

/// A stream's configuration and state.
#[derive(Clone, Debug)]
pub struct StreamInfo {
    pub config: StreamConfig,
    /// Nanoseconds since the Unix epoch.
    pub created_ns: u64,
    pub state: StreamSummary,
    /// Subjects with their message counts, if requested.
    pub subjects: Option<Page<(Box<str>, u64)>>,
    /// Deleted sequences between the first and the last message, if requested.
    pub deleted: Option<Vec<u64>>,
    /// `None` on a standalone node.
    pub cluster: Option<ClusterInfo>,
}

/// The leader and replicas of a stream's or consumer's group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterInfo {
    /// The cluster's name.
    pub name: Box<str>,
    /// The Raft group's name; see `GroupInfo`.
    pub group: Box<str>,
    /// The leader's node name, or `None` if no leader is known.
    pub leader: Option<Box<str>>,
    /// Time at which this node became the leader, in nanoseconds since the Unix epoch; 0 if it is not the leader.
    pub leader_since_ns: u64,
    /// All members except the leader.
    pub replicas: Vec<ReplicaInfo>,
}

/// The status of a follower.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaInfo {
    pub node: u64,
    pub name: Box<str>,
    /// The node is unreachable from this one.
    pub offline: bool,
    /// The follower has all committed entries. Only the leader knows that; other nodes report whether it is reachable.
    pub current: bool,
    /// Committed entries that the follower lacks; 0 unless this node is the leader.
    pub lag: u64,
}

/// A stream's counts and sequence range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamSummary {
    /// `msgs`, `bytes` and `first_seq` include the messages in tiered storage.
    pub msgs: u64,
    pub bytes: u64,
    /// The part of `bytes` that is only in tiered storage.
    pub remote_bytes: u64,
    /// The part of `bytes` that waits for upload to tiered storage.
    pub backlog_bytes: u64,
    pub first_seq: u64,
    /// 0 if the stream is empty.
    pub first_ts_ns: u64,
    pub last_seq: u64,
    /// 0 if the stream never had a message.
    pub last_ts_ns: u64,
    pub num_subjects: u64,
    pub num_deleted: u64,
    pub consumers: usize,
}

impl StreamSummary {
    /// The size on each replica, which is what storage limits count.
    pub fn local_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.remote_bytes)
    }
}

/// One page of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// Length of the whole list.
    pub total: usize,
    /// Index of the page's first item in the whole list.
    pub offset: usize,
}

/// Selects the messages that a purge removes.
#[derive(Clone, Debug, Default)]
pub struct PurgeOptions {
    /// Remove only messages whose subject matches.
    pub filter: Option<Box<str>>,
    /// Remove only messages below this sequence; 0 means no bound.
    pub below_seq: u64,
    /// Keep this many of the newest messages.
    pub keep: u64,
}

/// Selects a single message to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GetMessage {
    Seq(u64),
    LastBySubject(Box<str>),
    /// The first message at or after `seq` whose subject matches.
    NextBySubject {
        subject: Box<str>,
        seq: u64,
    },
    /// The first message stored at or after a time.
    Since {
        subject: Option<Box<str>>,
        start_ns: u64,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredMessage {
    pub seq: u64,
    pub timestamp_ns: u64,
    pub subject: Bytes,
    pub headers: Bytes,
    pub payload: Bytes,
    /// Sequence of the previous message in a batch get, or on the same subject when republishing; otherwise 0.
    pub last_seq: u64,
    /// In a batch get, the number of matching messages after this one; otherwise 0.
    pub pending: u64,
}

/// A request for several messages. Each is returned once, however many filters it matches.
#[derive(Clone, Debug, Default)]
pub struct GetBatch {
    /// Subject filters; empty matches all subjects.
    pub subjects: Vec<Box<str>>,
    /// Return only the last message of each matching subject.
    pub multi_last: bool,
    /// Start sequence.
    pub seq: u64,
    /// Start time, used instead of `seq`.
    pub start_ns: Option<u64>,
    /// With `multi_last`, read the stream as of this sequence; 0 means now.
    pub up_to_seq: u64,
    /// With `multi_last`, consider only messages stored before this time.
    pub up_to_ns: Option<u64>,
    /// With `multi_last`, the maximum number of matching subjects, and of filters if any has a wildcard. 0 means unlimited; all
    /// positions are then held in memory until they are read.
    pub max_subjects: usize,
    /// Maximum messages; 0 means unlimited.
    pub batch: usize,
    /// Maximum bytes; 0 means unlimited.
    pub max_bytes: usize,
}

/// Whether a consumer request may create a consumer, update one, or both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Action {
    #[default]
    CreateOrUpdate,
    Create,
    Update,
}

/// A position as a consumer sequence and a stream sequence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeqInfo {
    pub consumer: u64,
    pub stream: u64,
    /// Time at which the position last advanced, in nanoseconds since the Unix epoch; 0 if never.
    pub last_active_ns: u64,
}

/// A consumer's configuration and delivery state.
#[derive(Clone, Debug)]
pub struct ConsumerInfo {
    pub stream: Arc<str>,
    pub name: Arc<str>,
    pub created_ns: u64,
    pub config: ConsumerConfig,
    pub delivered: SeqInfo,
    pub ack_floor: SeqInfo,
    pub num_ack_pending: usize,
    pub num_redelivered: usize,
    pub num_waiting: usize,
    /// Requeued messages that wait for redelivery.
    pub num_returned: usize,
    /// The unacknowledged messages of a queue that wait for a delayed retry.
    pub num_delayed: usize,
    /// If the consumer's deliveries have [owners](crate::OWNED_KEY), the client inboxes that wait for messages or hold
    /// unacknowledged ones. May contain duplicates.
    pub readers: Vec<Bytes>,
    pub num_pending: u64,
    /// This is a push consumer, and its deliver subject has a subscriber.
    pub push_bound: bool,
    pub pinned: Option<PinnedClient>,
    /// `None` on a standalone node.
    pub cluster: Option<ClusterInfo>,
}

/// An account's stream limits; -1 means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccountLimits {
    /// If false, the account can neither create streams nor store messages. It can still read and delete its data.
    pub enabled: bool,
    pub max_memory_bytes: i64,
    pub max_store_bytes: i64,
    pub max_streams: i64,
    /// Maximum consumers per stream.
    pub max_consumers: i64,
    /// Largest `max_ack_pending` of a consumer.
    pub max_ack_pending: i64,
    /// Largest `max_bytes` of a memory stream.
    pub memory_max_stream_bytes: i64,
    /// Largest `max_bytes` of a file stream.
    pub store_max_stream_bytes: i64,
    /// Streams must set `max_bytes`.
    pub max_bytes_required: bool,
}

impl Default for AccountLimits {
    fn default() -> Self {
        Self {
            enabled: true,
            max_memory_bytes: -1,
            max_store_bytes: -1,
            max_streams: -1,
            max_consumers: -1,
            max_ack_pending: -1,
            memory_max_stream_bytes: -1,
            store_max_stream_bytes: -1,
            max_bytes_required: false,
        }
    }
}

/// An account's usage and limits.
#[derive(Clone, Debug, Default)]
pub struct AccountInfo {
    pub memory_bytes: u64,
    pub store_bytes: u64,
    /// Sum of `max_bytes` over the account's memory streams.
    pub reserved_memory_bytes: u64,
    pub reserved_store_bytes: u64,
    pub streams: usize,
    pub consumers: usize,
    pub limits: AccountLimits,
}

/// A client's request for messages from a pull consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PullRequest {
    /// Maximum messages; 0 counts as 1.
    pub batch: u64,
    /// Time until the request expires. With 0 it never does, or ends at once if `no_wait` is set.
    pub expires_ns: u64,
    pub no_wait: bool,
    /// 0 means unlimited.
    pub max_bytes: u64,
    /// 0 disables heartbeats.
    pub idle_heartbeat_ns: u64,
    /// The inbox to deliver to.
    pub reply: Bytes,
    /// Identifies the client, in the frontend's own encoding. It is handed back if the consumer does not exist.
    pub requester: Bytes,
    /// The client's flow control credit. Used only if deliveries have [owners](crate::OWNED_KEY).
    pub window: Option<Window>,
    pub priority: Option<Box<PullPriority>>,
    /// The request's body was a bare batch size instead of JSON, so it cannot name a priority group.
    pub is_bare: bool,
}

/// A pull request's priority group parameters, as the client sent them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PullPriority {
    pub group: String,
    pub pin_id: String,
    pub min_pending: i64,
    pub min_ack_pending: i64,
    pub priority: i64,
}

/// The client that a consumer is pinned to, which gets all its messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PinnedClient {
    pub id: Arc<str>,
    /// Nanoseconds since the Unix epoch.
    pub since_ns: u64,
}

/// A client's flow control credit, as an absolute amount. The pull request that is already waiting for the same inbox is topped
/// up to this amount, so repeating the request is idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// Consumer sequence of the last delivery that the client received.
    pub seen: u64,
    /// Number of messages that the client accepts after `seen`. 0 withdraws its request, and requeues the messages sent to it
    /// after `seen`.
    pub credit: u64,
    /// Replaces the waiting request with one that takes only the messages that are ready, and then ends with
    /// `Status::Drained`. With a credit of 0 it ends at once, and the client still counts as a consumer (format 7).
    pub is_drain: bool,
}

/// The type of an acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AckKind {
    Ack,
    /// An unrecognized type. It is confirmed, and has no effect.
    Unknown,
    /// Redeliver the message after a delay.
    Nak {
        delay_ns: u64,
    },
    /// Requeue a message whose processing did not fail. Only a queue's delayed retry tells this from a `Nak` without a delay.
    Return,
    /// Requeue a message that reached no client. If deliveries have [owners](crate::OWNED_KEY), this delivery is not counted.
    Unseen,
    /// Requeue a message that its reader gave back unprocessed. The next delivery is marked as a redelivery, but this one does
    /// not count as failed (format 7).
    Release,
    /// Replace the annotations that accompany a queue's message from now on, and then apply `kind` (format 7).
    Annotated {
        kind: Box<AckKind>,
        annotations: Arc<[u8]>,
    },
    /// Still in progress: restarts the acknowledgement timer.
    Progress,
    /// Never redeliver the message.
    Term {
        reason: String,
    },
    /// Acknowledge, and request more messages on the acknowledgement's reply subject.
    Next(PullRequest),
}

/// A pull request or acknowledgement from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsumerInput {
    Pull(PullRequest),
    Ack(Ack),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack {
    pub kind: AckKind,
    pub stream_seq: u64,
    pub consumer_seq: u64,
    /// The message's delivery count.
    pub delivered: u64,
    /// Subject on which to confirm the acknowledgement once it is committed.
    pub reply: Option<Bytes>,
    /// Identifies the client, like [`PullRequest::requester`]. Used only with `reply`.
    pub requester: Bytes,
}
