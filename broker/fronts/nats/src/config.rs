//! Settings of the NATS frontend, already parsed and validated.

use mainstem_net::config::{ListenAddr, TlsConfig, WebsocketConfig};

/// Settings of the NATS frontend. The defaults are nats-server's, except that no host is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NatsConfig {
    pub listen: ListenAddr,
    /// `listen` is not bound; the WebSocket port is unaffected. Default false.
    pub is_port_off: bool,
    /// The `host:port` that INFO advertises instead of the bound address.
    pub client_advertise: Option<String>,
    /// The server's name; if empty, its ID is used.
    pub server_name: String,
    pub tls: Option<TlsConfig>,
    /// With TLS configured, accept clients that do not use it. Default false.
    pub allow_non_tls: bool,
    pub websocket: Option<WebsocketConfig>,
    /// Maximum size of payload plus headers. Default 1 MiB, at most 64 MiB.
    pub max_payload_bytes: usize,
    /// Maximum length of a protocol line. Default 4096.
    pub max_control_line_bytes: usize,
    /// Maximum concurrent connections. Default 65,536; 0 means unlimited.
    pub max_connections: usize,
    /// Rejects all connections, like `max_connections: 0` in a nats-server configuration. Default false.
    pub rejects_all_connections: bool,
    /// Maximum subscriptions per connection. Default 0: unlimited.
    pub max_subscriptions: usize,
    /// Maximum tokens in a subscription's subject. Default 0: unlimited.
    pub max_subject_tokens: usize,
    /// Maximum TLS handshakes per second; excess connections are rejected. Default 0: unlimited.
    pub max_connections_per_second: u32,
    /// Idle time before the server sends PING. Default 120,000 ms.
    pub ping_interval_ms: u64,
    /// Unanswered PINGs before the connection is stale. Default 2.
    pub max_pings_out: u32,
    /// Time that a write may block before the client counts as a slow consumer. Default 10,000 ms.
    pub write_deadline_ms: u64,
    /// Time allowed for a client to authenticate. Default 2,000 ms.
    pub auth_timeout_ms: u64,
    /// Refuse headers. Default false.
    pub no_header_support: bool,
    /// Lame duck mode: total duration (default 120,000 ms) and delay before the first close (default 10,000 ms).
    pub lame_duck_duration_ms: u64,
    pub lame_duck_grace_ms: u64,
    /// Leave `connect_urls` out of INFO.
    pub no_advertise: bool,
    pub trace: TraceConfig,
    /// The directory from which the server loads fixtures.
    pub fixtures_dir: Option<std::path::PathBuf>,
}

/// Controls how much of each message protocol tracing logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TraceConfig {
    /// Logs headers but not payloads.
    pub headers_only: bool,
    /// Maximum bytes logged per message. Default 0: unlimited.
    pub max_payload_bytes: usize,
}

impl NatsConfig {
    /// The effective connection limit.
    pub(crate) fn connection_limit(&self) -> usize {
        match self.max_connections {
            _ if self.rejects_all_connections => 0,
            0 => usize::MAX,
            max => max,
        }
    }
}

impl Default for NatsConfig {
    fn default() -> Self {
        Self {
            fixtures_dir: None,
            listen: ListenAddr {
                host: String::new(),
                port: 4222,
            },
            is_port_off: false,
            client_advertise: None,
            server_name: String::new(),
            tls: None,
            allow_non_tls: false,
            websocket: None,
            max_payload_bytes: 1 << 20,
            max_control_line_bytes: 4096,
            max_connections: 65_536,
            rejects_all_connections: false,
            max_subscriptions: 0,
            max_subject_tokens: 0,
            max_connections_per_second: 0,
            ping_interval_ms: 120_000,
            max_pings_out: 2,
            write_deadline_ms: 10_000,
            auth_timeout_ms: 2_000,
            no_header_support: false,
            lame_duck_duration_ms: 120_000,
            lame_duck_grace_ms: 10_000,
            no_advertise: false,
            trace: TraceConfig::default(),
        }
    }
}
