//! Server-side TLS: loads certificates and keys, verifies client certificates and describes the peer.

mod client_auth;
mod files;
mod flaw;
pub mod name;
mod outbound;
pub mod peer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
pub use rustls::{ClientConfig, ServerConfig};
use rustls::{ServerConnection, SupportedProtocolVersion};
use thiserror::Error;
use x509_parser::prelude::X509Certificate;

use crate::config::TlsConfig;
pub(crate) use client_auth::describe_error;
pub use files::Role;
pub use outbound::client_config;
pub use peer::{PeerCertificate, TlsInfo, peer_names};

/// Handshake timeout used when the setting is 0, as in nats-server.
pub const DEFAULT_TIMEOUT_MS: u64 = 2_000;

static TLS13_ONLY: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// Invalid TLS settings. Every variant names the file or the setting at fault.
#[derive(Debug, Error)]
pub enum TlsError {
    #[error("cannot read {role} '{}': {source}", path.display(), role = role.name())]
    Read {
        role: Role,
        path: PathBuf,
        source: io::Error,
    },
    #[error("no PEM-encoded {role} found in '{}'", path.display(), role = role.name())]
    Missing { role: Role, path: PathBuf },
    #[error("cannot use {role} '{}': {reason}", path.display(), role = role.name())]
    Unusable {
        role: Role,
        path: PathBuf,
        reason: String,
    },
    #[error(
        "the private key in '{path}' is encrypted, which is not supported; decrypt it: openssl pkey -in \
         {path} -out plain.pem", path = path.display()
    )]
    Encrypted { path: PathBuf },
    #[error("the certificate in '{}' does not match the private key in '{}'", cert.display(), key.display())]
    Mismatch { cert: PathBuf, key: PathBuf },
    #[error(
        "the certificates in '{}' are in the wrong order: the leaf certificate must come first, followed by \
         its issuers",
        cert.display()
    )]
    Order { cert: PathBuf },
    #[error("TLS version '{0}' is not supported; allowed: 1.2, 1.3")]
    Version(String),
    #[error("pinned certificate '{0}' is not the SHA-256 of a public key in lower-case hex (64 digits)")]
    Pin(String),
    #[error("no system CA certificates found: set ca_file")]
    NoAuthorities,
    #[error("{0}")]
    Rustls(#[from] rustls::Error),
}

impl TlsError {
    /// The name of the setting at fault, which is the same in all configuration formats.
    pub fn setting(&self) -> &'static str {
        match self {
            Self::Read { role, .. } | Self::Missing { role, .. } | Self::Unusable { role, .. } => {
                match role {
                    Role::Certificate => "cert_file",
                    Role::Key => "key_file",
                    Role::Authority => "ca_file",
                }
            }
            Self::Encrypted { .. } | Self::Mismatch { .. } => "key_file",
            Self::Order { .. } | Self::Rustls(_) => "cert_file",
            Self::Version(_) => "min_version",
            Self::Pin(_) => "pinned_certs",
            Self::NoAuthorities => "ca_file",
        }
    }
}

fn parse_certificate(der: &[u8]) -> Option<X509Certificate<'_>> {
    Some(x509_parser::parse_x509_certificate(der).ok()?.1)
}

/// Returns the earliest expiry of the certificates in a file, in seconds since the Unix epoch. `None` if it has no readable one.
pub fn certificate_expiry_s(path: &Path) -> Option<i64> {
    let chain = files::certificates(Role::Certificate, path).ok()?;
    let parsed = chain.iter().filter_map(|der| parse_certificate(der));
    parsed
        .map(|certificate| certificate.validity().not_after.timestamp())
        .min()
}

/// A listener's loaded and validated TLS configuration.
#[derive(Clone, Debug)]
pub struct ServerTls {
    pub config: Arc<ServerConfig>,
    pub settings: TlsConfig,
}

impl ServerTls {
    /// Reads the files that `settings` names.
    ///
    /// # Errors
    /// As [`server_config`].
    pub fn load(settings: &TlsConfig) -> Result<Self, TlsError> {
        Ok(Self {
            config: server_config(settings)?,
            settings: settings.clone(),
        })
    }

    pub fn timeout(&self) -> Duration {
        match self.settings.timeout_ms {
            0 => Duration::from_millis(DEFAULT_TIMEOUT_MS),
            timeout_ms => Duration::from_millis(timeout_ms),
        }
    }

    /// Whether the peer of a finished handshake is one of the pinned certificates; always true without pins.
    pub fn is_pinned(&self, connection: &ServerConnection) -> bool {
        let pins = &self.settings.pinned_certs;
        pins.is_empty()
            || PeerCertificate::from_connection(connection)
                .is_some_and(|peer| pins.contains(&peer.spki_sha256))
    }
}

/// Builds the rustls configuration from files.
///
/// Without `verify`, no client certificate is requested even if `ca_file` is set, as in nats-server. With `verify` but no
/// `ca_file`, clients are verified against the system's CA certificates.
///
/// # Errors
/// An unreadable or unusable file, a key that does not match the certificate, an unknown version, or a malformed pin.
pub fn server_config(settings: &TlsConfig) -> Result<Arc<ServerConfig>, TlsError> {
    check_pins(&settings.pinned_certs)?;
    let versions = protocol_versions(settings.min_version.as_deref())?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let certified = files::certified_key(&provider, &settings.cert_file, &settings.key_file)?;
    let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions)?;
    let verifier = client_verifier(&provider, settings)?;
    let verifies_clients = verifier.is_some();
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(OneCertificate(certified)));
    if verifies_clients {
        // Disable resumption: a resumed session presents no certificate, so its expiry would go unnoticed.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(Arc::new(config))
}

/// Answers every ClientHello with the same certificate.
#[derive(Debug)]
struct OneCertificate(Arc<CertifiedKey>);

impl ResolvesServerCert for OneCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }
}

fn protocol_versions(min: Option<&str>) -> Result<&'static [&'static SupportedProtocolVersion], TlsError> {
    match min {
        None | Some("1.2") => Ok(rustls::ALL_VERSIONS),
        Some("1.3") => Ok(TLS13_ONLY),
        Some(other) => Err(TlsError::Version(other.to_owned())),
    }
}

fn check_pins(pins: &[String]) -> Result<(), TlsError> {
    let is_digest =
        |pin: &str| pin.len() == 64 && pin.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    match pins.iter().find(|pin| !is_digest(pin)) {
        Some(bad) => Err(TlsError::Pin(bad.clone())),
        None => Ok(()),
    }
}

fn client_verifier(
    provider: &Arc<CryptoProvider>,
    settings: &TlsConfig,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, TlsError> {
    if !(settings.verify || settings.verify_and_map) {
        if let Some(path) = &settings.ca_file {
            files::load_authorities(path)?;
        }
        return Ok(None);
    }
    let roots = match &settings.ca_file {
        Some(path) => files::load_authorities(path)?,
        None => files::load_system_authorities()?,
    };
    client_auth::verifier(provider, roots).map(Some)
}

/// Returns the negotiated TLS version as nats-server shows it: "1.2" or "1.3".
pub(crate) fn version_name(connection: &ServerConnection) -> &'static str {
    match connection.protocol_version() {
        Some(rustls::ProtocolVersion::TLSv1_2) => "1.2",
        Some(rustls::ProtocolVersion::TLSv1_3) => "1.3",
        _ => "",
    }
}
