//! MockForge's names for configuration keys, accepted as aliases in the file, in variables and with `--set`.

use super::yaml::{Body, Node};

pub const ALIASES: [(&str, &str); 8] = [
    ("kafka.auto_create_topics", "kafka.auto_create"),
    ("kafka.default_partitions", "kafka.partitions"),
    ("mqtt.max_packet_size", "mqtt.max_packet"),
    ("mqtt.max_inflight_messages", "mqtt.max_inflight"),
    ("mqtt.keep_alive_secs", "mqtt.max_keep_alive"),
    ("amqp.frame_max", "amqp.max_frame"),
    ("amqp.max_channels_per_connection", "amqp.max_channels"),
    ("amqp.heartbeat_interval", "amqp.heartbeat"),
];

/// Adds the unit to a size that MockForge writes as a number of bytes.
pub(crate) fn with_byte_unit(node: &Node) -> Node {
    let mut node = node.clone();
    if let Body::Scalar { text, .. } = &mut node.body
        && text.parse::<u64>().is_ok()
    {
        text.push('B');
    }
    node
}

/// The dotted key that `key` is an alias of.
pub fn resolve(key: &str) -> Option<&'static str> {
    ALIASES
        .iter()
        .find(|(alias, _)| *alias == key)
        .map(|(_, key)| *key)
}
