//! Diagnoses certificates that other servers accept but rustls rejects.

use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::X509Version;
use x509_parser::public_key::PublicKey;

use super::parse_certificate;

/// Minimum RSA key size.
const MIN_RSA_BITS: usize = 2048;

/// A reason why rustls rejects a certificate that other servers may accept. Each message includes the openssl command that fixes
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    #[error(
        "X.509 version 1 certificates are not supported; reissue it with an extension: openssl x509 -req \
         -extfile <(echo basicConstraints=CA:FALSE) ..."
    )]
    Version1,
    #[error(
        "a CA certificate (CA:TRUE) cannot be used as a client certificate; reissue it: openssl req -x509 \
         -addext basicConstraints=critical,CA:FALSE ..."
    )]
    Authority,
    #[error(
        "RSA keys need at least {MIN_RSA_BITS} bits, but this one has {bits}; generate a new key: openssl \
         genrsa -out key.pem {MIN_RSA_BITS}"
    )]
    SmallRsaKey { bits: usize },
    #[error(
        "the certificate or its chain uses an unsupported signature algorithm, such as SHA-1; reissue it: \
         openssl x509 -req -sha256 ..."
    )]
    Signature,
}

impl Flaw {
    /// Finds the defect of a client certificate, if any.
    pub(super) fn of_certificate(der: &[u8]) -> Option<Self> {
        let certificate = parse_certificate(der)?;
        if certificate.version() != X509Version::V3 {
            return Some(Self::Version1);
        }
        if certificate.is_ca() {
            return Some(Self::Authority);
        }
        Self::of_key(der)
    }

    /// Finds the defect of a certificate's public key, if any.
    pub(super) fn of_key(der: &[u8]) -> Option<Self> {
        let certificate = parse_certificate(der)?;
        let PublicKey::RSA(key) = certificate.public_key().parsed().ok()? else {
            return None;
        };
        let bits = BigUint::from_bytes_be(key.modulus).bits() as usize;
        (bits < MIN_RSA_BITS).then_some(Self::SmallRsaKey { bits })
    }
}
