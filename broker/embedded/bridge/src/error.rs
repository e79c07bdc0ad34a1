//! Errors of a bridge's connections.

use std::io;
use std::path::PathBuf;

use crate::connect::PEER;

pub(crate) type Result<T, E = BridgeError> = std::result::Result<T, E>;

/// The reason why a connection failed or ended.
#[derive(Debug, thiserror::Error)]
pub enum BridgeError {
    #[error("cannot read {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("no password found in {0}")]
    NoPassword(String),
    #[error("{0} is not a valid TLS server name: set tls.server_name")]
    ServerName(String),
    #[error("{0}")]
    Tls(#[from] mainstem_net::tls::TlsError),
    #[error(
        "{0}; tls.ca_file must contain the peer's issuer or its own certificate, and tls.server_name must match"
    )]
    Certificate(io::Error),
    #[error("the local store failed: {0}")]
    Store(#[from] front_mqtt::StoreError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0} timed out")]
    Timeout(&'static str),
    #[error("{side} refused the connection: {why}")]
    Refused {
        side: &'static str,
        code: u8,
        why: String,
    },
    #[error("{side} closed the connection: {why}")]
    Closed {
        side: &'static str,
        code: Option<u8>,
        why: String,
    },
    #[error("the snapshot connection failed: {0}")]
    Snapshot(String),
    #[error("the peer closed the bridge's connection when a second one was opened")]
    Takeover,
    #[error("another node runs the bridge")]
    Moved,
    #[error("reconnecting for the messages that the peer sent while this broker was full")]
    Overflow,
    #[error("{side} stopped responding (keep_alive timeout)")]
    KeepAliveTimeout { side: &'static str },
    #[error("{side} sent an invalid MQTT packet: {why}")]
    Malformed { side: &'static str, why: String },
    #[error("internal error while handling a packet")]
    Panicked,
}

impl BridgeError {
    /// Whether the broker `by` may have closed the connection because of a packet that it received.
    pub(crate) fn may_be_caused_by_packet(&self, by: &str) -> bool {
        match self {
            Self::Closed { side, code, .. } if *side == by => match code {
                // A malformed, forbidden, oversized or unsupported packet.
                Some(0x81 | 0x82 | 0x87 | 0x8F | 0x90 | 0x95 | 0x99..=0x9B | 0x9E | 0xA2) => true,
                None | Some(0x80 | 0x83) => by == PEER,
                Some(_) => false,
            },
            _ => false,
        }
    }
}
