//! MockForge's names for configuration keys, accepted as aliases in the file, in variables and with `--set`.

pub const ALIASES: [(&str, &str); 4] = [
    ("kafka.auto_create_topics", "kafka.auto_create"),
    ("kafka.default_partitions", "kafka.partitions"),
    ("mqtt.keep_alive_secs", "mqtt.max_keep_alive"),
    ("amqp.heartbeat_interval", "amqp.heartbeat"),
];

/// The dotted key that `key` is an alias of.
pub fn resolve(key: &str) -> Option<&'static str> {
    ALIASES
        .iter()
        .find(|(alias, _)| *alias == key)
        .map(|(_, key)| *key)
}
