//! Connections, MQTT sessions, consumers and consumer groups.

use std::collections::BTreeMap;

use mainstem_topics::groups::{lag, share};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{IdentitySource, U64};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    Nats,
    Mqtt,
    Amqp,
    Stomp,
    Kafka,
    /// The gateway, the REST proxy and the schema registry. Its messages are requests and responses.
    Http,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Connection {
    /// The connection's ID, which is unique in the cluster, also across restarts.
    pub id: String,
    pub protocol: Protocol,
    pub node: String,
    pub account: String,
    pub user: Option<String>,
    /// Where the connection's user is defined.
    #[serde(default)]
    pub user_source: Option<IdentitySource>,
    /// When the connection's token expires.
    #[serde(default)]
    pub expires: Option<String>,
    /// The connection's user or account has exceeded a quota on this node, so what it sends is delayed.
    #[serde(default)]
    pub throttled: bool,
    /// The client ID or connection name; may be empty.
    pub name: String,
    /// The client library or protocol version; may be empty.
    pub client: String,
    pub address: String,
    pub tls: bool,
    pub websocket: bool,
    /// A client inside the broker: a fixture, or a subscription of the HTTP gateway.
    pub embedded: bool,
    pub since: String,
    pub subscriptions: usize,
    pub channels: usize,
    pub unacknowledged: usize,
    /// Bytes waiting to be written to the connection's socket.
    pub pending_bytes: usize,
    pub messages_in: u64,
    pub messages_out: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The connection's first 1,000 subscriptions, if the request asked for them.
    pub subscription_list: Vec<ClientSubscription>,
    /// The numbers of the connection's AMQP channels, if subscriptions were asked for.
    pub channel_list: Vec<u16>,
    /// The state of the connection's AMQP channels.
    #[serde(default)]
    pub channel_states: Vec<ChannelState>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct ChannelState {
    pub number: u16,
    /// Publisher confirms are on.
    pub confirms: bool,
    pub transactional: bool,
    /// The channel's prefetch limit for new consumers; 0 for no limit.
    pub prefetch: u32,
    pub unacknowledged: usize,
    pub unconfirmed: usize,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct ClientSubscription {
    /// The subject, topic filter, queue or Kafka topic. Empty for a member of a Kafka group that holds no partition.
    pub target: String,
    /// `target` is a queue.
    pub queue: bool,
    /// The subscription ID, consumer tag or Kafka member ID.
    pub id: String,
    pub group: Option<String>,
    pub channel: u16,
    pub acknowledges: bool,
    /// The limit on a queue consumer's unacknowledged messages; 0 for none.
    #[serde(default)]
    pub prefetch: u32,
    /// No other consumer may read the queue.
    #[serde(default)]
    pub exclusive: bool,
    /// The partitions of a Kafka topic.
    #[serde(default)]
    pub partitions: Vec<i32>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct ConnectionFilter {
    pub protocol: Option<Protocol>,
    /// Only the connections on the node with this name.
    pub node: Option<String>,
    /// Only the consumers of this queue.
    pub queue: Option<String>,
    /// Fill in `subscription_list`.
    pub subscriptions: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct MqttSession {
    /// The client ID. One of over 256 bytes is replaced by its digest.
    pub name: String,
    pub connected: bool,
    pub node: Option<String>,
    /// The ID of the session's connection.
    pub connection: Option<String>,
    pub user: Option<String>,
    pub address: Option<String>,
    pub version: Option<String>,
    /// When the session's client connected or disconnected.
    pub since: String,
    /// The session expiry interval. 4294967295 means that the session never expires.
    pub expiry_seconds: u32,
    pub will_topic: Option<String>,
    pub subscriptions: usize,
    pub inflight: usize,
    /// Messages that have not been sent to the session's client; null if they could not be counted in time.
    pub backlog: Option<u64>,
    /// The session's subscriptions. Empty in lists.
    pub subscription_list: Vec<MqttSubscription>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct MqttSubscription {
    pub filter: String,
    pub qos: u8,
}

/// A JetStream consumer, or a shared MQTT subscription.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Consumer {
    pub stream: String,
    pub name: String,
    pub durable: bool,
    pub push: bool,
    /// A client is pulling or subscribed.
    pub active: bool,
    pub paused: bool,
    /// When the consumer's pause ends. An indefinite pause ends in the year 2262.
    pub paused_until: Option<String>,
    pub filters: Vec<String>,
    /// Messages that were not delivered yet.
    pub lag: u64,
    pub unacknowledged: u64,
    pub redelivered: u64,
    /// Deliveries since the consumer was created.
    pub delivered: u64,
    /// The stream sequence of the last delivery.
    pub delivered_sequence: U64,
    pub ack_floor: U64,
    pub last_delivery: Option<String>,
    /// The version of the settings, for `If-Match`.
    pub version: U64,
}

/// A Kafka consumer group or share group.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Group {
    pub name: String,
    /// The group's protocol: `classic` or `consumer` for a consumer group, and `share` for a share group.
    pub protocol: String,
    pub state: String,
    pub members: usize,
    pub topics: Vec<String>,
    /// The group's total lag. Null unless the leaders of all its partitions answer.
    pub lag: Option<u64>,
    /// The sum of the group's committed offsets. For a share group, the sum of the end offsets less the lag.
    pub consumed: U64,
    /// Only for a share group, if its `lag` is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareCounts>,
    /// A share group's settings that have been set. Absent in lists, and if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// The group's offset and lag in each partition. Empty in lists.
    pub partitions: Vec<GroupPartition>,
    /// The group's members. Empty in lists.
    #[serde(default)]
    pub member_list: Vec<GroupMember>,
    /// Warnings about data that is missing from the response. Absent in lists, and if nothing is missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Group {
    pub fn is_share_group(&self) -> bool {
        self.protocol == share::PROTOCOL
    }
}

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ConnectionPage {
    pub items: Vec<Connection>,
    /// Matching items on all pages.
    pub total: usize,
    /// Nodes that did not answer. Their connections are absent.
    pub missing: Vec<String>,
    /// Present if the `node` filter names no node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct GroupMember {
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    /// The ID of the connection that sends the member's heartbeats; null if that has closed, or for a consumer of the REST
    /// proxy.
    pub connection: Option<String>,
    pub assignments: Vec<GroupAssignment>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct GroupAssignment {
    pub topic: String,
    pub partitions: Vec<i32>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct GroupPartition {
    pub topic: String,
    pub partition: i32,
    /// The group's committed offset; 0 before the first commit. For a share group, its first unfinished record.
    pub offset: U64,
    /// False for a partition that is assigned to a member, but has no committed offset yet.
    pub committed: bool,
    pub end_offset: Option<U64>,
    /// The stored records from the offset on: not deleted, compacted or aborted ones, nor transaction markers. For a
    /// share group, only the unfinished ones.
    pub lag: Option<u64>,
    /// The `id` of the member that the partition is assigned to. Null in a share group, whose members share partitions.
    #[serde(default)]
    pub owner: Option<String>,
    /// Only for a share group, if the partition's leader answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<ShareCounts>,
}

impl GroupPartition {
    /// A counter that grows as the group finishes records. One slow record holds back a share group's offset, but not this.
    pub fn consumed(&self) -> u64 {
        match (self.share, self.end_offset, self.lag) {
            (Some(_), Some(end), Some(lag)) => end.0.saturating_sub(lag),
            _ => self.offset.0,
        }
    }
}

/// The states of a share group's unfinished records.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct ShareCounts {
    /// Locked by a member.
    pub in_flight: u64,
    /// Delivered more than once.
    pub redelivered: u64,
    /// Rejected or exhausted, and not yet in the dead-letter topic.
    pub awaiting_dead_letter: u64,
}

impl From<lag::ShareCounts> for ShareCounts {
    fn from(counts: lag::ShareCounts) -> Self {
        Self {
            in_flight: counts.in_flight,
            redelivered: counts.redelivered,
            awaiting_dead_letter: counts.awaiting_dead_letter,
        }
    }
}
