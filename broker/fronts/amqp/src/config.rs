//! Settings of the front, parsed and validated.

use mainstem_net::config::TlsConfig;

/// Where AMQP listens if nobody says so, and where it does with TLS.
pub const DEFAULT_PORT: u16 = 5672;
pub const DEFAULT_TLS_PORT: u16 = 5671;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmqpConfig {
    /// Nothing listens otherwise.
    pub enabled: bool,
    /// Address to bind; `None`: all, and as long as there are no users, those of this machine only.
    pub host: Option<String>,
    /// `None`: [`DEFAULT_PORT`] or [`DEFAULT_TLS_PORT`], if it is free.
    pub port: Option<u16>,
    pub tls: Option<TlsConfig>,
    /// 0: no limit.
    pub max_connections: usize,
    /// Channels of a connection.
    pub max_channels: u16,
    /// Longest frame, with all that stands around its payload.
    pub max_frame_bytes: usize,
    /// Longest body of a message.
    pub max_message_bytes: usize,
    /// Consumers of a connection, and queues that it gets messages of one by one.
    pub max_consumers: usize,
    /// Messages of a queue that one consumer may have without acknowledging them.
    pub max_prefetch: u32,
    /// What the open transaction of a channel holds.
    pub max_transaction_bytes: usize,
    /// Proposed to clients, who may want another one; 0: none.
    pub heartbeat_s: u16,
    /// How long a client may take from its first byte until its connection is open.
    pub connect_timeout_ms: u64,
    pub write_deadline_ms: u64,
    /// The server loads the fixtures there.
    pub fixtures_dir: Option<std::path::PathBuf>,
}

impl Default for AmqpConfig {
    fn default() -> Self {
        Self {
            fixtures_dir: None,
            enabled: true,
            host: None,
            port: None,
            tls: None,
            max_connections: 0,
            // As RabbitMQ.
            max_channels: 2_047,
            max_frame_bytes: 128 << 10,
            max_message_bytes: 16 << 20,
            max_consumers: 10_000,
            max_prefetch: 65_535,
            max_transaction_bytes: 16 << 20,
            heartbeat_s: 60,
            connect_timeout_ms: 10_000,
            write_deadline_ms: 10_000,
        }
    }
}
