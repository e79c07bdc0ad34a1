//! A consumer's configuration.

use super::Metadata;

const OWNER_KEY: &str = "mainstem.owner";

/// Where a consumer begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeliverPolicy {
    /// At the first message.
    #[default]
    All,
    /// At the last message that matches.
    Last,
    /// Behind the last message.
    New,
    /// At `opt_start_seq`.
    ByStartSequence,
    /// At `opt_start_time_ns`.
    ByStartTime,
    /// With the last message of each subject that matches.
    LastPerSubject,
}

/// What an acknowledgement of a message covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AckPolicy {
    /// There are none: delivered is acknowledged.
    #[default]
    None,
    /// All messages up to it.
    All,
    /// That message.
    Explicit,
    /// All messages up to the one that a flow control response names. Nothing is redelivered on a timeout.
    FlowControl,
}

/// How a pull consumer chooses among waiting requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PriorityPolicy {
    #[default]
    None,
    /// A request may ask to be served only above a backlog.
    Overflow,
    /// One client gets all messages until it stops pulling or is unpinned.
    PinnedClient,
    /// The lowest priority number is served first.
    Prioritized,
}

/// How fast messages are delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplayPolicy {
    #[default]
    Instant,
    /// As they were published.
    Original,
}

/// A consumer's configuration. What is not set is 0 or empty until [`ConsumerConfig::validate`] fills in the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// Empty: an ephemeral consumer, which is removed when it is not used.
    pub durable: Box<str>,
    pub name: Box<str>,
    /// The name was made up, because the client gave none: to clients it is no part of the configuration.
    pub is_unnamed: bool,
    pub description: Box<str>,
    pub deliver_policy: DeliverPolicy,
    pub opt_start_seq: u64,
    /// Nanoseconds since the Unix epoch.
    pub opt_start_time_ns: Option<i64>,
    pub ack_policy: AckPolicy,
    pub ack_wait_ns: i64,
    /// Deliveries of one message; -1: no limit.
    pub max_deliver: i64,
    /// Time to acknowledge, a delivery each; the last is used for all that follow.
    pub backoff_ns: Vec<i64>,
    pub filter_subject: Box<str>,
    pub filter_subjects: Vec<Box<str>>,
    pub replay_policy: ReplayPolicy,
    /// 0: no limit.
    pub rate_limit_bits_per_s: u64,
    pub sample_freq: Box<str>,
    /// Pull requests that wait at once.
    pub max_waiting: i64,
    /// Messages that wait for acknowledgement at once; -1: no limit.
    pub max_ack_pending: i64,
    pub flow_control: bool,
    pub headers_only: bool,
    /// Messages of a pull request at most; 0: no limit.
    pub max_batch: i64,
    /// Time of a pull request at most; 0: no limit.
    pub max_expires_ns: i64,
    /// Bytes of a pull request at most; 0: no limit.
    pub max_bytes: i64,
    /// Where a push consumer delivers; empty: a pull consumer.
    pub deliver_subject: Box<str>,
    pub deliver_group: Box<str>,
    pub idle_heartbeat_ns: i64,
    /// How long it stays when nobody uses it; 0: for ever, if durable.
    pub inactive_threshold_ns: i64,
    /// 0: as the stream.
    pub num_replicas: i32,
    pub mem_storage: bool,
    pub metadata: Metadata,
    /// Nothing is delivered before this time, in nanoseconds since the Unix epoch.
    pub pause_until_ns: u64,
    pub priority_groups: Vec<Box<str>>,
    pub priority_policy: PriorityPolicy,
    /// How long a client stays pinned after its last pull.
    pub priority_timeout_ns: i64,
    /// Marks the ephemeral consumer of another server's mirror or source.
    pub direct: bool,
    /// Creating it again resets it to its acknowledgement floor.
    pub sourcing: bool,
}

impl ConsumerConfig {
    /// Stays when nobody uses it.
    pub fn is_durable(&self) -> bool {
        !self.durable.is_empty()
    }

    /// Delivers to a subject of its own, instead of answering requests.
    #[inline]
    pub fn is_push(&self) -> bool {
        !self.deliver_subject.is_empty()
    }

    /// The user whose permissions apply to the deliver subject.
    pub fn owner(&self) -> Option<&str> {
        self.metadata.get(OWNER_KEY).map(|owner| &**owner)
    }

    #[must_use]
    pub fn with_owner(mut self, owner: Option<&str>) -> Self {
        match owner {
            Some(owner) => self.metadata.insert(OWNER_KEY.into(), owner.into()),
            None => self.metadata.remove(OWNER_KEY),
        };
        self
    }

    pub fn needs_format_5(&self) -> bool {
        self.pause_until_ns > 0
            || self.priority_policy != PriorityPolicy::None
            || self.ack_policy == AckPolicy::FlowControl
            || self.direct
            || self.sourcing
    }

    /// All filters; none: everything.
    #[inline]
    pub fn filters(&self) -> impl Iterator<Item = &str> {
        let one = Some(&*self.filter_subject).filter(|filter| !filter.is_empty());
        self.filter_subjects.iter().map(|filter| &**filter).chain(one)
    }
}
