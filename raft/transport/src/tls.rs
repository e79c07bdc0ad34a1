//! Mutual TLS between nodes, with certificates signed by the cluster's CA.

use std::fmt;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::{Stream, StreamExt};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use crate::network::Wire;

/// Timeout of an incoming TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum concurrent handshakes. Further connections wait.
const MAX_HANDSHAKES: usize = 64;

/// A node's TLS configuration. Clones share it, so [renewing](Tls::renew) one updates all.
#[derive(Clone)]
pub struct Tls(Arc<ArcSwap<TlsMaterial>>);

struct TlsMaterial {
    /// The client certificate and key, for outgoing connections.
    identity: Identity,
    authority: Certificate,
    /// Terminates TLS on incoming connections.
    acceptor: TlsAcceptor,
}

impl Tls {
    /// All arguments are PEM. `certificate` must be valid for both client and server authentication, and for the host at which
    /// peers reach this node.
    ///
    /// # Errors
    /// An argument is unusable, or the key does not match the certificate.
    pub fn new(certificate: &[u8], key: &[u8], authority: &[u8]) -> Result<Tls, TlsError> {
        let material = TlsMaterial {
            identity: Identity::from_pem(certificate, key),
            authority: Certificate::from_pem(authority),
            acceptor: Arc::new(server_config(certificate, key, authority)?).into(),
        };
        material.configure_endpoint(Endpoint::from_static("https://localhost"), "localhost")?;
        Ok(Tls(Arc::new(ArcSwap::from_pointee(material))))
    }

    /// Uses the certificates of `other` for new connections. Existing connections are unaffected.
    pub fn renew(&self, other: &Tls) {
        self.0.store(other.0.load_full());
    }

    /// Performs the TLS handshake on each connection, and drops those that fail it or time out.
    pub(crate) fn accept<W: Wire>(
        &self,
        connections: impl Stream<Item = io::Result<W>>,
    ) -> impl Stream<Item = io::Result<TlsStream<W>>> {
        let tls = self.clone();
        connections
            .map(move |connection| {
                let acceptor = tls.0.load().acceptor.clone();
                async move { Ok(handshake(acceptor, connection?).await) }
            })
            .buffer_unordered(MAX_HANDSHAKES)
            .filter_map(|result| ready(result.transpose()))
    }

    /// Configures `endpoint` for TLS, requiring a peer certificate that is valid for `host`.
    pub(crate) fn configure_endpoint(
        &self,
        endpoint: Endpoint,
        host: &str,
    ) -> Result<Endpoint, tonic::transport::Error> {
        self.0.load().configure_endpoint(endpoint, host)
    }
}

impl TlsMaterial {
    fn configure_endpoint(
        &self,
        endpoint: Endpoint,
        host: &str,
    ) -> Result<Endpoint, tonic::transport::Error> {
        endpoint.tls_config(
            ClientTlsConfig::new()
                .identity(self.identity.clone())
                .ca_certificate(self.authority.clone())
                .domain_name(host),
        )
    }
}

async fn handshake<W: Wire>(acceptor: TlsAcceptor, wire: W) -> Option<TlsStream<W>> {
    match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(wire)).await {
        Ok(Ok(stream)) => return Some(stream),
        Ok(Err(error)) => tracing::debug!("cluster TLS handshake failed: {error}"),
        Err(_) => tracing::debug!("cluster TLS handshake timed out"),
    }
    None
}

fn server_config(certificate: &[u8], key: &[u8], authority: &[u8]) -> Result<ServerConfig, TlsError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authority).flatten());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<Vec<_>, _>>();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier.build().map_err(TlsError::from_error)?)
        .with_single_cert(
            chain.map_err(TlsError::from_error)?,
            PrivateKeyDer::from_pem_slice(key).map_err(TlsError::from_error)?,
        )?;
    config.alpn_protocols.push(b"h2".to_vec());
    // Disable session resumption: it skips the certificate check, so an expired certificate would go unnoticed.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

impl fmt::Debug for Tls {
    /// Omits the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}

/// The certificate, key or CA is unusable.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

impl TlsError {
    fn from_error(error: impl std::error::Error) -> TlsError {
        let source = error.source();
        TlsError(source.map_or_else(|| error.to_string(), ToString::to_string))
    }
}

impl From<rustls::Error> for TlsError {
    fn from(error: rustls::Error) -> TlsError {
        TlsError::from_error(error)
    }
}

impl From<tonic::transport::Error> for TlsError {
    fn from(error: tonic::transport::Error) -> TlsError {
        TlsError::from_error(error)
    }
}
