//! Names of the streams and subject namespaces that the broker uses for its own state. They are stored, so they never change.

/// Prefix of the stream that holds a queue.
pub const QUEUE_PREFIX: &str = "$QUEUE_";
/// Prefix of the streams that hold MQTT's state.
pub const MQTT_PREFIX: &str = "$MQTT_";
/// Prefix of the streams that belong to no protocol.
pub const MAINSTEM_PREFIX: &str = "$MAINSTEM_";
/// Prefixes of all internal streams. Queues are not internal: clients create and delete them.
pub const INTERNAL_PREFIXES: [&str; 5] = [MQTT_PREFIX, "$KAFKA_", EXCHANGES, POLICIES, MAINSTEM_PREFIX];

pub const MQTT_MESSAGES: &str = "$MQTT_msgs";
pub const MQTT_RETAINED: &str = "$MQTT_rmsgs";
pub const MQTT_SESSIONS: &str = "$MQTT_sess";
pub const MQTT_BRIDGES: &str = "$MQTT_bridges";
pub const KAFKA_OFFSETS: &str = "$KAFKA_offsets";
pub const EXCHANGES: &str = "$EXCHANGES";
pub const POLICIES: &str = "$POLICIES";
pub const VHOST: &str = "$MAINSTEM_VHOST";
pub const UNDELIVERABLE: &str = "$MAINSTEM_undeliverable";
pub const SCHEMAS: &str = "$MAINSTEM_schemas";
pub const FIXTURES: &str = "$MAINSTEM_fixtures";
pub const HTTP_KEYS: &str = "$MAINSTEM_http_keys";

const FIXTURE_GROUP_PREFIX: &str = "fixture-";

/// The queue group of a fixture's responders. It always prefers the requester's node, because each responder numbers its own
/// requests, and a client should see one sequence of replies.
pub fn fixture_group(id: u64) -> String {
    format!("{FIXTURE_GROUP_PREFIX}{id:016x}")
}

pub(crate) fn is_fixture_group(name: &[u8]) -> bool {
    name.strip_prefix(FIXTURE_GROUP_PREFIX.as_bytes())
        .is_some_and(|id| id.len() == 16 && id.iter().all(u8::is_ascii_hexdigit))
}

/// Whether a subject's first token names a namespace of the broker's own state and deliveries.
#[inline]
pub(crate) fn is_namespace(token: &[u8]) -> bool {
    matches!(
        token,
        b"$MQTT" | b"$AMQP" | b"$STOMP" | b"$KAFKA" | b"$EXCHANGES" | b"$POLICIES" | b"$MAINSTEM"
    )
}
