//! Keys of the MQTT frontend.

use front_mqtt::config::MqttConfig;
use mainstem_net::config::WebsocketConfig;

use super::fields::{FieldValue, at, optional_section};
use super::listener::{self, tls_key, websocket_keys};
use super::{HOUR_MS, MIB};
use crate::kind::Kind;
use crate::schema::Key;

const MAX_COUNT: u64 = 1 << 31;

pub static MQTT: &[Key<MqttConfig>] = &[
    listener::enabled(at!(MqttConfig, enabled), "Listen for MQTT clients.").flag("mqtt"),
    listener::host(at!(MqttConfig, host), "Bind address for MQTT clients.").flag("mqtt-host"),
    Key::optional(
        "port",
        Kind::ProtocolPort,
        at!(MqttConfig, port),
        "1883, if it is free",
        "Port for MQTT clients; 8883 is conventional with TLS. `off` disables MQTT, including over WebSocket.",
    )
    .flag("mqtt-port"),
    listener::max_connections(at!(MqttConfig, max_connections), MAX_COUNT),
    Key::value(
        "max_packet",
        Kind::Size {
            min: 1024,
            max: 256 * MIB,
        },
        at!(MqttConfig, max_packet_bytes),
        "Maximum size of an incoming packet.",
    ),
    Key::value(
        "receive_maximum",
        Kind::Count { min: 1, max: 65_535 },
        at!(MqttConfig, receive_maximum),
        "In-flight QoS 1 and 2 messages that MQTT 5 clients are asked not to exceed.",
    ),
    Key::value(
        "max_inflight",
        Kind::Count { min: 1, max: 65_535 },
        at!(MqttConfig, max_inflight),
        "Maximum in-flight QoS 1 and 2 messages to a client; the client may request fewer.",
    ),
    Key::value(
        "max_queued",
        Kind::Count {
            min: 1,
            max: 1_000_000,
        },
        at!(MqttConfig, max_queued),
        "Maximum messages queued in memory for a client whose in-flight window is full. Further messages wait in the log.",
    ),
    Key::value(
        "max_session_messages",
        Kind::Count {
            min: 0,
            max: i64::MAX as u64,
        },
        at!(MqttConfig, max_session_messages),
        "Maximum QoS 1 and 2 messages queued for an offline client; the oldest are dropped first. Must be the same on all \
         nodes. 0: no limit.",
    ),
    Key::value(
        "max_session_bytes",
        Kind::Size { min: 0, max: 1 << 40 },
        at!(MqttConfig, max_session_bytes),
        "Maximum bytes queued for an offline client, including topics and properties; the oldest messages are dropped \
         first. Must be the same on all nodes. 0: no limit.",
    ),
    Key::value(
        "max_topic_aliases",
        Kind::Count { min: 0, max: 65_535 },
        at!(MqttConfig, max_topic_aliases),
        "Maximum topic aliases per client.",
    ),
    Key::value(
        "max_subscriptions",
        Kind::Count {
            min: 1,
            max: 1_000_000,
        },
        at!(MqttConfig, max_subscriptions),
        "Maximum subscriptions per session.",
    ),
    Key::value(
        "max_topic_levels",
        Kind::Count { min: 1, max: 2_048 },
        at!(MqttConfig, max_topic_levels),
        "Maximum levels in a topic or filter.",
    ),
    Key::value(
        "max_topic",
        Kind::Size { min: 16, max: 65_535 },
        at!(MqttConfig, max_topic_bytes),
        "Maximum length of a topic or filter.",
    ),
    Key::value(
        "max_keep_alive",
        Kind::Seconds { max: 65_535 },
        at!(MqttConfig, max_keep_alive_s),
        "Maximum keep-alive, announced to MQTT 5 clients. 0: no limit.",
    ),
    Key::optional(
        "max_session_expiry",
        Kind::Seconds { max: u32::MAX as u64 },
        at!(MqttConfig, max_session_expiry_s),
        "a week; an MQTT 3 session then stays until half of its account's or node's max_store is used",
        "Maximum session expiry interval. Also the expiry of persistent MQTT 3 sessions. 4294967295: never.",
    ),
    Key::value(
        "return_grace",
        Kind::Duration {
            min: 3_000,
            max: HOUR_MS,
        },
        at!(MqttConfig, return_grace_ms),
        "Grace period for clients of a failed or stopped node to reconnect to any node before their will messages are \
         published. Must be the same on all nodes.",
    ),
    Key::value(
        "sys_interval",
        Kind::Duration { min: 0, max: HOUR_MS },
        at!(MqttConfig, sys_interval_ms),
        "Publish interval of $SYS topics. 0s: disabled.",
    ),
    listener::connect_timeout(
        at!(MqttConfig, connect_timeout_ms),
        "Timeout for receiving CONNECT.",
    ),
    listener::write_deadline(
        at!(MqttConfig, write_deadline_ms),
        "Write timeout, after which the client is disconnected as a slow consumer.",
    ),
    tls_key!(MqttConfig, "TLS for the MQTT port."),
    Key::tree(
        "websocket",
        optional_section!(MqttConfig, websocket, WEBSOCKET),
        "Listener for MQTT over WebSocket.",
    ),
    super::fixtures::dir_key(at!(MqttConfig, fixtures_dir)),
];

static WEBSOCKET: &[Key<WebsocketConfig>] = websocket_keys!("mqtt", "MQTT");
