//! Keys of the MQTT front.

use front_mqtt::config::MqttConfig;
use mainstem_net::config::WebsocketConfig;

use super::fields::{Slot, at};
use super::nats::TLS;
use super::rules::{HOST, ORIGIN};
use super::{HOUR_MS, MIB};
use crate::config::kind::Kind;
use crate::config::schema::{Key, Section};

const MAX_COUNT: u64 = 1 << 31;

pub static MQTT: &[Key<MqttConfig>] = &[
    Key::value(
        "enabled",
        Kind::Switch,
        at!(MqttConfig, enabled),
        "Listen for MQTT clients.",
    )
    .flag("mqtt"),
    Key::optional(
        "host",
        Kind::Text(HOST),
        at!(MqttConfig, host),
        "all addresses; without users and tokens those of this machine only",
        "Address that MQTT clients connect to.",
    )
    .flag("mqtt-host"),
    Key::optional(
        "port",
        Kind::Count { min: 0, max: 65_535 },
        at!(MqttConfig, port),
        "1883, if it is free",
        "Port that MQTT clients connect to; 8883 is usual with TLS.",
    )
    .flag("mqtt-port"),
    Key::value(
        "max_connections",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(MqttConfig, max_connections),
        "Connections at once. 0: no limit.",
    ),
    Key::value(
        "max_packet",
        Kind::Size {
            min: 1024,
            max: 256 * MIB,
        },
        at!(MqttConfig, max_packet_bytes),
        "Largest packet that a client may send.",
    ),
    Key::value(
        "receive_maximum",
        Kind::Count { min: 1, max: 65_535 },
        at!(MqttConfig, receive_maximum),
        "Messages of QoS 1 and 2 that a client may have under way.",
    ),
    Key::value(
        "max_inflight",
        Kind::Count { min: 1, max: 65_535 },
        at!(MqttConfig, max_inflight),
        "Messages of QoS 1 and 2 that are under way to a client; it may want fewer.",
    ),
    Key::value(
        "max_queued",
        Kind::Count {
            min: 1,
            max: 1_000_000,
        },
        at!(MqttConfig, max_queued),
        "Messages that wait in memory for a client that has as many under way as it takes. More of them wait in the log.",
    ),
    Key::value(
        "max_session_messages",
        Kind::Count {
            min: 0,
            max: i64::MAX as u64,
        },
        at!(MqttConfig, max_session_messages),
        "Messages of QoS 1 and 2 that wait for a client that is away; of more, the oldest go. The same on all nodes. 0: no limit.",
    ),
    Key::value(
        "max_session_bytes",
        Kind::Size { min: 0, max: 1 << 40 },
        at!(MqttConfig, max_session_bytes),
        "What these messages may take, with their topics and properties; of more, the oldest go. The same on all nodes. 0: no limit.",
    ),
    Key::value(
        "max_topic_aliases",
        Kind::Count { min: 0, max: 65_535 },
        at!(MqttConfig, max_topic_aliases),
        "Topic aliases that a client may use.",
    ),
    Key::value(
        "max_subscriptions",
        Kind::Count {
            min: 1,
            max: 1_000_000,
        },
        at!(MqttConfig, max_subscriptions),
        "Subscriptions of one session.",
    ),
    Key::value(
        "max_topic_levels",
        Kind::Count { min: 1, max: 2_048 },
        at!(MqttConfig, max_topic_levels),
        "Levels of a topic or filter.",
    ),
    Key::value(
        "max_topic",
        Kind::Size { min: 16, max: 65_535 },
        at!(MqttConfig, max_topic_bytes),
        "Longest topic or filter.",
    ),
    Key::value(
        "max_keep_alive",
        Kind::Count { min: 0, max: 65_535 },
        at!(MqttConfig, max_keep_alive_s),
        "Longest keep-alive in seconds; clients of MQTT 5 are told of it. 0: no limit.",
    ),
    Key::value(
        "max_session_expiry",
        Kind::Count {
            min: 0,
            max: u32::MAX as u64,
        },
        at!(MqttConfig, max_session_expiry_s),
        "Seconds that a session outlives its connection, at most; clients of 3.1.1 without a clean session get this.",
    ),
    Key::value(
        "return_grace",
        Kind::Duration {
            min: 3_000,
            max: HOUR_MS,
        },
        at!(MqttConfig, return_grace_ms),
        "How long the clients of a node that died or stopped may take to come back, to any node, before their wills go out. The same on all nodes.",
    ),
    Key::value(
        "sys_interval",
        Kind::Duration { min: 0, max: HOUR_MS },
        at!(MqttConfig, sys_interval_ms),
        "How often subscribers of $SYS topics get their values. 0s: there are none.",
    ),
    Key::value(
        "connect_timeout",
        Kind::Duration {
            min: 10,
            max: HOUR_MS,
        },
        at!(MqttConfig, connect_timeout_ms),
        "How long a client may take to send CONNECT.",
    ),
    Key::value(
        "write_deadline",
        Kind::Duration {
            min: 100,
            max: HOUR_MS,
        },
        at!(MqttConfig, write_deadline_ms),
        "How long a write may take before its connection is cut as a slow consumer.",
    ),
    Key::tree(
        "tls",
        &Section {
            keys: TLS,
            get: |mqtt: &MqttConfig| mqtt.tls.clone(),
            put: |mqtt, tls| mqtt.tls = Some(tls),
            fresh: Default::default,
        },
        "TLS of the MQTT port.",
    ),
    Key::tree(
        "websocket",
        &Section {
            keys: WEBSOCKET,
            get: |mqtt: &MqttConfig| mqtt.websocket.clone(),
            put: |mqtt, websocket| mqtt.websocket = Some(websocket),
            fresh: Default::default,
        },
        "A second port where MQTT clients use WebSocket.",
    ),
];

static WEBSOCKET: &[Key<WebsocketConfig>] = &[
    Key::value(
        "host",
        Kind::Text(HOST),
        at!(WebsocketConfig, listen.host),
        "Address that MQTT clients connect to by WebSocket.",
    ),
    Key::value(
        "port",
        Kind::Port,
        at!(WebsocketConfig, listen.port),
        "Its port. Nothing listens while no key of `mqtt.websocket` is set.",
    ),
    Key::value(
        "compression",
        Kind::Switch,
        at!(WebsocketConfig, compression),
        "Accept compressed frames (permessage-deflate).",
    ),
    Key::value(
        "allowed_origins",
        Kind::Texts(ORIGIN),
        at!(WebsocketConfig, allowed_origins),
        "Origins that browsers may come from. Empty: all.",
    ),
    Key::tree(
        "tls",
        &Section {
            keys: TLS,
            get: |websocket: &WebsocketConfig| websocket.tls.clone(),
            put: |websocket, tls| websocket.tls = Some(tls),
            fresh: Default::default,
        },
        "TLS of this port.",
    ),
];
