//! Settings of the front, parsed and validated.

use mainstem_net::config::{TlsConfig, WebsocketConfig};

/// Where STOMP listens if nobody says so.
pub const DEFAULT_PORT: u16 = 61_613;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StompConfig {
    /// Nothing listens otherwise.
    pub enabled: bool,
    /// Address to bind; `None`: all, and as long as there are no users, those of this machine only.
    pub host: Option<String>,
    /// `None`: [`DEFAULT_PORT`], if it is free.
    pub port: Option<u16>,
    pub tls: Option<TlsConfig>,
    pub websocket: Option<WebsocketConfig>,
    /// 0: no limit.
    pub max_connections: usize,
    /// Longest frame, from its command to its NUL.
    pub max_frame_bytes: usize,
    pub max_headers: usize,
    /// Longest header with its name.
    pub max_header_bytes: usize,
    pub max_subscriptions: usize,
    /// Messages of a queue that one subscription may have without acknowledging them.
    pub max_prefetch: u32,
    /// What the open transactions of a connection hold.
    pub max_transaction_bytes: usize,
    /// How long a client may take from its first byte to the end of CONNECT.
    pub connect_timeout_ms: u64,
    pub write_deadline_ms: u64,
    /// The server loads the fixtures there.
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
            // As RabbitMQ.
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
