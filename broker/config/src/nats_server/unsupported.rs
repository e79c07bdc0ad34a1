//! Type-checks unsupported features, and warns about them: gateways, leaf nodes and some MQTT keys. Ignoring them is safe,
//! because they open no listener.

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

const LEAF_USER: &[Key] = &[
    Key {
        names: &["user", "username", "pass", "password", "account"],
        kind: Kind::Text,
    },
    Key {
        names: &["proxy_required"],
        kind: Kind::Bool,
    },
];

const LEAF_AUTHORIZATION: &[Key] = &[
    Key {
        names: &["user", "username", "pass", "password", "nkey", "account"],
        kind: Kind::Text,
    },
    Key {
        names: &["timeout"],
        kind: Kind::Timeout("leafnode authorization"),
    },
    Key {
        names: &["users"],
        kind: Kind::Maps(LEAF_USER, "Expected users field to be an array, got %T"),
    },
    Key {
        names: &["proxy_required"],
        kind: Kind::Bool,
    },
];

const PROXY: &[Key] = &[
    Key {
        names: &["url", "username", "password"],
        kind: Kind::Text,
    },
    Key {
        names: &["timeout"],
        kind: Kind::Duration,
    },
];

const REMOTE_LEAF: &[Key] = &[
    Key {
        names: &[
            "no_randomize",
            "dont_randomize",
            "hub",
            "ws_compress",
            "ws_compression",
            "websocket_compress",
            "websocket_compression",
            "ws_no_masking",
            "websocket_no_masking",
            "isolate_leafnode_interest",
            "isolate",
            "request_isolation",
            "disabled",
            "ignore_discovered_servers",
        ],
        kind: Kind::Bool,
    },
    Key {
        names: &["url", "urls"],
        kind: Kind::UrlOrUrls,
    },
    Key {
        names: &["account", "local", "creds", "credentials", "nkey", "seed"],
        kind: Kind::Text,
    },
    Key {
        names: &["tls"],
        kind: Kind::Tls,
    },
    Key {
        names: &["deny_imports", "deny_import", "deny_exports", "deny_export"],
        kind: Kind::Subjects,
    },
    Key {
        names: &["jetstream_cluster_migrate", "js_cluster_migrate"],
        kind: Kind::BoolOrMap,
    },
    Key {
        names: &["compression"],
        kind: Kind::Compression,
    },
    Key {
        names: &["first_info_timeout", "dial_timeout"],
        kind: Kind::Duration,
    },
    Key {
        names: &["proxy"],
        kind: Kind::Map(PROXY, "Expected proxy to be a map, got %T"),
    },
];

const LEAFNODES: &[Key] = &[
    Key {
        names: &["listen"],
        kind: Kind::HostPort,
    },
    Key {
        names: &["port"],
        kind: Kind::Integer,
    },
    Key {
        names: &[
            "host",
            "net",
            "leafnode_advertise",
            "advertise",
            "min_version",
            "minimum_version",
        ],
        kind: Kind::Text,
    },
    Key {
        names: &["authorization"],
        kind: Kind::Map(LEAF_AUTHORIZATION, NOT_A_MAP),
    },
    Key {
        names: &["remotes"],
        kind: Kind::Maps(REMOTE_LEAF, "Expected remotes field to be an array, got %T"),
    },
    Key {
        names: &[
            "reconnect",
            "reconnect_delay",
            "reconnect_interval",
            "dial_timeout",
            "write_deadline",
        ],
        kind: Kind::Duration,
    },
    Key {
        names: &["tls"],
        kind: Kind::Tls,
    },
    Key {
        names: &["no_advertise", "isolate_leafnode_interest", "isolate"],
        kind: Kind::Bool,
    },
    Key {
        names: &["compression"],
        kind: Kind::Compression,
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

pub(super) fn check_leafnodes(node: &Node, report: &mut Report) -> ReadResult<()> {
    schema::check(
        LEAFNODES,
        map_or(node, "Expected map to define a leafnode, got %T")?,
        report,
    );
    report.warn_unsupported(node, "a leaf node connection");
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
