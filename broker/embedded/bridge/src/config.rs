//! Settings of bridges, parsed and validated.

use std::path::PathBuf;

use crate::error::BridgeError;

/// Default MQTT ports, without and with TLS.
const DEFAULT_PORTS: (u16, u16) = (1883, 8883);

/// Settings of a bridge: the connection to the peer, and the topics to forward.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BridgeConfig {
    pub name: String,
    /// `host` or `host:port`.
    pub address: String,
    pub version: Version,
    /// The local account whose topics are bridged.
    pub account: String,
    /// `None`: derived from the server's name and the bridge's name.
    pub client_id: Option<String>,
    pub user: Option<String>,
    pub password: Option<String>,
    /// File that contains the password; read on each connection attempt.
    pub password_file: Option<PathBuf>,
    /// Environment variable that contains the password.
    pub password_variable: Option<String>,
    pub tls: Option<TlsConfig>,
    pub clean_start: bool,
    /// How long the peer keeps the session while the bridge is offline. `None`: forever, unless `clean_start` is set.
    pub session_expiry_ms: Option<u64>,
    pub keep_alive_ms: u64,
    /// Topic at the peer that holds `1` while the bridge is connected, and otherwise `0`.
    pub state_topic: Option<String>,
    pub will: Option<WillConfig>,
    /// Maximum number of unacknowledged messages to the peer; `None`: the peer's announced limit, or a safe default for MQTT
    /// 3.1.1.
    pub max_inflight: Option<u16>,
    /// Larger packets are not sent to the peer; `None`: the peer's announced limit.
    pub max_packet_bytes: Option<usize>,
    /// Assume that the peer supports retained messages, unless it turns out not to.
    pub remote_retain: bool,
    /// Identify as a bridge with MQTT 3.1.1, unless the peer refuses that.
    pub bridge_flag: bool,
    /// Read the peer's retained values on a second connection.
    pub snapshot_connection: bool,
    /// Resend local retained messages on every connection, for a peer that can lose acknowledged ones in a crash.
    pub resend_retained: bool,
    /// Maximum number of consecutive failed connection attempts; `None`: no limit.
    pub max_attempts: Option<u32>,
    pub topics: Vec<TopicConfig>,
}

/// A topic filter to bridge, with its mapping.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    pub filter: String,
    pub direction: Direction,
    /// Maximum QoS of forwarded messages.
    pub qos: u8,
    /// Topic prefix on the local broker.
    pub local_prefix: String,
    /// Topic prefix at the peer.
    pub remote_prefix: String,
    /// Preserve the retain flag on forwarded messages.
    pub retain: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// `None`: the system's CAs.
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// The name expected in the peer's certificate; `None`: the host of the address.
    pub server_name: Option<String>,
}

/// The will message, which the peer publishes when it loses the bridge's connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WillConfig {
    pub topic: String,
    pub payload: String,
    pub qos: u8,
    pub retain: bool,
}

/// The MQTT version used with the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    V3_1_1,
    #[default]
    V5,
}

/// The direction in which a topic is forwarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    /// From the peer to the local broker.
    In,
    /// From the local broker to the peer.
    Out,
    #[default]
    Both,
}

impl Default for BridgeConfig {
    fn default() -> Self {
        Self {
            name: String::new(),
            address: String::new(),
            version: Version::default(),
            account: "$G".into(),
            client_id: None,
            user: None,
            password: None,
            password_file: None,
            password_variable: None,
            tls: None,
            clean_start: false,
            session_expiry_ms: None,
            keep_alive_ms: 60_000,
            state_topic: None,
            will: None,
            max_inflight: None,
            max_packet_bytes: None,
            remote_retain: true,
            bridge_flag: true,
            snapshot_connection: true,
            resend_retained: false,
            max_attempts: None,
            topics: Vec::new(),
        }
    }
}

impl Default for TopicConfig {
    fn default() -> Self {
        Self {
            filter: String::new(),
            direction: Direction::default(),
            qos: 1,
            local_prefix: String::new(),
            remote_prefix: String::new(),
            retain: true,
        }
    }
}

impl BridgeConfig {
    pub(crate) fn last_will(&self) -> Option<WillConfig> {
        let state_will = |topic| WillConfig {
            topic,
            payload: "0".into(),
            qos: 1,
            retain: true,
        };
        self.will
            .clone()
            .or_else(|| self.state_topic.clone().map(state_will))
    }

    /// Whether the peer is asked to keep the session between connections.
    pub(crate) fn keeps_session(&self) -> bool {
        !self.clean_start && (self.session_expiry_s() > 0 || self.version == Version::V3_1_1)
    }

    /// The session expiry interval that the peer is asked for. `u32::MAX` means never.
    pub(crate) fn session_expiry_s(&self) -> u32 {
        match self.session_expiry_ms {
            Some(ms) => ms.div_ceil(1_000).try_into().unwrap_or(u32::MAX),
            // The next connection would discard whatever the peer has queued.
            None if self.clean_start => 0,
            None => u32::MAX,
        }
    }

    /// Returns the peer's host, without IPv6 brackets, and port.
    pub fn host_and_port(&self) -> (&str, u16) {
        let default_port = if self.tls.is_some() {
            DEFAULT_PORTS.1
        } else {
            DEFAULT_PORTS.0
        };
        let (host, port) = match self.address.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
                (host, port.parse().unwrap_or(default_port))
            }
            _ => (&*self.address, default_port),
        };
        (host.trim_matches(['[', ']']), port)
    }

    /// Returns the password from whichever source is configured. Surrounding line endings are stripped from a file or variable.
    ///
    /// # Errors
    /// The file or variable is missing or empty.
    pub fn read_password(&self) -> Result<Option<String>, BridgeError> {
        let (text, origin) = match (&self.password, &self.password_file, &self.password_variable) {
            (Some(password), _, _) => return Ok(Some(password.clone())),
            (_, Some(file), _) => {
                let text = std::fs::read_to_string(file).map_err(|source| BridgeError::File {
                    path: file.clone(),
                    source,
                })?;
                (text, file.display().to_string())
            }
            (_, _, Some(name)) => (
                std::env::var(name).unwrap_or_default(),
                format!("variable {name}"),
            ),
            (None, None, None) => return Ok(None),
        };
        match text.trim_start_matches('\u{feff}').trim_matches(['\r', '\n']) {
            "" => Err(BridgeError::NoPassword(origin)),
            secret => Ok(Some(secret.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_is_resumed_never_expires_by_default() {
        let mut config = BridgeConfig::default();
        assert_eq!(config.session_expiry_s(), u32::MAX);
        config.clean_start = true;
        assert_eq!(config.session_expiry_s(), 0);
        config.session_expiry_ms = Some(1_500);
        assert_eq!(config.session_expiry_s(), 2);
    }

    #[test]
    fn addresses_default_to_the_standard_port() {
        for (address, is_tls, expected) in [
            ("h", false, ("h", 1883)),
            ("h", true, ("h", 8883)),
            ("h:1", true, ("h", 1)),
            ("[::1]:1", false, ("::1", 1)),
            ("::1", false, ("::1", 1883)),
        ] {
            let config = BridgeConfig {
                address: address.into(),
                tls: is_tls.then(TlsConfig::default),
                ..BridgeConfig::default()
            };
            assert_eq!(config.host_and_port(), expected, "{address}");
        }
    }

    #[test]
    fn a_password_is_read_from_its_file_each_time() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let config = BridgeConfig {
            password_file: Some(file.path().into()),
            ..BridgeConfig::default()
        };
        assert!(matches!(config.read_password(), Err(BridgeError::NoPassword(_))));
        std::fs::write(file.path(), "s3cret\n").unwrap();
        assert_eq!(config.read_password().unwrap().as_deref(), Some("s3cret"));
    }
}
