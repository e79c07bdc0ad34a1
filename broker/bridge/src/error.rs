//! Why a bridge has no connection.

use std::io;
use std::path::PathBuf;

/// What ended a connection, or kept one from beginning.
#[derive(Debug, thiserror::Error)]
pub enum BridgeError {
    #[error("cannot read {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("no password found in {0}")]
    NoPassword(String),
    #[error("no PEM-encoded {what} found in {}", path.display())]
    Pem { what: &'static str, path: PathBuf },
    #[error("no system CA certificates found: set tls.ca_file")]
    NoAuthorities,
    #[error("{0} is not a valid TLS server name: set tls.server_name")]
    ServerName(String),
    #[error("TLS error: {0}")]
    Tls(#[from] rustls::Error),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0} timed out")]
    Late(&'static str),
    #[error("{side} refused the connection: {why}")]
    Refused { side: &'static str, why: String },
    #[error("{side} closed the connection: {why}")]
    Ended { side: &'static str, why: String },
    #[error("{side} refused the subscription to {filter}")]
    Filter { side: &'static str, filter: String },
    #[error("{side} stopped responding (keep_alive timeout)")]
    Silent { side: &'static str },
    #[error("{side} sent an invalid MQTT packet: {why}")]
    Malformed { side: &'static str, why: String },
    #[error("internal error while handling a packet")]
    Panicked,
}
