//! Requests and responses. These types are also the admin API's JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::model::{Protocol, U64};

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
    /// Not needed for retained messages.
    #[serde(default)]
    pub name: String,
    /// By default, a topic's partitions are merged by time.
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
    /// A page's `next`.
    pub after: Option<String>,
    /// A page's `previous`.
    pub before: Option<String>,
    /// For a page, 50 by default and at most 1,000.
    pub limit: Option<usize>,
    /// A page truncates longer keys and values: 16 KiB by default, and at most 16 MiB.
    pub max_bytes: Option<usize>,
    /// Use the schema registry; true by default.
    pub decode: Option<bool>,
    /// Show Avro's logical types as such, and fields in the schema's order. By default, true for a page and false for an export.
    pub readable: Option<bool>,
    /// How long to wait for a first message, up to 5,000.
    #[serde(default)]
    pub wait_ms: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct MessagePage {
    /// Oldest first.
    pub items: Vec<Message>,
    pub next: String,
    /// There may already be messages at `next`.
    pub more: bool,
    /// Null if there is nothing older.
    pub previous: Option<String>,
    /// The user's permissions may hide some messages.
    pub restricted: bool,
    /// Present for a search.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scan: Option<ScanProgress>,
}

/// What one request of a search has covered.
#[derive(Debug, Serialize, ToSchema)]
pub struct ScanProgress {
    #[serde(flatten)]
    pub counts: ScanCounts,
    /// The sequences or offsets that the cursor has advanced by.
    pub positions: U64,
    /// Those that are left in the direction of the search. Unless it is 0, there can be further matches.
    pub remaining: U64,
}

/// Messages that the user may not read are not counted.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct ScanCounts {
    /// Messages that were examined.
    pub messages: u64,
    /// The size of their keys, values and headers.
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
    /// Null for a tombstone.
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
    /// 32 hexadecimal digits.
    pub id: String,
    pub sampled: bool,
    /// The trace's page, if `telemetry.traces.viewer_url` is set.
    pub url: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct DeadLetter {
    /// Where it came from.
    pub queue: String,
    pub reason: String,
    pub count: u64,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Data {
    /// As stored, in bytes.
    pub size: usize,
    pub format: DataFormat,
    /// Null for binary data. JSON is passed as text, so that no parser rounds its numbers.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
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
    /// Null is a tombstone in a Kafka topic, and otherwise empty.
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
    /// Kafka only.
    pub partition: Option<u16>,
    /// MQTT only; 1 by default.
    pub qos: Option<u8>,
    /// MQTT only.
    pub retain: Option<bool>,
    /// For MQTT, exchanges and queues.
    pub expiry_ms: Option<u32>,
    /// For exchanges and queues.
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
    /// Not needed for retained messages.
    #[serde(default)]
    pub name: String,
}

/// The fields of an exported message that an import reads.
#[derive(Debug, Deserialize, ToSchema)]
pub struct ExportedMessage {
    /// Kept if the topic has this partition.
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
    /// Takes precedence over `headers` and `properties`.
    pub amqp_properties: Option<String>,
    /// Takes precedence over `key` and `headers`.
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
    /// Takes precedence over `text`.
    pub base64: Option<String>,
    #[serde(default)]
    pub truncated: bool,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Imported {
    /// The stream already had a message with this `Nats-Msg-Id`, and stored nothing.
    pub duplicate: bool,
    /// What the user may not set: `user_id`, or `route` for the exchange and the routing key.
    pub omitted: Vec<String>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Replay {
    /// The queue that holds the dead letters.
    pub queue: String,
    /// Only this message.
    pub position: Option<U64>,
    /// From the previous response.
    pub cursor: Option<String>,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Replayed {
    pub replayed: u64,
    /// Messages that stay where they are.
    pub skipped: u64,
    /// Why; the first 10 distinct reasons.
    pub reasons: Vec<String>,
    /// Unless it is null, repeat the request with it.
    pub cursor: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ResetTo {
    Earliest,
    Latest,
    Position,
    Time,
}

/// Names either `group` and `topic`, or `stream` and `consumer`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Reset {
    pub group: Option<String>,
    pub topic: Option<String>,
    /// By default all.
    pub partition: Option<u16>,
    pub stream: Option<String>,
    pub consumer: Option<String>,
    pub to: ResetTo,
    pub position: Option<U64>,
    /// RFC 3339.
    pub time: Option<String>,
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct OffsetChanges {
    pub items: Vec<OffsetChange>,
}

/// Positions are those of the next message to deliver.
#[derive(Debug, Serialize, ToSchema)]
pub struct OffsetChange {
    pub partition: Option<i32>,
    pub before: Option<U64>,
    pub after: U64,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RetainedQuery {
    /// An item's `topic`. Omit it for the first level.
    pub parent: Option<String>,
    /// A page's `next`.
    pub after: Option<String>,
    /// 200 by default, and at most 1,000.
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
    /// Retained values below it.
    pub descendants: u64,
    /// A preview of its own value.
    pub message: Option<Message>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SchemaQuery {
    pub subject: String,
    /// By default the latest.
    pub version: Option<u32>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct SchemaSubject {
    pub subject: String,
    /// `AVRO`, `JSON` or `PROTOBUF`.
    pub format: String,
    pub version: u32,
    pub id: u32,
    pub versions: Vec<u32>,
    #[schema(value_type = String)]
    pub compatibility: mainstem_schema_registry::Compatibility,
    /// The subject has no level of its own, and follows that of its context or the registry.
    pub inherits_compatibility: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct SchemaVersion {
    #[serde(flatten)]
    pub subject: SchemaSubject,
    pub schema: String,
    /// Each has a `name`, a `subject` and a `version`.
    #[schema(value_type = Vec<Object>)]
    pub references: Vec<mainstem_schema_registry::Reference>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSchema {
    pub subject: String,
    /// `AVRO` (the default), `JSON` or `PROTOBUF`.
    #[serde(default)]
    #[schema(value_type = String)]
    pub format: mainstem_schema_registry::Format,
    pub schema: String,
    /// Each has a `name`, a `subject` and a `version`, which is -1 for the latest.
    #[serde(default)]
    #[schema(value_type = Vec<Object>)]
    pub references: Vec<mainstem_schema_registry::Reference>,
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
    /// The level that was checked.
    #[schema(value_type = String)]
    pub compatibility: mainstem_schema_registry::Compatibility,
    /// Why the schema is not compatible.
    pub reasons: Vec<String>,
    /// The version that already has this schema. Registering it again adds none.
    pub existing_version: Option<u32>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SchemaCompatibility {
    /// Empty for the registry's default.
    pub subject: String,
    /// `NONE`; or `BACKWARD`, `FORWARD` or `FULL`, each also with `_TRANSITIVE`. Null to inherit the level.
    #[schema(value_type = Option<String>)]
    pub compatibility: Option<mainstem_schema_registry::Compatibility>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct DeletedSchemas {
    pub versions: Vec<u32>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct FlowQuery {
    #[param(inline)]
    pub kind: AddressKind,
    /// Without wildcards.
    pub name: String,
    /// A Kafka topic's record key, or an exchange's routing key.
    pub key: Option<String>,
    /// A JSON object, for headers exchanges.
    pub headers: Option<String>,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Flow {
    /// When the counters were read, since the Unix epoch.
    pub time_ms: u64,
    /// The first is the entry point.
    pub nodes: Vec<FlowNode>,
    pub edges: Vec<FlowEdge>,
    /// What is suspended, hidden or missing.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct FlowNode {
    /// The same in every response.
    pub id: String,
    /// Its distance from the entry point.
    pub depth: usize,
    pub kind: FlowKind,
    pub name: String,
    pub protocol: Option<Protocol>,
    /// The broker node that leads or serves it.
    pub node: Option<String>,
    pub detail: Option<String>,
    /// Messages that it has received, of any subject. Two readings give a rate.
    pub total: Option<U64>,
    pub stored: Option<U64>,
    /// Messages that it has not received or not acknowledged.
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
    /// An importer.
    Account,
}

/// An account's mappings, exports and imports.
#[derive(Debug, Serialize, ToSchema)]
pub struct Sharing {
    pub items: Vec<SharingEntry>,
    /// Entries beyond the first 2,000.
    pub omitted: usize,
}

#[derive(Debug, Default, Serialize, ToSchema)]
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

#[derive(Debug, Serialize, ToSchema)]
pub struct FlowEdge {
    pub from: String,
    pub to: String,
    pub label: Option<String>,
}
