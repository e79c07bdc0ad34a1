//! The rows that assign a QoS 2 message of a shared subscription to one session. The frontend writes them.

/// The subject of claim rows, which assign a shared subscription's QoS 2 message to one session. It excludes the stream's
/// prefix. No client can subscribe to it.
pub const SUBJECT: &str = "$MQTT.claim";
pub const ID_PREFIX: &str = "mqtt-claim/";
