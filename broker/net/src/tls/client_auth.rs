//! Verification of client certificates.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

use super::TlsError;
use super::flaw::Flaw;

/// Wraps the rustls verifier and adds remedies to its errors.
#[derive(Debug)]
struct ExplainingVerifier(Arc<dyn ClientCertVerifier>);

/// Returns a verifier that accepts certificates chaining to one of `roots`.
pub(super) fn verifier(
    provider: &Arc<CryptoProvider>,
    roots: RootCertStore,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
    let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
    Ok(Arc::new(ExplainingVerifier(verifier)))
}

/// Replaces a generic verification error with the certificate's specific defect, if one is found.
fn explain_error(certificate: &CertificateDer<'_>, error: Error) -> Error {
    let flaw = match &error {
        Error::InvalidCertificate(CertificateError::Other(_) | CertificateError::BadSignature) => {
            Flaw::of_certificate(certificate)
        }
        Error::InvalidCertificate(CertificateError::UnsupportedSignatureAlgorithmContext { .. }) => {
            Some(Flaw::Signature)
        }
        _ => None,
    };
    flaw.map_or(error, |flaw| {
        CertificateError::Other(OtherError(Arc::new(flaw))).into()
    })
}

/// Describes a handshake error in one line.
pub(crate) fn describe_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) => {
            format!("invalid peer certificate: {cause}")
        }
        error => error.to_string(),
    }
}

impl ClientCertVerifier for ExplainingVerifier {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.0.verify_client_cert(end_entity, intermediates, now);
        verified.map_err(|error| explain_error(end_entity, error))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = self.0.verify_tls12_signature(message, certificate, signature);
        verified.map_err(|error| explain_error(certificate, error))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = self.0.verify_tls13_signature(message, certificate, signature);
        verified.map_err(|error| explain_error(certificate, error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    // Sample certificates generated with `openssl x509 -req`, with and without extensions.
    const AUTHORITY: &str = include_str!("samples/authority.pem");
    const VERSION_1: &str = include_str!("samples/version-1.pem");
    const RSA_1024: &str = include_str!("samples/rsa-1024.pem");
    // Made by `openssl req -x509 -sha1`.
    const SHA_1: &str = include_str!("samples/sha-1.pem");
    /// A time at which all sample certificates are valid.
    const VALID_AT: Duration = Duration::from_secs(2_000_000_000);

    fn der(pem: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
    }

    fn refusal(authority: CertificateDer<'static>, client: &CertificateDer<'_>) -> String {
        let mut roots = RootCertStore::empty();
        roots.add(authority).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = verifier(&provider, roots).unwrap();
        let verified = verifier.verify_client_cert(client, &[], UnixTime::since_unix_epoch(VALID_AT));
        describe_error(&verified.unwrap_err())
    }

    #[test]
    fn verification_errors_include_a_remedy() {
        let version_1 = refusal(der(AUTHORITY), &der(VERSION_1));
        assert!(
            version_1.contains("version 1") && version_1.contains("-extfile"),
            "{version_1}"
        );

        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let self_signed_ca = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let authority = refusal(self_signed_ca.der().clone(), self_signed_ca.der());
        assert!(
            authority.contains("CA:TRUE") && authority.contains("-addext"),
            "{authority}"
        );

        let sha_1 = refusal(der(SHA_1), &der(SHA_1));
        assert!(sha_1.contains("SHA-1") && sha_1.contains("-sha256"), "{sha_1}");

        // This certificate's chain is valid; only its handshake signature is rejected.
        let small = explain_error(&der(RSA_1024), CertificateError::BadSignature.into());
        assert!(describe_error(&small).contains("this one has 1024"), "{small}");
    }

    #[test]
    fn other_verification_errors_are_unchanged() {
        let untrusted = CertificateParams::new(Vec::new()).unwrap();
        let untrusted = untrusted.self_signed(&KeyPair::generate().unwrap()).unwrap();
        assert_eq!(
            refusal(der(AUTHORITY), untrusted.der()),
            "invalid peer certificate: UnknownIssuer"
        );
    }
}
