//! A listener's TLS and WebSocket handshake settings. A reload replaces them atomically.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use thiserror::Error;

use crate::config::{TlsConfig, WebsocketConfig};
use crate::tls::{ServerTls, TlsError};
use crate::upgrade::{InvalidOrigin, UpgradeRules};

/// WebSocket upgrade timeout used when the setting is 0.
pub const DEFAULT_UPGRADE_TIMEOUT_MS: u64 = 2_000;

/// Invalid listener settings.
#[derive(Debug, Error)]
pub enum SecurityError {
    #[error("{0}")]
    Tls(#[from] TlsError),
    #[error("unable to parse allowed origin: {0}")]
    Origin(#[from] InvalidOrigin),
}

/// The handshakes that a listener requires of new connections; by default, none.
#[derive(Clone, Debug, Default)]
pub struct Security {
    pub tls: Option<ServerTls>,
    /// Lets a client stay in plaintext after the greeting. Ignored for WebSocket.
    pub allow_non_tls: bool,
    pub websocket: Option<WebsocketSecurity>,
    /// Maximum TLS handshakes per second; excess connections are rejected. WebSocket listeners have no such limit, as in
    /// nats-server.
    pub max_connections_per_second: Option<u32>,
}

/// Upgrade settings of a WebSocket listener.
#[derive(Clone, Debug)]
pub struct WebsocketSecurity {
    pub rules: UpgradeRules,
    pub timeout: Duration,
}

/// Shared with a running listener; store a new value to reload. Handshakes in progress keep the old settings.
pub type SharedSecurity = Arc<ArcSwap<Security>>;

impl Security {
    /// # Errors
    /// Certificates or keys that cannot be used.
    pub fn with_tls(config: &TlsConfig, allow_non_tls: bool) -> Result<Self, SecurityError> {
        Ok(Self {
            tls: Some(ServerTls::load(config)?),
            allow_non_tls,
            ..Self::default()
        })
    }

    /// # Errors
    /// Certificates or keys that cannot be used, malformed allowed origins.
    pub fn with_websocket(config: &WebsocketConfig) -> Result<Self, SecurityError> {
        let timeout_ms = match config.handshake_timeout_ms {
            0 => DEFAULT_UPGRADE_TIMEOUT_MS,
            timeout_ms => timeout_ms,
        };
        let rules = UpgradeRules::new(config)?;
        Ok(Self {
            tls: config.tls.as_ref().map(ServerTls::load).transpose()?,
            websocket: Some(WebsocketSecurity {
                rules,
                timeout: Duration::from_millis(timeout_ms),
            }),
            ..Self::default()
        })
    }

    pub fn shared(self) -> SharedSecurity {
        Arc::new(ArcSwap::from_pointee(self))
    }

    /// Returns these settings without TLS, for the listener's plaintext port.
    pub(crate) fn without_tls(&self) -> Self {
        Self {
            websocket: self.websocket.clone(),
            ..Self::default()
        }
    }

    /// Whether connections need no handshake.
    pub(crate) fn is_plain(&self) -> bool {
        self.tls.is_none() && self.websocket.is_none()
    }
}
