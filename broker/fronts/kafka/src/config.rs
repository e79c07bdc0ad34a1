//! Settings of the Kafka frontend, parsed and validated.

use mainstem_net::config::TlsConfig;
use mainstem_topics::Options;

pub const DEFAULT_PORT: u16 = 9092;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaConfig {
    /// Whether to listen for Kafka clients.
    pub enabled: bool,
    /// Address to bind; `None`: all interfaces, or only loopback while no users are configured.
    pub host: Option<String>,
    /// `None`: [`DEFAULT_PORT`], if it is free.
    pub port: Option<u16>,
    /// `host:port` advertised to clients; `None`: the bound address, or the local address of the client's connection.
    pub advertise: Option<String>,
    pub tls: Option<TlsConfig>,
    pub external: Option<ExternalConfig>,
    /// 0: no limit.
    pub max_connections: usize,
    /// Maximum request size.
    pub max_request_bytes: usize,
    /// Maximum size of a record batch, after compression.
    pub max_batch_bytes: usize,
    /// Maximum size of the records in one Fetch response.
    pub max_fetch_bytes: usize,
    /// Create missing topics when a client requests their metadata.
    pub auto_create: bool,
    /// Default partition count of new topics.
    pub partitions: u32,
    /// Maximum transaction timeout that a producer may request.
    pub max_transaction_ms: u64,
    /// Maximum transactional IDs per account.
    pub max_transactional_ids: usize,
    /// Session timeout of KIP-848 consumer group members.
    pub session_timeout_ms: u64,
    /// Bounds of the session timeout that a classic group member may request.
    pub min_session_ms: u64,
    pub max_session_ms: u64,
    /// Default retention of new topics; 0: unlimited.
    pub retention_ms: u64,
    pub retention_bytes: u64,
    /// How long unused committed offsets are kept; 0: forever.
    pub offsets_retention_ms: u64,
    /// Time limit for a client to authenticate.
    pub connect_timeout_ms: u64,
    /// A connection that sends no request for this long is closed.
    pub idle_timeout_ms: u64,
    pub write_deadline_ms: u64,
    /// Directory from which the server loads Kafka fixtures.
    pub fixtures_dir: Option<std::path::PathBuf>,
}

/// A second listener, for clients that reach the brokers at other addresses. It inherits none of these settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalConfig {
    pub host: Option<String>,
    pub port: u16,
    pub advertise: Option<String>,
    pub tls: Option<TlsConfig>,
}

impl Default for ExternalConfig {
    fn default() -> Self {
        Self {
            host: None,
            port: 9094,
            advertise: None,
            tls: None,
        }
    }
}

impl Default for KafkaConfig {
    fn default() -> Self {
        Self {
            fixtures_dir: None,
            enabled: true,
            host: None,
            port: None,
            advertise: None,
            tls: None,
            external: None,
            max_connections: 0,
            // Kafka's defaults.
            max_request_bytes: 100 << 20,
            max_batch_bytes: (1 << 20) + 12,
            idle_timeout_ms: 600_000,
            max_transaction_ms: 900_000,
            max_transactional_ids: 100_000,
            session_timeout_ms: 45_000,
            min_session_ms: 6000,
            max_session_ms: 1_800_000,
            retention_ms: 0,
            retention_bytes: 0,
            offsets_retention_ms: 0,
            max_fetch_bytes: 8 << 20,
            auto_create: true,
            partitions: 1,
            connect_timeout_ms: 10_000,
            write_deadline_ms: 10_000,
        }
    }
}

impl KafkaConfig {
    pub(crate) fn topic_options(&self) -> Options {
        Options {
            max_batch_bytes: self.max_batch_bytes,
            partitions: self.partitions,
            auto_create: self.auto_create,
            max_transaction_ms: self.max_transaction_ms,
            max_transactional_ids: self.max_transactional_ids,
            session_timeout_ms: self.session_timeout_ms,
            min_session_ms: self.min_session_ms,
            max_session_ms: self.max_session_ms,
            retention_ms: self.retention_ms,
            retention_bytes: self.retention_bytes,
            offsets_retention_ms: self.offsets_retention_ms,
        }
    }
}
