//! Keys of the STOMP frontend.

use front_stomp::config::StompConfig;
use mainstem_net::config::WebsocketConfig;

use super::fields::{FieldValue, at, optional_section};
use super::listener::{self, tls_key, websocket_keys};
use super::{GIB, MAX_COUNT, MIB};
use crate::kind::Kind;
use crate::schema::Key;

pub static STOMP: &[Key<StompConfig>] = &[
    listener::enabled(at!(StompConfig, enabled), "Listen for STOMP clients.").flag("stomp"),
    listener::host(at!(StompConfig, host), "Bind address for STOMP clients.").flag("stomp-host"),
    Key::optional(
        "port",
        Kind::ProtocolPort,
        at!(StompConfig, port),
        "61613, if it is free",
        "Port for STOMP clients; 61614 is conventional with TLS. `off` disables STOMP, including over WebSocket.",
    )
    .flag("stomp-port"),
    listener::max_connections(at!(StompConfig, max_connections), MAX_COUNT),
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
    listener::connect_timeout(
        at!(StompConfig, connect_timeout_ms),
        "Timeout for receiving CONNECT.",
    ),
    listener::write_deadline(
        at!(StompConfig, write_deadline_ms),
        "Write timeout, after which a client is disconnected. Consumers get backpressure instead.",
    ),
    tls_key!(StompConfig, "TLS for the STOMP port."),
    Key::tree(
        "websocket",
        optional_section!(StompConfig, websocket, WEBSOCKET),
        "Listener for STOMP over WebSocket.",
    ),
    super::fixtures::dir_key(at!(StompConfig, fixtures_dir)),
];

static WEBSOCKET: &[Key<WebsocketConfig>] = websocket_keys!("stomp", "STOMP");
