//! Keys of the STOMP frontend.

use front_stomp::config::StompConfig;
use mainstem_net::config::WebsocketConfig;

use super::fields::{FieldValue, at};
use super::nats::TLS;
use super::rules::{HOST, ORIGIN};
use super::{GIB, HOUR_MS, MAX_COUNT, MIB};
use crate::kind::Kind;
use crate::schema::{Key, Section};

pub static STOMP: &[Key<StompConfig>] = &[
    Key::value(
        "enabled",
        Kind::Switch,
        at!(StompConfig, enabled),
        "Listen for STOMP clients.",
    )
    .flag("stomp"),
    Key::optional(
        "host",
        Kind::Text(HOST),
        at!(StompConfig, host),
        "all interfaces, or loopback only if anonymous clients are allowed",
        "Bind address for STOMP clients.",
    )
    .flag("stomp-host"),
    Key::optional(
        "port",
        Kind::ProtocolPort,
        at!(StompConfig, port),
        "61613, if it is free",
        "Port for STOMP clients; 61614 is conventional with TLS. `off` disables STOMP, including over WebSocket.",
    )
    .flag("stomp-port"),
    Key::value(
        "max_connections",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(StompConfig, max_connections),
        "Maximum concurrent connections. 0: no limit.",
    ),
    Key::value(
        "max_frame",
        Kind::Size {
            min: 1024,
            max: 64 * MIB,
        },
        at!(StompConfig, max_frame_bytes),
        "Maximum size of an incoming frame. The limit is 64 KiB before authentication.",
    ),
    Key::value(
        "max_headers",
        Kind::Count { min: 8, max: 10_000 },
        at!(StompConfig, max_headers),
        "Maximum headers per frame.",
    ),
    Key::value(
        "max_header",
        Kind::Size { min: 256, max: MIB },
        at!(StompConfig, max_header_bytes),
        "Maximum size of a header, including its name.",
    ),
    Key::value(
        "max_subscriptions",
        Kind::Count {
            min: 1,
            max: 1_000_000,
        },
        at!(StompConfig, max_subscriptions),
        "Maximum subscriptions per connection.",
    ),
    Key::value(
        "max_prefetch",
        Kind::Count {
            min: 1,
            max: 1_000_000,
        },
        at!(StompConfig, max_prefetch),
        "Maximum unacknowledged messages per queue subscription; prefetch-count can lower it.",
    ),
    Key::value(
        "max_transaction",
        Kind::Size { min: 1024, max: GIB },
        at!(StompConfig, max_transaction_bytes),
        "Maximum total size of a connection's open transactions.",
    ),
    Key::value(
        "connect_timeout",
        Kind::Duration {
            min: 10,
            max: HOUR_MS,
        },
        at!(StompConfig, connect_timeout_ms),
        "Timeout for receiving CONNECT.",
    ),
    Key::value(
        "write_deadline",
        Kind::Duration {
            min: 100,
            max: HOUR_MS,
        },
        at!(StompConfig, write_deadline_ms),
        "Write timeout, after which a client is disconnected. Consumers get backpressure instead.",
    ),
    Key::tree(
        "tls",
        &Section {
            keys: TLS,
            get: |stomp: &StompConfig| stomp.tls.clone(),
            put: |stomp, tls| stomp.tls = Some(tls),
            fresh: Default::default,
        },
        "TLS for the STOMP port.",
    ),
    Key::tree(
        "websocket",
        &Section {
            keys: WEBSOCKET,
            get: |stomp: &StompConfig| stomp.websocket.clone(),
            put: |stomp, websocket| stomp.websocket = Some(websocket),
            fresh: Default::default,
        },
        "Listener for STOMP over WebSocket.",
    ),
    super::fixtures::dir_key(at!(StompConfig, fixtures_dir)),
];

static WEBSOCKET: &[Key<WebsocketConfig>] = &[
    Key::value(
        "host",
        Kind::Text(HOST),
        at!(WebsocketConfig, listen.host),
        "Bind address for STOMP over WebSocket.",
    ),
    Key::value(
        "port",
        Kind::Port,
        at!(WebsocketConfig, listen.port),
        "Port for STOMP over WebSocket. Setting any other `stomp.websocket` key changes the default to 8080.",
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
        "Allowed values of the Origin header. Empty: all.",
    ),
    Key::tree(
        "tls",
        &Section {
            keys: TLS,
            get: |websocket: &WebsocketConfig| websocket.tls.clone(),
            put: |websocket, tls| websocket.tls = Some(tls),
            fresh: Default::default,
        },
        "TLS for the WebSocket port.",
    ),
];
