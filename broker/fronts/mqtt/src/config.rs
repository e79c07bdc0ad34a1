//! Settings of the front, parsed and validated.

use mainstem_mqtt_store::store::{DEFAULT_RETURN_GRACE_MS, Limits};
use mainstem_net::config::{TlsConfig, WebsocketConfig};

/// No packet of MQTT is longer.
pub const MAX_PACKET_BYTES: usize = 268_435_460;

/// Where MQTT listens if nobody says so.
pub const DEFAULT_PORT: u16 = 1883;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttConfig {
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
    pub max_packet_bytes: usize,
    /// QoS 1 and 2 messages that a client may have under way.
    pub receive_maximum: u16,
    /// The same towards a client, which may want fewer.
    pub max_inflight: u16,
    /// Messages that wait in memory for a client that has as many under way as it takes; more wait in the log.
    pub max_queued: usize,
    /// QoS 1 and 2 messages that wait for a client that is away; the oldest ones go. 0: no limit.
    pub max_session_messages: u64,
    /// The same in bytes, as streams count them.
    pub max_session_bytes: u64,
    /// Topic aliases that a client may use.
    pub max_topic_aliases: u16,
    pub max_subscriptions: usize,
    pub max_topic_levels: usize,
    pub max_topic_bytes: usize,
    /// Longest time without a packet that a client may ask for; 0: no limit.
    pub max_keep_alive_s: u16,
    /// Longest time that a session outlives its connection.
    pub max_session_expiry_s: u32,
    /// How long the clients of a node that has ended may take to come back before their wills go out.
    pub return_grace_ms: u64,
    /// Time between two values of each `$SYS` topic; 0: there are none.
    pub sys_interval_ms: u64,
    /// How long a client may take from its first byte to CONNECT.
    pub connect_timeout_ms: u64,
    pub write_deadline_ms: u64,
    /// The server loads the fixtures there.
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
            max_session_expiry_s: 7 * 86_400,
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
        }
    }
}
