//! Configuration keys that the listeners of several frontends share.

use mainstem_net::config::{HandshakeFirst, TlsConfig, WebsocketConfig};

use super::fields::{FieldValue, at, empty_is_unset};
use super::rules::{FILE, FINGERPRINT, HOST, ORIGIN};
use super::{HOUR_MS, MINUTE_MS};
use crate::kind::{Kind, Value};
use crate::schema::{Field, Key};

pub const fn enabled<T>(field: Field<T>, doc: &'static str) -> Key<T> {
    Key::value("enabled", Kind::Switch, field, doc)
}

pub const fn host<T>(field: Field<T>, doc: &'static str) -> Key<T> {
    let unset = "all interfaces, or loopback only if anonymous clients are allowed";
    Key::optional("host", Kind::Text(HOST), field, unset, doc)
}

pub const fn websocket_host(doc: &'static str) -> Key<WebsocketConfig> {
    host(empty_is_unset!(WebsocketConfig, listen.host), doc).restricts_access()
}

pub const fn max_connections<T>(field: Field<T>, max: u64) -> Key<T> {
    let doc = "Maximum concurrent connections. 0: no limit.";
    Key::value("max_connections", Kind::Count { min: 0, max }, field, doc)
}

pub const fn connect_timeout<T>(field: Field<T>, doc: &'static str) -> Key<T> {
    let kind = Kind::Duration {
        min: 10,
        max: HOUR_MS,
    };
    Key::value("connect_timeout", kind, field, doc)
}

pub const fn write_deadline<T>(field: Field<T>, doc: &'static str) -> Key<T> {
    let kind = Kind::Duration {
        min: 100,
        max: HOUR_MS,
    };
    Key::value("write_deadline", kind, field, doc)
}

pub const WEBSOCKET_COMPRESSION: Key<WebsocketConfig> = Key::value(
    "compression",
    Kind::Switch,
    at!(WebsocketConfig, compression),
    "Accept compressed frames (permessage-deflate).",
);

pub const WEBSOCKET_ORIGINS: Key<WebsocketConfig> = Key::value(
    "allowed_origins",
    Kind::Texts(ORIGIN),
    at!(WebsocketConfig, allowed_origins),
    "Allowed values of the Origin header. Empty: all.",
);

/// Builds the keys of the `websocket` section of MQTT or STOMP.
macro_rules! websocket_keys {
    ($section:literal, $protocol:literal) => {
        &[
            listener::websocket_host(concat!("Bind address for ", $protocol, " over WebSocket.")),
            Key::value(
                "port",
                Kind::Port,
                at!(WebsocketConfig, listen.port),
                concat!(
                    "Port for ",
                    $protocol,
                    " over WebSocket. Setting any other `",
                    $section,
                    ".websocket` key changes the default to 8080."
                ),
            ),
            listener::WEBSOCKET_COMPRESSION,
            listener::WEBSOCKET_ORIGINS,
            tls_key!(WebsocketConfig, "TLS for the WebSocket port."),
        ]
    };
}

/// Builds a listener's `tls` section, which is stored in the `tls` field of `$owner`.
macro_rules! tls_key {
    ($owner:ty, $doc:expr) => {
        Key::tree(
            "tls",
            super::fields::optional_section!($owner, tls, listener::TLS),
            $doc,
        )
    };
}

pub(super) use {tls_key, websocket_keys};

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
