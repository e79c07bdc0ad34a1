//! A consumer's configuration.

use super::Metadata;

const OWNER_KEY: &str = "mainstem.owner";

/// Selects the message at which a consumer starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeliverPolicy {
    /// At the first message.
    #[default]
    All,
    /// At the last message that matches.
    Last,
    /// After the last message, so only new messages are delivered.
    New,
    /// At `opt_start_seq`.
    ByStartSequence,
    /// At `opt_start_time_ns`.
    ByStartTime,
    /// With the last message of each subject that matches.
    LastPerSubject,
}

/// Selects which messages an acknowledgement covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AckPolicy {
    /// No acknowledgements: a delivery counts as acknowledged.
    #[default]
    None,
    /// The acknowledged message and all earlier ones.
    All,
    /// Only the acknowledged message.
    Explicit,
    /// All messages up to the one that a flow control response names. Nothing is redelivered on a timeout.
    FlowControl,
}

/// Policy for choosing among a pull consumer's waiting requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PriorityPolicy {
    #[default]
    None,
    /// A request may set a minimum backlog below which it is not served.
    Overflow,
    /// One client gets all messages until it stops pulling or is unpinned.
    PinnedClient,
    /// The lowest priority number is served first.
    Prioritized,
}

/// The pace of delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplayPolicy {
    #[default]
    Instant,
    /// At the pace at which the messages were published.
    Original,
}

/// A consumer's configuration. Unset fields are 0 or empty until [`ConsumerConfig::validate`] fills in the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// Durable name. Empty for an ephemeral consumer, which is deleted when inactive.
    pub durable: Box<str>,
    pub name: Box<str>,
    /// Whether `name` was generated because the client gave none. Clients then do not see it in the configuration.
    pub is_unnamed: bool,
    pub description: Box<str>,
    pub deliver_policy: DeliverPolicy,
    pub opt_start_seq: u64,
    /// Nanoseconds since the Unix epoch.
    pub opt_start_time_ns: Option<i64>,
    pub ack_policy: AckPolicy,
    pub ack_wait_ns: i64,
    /// Maximum deliveries per message; -1: no limit.
    pub max_deliver: i64,
    /// Acknowledgement timeout for each successive delivery. The last value applies to all further ones.
    pub backoff_ns: Vec<i64>,
    pub filter_subject: Box<str>,
    pub filter_subjects: Vec<Box<str>>,
    pub replay_policy: ReplayPolicy,
    /// Maximum delivery rate of a push consumer; 0: no limit.
    pub rate_limit_bits_per_s: u64,
    pub sample_freq: Box<str>,
    /// Maximum waiting pull requests.
    pub max_waiting: i64,
    /// Maximum unacknowledged messages; -1: no limit.
    pub max_ack_pending: i64,
    pub flow_control: bool,
    pub headers_only: bool,
    /// Maximum messages per pull request; 0: no limit.
    pub max_batch: i64,
    /// Maximum expiry of a pull request; 0: no limit.
    pub max_expires_ns: i64,
    /// Maximum bytes per pull request; 0: no limit.
    pub max_bytes: i64,
    /// Subject that a push consumer delivers to. Empty for a pull consumer.
    pub deliver_subject: Box<str>,
    pub deliver_group: Box<str>,
    pub idle_heartbeat_ns: i64,
    /// Idle time after which the consumer is deleted; 0 for a durable consumer: never.
    pub inactive_threshold_ns: i64,
    /// Number of replicas; 0: the same as the stream.
    pub num_replicas: i32,
    pub mem_storage: bool,
    pub metadata: Metadata,
    /// Nothing is delivered before this time, in nanoseconds since the Unix epoch.
    pub pause_until_ns: u64,
    pub priority_groups: Vec<Box<str>>,
    pub priority_policy: PriorityPolicy,
    /// Time for which a client stays pinned after its last pull.
    pub priority_timeout_ns: i64,
    /// Marks the ephemeral consumer of another server's mirror or source.
    pub direct: bool,
    /// If set, creating the consumer again resets it to its acknowledgement floor.
    pub sourcing: bool,
}

impl ConsumerConfig {
    pub fn is_durable(&self) -> bool {
        !self.durable.is_empty()
    }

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

    /// Whether a setting is in use that only version 4 of the encoding has.
    pub(super) fn needs_features_version(&self) -> bool {
        self.pause_until_ns > 0
            || self.priority_policy != PriorityPolicy::None
            || self.ack_policy == AckPolicy::FlowControl
            || self.direct
            || self.sourcing
    }

    /// All filter subjects. Without any, every message matches.
    #[inline]
    pub fn filters(&self) -> impl Iterator<Item = &str> {
        let one = Some(&*self.filter_subject).filter(|filter| !filter.is_empty());
        self.filter_subjects.iter().map(|filter| &**filter).chain(one)
    }
}
