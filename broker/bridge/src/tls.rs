//! TLS towards a peer. Its files are read with each connection, so that renewed ones count at once.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};

use crate::config::TlsConfig;
use crate::error::BridgeError;

/// Reads the files that the settings name.
///
/// # Errors
/// One of them can not be read or used.
pub fn client_config(tls: &TlsConfig) -> Result<Arc<ClientConfig>, BridgeError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(authorities(tls.ca_file.as_deref())?);
    let (Some(cert_file), Some(key_file)) = (&tls.cert_file, &tls.key_file) else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let chain = certificates(cert_file)?;
    let key = PrivateKeyDer::from_pem_slice(&read(key_file)?).map_err(|_| BridgeError::Pem {
        what: "private key",
        path: key_file.clone(),
    })?;
    Ok(Arc::new(builder.with_client_auth_cert(chain, key)?))
}

/// The name that the peer's certificate has to have.
pub(crate) fn server_name(tls: &TlsConfig, host: &str) -> Result<ServerName<'static>, BridgeError> {
    let name = tls.server_name.as_deref().unwrap_or(host);
    ServerName::try_from(name.to_owned()).map_err(|_| BridgeError::ServerName(name.to_owned()))
}

fn authorities(file: Option<&Path>) -> Result<RootCertStore, BridgeError> {
    let mut roots = RootCertStore::empty();
    let found = match file {
        Some(file) => certificates(file)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    match (roots.add_parsable_certificates(found), file) {
        ((0, _), None) => Err(BridgeError::NoAuthorities),
        ((0, _), Some(file)) => Err(no_certificate(file)),
        _ => Ok(roots),
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, BridgeError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(no_certificate(path)),
    }
}

fn no_certificate(path: &Path) -> BridgeError {
    BridgeError::Pem {
        what: "certificate",
        path: path.to_owned(),
    }
}

fn read(path: &Path) -> Result<Vec<u8>, BridgeError> {
    std::fs::read(path)
        .map(|pem| pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem).to_vec())
        .map_err(|source| BridgeError::File {
            path: path.to_owned(),
            source,
        })
}
