//! An issuer's public keys (RFC 7517), and the verification of signatures (RFC 7515, RFC 7518).

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;

use super::error::KeySetError;

/// Maximum keys per issuer. It bounds the work for a token without a key ID, which is checked against every key.
pub(super) const MAX_KEYS: usize = 64;

/// The signing keys of one issuer.
#[derive(Default)]
pub(super) struct KeySet(Vec<Key>);

struct Key {
    id: Option<String>,
    /// A digest of the public key. Unlike the ID, it is always present, and a provider cannot reuse it for another key.
    fingerprint: u64,
    /// The only algorithm that the key may be used with, if it names one.
    algorithm: Option<String>,
    material: Material,
}

enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An elliptic curve key, with the accepted names of the one algorithm that its curve allows.
    Curve(&'static [&'static str], UnparsedPublicKey<Vec<u8>>),
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: String,
    n: String,
    e: String,
    x: String,
    y: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Mismatch {
    UnknownKey,
    Algorithm,
    Signature,
}

impl KeySet {
    /// Parses a JSON Web Key Set. Skips keys that are not for signatures, or of an unsupported type.
    ///
    /// # Errors
    /// The document is malformed, or has no usable key.
    pub(super) fn parse(json: &[u8]) -> Result<Self, KeySetError> {
        #[derive(Deserialize)]
        struct Document {
            keys: Vec<serde_json::Value>,
        }
        let document: Document = mainstem_text::json::from_slice(json).map_err(KeySetError::Malformed)?;
        let keys = document
            .keys
            .into_iter()
            .filter_map(|key| Key::new(serde_json::from_value(key).ok()?));
        let keys: Vec<_> = keys.collect();
        match keys.len() {
            0 => Err(KeySetError::NoKeys),
            1..=MAX_KEYS => Ok(Self(keys)),
            _ => Err(KeySetError::TooManyKeys),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, fingerprint: u64) -> bool {
        self.0.iter().any(|key| key.fingerprint == fingerprint)
    }

    pub(super) fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().all(|key| other.contains(key.fingerprint))
    }

    /// Returns the fingerprint of the key that made the signature.
    pub(super) fn verify(
        &self,
        key_id: Option<&str>,
        algorithm: &str,
        message: &[u8],
        signature: &[u8],
    ) -> Result<u64, Mismatch> {
        let mut mismatch = Mismatch::UnknownKey;
        for key in self
            .0
            .iter()
            .filter(|key| key_id.is_none() || key.id.is_none() || key.id.as_deref() == key_id)
        {
            match key.verify(algorithm, message, signature) {
                Some(true) => return Ok(key.fingerprint),
                Some(false) => mismatch = Mismatch::Signature,
                None if mismatch == Mismatch::UnknownKey => mismatch = Mismatch::Algorithm,
                None => {}
            }
        }
        Err(mismatch)
    }
}

impl Key {
    fn new(jwk: Jwk) -> Option<Self> {
        let is_for_signatures = jwk.usage.as_deref().is_none_or(|usage| usage == "sig")
            && jwk
                .key_ops
                .as_ref()
                .is_none_or(|uses| uses.iter().any(|usage| usage == "verify"));
        let decode = |text: &str| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok();
        // Some providers pad a modulus with a zero byte.
        let integer = |text: &str| Some(decode(text)?.into_iter().skip_while(|byte| *byte == 0).collect());
        let curve = |names, algorithm: &'static dyn VerificationAlgorithm, bytes| {
            Material::Curve(names, UnparsedPublicKey::new(algorithm, bytes))
        };
        let point = || Some([vec![4], decode(&jwk.x)?, decode(&jwk.y)?].concat());
        let material = match (&*jwk.kty, &*jwk.crv) {
            ("RSA", _) => Material::Rsa(RsaPublicKeyComponents {
                n: integer(&jwk.n)?,
                e: integer(&jwk.e)?,
            }),
            ("EC", "P-256") => curve(&["ES256"], &signature::ECDSA_P256_SHA256_FIXED, point()?),
            ("EC", "P-384") => curve(&["ES384"], &signature::ECDSA_P384_SHA384_FIXED, point()?),
            ("EC", "P-521") => curve(&["ES512"], &signature::ECDSA_P521_SHA512_FIXED, point()?),
            ("OKP", "Ed25519") => curve(&["EdDSA", "Ed25519"], &signature::ED25519, decode(&jwk.x)?),
            _ => return None,
        };
        let hash = match &material {
            Material::Rsa(key) => digest(&SHA256, &key.n),
            Material::Curve(..) => digest(&SHA256, &decode(&jwk.x)?),
        };
        is_for_signatures.then_some(Self {
            id: jwk.kid,
            fingerprint: u64::from_be_bytes(*hash.as_ref().first_chunk()?),
            algorithm: jwk.alg,
            material,
        })
    }

    /// Whether the signature is valid, or `None` if this key cannot be used with `algorithm`.
    fn verify(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> Option<bool> {
        if self.algorithm.as_deref().is_some_and(|own| own != algorithm) {
            return None;
        }
        match &self.material {
            Material::Rsa(key) => Some(key.verify(rsa_parameters(algorithm)?, message, signature).is_ok()),
            Material::Curve(names, key) => names
                .contains(&algorithm)
                .then(|| key.verify(message, signature).is_ok()),
        }
    }
}

fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}
