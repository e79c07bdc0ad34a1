//! Keys of the NATS frontend, including its TLS and WebSocket sections.

use front_nats::config::NatsConfig;
use mainstem_net::config::{HandshakeFirst, TlsConfig, WebsocketConfig};

use super::fields::{FieldValue, at};
use super::rules::{FILE, FINGERPRINT, HOST, HOST_AND_PORT, ORIGIN, WORD};
use super::{HOUR_MS, MIB};
use crate::kind::{Kind, Value};
use crate::schema::{Field, Key, Section};

const MAX_COUNT: u64 = 1 << 31;
const MINUTE_MS: u64 = 60_000;

pub static NATS: &[Key<NatsConfig>] = &[
    Key::value(
        "host",
        Kind::Text(HOST),
        at!(NatsConfig, listen.host),
        "Bind address for NATS clients.",
    )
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
    Key::value(
        "max_connections",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(NatsConfig, max_connections),
        "Maximum concurrent connections. 0: no limit.",
    ),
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
    Key::value(
        "write_deadline",
        Kind::Duration {
            min: 100,
            max: HOUR_MS,
        },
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
    Key::tree(
        "tls",
        &Section {
            keys: TLS,
            get: |nats: &NatsConfig| nats.tls.clone(),
            put: |nats, tls| nats.tls = Some(tls),
            fresh: Default::default,
        },
        "TLS for the NATS port.",
    ),
    Key::tree(
        "websocket",
        &Section {
            keys: WEBSOCKET,
            get: |nats: &NatsConfig| nats.websocket.clone(),
            put: |nats, websocket| nats.websocket = Some(websocket),
            fresh: Default::default,
        },
        "Listener for NATS over WebSocket.",
    ),
    super::fixtures::dir_key(at!(NatsConfig, fixtures_dir)),
];

pub static TLS: &[Key<TlsConfig>] = &[
    Key::value(
        "cert_file",
        Kind::Text(FILE),
        at!(TlsConfig, cert_file),
        "Certificate chain, PEM. Required.",
    ),
    Key::value(
        "key_file",
        Kind::Text(FILE),
        at!(TlsConfig, key_file),
        "Private key, PEM. Required.",
    ),
    Key::optional(
        "ca_file",
        Kind::Text(FILE),
        at!(TlsConfig, ca_file),
        "client certificates cannot be verified",
        "CA certificates for verifying clients, PEM.",
    ),
    Key::value(
        "verify",
        Kind::Switch,
        at!(TlsConfig, verify),
        "Require a client certificate signed by ca_file.",
    ),
    Key::value(
        "verify_and_map",
        Kind::Switch,
        at!(TlsConfig, verify_and_map),
        "Like verify, and map the certificate's identity to a user.",
    ),
    Key::value(
        "handshake_first",
        Kind::ChoiceOrDuration {
            words: &["never", "always"],
            min: 1,
            max: MINUTE_MS,
        },
        Field {
            get: |tls: &TlsConfig| match tls.handshake_first {
                HandshakeFirst::Never => Value::Text("never".to_owned()),
                HandshakeFirst::Always => Value::Text("always".to_owned()),
                HandshakeFirst::Auto(ms) => Value::Number(ms),
            },
            set: |tls: &mut TlsConfig, value: Value| {
                tls.handshake_first = match value {
                    Value::Number(ms) => HandshakeFirst::Auto(ms),
                    word if word.as_text() == "always" => HandshakeFirst::Always,
                    _ => HandshakeFirst::Never,
                }
            },
        },
        "Perform the TLS handshake before sending INFO. With a duration, fall back to a plaintext INFO if the client \
         sends nothing for that long.",
    ),
    Key::value(
        "timeout",
        Kind::Duration {
            min: 10,
            max: 10 * MINUTE_MS,
        },
        at!(TlsConfig, timeout_ms),
        "TLS handshake timeout.",
    ),
    Key::optional(
        "min_version",
        Kind::Choice(&["1.2", "1.3"]),
        at!(TlsConfig, min_version),
        "1.2",
        "Minimum TLS version.",
    )
    .restricts_access(),
    Key::value(
        "pinned_certs",
        Kind::Texts(FINGERPRINT),
        at!(TlsConfig, pinned_certs),
        "SHA-256 fingerprints of the allowed client public keys (SPKI). Empty: all.",
    ),
    Key::optional(
        "plaintext_port",
        Kind::Port,
        at!(TlsConfig, plaintext_port),
        "TLS only",
        "A second port on the same bind address that serves the protocol without TLS.",
    ),
];

static WEBSOCKET: &[Key<WebsocketConfig>] = &[
    Key::value(
        "host",
        Kind::Text(HOST),
        at!(WebsocketConfig, listen.host),
        "Bind address for NATS over WebSocket.",
    ),
    Key::value(
        "port",
        Kind::Port,
        at!(WebsocketConfig, listen.port),
        "Port for NATS over WebSocket. Setting any other `nats.websocket` key changes the default to 8080.",
    )
    .flag("websocket-port"),
    Key::value(
        "compression",
        Kind::Switch,
        at!(WebsocketConfig, compression),
        "Accept compressed frames (permessage-deflate).",
    ),
    Key::value(
        "same_origin",
        Kind::Switch,
        at!(WebsocketConfig, same_origin),
        "The Origin header must match the Host header.",
    ),
    Key::value(
        "allowed_origins",
        Kind::Texts(ORIGIN),
        at!(WebsocketConfig, allowed_origins),
        "Allowed values of the Origin header. Empty: all.",
    ),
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
