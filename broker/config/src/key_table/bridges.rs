//! Keys of bridges to other MQTT brokers.

use mainstem_bridge::config::{BridgeConfig, Direction, TlsConfig, TopicConfig, Version, WillConfig};
use mainstem_bridge::is_filter;

use super::HOUR_MS;
use super::fields::{FieldValue, at, empty_is_unset, optional_section};
use super::rules::{FILE, HOST, HOST_AND_PORT, WORD};
use crate::kind::{Kind, Rule, Value};
use crate::schema::{Field, Key, KeyError, Records};

const MAX_COUNT: u64 = u32::MAX as u64;

const TEXT: Rule = Rule {
    allowed: "a non-empty string",
    accepts: |text| !text.is_empty() && !text.contains('\0'),
};

const PAYLOAD: Rule = Rule {
    allowed: "a string of up to 65,535 bytes",
    accepts: |text| text.len() <= usize::from(u16::MAX),
};

const FILTER: Rule = Rule {
    allowed: "a topic filter such as sensors/+/temperature or sensors/#",
    accepts: is_filter,
};

const TOPIC: Rule = Rule {
    allowed: "a topic without wildcards",
    accepts: |text| is_filter(text) && !text.contains(['+', '#']),
};

const PREFIX: Rule = Rule {
    allowed: "a topic prefix without wildcards, such as plant-7/",
    accepts: |text| !text.is_empty() && !text.contains(['+', '#', '\0']),
};

/// Keys of each entry in `bridges`.
pub static BRIDGE: &[Key<BridgeConfig>] = &[
    Key::value(
        "name",
        Kind::Text(WORD),
        at!(BridgeConfig, name),
        "Bridge name, used in logs, monitoring and the default client ID. Required.",
    ),
    Key::value(
        "address",
        Kind::Text(HOST_AND_PORT),
        at!(BridgeConfig, address),
        "Address of the remote broker. The port defaults to 1883, or 8883 with TLS. Required.",
    ),
    Key::value(
        "version",
        Kind::Choice(&["5", "3.1.1"]),
        Field {
            get: |bridge: &BridgeConfig| {
                let word = match bridge.version {
                    Version::V5 => "5",
                    Version::V3_1_1 => "3.1.1",
                };
                Value::Text(word.to_owned())
            },
            set: |bridge: &mut BridgeConfig, value: Value| {
                bridge.version = match value.as_text() {
                    "3.1.1" => Version::V3_1_1,
                    _ => Version::V5,
                }
            },
        },
        "MQTT protocol version to use with the remote broker.",
    ),
    Key::value(
        "account",
        Kind::Text(WORD),
        at!(BridgeConfig, account),
        "Local account whose topics are bridged.",
    ),
    Key::optional(
        "client_id",
        Kind::Text(TEXT),
        at!(BridgeConfig, client_id),
        "PREFIX.NAME, where PREFIX is cluster.name in a cluster, otherwise server_name or the host name",
        "Client ID on the remote broker. It must be unique there.",
    ),
    Key::optional(
        "user",
        Kind::Text(TEXT),
        at!(BridgeConfig, user),
        "no user",
        "User name on the remote broker.",
    ),
    Key::optional(
        "password",
        Kind::Secret,
        at!(BridgeConfig, password),
        "no password",
        "Password on the remote broker.",
    ),
    Key::optional(
        "password_file",
        Kind::Text(FILE),
        at!(BridgeConfig, password_file),
        "no file",
        "File containing the password. Read on each connection attempt.",
    ),
    Key::optional(
        "password_variable",
        Kind::Text(WORD),
        at!(BridgeConfig, password_variable),
        "no variable",
        "Environment variable containing the password.",
    ),
    Key::value(
        "clean_start",
        Kind::Switch,
        at!(BridgeConfig, clean_start),
        "Discard the remote session on each connection.",
    ),
    Key::optional(
        "session_expiry",
        Kind::Duration {
            min: 0,
            max: 10_000 * HOUR_MS,
        },
        at!(BridgeConfig, session_expiry_ms),
        "forever; with clean_start, not at all",
        "How long the remote broker keeps the session while the bridge is offline. With MQTT 3.1.1 the remote broker decides.",
    ),
    Key::value(
        "keep_alive",
        Kind::Duration {
            min: 2_000,
            max: 18 * HOUR_MS,
        },
        at!(BridgeConfig, keep_alive_ms),
        "Keep-alive interval. The connection times out after 1.5 intervals without traffic.",
    ),
    Key::optional(
        "state_topic",
        Kind::Text(TOPIC),
        at!(BridgeConfig, state_topic),
        "none",
        "Remote topic with a retained connection state: 1 while the bridge is connected, otherwise 0.",
    ),
    Key::optional(
        "max_attempts",
        Kind::Count {
            min: 1,
            max: MAX_COUNT,
        },
        at!(BridgeConfig, max_attempts),
        "no limit",
        "Maximum consecutive failed connection attempts, after which the bridge stops until the next reload. Losing a connection is not one.",
    ),
    Key::optional(
        "max_inflight",
        Kind::Count { min: 1, max: 10_000 },
        at!(BridgeConfig, max_inflight),
        "what the remote broker announces, or 20 with MQTT 3.1.1",
        "Maximum unacknowledged messages to the remote broker. mqtt.max_inflight also applies.",
    ),
    Key::optional(
        "max_packet",
        Kind::Size {
            min: 1,
            max: 256 << 20,
        },
        at!(BridgeConfig, max_packet_bytes),
        "what the remote broker announces",
        "Maximum size of a packet to the remote broker. Larger messages are set aside.",
    ),
    Key::value(
        "remote_retain",
        Kind::Switch,
        at!(BridgeConfig, remote_retain),
        "Send retained messages as such, unless the remote broker turns out not to support them.",
    ),
    Key::value(
        "bridge_flag",
        Kind::Switch,
        at!(BridgeConfig, bridge_flag),
        "With MQTT 3.1.1, identify as a bridge unless the remote broker refuses that. It prevents echoes.",
    ),
    Key::value(
        "resend_retained",
        Kind::Switch,
        at!(BridgeConfig, resend_retained),
        "Treat local clients' retained messages as changed on every connection, for a remote broker that can lose them in a crash.",
    ),
    Key::value(
        "snapshot_connection",
        Kind::Switch,
        at!(BridgeConfig, snapshot_connection),
        "Read the remote retained messages on a short-lived second connection, with `.snapshot` appended to the client ID.",
    ),
    Key::tree(
        "will",
        optional_section!(BridgeConfig, will, WILL),
        "Message that the remote broker publishes when it loses the bridge. Excludes state_topic.",
    ),
    Key::tree(
        "tls",
        optional_section!(BridgeConfig, tls, TLS),
        "TLS to the remote broker. An empty section uses the system CAs and no client certificate.",
    ),
    Key::tree(
        "topics",
        &Records {
            keys: TOPICS,
            get: |bridge: &BridgeConfig| bridge.topics.clone(),
            push: push_topic,
            fresh: Default::default,
        },
        "Topics to bridge. The first matching entry applies.",
    ),
];

static WILL: &[Key<WillConfig>] = &[
    Key::value(
        "topic",
        Kind::Text(TOPIC),
        at!(WillConfig, topic),
        "Topic on the remote broker. Required.",
    ),
    Key::optional(
        "payload",
        Kind::Text(PAYLOAD),
        empty_is_unset!(WillConfig, payload),
        "an empty payload",
        "Payload of the will.",
    ),
    Key::value(
        "qos",
        Kind::Count { min: 0, max: 2 },
        at!(WillConfig, qos),
        "QoS of the will.",
    ),
    Key::value(
        "retain",
        Kind::Switch,
        at!(WillConfig, retain),
        "Retain the will.",
    ),
];

static TLS: &[Key<TlsConfig>] = &[
    Key::optional(
        "ca_file",
        Kind::Text(FILE),
        at!(TlsConfig, ca_file),
        "the system CAs",
        "CA certificates for verifying the remote broker, or its own certificate to pin it, PEM.",
    ),
    Key::optional(
        "cert_file",
        Kind::Text(FILE),
        at!(TlsConfig, cert_file),
        "no certificate",
        "Client certificate chain, PEM.",
    ),
    Key::optional(
        "key_file",
        Kind::Text(FILE),
        at!(TlsConfig, key_file),
        "no key",
        "Private key of the client certificate, PEM.",
    ),
    Key::optional(
        "server_name",
        Kind::Text(HOST),
        at!(TlsConfig, server_name),
        "the host of the address",
        "Host name expected in the remote broker's certificate.",
    ),
];

static TOPICS: &[Key<TopicConfig>] = &[
    Key::value(
        "filter",
        Kind::Text(FILTER),
        at!(TopicConfig, filter),
        "Topic filter, without the prefixes. Required.",
    ),
    Key::value(
        "direction",
        Kind::Choice(&["in", "out", "both"]),
        Field {
            get: |topic: &TopicConfig| {
                let word = match topic.direction {
                    Direction::In => "in",
                    Direction::Out => "out",
                    Direction::Both => "both",
                };
                Value::Text(word.to_owned())
            },
            set: |topic: &mut TopicConfig, value: Value| {
                topic.direction = match value.as_text() {
                    "in" => Direction::In,
                    "out" => Direction::Out,
                    _ => Direction::Both,
                }
            },
        },
        "in: remote to local; out: local to remote.",
    ),
    Key::value(
        "qos",
        Kind::Count { min: 0, max: 2 },
        at!(TopicConfig, qos),
        "Maximum QoS of forwarded messages. QoS 0 messages are not queued while the remote broker is offline.",
    ),
    Key::optional(
        "local_prefix",
        Kind::Text(PREFIX),
        empty_is_unset!(TopicConfig, local_prefix),
        "no prefix",
        "Topic prefix on the local broker.",
    ),
    Key::optional(
        "remote_prefix",
        Kind::Text(PREFIX),
        empty_is_unset!(TopicConfig, remote_prefix),
        "no prefix",
        "Topic prefix on the remote broker.",
    ),
    Key::value(
        "retain",
        Kind::Switch,
        at!(TopicConfig, retain),
        "Preserve the retain flag on forwarded messages.",
    ),
];

fn push_topic(bridge: &mut BridgeConfig, topic: TopicConfig) -> Result<(), KeyError> {
    if topic.filter.is_empty() {
        return Err(("filter", "missing; allowed: a topic filter, # for all".to_owned()));
    }
    bridge.topics.push(topic);
    Ok(())
}

/// Validates a bridge and appends it.
pub fn push(bridges: &mut Vec<BridgeConfig>, bridge: BridgeConfig) -> Result<(), KeyError> {
    if bridge.name.is_empty() {
        return Err(("name", "missing; every bridge needs a name".to_owned()));
    }
    if bridges.iter().any(|other| other.name == bridge.name) {
        let text = format!("{:?} is already defined; names must be unique", bridge.name);
        return Err(("name", text));
    }
    if bridge.address.is_empty() {
        return Err(("address", "missing; allowed: HOST or HOST:PORT".to_owned()));
    }
    if bridge.topics.is_empty() {
        return Err((
            "topics",
            "missing; every bridge needs at least one topic".to_owned(),
        ));
    }
    match &bridge.will {
        Some(will) if will.topic.is_empty() => return Err(("will", "needs a topic".to_owned())),
        Some(_) if bridge.state_topic.is_some() => {
            return Err((
                "will",
                "cannot be combined with state_topic, which uses the connection's only will".to_owned(),
            ));
        }
        _ => {}
    }
    let passwords = [
        bridge.password.is_some(),
        bridge.password_file.is_some(),
        bridge.password_variable.is_some(),
    ];
    if passwords.into_iter().filter(|is_given| *is_given).count() > 1 {
        let text = "password, password_file and password_variable are mutually exclusive";
        return Err(("password", text.to_owned()));
    }
    bridges.push(bridge);
    Ok(())
}
