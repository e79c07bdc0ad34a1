//! Messages, offsets, schemas and flows.

use std::collections::BTreeMap;

pub use mainstem_schema_registry::{Compatibility, Format, Reference};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{Protocol, U64};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SourceKind {
    #[default]
    Stream,
    Topic,
    Queue,
    Bucket,
    Retained,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct MessageQuery {
    #[param(inline)]
    pub kind: SourceKind,
    /// The name of the stream, topic, queue or bucket to read. Not needed for retained messages.
    #[serde(default)]
    pub name: String,
    /// The partition to read. By default, a topic's partitions are merged by time.
    pub partition: Option<u16>,
    /// A subject filter for a stream, a key filter for a bucket, or a topic filter for retained messages.
    pub filter: Option<String>,
    /// Only messages that contain this text, in any case: in the decoded value or key, the address, or a header's value.
    pub search: Option<String>,
    /// Only messages with exactly this key or address.
    pub key: Option<String>,
    /// `NAME` or `NAME=VALUE`: only messages with this header or property.
    pub header: Option<String>,
    /// `PATH` or `PATH=VALUE`, such as `customer.id=42`: only messages whose decoded value has this field.
    pub field: Option<String>,
    /// Only messages from this RFC 3339 time on. Unlike `time`, it combines with a cursor.
    pub since: Option<String>,
    /// Only messages from before this RFC 3339 time.
    pub until: Option<String>,
    /// Start at this sequence or offset.
    pub position: Option<u64>,
    /// Start at this RFC 3339 time.
    pub time: Option<String>,
    /// Continue with newer messages, from a page's `next` cursor.
    pub after: Option<String>,
    /// Continue with older messages, from a page's `previous` cursor.
    pub before: Option<String>,
    /// Maximum messages to return. For a page, 50 by default and at most 1,000.
    pub limit: Option<usize>,
    /// A page truncates longer keys and values: 16 KiB by default, and at most 16 MiB.
    pub max_bytes: Option<usize>,
    /// Use the schema registry; true by default.
    pub decode: Option<bool>,
    /// Show Avro's logical types as such, and fields in the schema's order. By default, true for a page and false for an export.
    pub readable: Option<bool>,
    /// How many milliseconds to wait for a first message, up to 5,000.
    #[serde(default)]
    pub wait_ms: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct MessagePage {
    /// The page's messages, oldest first.
    pub items: Vec<Message>,
    pub next: String,
    /// There may already be messages at `next`.
    pub more: bool,
    /// The cursor for older messages. Null if there is nothing older.
    pub previous: Option<String>,
    /// The user's permissions may hide some messages.
    pub restricted: bool,
    /// The search's progress, if the query has search conditions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scan: Option<ScanProgress>,
    /// The topic's partitions that were not read, because they have no leader.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unavailable_partitions: Vec<i32>,
    /// Reasons why the page may lack messages.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// What one request of a search has covered.
#[derive(Debug, Serialize, ToSchema)]
pub struct ScanProgress {
    #[serde(flatten)]
    pub counts: ScanCounts,
    /// The sequences or offsets that the cursor has advanced by.
    pub positions: U64,
    /// The number of sequences or offsets that are left in the direction of the search. Unless it is 0, there can be further
    /// matches.
    pub remaining: U64,
}

/// The amount of data that a search has examined. Messages that the user may not read are not counted.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct ScanCounts {
    /// Messages that were examined.
    pub messages: u64,
    /// The size of the examined messages' keys, values and headers.
    pub bytes: u64,
    /// Messages that could not be decoded with their schema, and were compared as stored; and unreadable records.
    pub undecoded: u64,
}

impl std::ops::AddAssign for ScanCounts {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.undecoded += other.undecoded;
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub struct Message {
    /// The offset in a topic, and otherwise the sequence.
    pub position: U64,
    pub partition: Option<i32>,
    pub time: String,
    /// The subject, topic, bucket key or routing key.
    pub address: String,
    pub key: Option<Data>,
    /// The message's value. Null for a tombstone.
    pub value: Option<Data>,
    pub headers: Vec<Header>,
    /// The protocol's own fields.
    pub properties: BTreeMap<String, String>,
    /// Present if the message can be replayed.
    pub dead_letter: Option<DeadLetter>,
    /// Present if the message has a valid `traceparent` header.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trace: Option<MessageTrace>,
    /// For an import: a queue's properties and typed headers in AMQP's encoding, as base64. Absent above `max_bytes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub amqp_properties: Option<String>,
    /// For an import: the stored headers as base64, if `key` and `headers` do not reproduce them. Absent above `max_bytes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub header_block: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct Header {
    pub name: String,
    pub value: Option<Data>,
}

/// The OpenTelemetry trace that a message belongs to.
#[derive(Debug, Serialize, ToSchema)]
pub struct MessageTrace {
    /// The trace ID, as 32 hexadecimal digits.
    pub id: String,
    pub sampled: bool,
    /// The trace's page, if `telemetry.traces.viewer_url` is set.
    pub url: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct DeadLetter {
    /// The queue from which the message was dead-lettered.
    pub queue: String,
    pub reason: String,
    pub count: u64,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Data {
    /// The stored size of the data, in bytes.
    pub size: usize,
    pub format: DataFormat,
    /// The data as text. Null for binary data. JSON is passed as text, so that no parser rounds its numbers.
    pub text: Option<String>,
    /// The stored bytes, whenever they differ from `text`.
    pub base64: Option<String>,
    pub truncated: bool,
    pub schema_id: Option<u32>,
    /// Why the schema that the data names was not applied.
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DataFormat {
    #[default]
    Binary,
    Text,
    Json,
    Avro,
    Protobuf,
}

/// What a message is published to. `mqtt` is an MQTT topic, and `topic` a Kafka topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum AddressKind {
    Subject,
    Mqtt,
    Topic,
    Exchange,
    Queue,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    #[default]
    Text,
    Base64,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMessage {
    pub kind: AddressKind,
    pub name: String,
    /// The message's payload. Null is a tombstone in a Kafka topic, and otherwise empty.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required)]
    pub payload: Option<String>,
    #[serde(default)]
    pub encoding: Encoding,
    /// Encodes a JSON payload with this schema of the registry.
    pub schema_id: Option<u32>,
    #[serde(default)]
    pub headers: Vec<NewHeader>,
    pub content_type: Option<String>,
    pub correlation_id: Option<String>,
    pub reply_to: Option<String>,
    /// A Kafka topic's record key, or an exchange's routing key.
    pub key: Option<String>,
    /// The partition to produce to. Kafka only.
    pub partition: Option<u16>,
    /// The quality of service. MQTT only; 1 by default.
    pub qos: Option<u8>,
    /// Whether the message is retained. MQTT only.
    pub retain: Option<bool>,
    /// The message's time to live, in milliseconds. For MQTT, exchanges and queues.
    pub expiry_ms: Option<u32>,
    /// The message's priority. For exchanges and queues.
    pub priority: Option<u8>,
}

#[derive(Debug, Deserialize, ToSchema)]
pub struct NewHeader {
    pub name: String,
    pub value: String,
}

/// The place of a message in a Kafka topic, or in the stream that captures its subject.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Published {
    pub stream: Option<String>,
    pub partition: Option<i32>,
    pub position: Option<U64>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ImportQuery {
    #[param(inline)]
    pub kind: SourceKind,
    /// The name of the stream, topic, queue or bucket to import into. Not needed for retained messages.
    #[serde(default)]
    pub name: String,
}

/// The fields of an exported message that an import reads.
#[derive(Debug, Deserialize, ToSchema)]
pub struct ExportedMessage {
    /// The message's original partition, which is kept if the destination topic has it.
    pub partition: Option<i32>,
    #[serde(default)]
    pub address: String,
    pub key: Option<ExportedData>,
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required)]
    pub value: Option<ExportedData>,
    #[serde(default)]
    pub headers: Vec<ExportedHeader>,
    #[serde(default)]
    pub properties: BTreeMap<String, String>,
    /// The encoded AMQP properties, as base64. Takes precedence over `headers` and `properties`.
    pub amqp_properties: Option<String>,
    /// The stored headers, as base64. Takes precedence over `key` and `headers`.
    pub header_block: Option<String>,
}

#[derive(Debug, Deserialize, ToSchema)]
pub struct ExportedHeader {
    pub name: String,
    pub value: Option<ExportedData>,
}

#[derive(Debug, Deserialize, ToSchema)]
pub struct ExportedData {
    pub text: Option<String>,
    /// The data's bytes, as base64. Takes precedence over `text`.
    pub base64: Option<String>,
    #[serde(default)]
    pub truncated: bool,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Imported {
    /// The stream already had a message with this `Nats-Msg-Id`, and stored nothing.
    pub duplicate: bool,
    /// The fields that were dropped because the user may not set them: `user_id`, or `route` for the exchange and the routing
    /// key.
    pub omitted: Vec<String>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Replay {
    /// The queue that holds the dead letters.
    pub queue: String,
    /// Replay only the message at this position.
    pub position: Option<U64>,
    /// The `cursor` of the previous response, to continue a replay.
    pub cursor: Option<String>,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Replayed {
    pub replayed: u64,
    /// The number of messages that were not replayed, and stay in the queue.
    pub skipped: u64,
    /// Why messages were skipped: the first 10 distinct reasons.
    pub reasons: Vec<String>,
    /// The cursor with which to repeat the request, or null if the replay is complete.
    pub cursor: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ResetTo {
    Earliest,
    Latest,
    Position,
    Time,
}

/// A request to move a Kafka group's offsets or a JetStream consumer's position. Names either `group` and `topic`, or `stream`
/// and `consumer`.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Reset {
    pub group: Option<String>,
    pub topic: Option<String>,
    /// The partition to reset. By default, all partitions are reset.
    pub partition: Option<u16>,
    /// Whether `group` must be a share group. A missing group is created as one if this is set, or if it has settings.
    #[serde(default)]
    pub share: bool,
    pub stream: Option<String>,
    pub consumer: Option<String>,
    pub to: ResetTo,
    pub position: Option<U64>,
    /// The time to reset to, in RFC 3339.
    pub time: Option<String>,
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct OffsetChanges {
    pub items: Vec<OffsetChange>,
}

/// The effect of a reset on one partition or consumer. Positions are those of the next message to deliver.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct OffsetChange {
    pub partition: Option<i32>,
    pub before: Option<U64>,
    pub after: U64,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RetainedQuery {
    /// The MQTT topic whose child levels are listed. Omit it for the first level.
    pub parent: Option<String>,
    /// The paging cursor: `next` of the previous page.
    pub after: Option<String>,
    /// Maximum topic levels to return: 200 by default, and at most 1,000.
    pub limit: Option<usize>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct RetainedPage {
    pub items: Vec<RetainedLevel>,
    pub next: Option<String>,
    /// False if there were too many values to read in time.
    pub complete: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct RetainedLevel {
    pub level: String,
    pub topic: String,
    /// The number of retained messages below this topic level.
    pub descendants: u64,
    /// A preview of the message that is retained on this exact topic.
    pub message: Option<Message>,
}

#[derive(Debug, Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SchemaQuery {
    pub subject: String,
    /// The schema's version; by default the latest.
    pub version: Option<u32>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct SchemaSubject {
    pub subject: String,
    /// The schema's format: `AVRO`, `JSON` or `PROTOBUF`.
    pub format: String,
    pub version: u32,
    pub id: u32,
    pub versions: Vec<u32>,
    #[schema(value_type = String)]
    pub compatibility: Compatibility,
    /// The subject has no compatibility level of its own, and follows that of its context or the registry.
    pub inherits_compatibility: bool,
    /// The version of the subject's own compatibility level, for `If-Match`. 0 if it inherits the level.
    pub compatibility_version: U64,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct SchemaVersion {
    #[serde(flatten)]
    pub subject: SchemaSubject,
    pub schema: String,
    /// The schemas that this one refers to. Each has a `name`, a `subject` and a `version`.
    #[schema(value_type = Vec<Object>)]
    pub references: Vec<Reference>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSchema {
    pub subject: String,
    /// The schema's format: `AVRO` (the default), `JSON` or `PROTOBUF`.
    #[serde(default)]
    #[schema(value_type = String)]
    pub format: Format,
    pub schema: String,
    /// The schemas that this one refers to. Each has a `name`, a `subject` and a `version`, which is -1 for the latest.
    #[serde(default)]
    #[schema(value_type = Vec<Object>)]
    pub references: Vec<Reference>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct RegisteredSchema {
    pub subject: String,
    pub version: u32,
    pub id: u32,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct SchemaCheck {
    pub compatible: bool,
    /// The compatibility level that was checked.
    #[schema(value_type = String)]
    pub compatibility: Compatibility,
    /// Why the schema is not compatible.
    pub reasons: Vec<String>,
    /// The version that already has this schema. Registering it again adds none.
    pub existing_version: Option<u32>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SchemaCompatibility {
    /// The subject whose compatibility level is set. Empty for the registry's default.
    pub subject: String,
    /// `NONE`; or `BACKWARD`, `FORWARD` or `FULL`, each also with `_TRANSITIVE`. Null to inherit the level.
    #[schema(value_type = Option<String>)]
    pub compatibility: Option<Compatibility>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct DeletedSchemas {
    pub versions: Vec<u32>,
}

#[derive(Debug, Deserialize, Serialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct FlowQuery {
    #[param(inline)]
    pub kind: AddressKind,
    /// The name of the address that the traced message is published to, without wildcards.
    pub name: String,
    /// A Kafka topic's record key, or an exchange's routing key.
    pub key: Option<String>,
    /// The message's headers as a JSON object, for headers exchanges.
    pub headers: Option<String>,
}

#[derive(Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Flow {
    /// When the counters were read, since the Unix epoch.
    pub time_ms: u64,
    /// The nodes of the flow graph. The first is the message's entry point.
    pub nodes: Vec<FlowNode>,
    pub edges: Vec<FlowEdge>,
    /// Warnings about parts of the flow that are suspended, hidden or missing.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct FlowNode {
    /// The flow node's ID, which is the same in every response.
    pub id: String,
    /// The flow node's distance from the entry point.
    pub depth: usize,
    pub kind: FlowKind,
    pub name: String,
    pub protocol: Option<Protocol>,
    /// The broker node that leads or serves this destination.
    pub node: Option<String>,
    pub detail: Option<String>,
    /// Messages that this destination has received, of any subject. Two readings give a rate.
    pub total: Option<U64>,
    pub stored: Option<U64>,
    /// Messages that this destination has not received or not acknowledged.
    pub lag: Option<U64>,
    /// Why an import carries no messages.
    pub inactive: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FlowKind {
    #[default]
    Subject,
    Exchange,
    Stream,
    Bucket,
    Queue,
    Topic,
    Consumer,
    Group,
    Subscriber,
    Session,
    SharedSubscription,
    Bridge,
    Mapping,
    StreamExport,
    ServiceExport,
    StreamImport,
    ServiceImport,
    /// An account that imports the subject.
    Account,
}

/// An account's mappings, exports and imports.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct Sharing {
    pub items: Vec<SharingEntry>,
    /// The number of entries that were left out, beyond the first 2,000.
    pub omitted: usize,
}

#[derive(Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct SharingEntry {
    pub kind: FlowKind,
    /// The filter in this account.
    pub subject: String,
    /// A mapping's destinations, or an import's subject in the exporter's account.
    pub targets: Vec<String>,
    /// An import's exporter, or an export's importers. Only administrators get those of a private export.
    pub accounts: Option<Vec<String>>,
    pub is_private: bool,
    /// Why an import carries no messages.
    pub inactive: Option<String>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct FlowEdge {
    pub from: String,
    pub to: String,
    pub label: Option<String>,
}
