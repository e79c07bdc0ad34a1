//! SCRAM (RFC 5802, RFC 7677): stored verifiers and the authentication exchange. It does no I/O, and is independent of the
//! carrying protocol.

mod exchange;

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::Hmac;
use hmac::digest::{Digest as _, Key, KeyInit, Mac};
use pbkdf2::pbkdf2_hmac;
use sha2::{Sha256, Sha512};
use subtle::ConstantTimeEq as _;

pub use exchange::{ClientFirst, Exchange};

/// Iterations for plaintext passwords and new verifiers: the minimum that RFC 7677 allows.
pub const MIN_ITERATIONS: u32 = 4_096;
/// Maximum iterations of a stored verifier. More would occupy a thread for seconds.
pub const MAX_ITERATIONS: u32 = 10_000_000;

const MAX_SALT_BYTES: usize = 1_024;

/// A SCRAM mechanism, by its hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Sha256,
    Sha512,
}

/// The stored form of a password. It can verify a proof, but is not enough to log in.
///
/// The text form is PostgreSQL's: `SCRAM-SHA-256$4096:salt$StoredKey:ServerKey`, with the salt and keys in base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verifier {
    pub mechanism: Mechanism,
    pub iterations: u32,
    pub salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

/// The text is not a valid [`Verifier`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not of the form SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey")]
pub struct InvalidVerifier;

impl Mechanism {
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Returns the mechanism's SASL name, which also prefixes stored verifiers.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }

    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(bytes).to_vec(),
            Self::Sha512 => Sha512::digest(bytes).to_vec(),
        }
    }

    /// `key` must be no longer than the hash function's block, as its digests are.
    fn hmac(self, key: &[u8], bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => keyed_hash::<Hmac<Sha256>>(key, bytes),
            Self::Sha512 => keyed_hash::<Hmac<Sha512>>(key, bytes),
        }
    }

    /// Computes `Hi` of RFC 5802, which is the slow step.
    fn stretch(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        // A password that SASLprep rejects is used unchanged, as in PostgreSQL.
        let prepared = stringprep::saslprep(password).unwrap_or(password.into());
        let mut out = self.hash(b"");
        match self {
            Self::Sha256 => pbkdf2_hmac::<Sha256>(prepared.as_bytes(), salt, iterations, &mut out),
            Self::Sha512 => pbkdf2_hmac::<Sha512>(prepared.as_bytes(), salt, iterations, &mut out),
        }
        out
    }
}

/// HMAC with a key that is no longer than a block of its hash function.
pub(super) fn keyed_hash<M: Mac + KeyInit>(key: &[u8], bytes: &[u8]) -> Vec<u8> {
    let mut block = Key::<M>::default();
    block[..key.len()].copy_from_slice(key);
    let mac = <M as KeyInit>::new(&block);
    mac.chain_update(bytes).finalize().into_bytes().to_vec()
}

impl Verifier {
    /// Derives the verifier of a password. Takes about a millisecond with [`MIN_ITERATIONS`].
    pub fn derive(mechanism: Mechanism, password: &str, salt: Vec<u8>, iterations: u32) -> Self {
        let salted = mechanism.stretch(password, &salt, iterations);
        Self::from_salted(mechanism, &salted, salt, iterations)
    }

    /// Builds the verifier from a password that the client has already salted, as Kafka's tools send it. `None` if a length or
    /// the iteration count is invalid.
    pub fn from_salted_password(
        mechanism: Mechanism,
        salted: &[u8],
        salt: Vec<u8>,
        iterations: u32,
    ) -> Option<Self> {
        let is_valid = salted.len() == mechanism.hash(b"").len()
            && (1..=MAX_SALT_BYTES).contains(&salt.len())
            && (1..=MAX_ITERATIONS).contains(&iterations);
        is_valid.then(|| Self::from_salted(mechanism, salted, salt, iterations))
    }

    /// A verifier that no password matches.
    pub(super) fn decoy(mechanism: Mechanism, salt: Vec<u8>) -> Self {
        Self::from_salted(mechanism, &rand::random::<[u8; 32]>(), salt, MIN_ITERATIONS)
    }

    fn from_salted(mechanism: Mechanism, salted: &[u8], salt: Vec<u8>, iterations: u32) -> Self {
        let client_key = mechanism.hmac(salted, b"Client Key");
        Self {
            stored_key: mechanism.hash(&client_key),
            server_key: mechanism.hmac(salted, b"Server Key"),
            mechanism,
            iterations,
            salt,
        }
    }

    /// Whether this verifier was derived from `password`. As slow as [`Verifier::derive`].
    pub fn matches_password(&self, password: &str) -> bool {
        let derived = Self::derive(self.mechanism, password, self.salt.clone(), self.iterations);
        derived.stored_key.ct_eq(&self.stored_key).into()
    }
}

impl fmt::Display for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}${}:{}${}:{}",
            self.mechanism.name(),
            self.iterations,
            STANDARD.encode(&self.salt),
            STANDARD.encode(&self.stored_key),
            STANDARD.encode(&self.server_key)
        )
    }
}

impl FromStr for Verifier {
    type Err = InvalidVerifier;

    fn from_str(text: &str) -> Result<Self, InvalidVerifier> {
        let read = || {
            let (mechanism, rest) = text.split_once('$')?;
            let (cost, keys) = rest.split_once('$')?;
            let (iterations, salt) = cost.split_once(':')?;
            let (stored_key, server_key) = keys.split_once(':')?;
            let bytes = |text: &str| STANDARD.decode(text).ok();
            Some(Self {
                mechanism: Mechanism::from_name(mechanism)?,
                iterations: iterations.parse().ok()?,
                salt: bytes(salt)?,
                stored_key: bytes(stored_key)?,
                server_key: bytes(server_key)?,
            })
        };
        let is_valid = |verifier: &Self| {
            let key_len = verifier.mechanism.hash(b"").len();
            (1..=MAX_ITERATIONS).contains(&verifier.iterations)
                && (1..=MAX_SALT_BYTES).contains(&verifier.salt.len())
                && verifier.stored_key.len() == key_len
                && verifier.server_key.len() == key_len
        };
        read().filter(is_valid).ok_or(InvalidVerifier)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// The verifier of `pencil` with the salt of RFC 7677's example, computed with Python's hashlib.
    const PENCIL: &str = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$\
                          WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";

    #[test]
    fn verifier_matches_only_its_password() {
        let verifier: Verifier = PENCIL.parse().unwrap();
        assert!(verifier.matches_password("pencil"));
        assert!(!verifier.matches_password("Pencil") && !verifier.matches_password(""));
        assert_eq!(verifier.to_string(), PENCIL);
        let salt = verifier.salt.clone();
        assert_eq!(
            Verifier::derive(Mechanism::Sha256, "pencil", salt, 4_096),
            verifier
        );
    }

    #[test]
    fn passwords_are_normalized_with_saslprep() {
        // RFC 4013: a soft hyphen maps to nothing, and the Roman numeral nine to the letters I and X.
        let verifier = Verifier::derive(Mechanism::Sha512, "I\u{ad}X", b"salt".to_vec(), 1);
        assert!(verifier.matches_password("IX") && verifier.matches_password("\u{2168}"));
        // SASLprep prohibits the bell character, so this password is used unchanged.
        let verifier = Verifier::derive(Mechanism::Sha512, "\u{7}", b"salt".to_vec(), 1);
        assert!(verifier.matches_password("\u{7}") && !verifier.matches_password(""));
    }

    #[test]
    fn malformed_verifiers_are_rejected() {
        let huge = PENCIL.replace("4096", "10000001");
        let other_hash = PENCIL.replace("256", "512");
        let no_salt = PENCIL.replace("W22ZaJ0SNY7soEsUEjb6gQ==", "");
        for text in [
            "",
            "pencil",
            "SCRAM-SHA-256$",
            "SCRAM-SHA-1$1:YQ==$YQ==:YQ==",
            &PENCIL[..PENCIL.len() - 1],
            &PENCIL.replace("4096", "0"),
            &huge,
            &other_hash,
            &no_salt,
        ] {
            assert_eq!(text.parse::<Verifier>(), Err(InvalidVerifier), "{text}");
        }
    }
}
