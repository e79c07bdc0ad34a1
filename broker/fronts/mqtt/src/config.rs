//! Validated configuration of the MQTT frontend.

use mainstem_mqtt_store::store::{DEFAULT_RETURN_GRACE_MS, DEFAULT_SESSION_EXPIRY_S, Limits};
use mainstem_net::config::{TlsConfig, WebsocketConfig};
use wire_mqtt::Version;

/// The largest packet that MQTT can encode.
pub const MAX_PACKET_BYTES: usize = 268_435_460;

pub const DEFAULT_PORT: u16 = 1883;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttConfig {
    /// Whether to open any listener.
    pub enabled: bool,
    /// Address to bind. `None` means all interfaces, or only loopback while no users are configured.
    pub host: Option<String>,
    /// `None` means [`DEFAULT_PORT`], if it is free.
    pub port: Option<u16>,
    pub tls: Option<TlsConfig>,
    pub websocket: Option<WebsocketConfig>,
    /// 0 means unlimited.
    pub max_connections: usize,
    pub max_packet_bytes: usize,
    /// Maximum number of unacknowledged QoS 1 and 2 publishes from a client.
    pub receive_maximum: u16,
    /// Maximum number of unacknowledged QoS 1 and 2 deliveries to a client. The client may request fewer.
    pub max_inflight: u16,
    /// Messages queued in memory for a client whose in-flight window is full. Further ones are read from the stream later.
    pub max_queued: usize,
    /// Maximum backlog of QoS 1 and 2 messages for an offline session. The oldest are dropped first. 0 means unlimited.
    pub max_session_messages: u64,
    /// Like `max_session_messages`, but in bytes, as streams count them.
    pub max_session_bytes: u64,
    /// Number of topic aliases that a client may use.
    pub max_topic_aliases: u16,
    pub max_subscriptions: usize,
    pub max_topic_levels: usize,
    pub max_topic_bytes: usize,
    /// Largest keep alive that a client may request. 0 means unlimited.
    pub max_keep_alive_s: u16,
    /// Upper limit on the session expiry interval. `None`: see [`DEFAULT_SESSION_EXPIRY_S`].
    pub max_session_expiry_s: Option<u32>,
    /// Time that the clients of a stopped node have to reconnect before their wills are published.
    pub return_grace_ms: u64,
    /// Interval between updates of the `$SYS` topics. 0 disables them.
    pub sys_interval_ms: u64,
    /// Time that a new connection has to send CONNECT.
    pub connect_timeout_ms: u64,
    pub write_deadline_ms: u64,
    /// Directory from which the server loads fixtures.
    pub fixtures_dir: Option<std::path::PathBuf>,
}

impl Default for MqttConfig {
    fn default() -> Self {
        Self {
            fixtures_dir: None,
            enabled: true,
            host: None,
            port: None,
            tls: None,
            websocket: None,
            max_connections: 0,
            max_packet_bytes: 2 << 20,
            receive_maximum: 100,
            max_inflight: 100,
            max_queued: 1_000,
            max_session_messages: 0,
            max_session_bytes: 0,
            max_topic_aliases: 10,
            max_subscriptions: 10_000,
            max_topic_levels: mainstem_core::subject::MAX_TOKENS,
            max_topic_bytes: 65_535,
            max_keep_alive_s: 0,
            max_session_expiry_s: None,
            return_grace_ms: DEFAULT_RETURN_GRACE_MS,
            sys_interval_ms: 10_000,
            connect_timeout_ms: 10_000,
            write_deadline_ms: 10_000,
        }
    }
}

impl MqttConfig {
    pub(crate) fn store_limits(&self) -> Limits {
        Limits {
            return_grace_ms: self.return_grace_ms,
            max_session_messages: self.max_session_messages,
            max_session_bytes: self.max_session_bytes,
            max_session_expiry_s: self.max_session_expiry_s,
        }
    }

    /// The longest session expiry interval that a client of this version gets. An MQTT 3 client cannot be told about a limit,
    /// so by default it has none.
    pub(crate) fn session_expiry_limit_s(&self, version: Version) -> u32 {
        self.max_session_expiry_s.unwrap_or(match version {
            Version::V5 => DEFAULT_SESSION_EXPIRY_S,
            Version::V3_1 | Version::V3_1_1 => u32::MAX,
        })
    }
}
