//! Reports refusals for node and account limits, and how much of each limit is in use.
//!
//! Code that enforces a limit calls [`Limit::report`]. The log, the metrics and the alarms all derive from that call. Like the
//! log, the record of refusals belongs to the process, so it outlives a reload and a reopened store.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Minimum time between log lines for one limit and account.
pub(crate) const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a limit is reported as recently hit after it refuses an operation.
const RECENT: Duration = Duration::from_secs(60);
/// The percentage of a limit at which usage counts as near the limit. The alert rules use the same value.
const NEAR_PERCENT: u128 = 90;

macro_rules! limits {
    ($($variant:ident = $name:literal,)*) => {
        /// A limit of the node or of an account.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Limit {
            $($variant,)*
        }

        impl Limit {
            /// All limits, in the order of their discriminants.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The limit's configuration key, or a name without dots if it has none. It is a metric label, so it must not change.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

limits! {
    Store = "streams.max_store",
    Memory = "streams.max_memory",
    FreeDisk = "streams.min_free",
    AckPending = "streams.max_ack_pending",
    RequestBatch = "streams.max_request_batch",
    DuplicateWindow = "streams.max_duplicate_window",
    BatchSize = "streams.max_batch_size",
    BatchesPerStream = "streams.max_batch_inflight_per_stream",
    Batches = "streams.max_batch_inflight_total",
    AccountStore = "streams.accounts[].max_store",
    AccountMemory = "streams.accounts[].max_memory",
    AccountStreams = "streams.accounts[].max_streams",
    AccountConsumers = "streams.accounts[].max_consumers",
    AccountAckPending = "streams.accounts[].max_ack_pending",
    AccountStoreStream = "streams.accounts[].max_store_stream",
    AccountMemoryStream = "streams.accounts[].max_memory_stream",
    AccountMaxBytesRequired = "streams.accounts[].max_bytes_required",
    AccountConnections = "auth.accounts[].max_connections",
    AccountSubscriptions = "auth.accounts[].max_subscriptions",
    AccountSubscriptionsPerConnection = "auth.accounts[].max_subscriptions_per_connection",
    AccountPayload = "auth.accounts[].max_payload",
    RequestBudget = "limits.request_budget",
    OutputBudget = "limits.output_budget",
    NatsConnections = "nats.max_connections",
    NatsHandshakeRate = "nats.max_connections_per_second",
    NatsSubscriptions = "nats.max_subscriptions",
    NatsPayload = "nats.max_payload",
    NatsControlLine = "nats.max_control_line",
    NatsSubjectTokens = "nats.max_subject_tokens",
    MqttConnections = "mqtt.max_connections",
    MqttSubscriptions = "mqtt.max_subscriptions",
    MqttPacket = "mqtt.max_packet",
    MqttTopic = "mqtt.max_topic",
    MqttTopicLevels = "mqtt.max_topic_levels",
    MqttTopicAliases = "mqtt.max_topic_aliases",
    MqttReceiveMaximum = "mqtt.receive_maximum",
    AmqpConnections = "amqp.max_connections",
    AmqpChannels = "amqp.max_channels",
    AmqpConsumers = "amqp.max_consumers",
    AmqpFrame = "amqp.max_frame",
    AmqpMessage = "amqp.max_message",
    AmqpTransaction = "amqp.max_transaction",
    StompConnections = "stomp.max_connections",
    StompSubscriptions = "stomp.max_subscriptions",
    StompFrame = "stomp.max_frame",
    StompHeader = "stomp.max_header",
    StompHeaders = "stomp.max_headers",
    StompTransaction = "stomp.max_transaction",
    KafkaConnections = "kafka.max_connections",
    KafkaBatch = "kafka.max_batch",
    KafkaRequest = "kafka.max_request",
    KafkaSessionTimeout = "kafka.max_session_timeout",
    KafkaTransactionTimeout = "kafka.max_transaction_timeout",
    HttpConnections = "http.max_connections",
    HttpBody = "http.max_body",
    RestConnections = "rest.max_connections",
    RestBody = "rest.max_body",
    RegistryConnections = "registry.max_connections",
    RegistryBody = "registry.max_body",
    ConsoleConnections = "console.max_connections",
    ConsoleBody = "console.max_body",
    ManagementConnections = "management.max_connections",
    ManagementBody = "management.max_body",
    ClientSockets = "client_sockets",
    PasswordChecks = "password_checks",
    PendingCallouts = "pending_callouts",
    ResolverAccounts = "auth.operator.resolver.limit",
    ResolverRequests = "resolver_requests",
    AccountLeafNodes = "account_leaf_nodes",
    QueueGroups = "queue_groups",
    LeafInterest = "leaf_interest",
    PendingReplies = "pending_replies",
    PendingWrites = "pending_writes",
    PendingReads = "pending_reads",
    DelayedRetries = "delayed_retries",
    ModifiedAnnotations = "modified_annotations",
    ApiRequests = "jetstream_api_requests",
    SystemRequests = "system_requests",
    SystemEvents = "system_events",
    SubscriptionMemory = "temporary_subscription_memory",
    BatchMemory = "atomic_batch_memory",
    KafkaGroupMemory = "kafka_group_memory",
    KafkaFetchSessions = "kafka_fetch_sessions",
    KafkaShareSessions = "kafka_share_sessions",
    KafkaTransactionalIds = "kafka_transactional_ids",
}

/// The refusal counters. Each limit has its own lock, so that a flood of refusals for one limit does not delay the others.
static LEDGERS: [Mutex<Ledger>; Limit::ALL.len()] = [const { Mutex::new(Ledger::new()) }; Limit::ALL.len()];

impl Limit {
    /// Reports that this limit has refused something. `detail` is for the log, and must not hold unescaped client input.
    #[cold]
    pub fn report(self, detail: impl Display) {
        self.record("", &detail);
    }

    /// Like [`report`](Self::report), for a limit of one account. Other accounts do not see its alarm.
    #[cold]
    pub fn report_in(self, account: &str, detail: impl Display) {
        self.record(account, &detail);
    }

    fn record(self, account: &str, detail: &dyn Display) {
        let unlogged = LEDGERS[self as usize].lock().record(account, Instant::now());
        if let Some(refusals) = unlogged {
            let account = Some(account).filter(|name| !name.is_empty());
            tracing::warn!(account, refusals, "limit {} reached: {detail}", self.name());
        }
    }

    /// The number of refusals since the process started.
    pub fn refusals(self) -> u64 {
        LEDGERS[self as usize].lock().total
    }

    /// Returns the accounts in which this limit has refused something in the last minute. `None` stands for the node.
    pub fn recently_refused(self) -> Vec<Option<String>> {
        LEDGERS[self as usize].lock().recent(Instant::now())
    }
}

/// Counts the operations that one limit has refused.
struct Ledger {
    total: u64,
    /// The refusals by account name, so the number of accounts bounds the map. Node-wide refusals use the empty name.
    accounts: BTreeMap<Box<str>, Refusals>,
}

struct Refusals {
    last: Instant,
    logged: Instant,
    unlogged: u64,
}

impl Ledger {
    const fn new() -> Self {
        Self {
            total: 0,
            accounts: BTreeMap::new(),
        }
    }

    /// Counts a refusal. If a log line is due, returns the number of refusals since the previous one.
    fn record(&mut self, account: &str, now: Instant) -> Option<u64> {
        self.total += 1;
        let Some(refusals) = self.accounts.get_mut(account) else {
            let first = Refusals {
                last: now,
                logged: now,
                unlogged: 0,
            };
            self.accounts.insert(account.into(), first);
            return Some(1);
        };
        refusals.last = now;
        refusals.unlogged += 1;
        if now.saturating_duration_since(refusals.logged) < LOG_INTERVAL {
            return None;
        }
        refusals.logged = now;
        Some(std::mem::take(&mut refusals.unlogged))
    }

    fn recent(&self, now: Instant) -> Vec<Option<String>> {
        self.accounts
            .iter()
            .filter(|(_, refusals)| now.saturating_duration_since(refusals.last) < RECENT)
            .map(|(account, _)| (!account.is_empty()).then(|| account.to_string()))
            .collect()
    }
}

/// How much of a limit is in use on this node, in bytes or as a count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usage {
    pub limit: Limit,
    /// The account that the limit applies to, or `None` for a node-wide limit.
    pub account: Option<String>,
    pub used: u64,
    /// The limit's value, which is never 0.
    pub max: u64,
}

impl Usage {
    /// Describes a limit's usage. Returns `None` unless `max` is positive, since usage cannot approach an absent or zero limit.
    pub fn new(limit: Limit, account: Option<&str>, used: u64, max: impl TryInto<u64>) -> Option<Self> {
        let max = max.try_into().ok().filter(|max| *max > 0)?;
        Some(Self {
            limit,
            account: account.map(str::to_owned),
            used,
            max,
        })
    }

    pub fn percent(&self) -> u128 {
        u128::from(self.used) * 100 / u128::from(self.max)
    }

    pub fn is_near(&self) -> bool {
        self.percent() >= NEAR_PERCENT
    }
}

type UsageSource = Box<dyn Fn() -> Option<Usage> + Send>;

/// Callbacks that measure the usage of limits enforced outside the core. They run only when usage is queried.
#[derive(Default)]
pub struct UsageSources(Mutex<Vec<UsageSource>>);

impl UsageSources {
    /// Registers a callback that measures one limit's usage. It must not block or hold a strong reference to the node.
    pub fn add(&self, source: impl Fn() -> Option<Usage> + Send + 'static) {
        self.0.lock().push(Box::new(source));
    }

    pub(crate) fn measure(&self) -> Vec<Usage> {
        self.0.lock().iter().filter_map(|source| source()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_is_counted_but_each_account_logs_once_per_interval() {
        let mut ledger = Ledger::new();
        let start = Instant::now();
        assert_eq!(ledger.record("A", start), Some(1));
        assert_eq!(ledger.record("A", start + LOG_INTERVAL / 2), None);
        assert_eq!(ledger.record("B", start + LOG_INTERVAL / 2), Some(1));
        assert_eq!(ledger.record("A", start + LOG_INTERVAL), Some(2));
        assert_eq!(ledger.record("A", start + LOG_INTERVAL), None);
        assert_eq!(ledger.total, 5);
    }

    #[test]
    fn a_refusal_stops_being_recent() {
        let mut ledger = Ledger::new();
        let start = Instant::now();
        ledger.record("", start);
        ledger.record("A", start + RECENT / 2);
        assert_eq!(ledger.recent(start + RECENT / 2), [None, Some("A".to_owned())]);
        assert_eq!(ledger.recent(start + RECENT), [Some("A".to_owned())]);
    }

    #[test]
    fn only_a_positive_limit_has_a_usage() {
        let is_near = |used, max: i64| Usage::new(Limit::Store, None, used, max).map(|usage| usage.is_near());
        assert_eq!([is_near(5, -1), is_near(5, 0)], [None, None]);
        assert_eq!([is_near(89, 100), is_near(90, 100)], [Some(false), Some(true)]);
        assert_eq!(is_near(u64::MAX, i64::MAX), Some(true));
    }
}
