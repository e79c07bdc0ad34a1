//! TLS towards a peer. Its files are read with each connection, so that renewed ones count at once.

use std::sync::Arc;

use mainstem_net::tls::TlsError;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use crate::config::TlsConfig;
use crate::error::BridgeError;

/// Reads the files that the settings name.
///
/// # Errors
/// One of them cannot be read or used.
pub fn client_config(tls: &TlsConfig) -> Result<Arc<ClientConfig>, TlsError> {
    let identity = tls.cert_file.as_deref().zip(tls.key_file.as_deref());
    mainstem_net::tls::client_config(tls.ca_file.as_deref(), identity)
}

/// The name that the peer's certificate has to have.
pub(crate) fn server_name(tls: &TlsConfig, host: &str) -> Result<ServerName<'static>, BridgeError> {
    let name = tls.server_name.as_deref().unwrap_or(host);
    ServerName::try_from(name.to_owned()).map_err(|_| BridgeError::ServerName(name.to_owned()))
}
