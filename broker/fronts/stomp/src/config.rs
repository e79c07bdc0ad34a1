//! Settings of the STOMP frontend, parsed and validated.

use mainstem_net::config::{TlsConfig, WebsocketConfig};

pub const DEFAULT_PORT: u16 = 61_613;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StompConfig {
    /// Whether to listen for STOMP clients.
    pub enabled: bool,
    /// Address to bind; `None`: all interfaces, or only loopback while no users are configured.
    pub host: Option<String>,
    /// `None`: [`DEFAULT_PORT`], if it is free.
    pub port: Option<u16>,
    pub tls: Option<TlsConfig>,
    pub websocket: Option<WebsocketConfig>,
    /// 0: no limit.
    pub max_connections: usize,
    /// Maximum frame size, from the command to the terminating NUL.
    pub max_frame_bytes: usize,
    pub max_headers: usize,
    /// Maximum size of one header, including its name.
    pub max_header_bytes: usize,
    pub max_subscriptions: usize,
    /// Maximum number of unacknowledged queue messages per subscription.
    pub max_prefetch: u32,
    /// Maximum total size of a connection's open transactions.
    pub max_transaction_bytes: usize,
    /// Time limit for a new client to complete its CONNECT frame.
    pub connect_timeout_ms: u64,
    pub write_deadline_ms: u64,
    /// Directory from which the server loads STOMP fixtures.
    pub fixtures_dir: Option<std::path::PathBuf>,
}

impl Default for StompConfig {
    fn default() -> Self {
        Self {
            fixtures_dir: None,
            enabled: true,
            host: None,
            port: None,
            tls: None,
            websocket: None,
            max_connections: 0,
            // RabbitMQ's default.
            max_frame_bytes: 4 << 20,
            max_headers: 100,
            max_header_bytes: 16 << 10,
            max_subscriptions: 1_000,
            max_prefetch: 65_535,
            max_transaction_bytes: 16 << 20,
            connect_timeout_ms: 10_000,
            write_deadline_ms: 10_000,
        }
    }
}
