//! TLS to another server, including devices whose certificates WebPKI cannot verify.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::prelude::{ParsedExtension, X509Certificate, X509Version};

use super::{Role, TlsError, files, parse_certificate};

/// Intermediate certificates that are considered for a version 1 certificate.
const MAX_INTERMEDIATES: usize = 6;

/// Builds a TLS client configuration from certificate files. Without `ca_file`, servers get only WebPKI verification against the
/// system's CA certificates.
///
/// # Errors
/// A file cannot be read or used.
pub fn client_config(
    ca_file: Option<&Path>,
    cert_and_key: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
    let builder = match ca_file {
        None => builder.with_root_certificates(files::load_system_authorities()?),
        Some(path) => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(CaFileVerifier {
                roots: files::load_authorities(path)?,
                trusted: files::certificates(Role::Authority, path)?,
                algorithms: provider.signature_verification_algorithms,
            })),
    };
    Ok(Arc::new(match cert_and_key {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => {
            let certified = files::certified_key(&provider, cert, key)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
        }
    }))
}

#[derive(Debug)]
struct CaFileVerifier {
    roots: RootCertStore,
    /// The contents of `ca_file`. A server that presents one of them is pinned, whatever its name.
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CaFileVerifier {
    /// Verifies that a certificate without subject alternative names chains to a CA in `ca_file`.
    fn verify_chain(
        &self,
        leaf: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let trusted: Vec<_> = self
            .trusted
            .iter()
            .filter_map(|der| parse_certificate(der))
            .collect();
        let sent: Vec<_> = intermediates
            .iter()
            .take(MAX_INTERMEDIATES)
            .filter_map(|der| parse_certificate(der))
            .collect();
        let mut current = leaf;
        for depth in 0..=sent.len() {
            let has_issued = |issuer: &X509Certificate<'_>| {
                issuer.subject().as_raw() == current.issuer().as_raw()
                    && check_validity(issuer, now).is_ok()
                    && may_issue(issuer, depth)
                    && self.is_signed_by(current, issuer)
            };
            if trusted
                .iter()
                .any(|root| (root.is_ca() || root.version() == X509Version::V1) && has_issued(root))
            {
                return Ok(());
            }
            match sent.iter().find(|issuer| issuer.is_ca() && has_issued(issuer)) {
                Some(issuer) => current = issuer,
                None => break,
            }
        }
        Err(CertificateError::UnknownIssuer.into())
    }

    fn is_signed_by(&self, certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
        let signed = certificate.tbs_certificate.as_ref();
        let signature = &certificate.signature_value.data;
        self.algorithms.all.iter().any(|algorithm| {
            der_field(certificate.as_raw(), 1) == Some(algorithm.signature_alg_id().as_ref())
                && is_valid_signature(*algorithm, issuer, signed, signature)
        })
    }
}

impl ServerCertVerifier for CaFileVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = parse_certificate(end_entity).ok_or(CertificateError::BadEncoding)?;
        check_validity(&leaf, now)?;
        if self.trusted.iter().any(|pinned| pinned[..] == end_entity[..]) {
            return Ok(ServerCertVerified::assertion());
        }
        if leaf.version() != X509Version::V1 || !leaf.extensions().is_empty() {
            let parsed = ParsedCertificate::try_from(end_entity)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
            if !matches!(leaf.subject_alternative_name(), Ok(None)) {
                return verify_server_name(&parsed, server_name).map(|()| ServerCertVerified::assertion());
            }
        }
        self.verify_chain(&leaf, intermediates, now)?;
        let common_name = leaf
            .subject()
            .iter_common_name()
            .last()
            .and_then(|name| name.as_str().ok());
        if common_name.is_some_and(|name| matches_name(name, server_name)) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::NotValidForNameContext {
                expected: server_name.to_owned(),
                presented: common_name.iter().map(|name| format!("{name:?}")).collect(),
            }
            .into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let signer = parse_certificate(certificate).ok_or(CertificateError::BadEncoding)?;
        let of_scheme = self
            .algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| algorithms.iter());
        if algorithms.any(|algorithm| is_valid_signature(*algorithm, &signer, message, signed.signature())) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let signer = parse_certificate(certificate).ok_or(CertificateError::BadEncoding)?;
        verify_tls13_signature_with_raw_key(
            message,
            &signer.public_key().raw.into(),
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn check_validity(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let validity = certificate.validity();
    match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
        now if now < validity.not_before.timestamp() => Err(CertificateError::NotValidYet),
        now if now > validity.not_after.timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

/// Whether a CA with `depth` intermediates below it may issue a certificate that identifies a server by its common name.
fn may_issue(authority: &X509Certificate<'_>, depth: usize) -> bool {
    authority
        .extensions()
        .iter()
        .all(|extension| match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(basic) => {
                basic.path_len_constraint.is_none_or(|max| depth <= max as usize)
            }
            ParsedExtension::KeyUsage(usage) => usage.key_cert_sign(),
            ParsedExtension::ExtendedKeyUsage(usage) => usage.server_auth || usage.any,
            // Name constraints are not checked against a common name, so a CA that has them is rejected.
            ParsedExtension::NameConstraints(_) | ParsedExtension::ParseError { .. } => false,
            _ => !extension.critical,
        })
}

fn is_valid_signature(
    algorithm: &dyn SignatureVerificationAlgorithm,
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = signer.public_key();
    der_field(key.raw, 0) == Some(algorithm.public_key_alg_id().as_ref())
        && algorithm
            .verify_signature(&key.subject_public_key.data, message, signature)
            .is_ok()
}

/// Returns the encoded content of field `index` of a DER sequence. rustls identifies algorithms by these bytes.
fn der_field(sequence: &[u8], index: usize) -> Option<&[u8]> {
    let mut rest = Any::from_der(sequence).ok()?.1.data;
    for _ in 0..index {
        rest = Any::from_der(rest).ok()?.0;
    }
    Some(Any::from_der(rest).ok()?.1.data)
}

fn matches_name(common_name: &str, server: &ServerName<'_>) -> bool {
    let host = server.to_str();
    match (common_name.strip_prefix("*."), server) {
        (Some(domain), ServerName::DnsName(_)) => {
            domain.contains('.')
                && host
                    .split_once('.')
                    .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain))
        }
        _ => common_name.eq_ignore_ascii_case(&host),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_one_label_of_a_host_name() {
        for (name, host, expected) in [
            ("Hub", "hub", true),
            ("127.0.0.1", "127.0.0.1", true),
            ("*.plant.example", "a.plant.example", true),
            ("*.plant.example", "a.b.plant.example", false),
            ("*.example", "plant.example", false),
            ("*.0.0.1", "127.0.0.1", false),
        ] {
            assert_eq!(
                matches_name(name, &host.try_into().unwrap()),
                expected,
                "{name} {host}"
            );
        }
    }
}
