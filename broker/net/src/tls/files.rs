//! Loads certificates, private keys and CA certificates from PEM files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};

use super::flaw::Flaw;
use super::{TlsError, parse_certificate};

/// The expected contents of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Certificate,
    Key,
    Authority,
}

impl Role {
    /// Name for error messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Key => "private key",
            Self::Authority => "certificate authority",
        }
    }
}

/// Loads a certificate chain and its private key.
pub(super) fn certified_key(
    provider: &CryptoProvider,
    cert: &Path,
    key: &Path,
) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = certificates(Role::Certificate, cert)?;
    if chain
        .iter()
        .any(|certificate| parse_certificate(certificate).is_none())
    {
        return Err(unusable(Role::Certificate, cert, "malformed certificate".into()));
    }
    let der = private_key(key)?;
    let signer = provider.key_provider.load_private_key(der).map_err(|error| {
        let reason = match Flaw::of_key(&chain[0]) {
            Some(flaw) => flaw.to_string(),
            None => error.to_string(),
        };
        unusable(Role::Key, key, reason)
    })?;
    let cert = cert.to_owned();
    let key = key.to_owned();
    match chain
        .iter()
        .position(|certificate| matches_key(certificate, &*signer))
    {
        Some(0) => Ok(Arc::new(CertifiedKey::new(chain, signer))),
        Some(_) => Err(TlsError::Order { cert }),
        None => Err(TlsError::Mismatch { cert, key }),
    }
}

/// Whether the certificate contains the signer's public key. Also handles X.509 version 1, which rustls cannot parse.
fn matches_key(certificate: &CertificateDer<'_>, signer: &dyn SigningKey) -> bool {
    let Some(public_key) = signer.public_key() else {
        return true;
    };
    parse_certificate(certificate)
        .is_some_and(|certificate| certificate.public_key().raw == public_key.as_ref())
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let pem = read(Role::Key, path)?;
    let has = |text: &[u8]| pem.windows(text.len()).any(|part| part == text);
    PrivateKeyDer::from_pem_slice(&pem).map_err(|_| {
        // openssl has two formats for encrypted keys.
        if has(b"BEGIN ENCRYPTED PRIVATE KEY") || has(b"Proc-Type: 4,ENCRYPTED") {
            return TlsError::Encrypted {
                path: path.to_owned(),
            };
        }
        missing(Role::Key, path)
    })
}

pub(super) fn certificates(role: Role, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = read(role, path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    match found {
        Ok(found) if found.is_empty() => Err(missing(role, path)),
        Ok(found) => Ok(found),
        Err(error) => Err(unusable(role, path, error.to_string())),
    }
}

/// Loads CA certificates. Unparsable ones are skipped, as in Go; a file without a usable one is an error.
pub(super) fn load_authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(certificates(Role::Authority, path)?);
    match added {
        0 => Err(missing(Role::Authority, path)),
        _ => Ok(roots),
    }
}

pub(super) fn load_system_authorities() -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if added == 0 {
        Err(TlsError::NoAuthorities)
    } else {
        Ok(roots)
    }
}

fn read(role: Role, path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path)
        .map(|pem| pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem).to_vec())
        .map_err(|source: io::Error| TlsError::Read {
            role,
            path: path.to_owned(),
            source,
        })
}

fn missing(role: Role, path: &Path) -> TlsError {
    TlsError::Missing {
        role,
        path: path.to_owned(),
    }
}

fn unusable(role: Role, path: &Path, reason: String) -> TlsError {
    let path: PathBuf = path.to_owned();
    TlsError::Unusable { role, path, reason }
}
