//! Type-checks unsupported features, and warns about them: gateways and some MQTT keys. Ignoring them is safe, because they
//! open no listener.

use nats_conf::Node;

use super::reading::{ReadResult, Report, map_or};
use super::schema::{self, Key, Kind};

/// Go's type assertion error, for blocks that have no message of their own in nats-server.
const NOT_A_MAP: &str = "interface conversion: interface {} is %T, not map[string]interface {}";

const REMOTE_GATEWAY: &[Key] = &[
    Key {
        names: &["name", "url"],
        kind: Kind::Text,
    },
    Key {
        names: &["urls"],
        kind: Kind::Urls,
    },
    Key {
        names: &["tls"],
        kind: Kind::Tls,
    },
];

const GATEWAY: &[Key] = &[
    Key {
        names: &["name"],
        kind: Kind::Name("gateway name cannot contain spaces"),
    },
    Key {
        names: &["listen"],
        kind: Kind::HostPort,
    },
    Key {
        names: &["port", "connect_retries"],
        kind: Kind::Integer,
    },
    Key {
        names: &["host", "net", "advertise"],
        kind: Kind::Text,
    },
    Key {
        names: &["connect_backoff", "reject_unknown", "reject_unknown_cluster"],
        kind: Kind::Bool,
    },
    Key {
        names: &["authorization"],
        kind: Kind::OneUser("Gateway"),
    },
    Key {
        names: &["tls"],
        kind: Kind::Tls,
    },
    Key {
        names: &["gateways"],
        kind: Kind::Maps(REMOTE_GATEWAY, "Expected gateways field to be an array, got %T"),
    },
    Key {
        names: &["write_deadline"],
        kind: Kind::Duration,
    },
    Key {
        names: &["write_timeout"],
        kind: Kind::WritePolicy,
    },
];

const SIMPLE_AUTHORIZATION: &[Key] = &[
    Key {
        names: &["user", "username", "pass", "password", "token"],
        kind: Kind::Text,
    },
    Key {
        names: &["timeout"],
        kind: Kind::Timeout("authorization"),
    },
];

const MQTT: &[Key] = &[
    Key {
        names: &["listen"],
        kind: Kind::HostPort,
    },
    Key {
        names: &["port", "stream_replicas", "consumer_replicas"],
        kind: Kind::Integer,
    },
    Key {
        names: &["max_ack_pending", "max_pending", "max_inflight"],
        kind: Kind::Range(0, 0xffff, "invalid value, should be in [0..65535] range"),
    },
    Key {
        names: &["host", "net", "no_auth_user", "js_domain"],
        kind: Kind::Text,
    },
    Key {
        names: &["tls"],
        kind: Kind::Tls,
    },
    Key {
        names: &["authorization", "authentication"],
        kind: Kind::Map(SIMPLE_AUTHORIZATION, NOT_A_MAP),
    },
    Key {
        names: &[
            "ack_wait",
            "ackwait",
            "js_api_timeout",
            "api_timeout",
            "consumer_inactive_threshold",
            "consumer_auto_cleanup",
        ],
        kind: Kind::Duration,
    },
    Key {
        names: &[
            "consumer_memory_storage",
            "reject_qos2_publish",
            "downgrade_qos2_subscribe",
        ],
        kind: Kind::Bool,
    },
];

pub(super) fn check_gateway(node: &Node, report: &mut Report) -> ReadResult<()> {
    schema::check(
        GATEWAY,
        map_or(node, "Expected gateway to be a map, got %T")?,
        report,
    );
    report.notices.push(format!(
        "{}: a gateway is not supported: messages will not cross it, to or from other clusters",
        node.at
    ));
    Ok(())
}

/// Checks an `mqtt` block, and warns about its unsupported keys.
pub(super) fn check_mqtt(node: &Node, report: &mut Report) -> ReadResult<()> {
    const SUPPORTED: [&str; 8] = [
        "listen",
        "port",
        "host",
        "net",
        "tls",
        "max_ack_pending",
        "max_pending",
        "max_inflight",
    ];
    let map = map_or(node, "Expected mqtt to be a map, got %T")?;
    schema::check(MQTT, map, report);
    for (key, node) in map.iter() {
        if !SUPPORTED.contains(&key.to_lowercase().as_str()) {
            report.warn_unsupported(node, &format!("{key} of MQTT"));
        }
    }
    Ok(())
}
