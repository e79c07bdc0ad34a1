//! TLS towards a peer. The files are read on each connection attempt, so that renewed certificates take effect immediately.

use std::sync::Arc;

use mainstem_net::tls::TlsError;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use crate::config::TlsConfig;
use crate::error::BridgeError;

/// Builds the client configuration from the configured files.
///
/// # Errors
/// A file is unreadable or invalid.
pub fn client_config(tls: &TlsConfig) -> Result<Arc<ClientConfig>, TlsError> {
    let identity = tls.cert_file.as_deref().zip(tls.key_file.as_deref());
    mainstem_net::tls::client_config(tls.ca_file.as_deref(), identity)
}

/// Returns the name expected in the peer's certificate.
pub(crate) fn server_name(tls: &TlsConfig, host: &str) -> Result<ServerName<'static>, BridgeError> {
    let name = tls.server_name.as_deref().unwrap_or(host);
    ServerName::try_from(name.to_owned()).map_err(|_| BridgeError::ServerName(name.to_owned()))
}
