//! Listener, TLS and WebSocket settings, already parsed and validated.

use std::net::SocketAddr;
use std::path::PathBuf;

/// A listener's bind address. Port 0 asks the system for a free one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenAddr {
    /// Host name or address; `0.0.0.0` for all. Empty if none is configured.
    pub host: String,
    pub port: u16,
}

impl ListenAddr {
    /// The host to report to clients and monitoring: the configured one, or else that of the `bound` socket.
    pub fn reported_host(&self, bound: Option<SocketAddr>) -> String {
        if self.host.is_empty() {
            bound.map_or_else(|| "0.0.0.0".to_owned(), |addr| addr.ip().to_string())
        } else {
            self.host.clone()
        }
    }
}

/// TLS of one listener. A certificate and a key are always needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfig {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// CA certificates used to verify client certificates.
    pub ca_file: Option<PathBuf>,
    /// Requires a client certificate that chains to `ca_file`.
    pub verify: bool,
    /// Like `verify`, and the certificate also identifies the user (SAN e-mail, SAN DNS, then the subject's distinguished name).
    pub verify_and_map: bool,
    /// Selects whether TLS starts with the first byte or after the NATS INFO greeting.
    pub handshake_first: HandshakeFirst,
    /// Handshake timeout. Default 2,000 ms.
    pub timeout_ms: u64,
    /// Minimum version: "1.2" (default) or "1.3".
    pub min_version: Option<String>,
    /// SHA-256 (hex) of the public keys (SPKI) that are accepted; empty: all.
    pub pinned_certs: Vec<String>,
    /// A second port on the listener's host that serves the same protocol without TLS.
    pub plaintext_port: Option<u16>,
}

impl TlsConfig {
    /// Whether these settings apply to a connection of their listener. They apply to all except those on the plaintext port.
    pub fn applies_to(&self, is_encrypted: bool) -> bool {
        is_encrypted || self.plaintext_port.is_none()
    }
}

impl Default for TlsConfig {
    fn default() -> Self {
        Self {
            cert_file: PathBuf::new(),
            key_file: PathBuf::new(),
            ca_file: None,
            verify: false,
            verify_and_map: false,
            handshake_first: HandshakeFirst::Never,
            timeout_ms: 2_000,
            min_version: None,
            pinned_certs: Vec::new(),
            plaintext_port: None,
        }
    }
}

/// Point at which a connection's TLS handshake starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HandshakeFirst {
    /// INFO is sent in plaintext, then TLS starts.
    #[default]
    Never,
    /// TLS starts immediately, and INFO is sent encrypted.
    Always,
    /// Waits this many milliseconds for a ClientHello, then falls back to INFO in plaintext.
    Auto(u64),
}

/// A WebSocket listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebsocketConfig {
    pub listen: ListenAddr,
    pub tls: Option<TlsConfig>,
    /// Accept permessage-deflate. Default false.
    pub compression: bool,
    /// The Origin header must match the Host header.
    pub same_origin: bool,
    /// Origins that are accepted; empty: all.
    pub allowed_origins: Vec<String>,
    /// Timeout of the HTTP upgrade. Default 2,000 ms.
    pub handshake_timeout_ms: u64,
    /// Host (and port) advertised to clients in `ws_connect_urls`.
    pub advertise: Option<String>,
    /// User for connections without credentials. Overrides the global `no_auth_user`.
    pub no_auth_user: Option<String>,
    /// Names of the cookies that substitute for the user name, password, token and JWT in CONNECT.
    pub username_cookie: Option<String>,
    pub password_cookie: Option<String>,
    pub token_cookie: Option<String>,
    pub jwt_cookie: Option<String>,
}

impl Default for WebsocketConfig {
    fn default() -> Self {
        Self {
            listen: ListenAddr {
                host: String::new(),
                port: 8080,
            },
            tls: None,
            compression: false,
            same_origin: false,
            allowed_origins: Vec::new(),
            handshake_timeout_ms: 2_000,
            advertise: None,
            no_auth_user: None,
            username_cookie: None,
            password_cookie: None,
            token_cookie: None,
            jwt_cookie: None,
        }
    }
}
