//! Keys of the NATS frontend, including its WebSocket section.

use front_nats::config::NatsConfig;
use mainstem_net::config::WebsocketConfig;

use super::fields::{FieldValue, at, empty_is_unset, optional_section};
use super::listener::{self, tls_key};
use super::rules::{HOST_AND_PORT, WORD};
use super::{HOUR_MS, MIB, MINUTE_MS};
use crate::kind::{Kind, Value};
use crate::schema::{Field, Key};

const MAX_COUNT: u64 = 1 << 31;

pub static NATS: &[Key<NatsConfig>] = &[
    listener::host(
        empty_is_unset!(NatsConfig, listen.host),
        "Bind address for NATS clients.",
    )
    .restricts_access()
    .flag("nats-host"),
    Key::value(
        "port",
        Kind::Port,
        Field {
            get: |nats: &NatsConfig| {
                if nats.is_port_off {
                    Value::Off
                } else {
                    nats.listen.port.load()
                }
            },
            set: |nats: &mut NatsConfig, value: Value| {
                nats.is_port_off = value == Value::Off;
                nats.listen.port.store(value);
            },
        },
        "Port for NATS clients. Management commands such as `mainstem cluster` also use it.",
    )
    .flag("nats-port"),
    Key::optional(
        "client_advertise",
        Kind::Text(HOST_AND_PORT),
        at!(NatsConfig, client_advertise),
        "the bind address",
        "Address advertised to NATS clients in INFO, if it differs from the bind address.",
    )
    .flag("client-advertise"),
    Key::value(
        "no_advertise",
        Kind::Switch,
        at!(NatsConfig, no_advertise),
        "Do not advertise other nodes to clients (connect_urls), or this node to their clients.",
    ),
    Key::value(
        "max_payload",
        Kind::Size {
            min: 1,
            max: 64 * MIB,
        },
        at!(NatsConfig, max_payload_bytes),
        "Maximum message size, including headers.",
    ),
    Key::value(
        "max_control_line",
        Kind::Size {
            min: 512,
            max: 16 * MIB,
        },
        at!(NatsConfig, max_control_line_bytes),
        "Maximum length of a protocol line.",
    ),
    listener::max_connections(at!(NatsConfig, max_connections), MAX_COUNT),
    Key::value(
        "max_subscriptions",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(NatsConfig, max_subscriptions),
        "Maximum subscriptions per connection. 0: no limit.",
    ),
    Key::value(
        "max_subject_tokens",
        Kind::Count { min: 0, max: 255 },
        at!(NatsConfig, max_subject_tokens),
        "Maximum tokens in a subscription subject. 0: no limit.",
    ),
    Key::value(
        "max_connections_per_second",
        Kind::Count {
            min: 0,
            max: 1_000_000,
        },
        at!(NatsConfig, max_connections_per_second),
        "Maximum TLS handshakes per second; further connections are rejected. 0: no limit.",
    ),
    Key::value(
        "ping_interval",
        Kind::Duration {
            min: 10,
            max: 24 * HOUR_MS,
        },
        at!(NatsConfig, ping_interval_ms),
        "Idle time after which the server sends PING.",
    ),
    Key::value(
        "max_pings_out",
        Kind::Count { min: 1, max: 1000 },
        at!(NatsConfig, max_pings_out),
        "Maximum unanswered PINGs before a connection is closed as stale.",
    ),
    listener::write_deadline(
        at!(NatsConfig, write_deadline_ms),
        "Write timeout, after which the client is disconnected as a slow consumer.",
    ),
    Key::value(
        "auth_timeout",
        Kind::Duration {
            min: 10,
            max: 10 * MINUTE_MS,
        },
        at!(NatsConfig, auth_timeout_ms),
        "Authentication timeout.",
    ),
    Key::value(
        "no_header_support",
        Kind::Switch,
        at!(NatsConfig, no_header_support),
        "Disable support for message headers.",
    ),
    Key::value(
        "lame_duck_duration",
        Kind::Duration {
            min: 0,
            max: 24 * HOUR_MS,
        },
        at!(NatsConfig, lame_duck_duration_ms),
        "Period over which lame duck mode closes client connections.",
    ),
    Key::value(
        "lame_duck_grace",
        Kind::Duration { min: 0, max: HOUR_MS },
        at!(NatsConfig, lame_duck_grace_ms),
        "Delay between announcing lame duck mode and closing the first connection.",
    ),
    Key::value(
        "allow_non_tls",
        Kind::Switch,
        at!(NatsConfig, allow_non_tls),
        "Accept plaintext clients even when nats.tls is configured.",
    ),
    tls_key!(NatsConfig, "TLS for the NATS port."),
    Key::tree(
        "websocket",
        optional_section!(NatsConfig, websocket, WEBSOCKET),
        "Listener for NATS over WebSocket.",
    ),
    super::fixtures::dir_key(at!(NatsConfig, fixtures_dir)),
];

static WEBSOCKET: &[Key<WebsocketConfig>] = &[
    listener::websocket_host("Bind address for NATS over WebSocket."),
    Key::value(
        "port",
        Kind::Port,
        at!(WebsocketConfig, listen.port),
        "Port for NATS over WebSocket. Setting any other `nats.websocket` key changes the default to 8080.",
    )
    .flag("websocket-port"),
    listener::WEBSOCKET_COMPRESSION,
    Key::value(
        "same_origin",
        Kind::Switch,
        at!(WebsocketConfig, same_origin),
        "The Origin header must match the Host header.",
    ),
    listener::WEBSOCKET_ORIGINS,
    Key::value(
        "handshake_timeout",
        Kind::Duration {
            min: 10,
            max: 10 * MINUTE_MS,
        },
        at!(WebsocketConfig, handshake_timeout_ms),
        "Timeout for the HTTP upgrade.",
    ),
    Key::optional(
        "advertise",
        Kind::Text(HOST_AND_PORT),
        at!(WebsocketConfig, advertise),
        "the bind address",
        "Address advertised to WebSocket clients in INFO.",
    ),
    Key::optional(
        "no_auth_user",
        Kind::Text(WORD),
        at!(WebsocketConfig, no_auth_user),
        "auth.no_auth_user",
        "User assigned to WebSocket connections without credentials.",
    ),
    Key::optional(
        "username_cookie",
        Kind::Text(WORD),
        at!(WebsocketConfig, username_cookie),
        "no cookie",
        "Cookie that supplies the user name for CONNECT.",
    ),
    Key::optional(
        "password_cookie",
        Kind::Text(WORD),
        at!(WebsocketConfig, password_cookie),
        "no cookie",
        "Cookie that supplies the password for CONNECT.",
    ),
    Key::optional(
        "token_cookie",
        Kind::Text(WORD),
        at!(WebsocketConfig, token_cookie),
        "no cookie",
        "Cookie that supplies the token for CONNECT.",
    ),
    Key::optional(
        "jwt_cookie",
        Kind::Text(WORD),
        at!(WebsocketConfig, jwt_cookie),
        "no cookie",
        "Cookie that supplies the bearer JWT for CONNECT, in operator mode.",
    ),
    tls_key!(WebsocketConfig, "TLS for the WebSocket port."),
];
