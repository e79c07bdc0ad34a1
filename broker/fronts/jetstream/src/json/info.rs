//! Response bodies that describe streams, consumers, accounts and stored messages.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mainstem_core::config::SYSTEM_ACCOUNT;
use mainstem_streams as streams;
use serde::{Serialize, Serializer};

use super::consumer::ConsumerConfig;
use super::is_default;
use super::stream::StreamConfig;
use super::time::Time;
use super::version;
use crate::sources::Origins;

/// Whether a response adds the server's version to the configuration's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InfoDetail {
    /// Adds the server's version and API level.
    WithVersions,
    /// Omits the version and API level, as entries of list responses do.
    ListEntry,
}

#[derive(Debug, Serialize)]
pub(crate) struct StreamInfo {
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<StreamConfig>,
    created: Time,
    state: StreamState,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) domain: Option<Box<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<ClusterInfo>,
    #[serde(flatten)]
    pub(crate) origins: Origins,
    /// Time of the request.
    #[serde(skip_serializing_if = "is_default")]
    ts: Time,
}

/// The leader and replicas of a stream or consumer.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ClusterInfo {
    #[serde(skip_serializing_if = "str::is_empty")]
    name: Box<str>,
    /// Set only for replicated groups.
    #[serde(skip_serializing_if = "str::is_empty")]
    raft_group: Box<str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    leader: Box<str>,
    #[serde(skip_serializing_if = "is_default")]
    leader_since: Time,
    /// Whether replication traffic counts towards the system account rather than the stream's.
    #[serde(skip_serializing_if = "is_default")]
    system_account: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    traffic_account: Box<str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) replicas: Vec<Replica>,
}

/// Nanoseconds since the last activity of each peer, by node ID.
pub(crate) type PeerIdleTimes = BTreeMap<String, u64>;

/// A follower.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Replica {
    pub(crate) name: Box<str>,
    pub(crate) current: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) offline: bool,
    /// Nanoseconds since its last activity.
    pub(crate) active: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) lag: u64,
    pub(crate) peer: String,
}

impl ClusterInfo {
    /// Cluster info for a standalone node, which is its own leader.
    pub(crate) fn standalone(leader: &str) -> Self {
        Self {
            leader: leader.into(),
            ..Self::default()
        }
    }

    /// Fills in each replica's time since its last activity.
    pub(crate) fn with_idle_times(mut self, idle_times: &PeerIdleTimes) -> Self {
        for replica in &mut self.replicas {
            replica.active = idle_times.get(&replica.peer).copied().unwrap_or(0);
        }
        self
    }
}

impl From<streams::ClusterInfo> for ClusterInfo {
    fn from(info: streams::ClusterInfo) -> Self {
        let replica = |replica: streams::ReplicaInfo| Replica {
            name: replica.name,
            current: replica.current,
            offline: replica.offline,
            active: 0,
            lag: replica.lag,
            peer: replica.node.to_string(),
        };
        let is_replicated = !info.replicas.is_empty();
        Self {
            name: info.name,
            leader_since: Time(info.leader_since_ns),
            system_account: is_replicated,
            traffic_account: if is_replicated {
                SYSTEM_ACCOUNT.into()
            } else {
                Box::default()
            },
            raft_group: if info.replicas.is_empty() {
                Box::default()
            } else {
                info.group
            },
            leader: info.leader.unwrap_or_default(),
            replicas: info.replicas.into_iter().map(replica).collect(),
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct StreamState {
    messages: u64,
    bytes: u64,
    first_seq: u64,
    first_ts: Time,
    last_seq: u64,
    last_ts: Time,
    #[serde(skip_serializing_if = "is_default")]
    num_subjects: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    subjects: Option<BTreeMap<Box<str>, u64>>,
    #[serde(skip_serializing_if = "is_default")]
    num_deleted: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    deleted: Vec<u64>,
    consumer_count: usize,
}

impl From<streams::StreamSummary> for StreamState {
    fn from(state: streams::StreamSummary) -> Self {
        let is_new = state.last_seq == 0 && state.first_seq == 1;
        Self {
            messages: state.msgs,
            bytes: state.bytes,
            first_seq: if is_new { 0 } else { state.first_seq },
            first_ts: Time(state.first_ts_ns),
            last_seq: state.last_seq,
            last_ts: Time(state.last_ts_ns),
            num_subjects: state.num_subjects,
            subjects: None,
            num_deleted: state.num_deleted,
            deleted: Vec::new(),
            consumer_count: state.consumers,
        }
    }
}

impl StreamInfo {
    /// Converts the stream service's info to its JSON form. `now_ns` is the time of the request.
    pub(crate) fn new(info: streams::StreamInfo, detail: InfoDetail, now_ns: u64) -> Self {
        let mut config = StreamConfig::from(info.config);
        if detail == InfoDetail::WithVersions {
            version::add_server_version(&mut config.metadata);
        }
        let subjects = info.subjects.filter(|page| page.total > 0);
        Self {
            config: Some(config),
            created: Time(info.created_ns),
            state: StreamState {
                subjects: subjects.map(|page| page.items.into_iter().collect()),
                deleted: info.deleted.unwrap_or_default(),
                ..info.state.into()
            },
            domain: None,
            origins: Origins::default(),
            cluster: info.cluster.map(ClusterInfo::from),
            ts: Time(now_ns),
        }
    }

    /// Converts to a `/jsz` stream detail, which includes the configuration only on request.
    pub(crate) fn into_detail(self, with_config: bool) -> Self {
        Self {
            config: self.config.filter(|_| with_config),
            ts: Time::default(),
            ..self
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct ConsumerInfo {
    stream_name: String,
    /// Identifies the stream to another server's mirror or source. nats-server has no such field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stream_created: Option<Time>,
    /// Tells that mirror or source that the stream loses no messages in a crash.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) stream_synced: bool,
    name: String,
    created: Time,
    config: ConsumerConfig,
    delivered: Sequences,
    ack_floor: Sequences,
    num_ack_pending: usize,
    num_redelivered: usize,
    num_waiting: usize,
    num_pending: u64,
    #[serde(skip_serializing_if = "is_default")]
    push_bound: bool,
    #[serde(skip_serializing_if = "is_default")]
    paused: bool,
    #[serde(skip_serializing_if = "is_default")]
    pause_remaining: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority_groups: Option<[PriorityGroup; 1]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<ClusterInfo>,
    ts: Time,
}

#[derive(Debug, Serialize)]
struct Sequences {
    consumer_seq: u64,
    stream_seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    last_active: Time,
}

/// A priority group and its pinned client. All groups of a consumer share one pinned client, which is reported under the first
/// group.
#[derive(Debug, Serialize)]
struct PriorityGroup {
    group: Box<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pinned_client_id: Option<String>,
    pinned_ts: Time,
}

impl From<streams::SeqInfo> for Sequences {
    fn from(info: streams::SeqInfo) -> Self {
        Self {
            consumer_seq: info.consumer,
            stream_seq: info.stream,
            last_active: Time(info.last_active_ns),
        }
    }
}

impl ConsumerInfo {
    /// Converts the stream service's info to its JSON form. `now_ns` is the time of the request.
    pub(crate) fn new(info: streams::ConsumerInfo, detail: InfoDetail, now_ns: u64) -> Self {
        let pause_remaining = info.config.pause_until_ns.saturating_sub(now_ns);
        let pinned = info.pinned.as_ref();
        let priority_groups = info.config.priority_groups.first().map(|group| {
            [PriorityGroup {
                group: group.clone(),
                pinned_client_id: pinned.map(|client| client.id.to_string()),
                pinned_ts: Time(pinned.map_or(0, |client| client.since_ns)),
            }]
        });
        let mut config = ConsumerConfig::from(info.config);
        if detail == InfoDetail::WithVersions {
            version::add_server_version(&mut config.metadata);
        }
        Self {
            stream_name: info.stream.to_string(),
            stream_created: None,
            stream_synced: false,
            name: info.name.to_string(),
            created: Time(info.created_ns),
            config,
            delivered: info.delivered.into(),
            ack_floor: info.ack_floor.into(),
            num_ack_pending: info.num_ack_pending,
            num_redelivered: info.num_redelivered,
            num_waiting: info.num_waiting,
            num_pending: info.num_pending,
            push_bound: info.push_bound,
            paused: pause_remaining > 0,
            pause_remaining,
            priority_groups,
            cluster: info.cluster.map(ClusterInfo::from),
            ts: Time(now_ns),
        }
    }
}

/// An account's usage and limits.
#[derive(Debug, Serialize)]
pub(crate) struct AccountInfo {
    memory: u64,
    storage: u64,
    reserved_memory: u64,
    reserved_storage: u64,
    streams: usize,
    consumers: usize,
    limits: AccountLimits,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) domain: Option<Box<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    api: Option<ApiStats>,
    /// By name, such as `R3`.
    #[serde(skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub(crate) tiers: std::collections::BTreeMap<String, AccountInfo>,
}

#[derive(Debug, Serialize)]
struct AccountLimits {
    max_memory: i64,
    max_storage: i64,
    max_streams: i64,
    max_consumers: i64,
    max_ack_pending: i64,
    memory_max_stream_bytes: i64,
    storage_max_stream_bytes: i64,
    max_bytes_required: bool,
}

/// API request counters.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct ApiStats {
    pub(crate) level: u32,
    pub(crate) total: u64,
    pub(crate) errors: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) inflight: u64,
}

impl AccountInfo {
    pub(crate) fn new(info: &streams::AccountInfo, api: Option<ApiStats>) -> Self {
        let limits = info.limits;
        Self {
            memory: info.memory_bytes,
            storage: info.store_bytes,
            reserved_memory: info.reserved_memory_bytes,
            reserved_storage: info.reserved_store_bytes,
            streams: info.streams,
            consumers: info.consumers,
            limits: AccountLimits {
                max_memory: limits.max_memory_bytes,
                max_storage: limits.max_store_bytes,
                max_streams: limits.max_streams,
                max_consumers: limits.max_consumers,
                max_ack_pending: limits.max_ack_pending,
                memory_max_stream_bytes: limits.memory_max_stream_bytes,
                storage_max_stream_bytes: limits.store_max_stream_bytes,
                max_bytes_required: limits.max_bytes_required,
            },
            domain: None,
            api,
            tiers: std::collections::BTreeMap::new(),
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct StoredMessage {
    subject: String,
    seq: u64,
    #[serde(skip_serializing_if = "Base64::is_empty")]
    hdrs: Base64,
    #[serde(skip_serializing_if = "Base64::is_empty")]
    data: Base64,
    time: Time,
}

impl StoredMessage {
    pub(crate) fn new(message: streams::StoredMessage, headers: bool) -> Self {
        let hdrs = if headers {
            mainstem_message::nats::decode(&message.headers)
                .into_owned()
                .into()
        } else {
            bytes::Bytes::new()
        };
        Self {
            subject: String::from_utf8_lossy(&message.subject).into_owned(),
            seq: message.seq,
            hdrs: Base64(hdrs),
            data: Base64(message.payload),
            time: Time(message.timestamp_ns),
        }
    }
}

/// Bytes that serialize as base64.
#[derive(Debug)]
struct Base64(bytes::Bytes);

impl Base64 {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

/// Pagination fields of a list response.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Paged {
    pub(crate) total: usize,
    pub(crate) offset: usize,
    pub(crate) limit: usize,
}

/// The body of a response that only reports success.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Success {
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) success: bool,
}

impl Success {
    pub(crate) const DONE: Self = Self { success: true };
}
