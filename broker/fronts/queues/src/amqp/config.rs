//! Validated configuration of the AMQP frontend.

use front_common::ports::Ports;
use mainstem_net::config::TlsConfig;

/// Default ports, without and with TLS.
pub const DEFAULT_PORT: u16 = 5672;
pub const DEFAULT_TLS_PORT: u16 = 5671;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmqpConfig {
    /// Whether to open a listener.
    pub enabled: bool,
    /// Address to bind. `None` means all interfaces, or only loopback while no users are configured.
    pub host: Option<String>,
    /// `None` means [`DEFAULT_PORT`] or [`DEFAULT_TLS_PORT`], if it is free.
    pub port: Option<u16>,
    pub tls: Option<TlsConfig>,
    /// 0 means unlimited.
    pub max_connections: usize,
    /// Maximum number of channels per connection.
    pub max_channels: u16,
    /// Maximum frame size, including the frame header and end marker.
    pub max_frame_bytes: usize,
    /// Maximum size of a message body, or of a whole AMQP 1.0 message.
    pub max_message_bytes: usize,
    /// Maximum number of consumers per connection, counting each queue used with `basic.get` as one.
    pub max_consumers: usize,
    /// Maximum number of unacknowledged messages per consumer.
    pub max_prefetch: u32,
    /// Maximum size of an open transaction.
    pub max_transaction_bytes: usize,
    /// The heartbeat timeout proposed to clients, which may choose another. 0 disables heartbeats.
    pub heartbeat_s: u16,
    /// The consumer timeout of queues that set none, for STOMP consumers too. 0 disables it.
    pub consumer_timeout_ms: u64,
    /// Time limit for completing the connection handshake.
    pub connect_timeout_ms: u64,
    pub write_deadline_ms: u64,
    /// Directory from which the server loads fixtures.
    pub fixtures_dir: Option<std::path::PathBuf>,
}

impl AmqpConfig {
    pub fn ports(&self) -> Ports<'_> {
        Ports {
            protocol: "AMQP",
            host: self.host.as_deref(),
            port: self.port,
            default_port: match self.tls {
                Some(_) => DEFAULT_TLS_PORT,
                None => DEFAULT_PORT,
            },
            tls: self.tls.as_ref(),
            websocket: None,
            subprotocols: &[],
        }
    }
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
            // The same default as RabbitMQ's.
            max_channels: 2_047,
            max_frame_bytes: 128 << 10,
            max_message_bytes: 16 << 20,
            max_consumers: 10_000,
            max_prefetch: 65_535,
            max_transaction_bytes: 16 << 20,
            heartbeat_s: 60,
            consumer_timeout_ms: 30 * 60_000,
            connect_timeout_ms: 10_000,
            write_deadline_ms: 10_000,
        }
    }
}
