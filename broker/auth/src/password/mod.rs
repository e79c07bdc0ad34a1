//! Stored passwords and tokens, and the verification of presented ones.

mod imported;

use std::sync::{Arc, LazyLock, OnceLock};

use data_encoding::HEXLOWER;
use hmac::Hmac;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use self::imported::ImportedHash;
use super::scram::{InvalidVerifier, MAX_ITERATIONS, Verifier, keyed_hash};

/// bcrypt ignores input beyond this length.
const BCRYPT_MAX_INPUT_BYTES: usize = 72;
/// Longer passwords are refused, because queued checks hold them in memory.
pub const MAX_PASSWORD_BYTES: usize = 1_024;

const SCRAM_PREFIX: &str = "SCRAM-SHA-";

/// Whether the stored text is a hash. Malformed and unsupported hashes count: they match no password.
pub fn is_hashed(stored: &str) -> bool {
    is_bcrypt(stored) || stored.starts_with(SCRAM_PREFIX) || !matches!(ImportedHash::parse(stored), Ok(None))
}

/// Whether a SCRAM proof can be checked against the stored text.
pub(super) fn supports_scram(stored: &str) -> bool {
    !stored.is_empty() && (!is_hashed(stored) || stored.parse::<Verifier>().is_ok())
}

/// The reason why a stored hash can match no password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadHash {
    #[error("malformed bcrypt hash")]
    Bcrypt,
    #[error("malformed SCRAM credential: {0}")]
    Scram(#[from] InvalidVerifier),
    #[error(
        "malformed mosquitto hash; allowed: $6$ or $7$ as mosquitto_passwd writes them, with at most {max} iterations \
         (crypt(3) hashes are not supported)",
        max = MAX_ITERATIONS
    )]
    Mosquitto,
    #[error(
        "malformed RabbitMQ hash; allowed: RABBITMQ-SHA-256$ or RABBITMQ-SHA-512$, followed by the password_hash"
    )]
    Rabbit,
    #[error("RabbitMQ's MD5 password hashes are not supported; set a new password")]
    RabbitMd5,
    #[error(
        "unsupported password hash format; allowed: bcrypt, SCRAM, mosquitto ($6$, $7$) or RabbitMQ (SHA-256, SHA-512). \
         If this is a plaintext password, store its hash instead (mainstem user set)"
    )]
    Unsupported,
}

/// Validates a stored password that looks like a hash.
///
/// # Errors
/// The hash is malformed or unsupported, so no login could succeed.
pub fn check_stored(stored: &str) -> Result<(), BadHash> {
    if is_bcrypt(stored) {
        let hash: Result<bcrypt::HashParts, _> = stored.parse();
        return hash.map(drop).map_err(|_| BadHash::Bcrypt);
    }
    if stored.starts_with(SCRAM_PREFIX) {
        stored.parse::<Verifier>()?;
    }
    ImportedHash::parse(stored).map(drop)
}

/// Whether checking a password against the hash takes about a second or more. All accounts share the hash threads, so their
/// administrators may not store such hashes.
pub fn is_too_slow(stored: &str) -> bool {
    const MAX_BCRYPT_COST: u32 = 14;
    const MAX_MANAGED_ITERATIONS: u32 = 1_000_000;
    let iterations = match ImportedHash::parse(stored) {
        Ok(Some(hash)) => hash.iterations(),
        _ => stored
            .parse::<Verifier>()
            .map_or(1, |verifier| verifier.iterations),
    };
    iterations > MAX_MANAGED_ITERATIONS
        || stored
            .parse::<bcrypt::HashParts>()
            .is_ok_and(|hash| hash.get_cost() > MAX_BCRYPT_COST)
}

/// Whether `password` matches a stored hash. It is slow: see [`Access::run_slow`](super::Access::run_slow).
pub fn matches_hash(stored: &str, password: &str) -> bool {
    HashCheck::new(stored, password, &VerifiedPassword::default()).is_some_and(|check| check.is_correct())
}

/// Identifies a user's password hashes without retaining them. The result is stored, so its form must not change.
pub fn digest_of_hashes(hashes: &[String]) -> String {
    HEXLOWER.encode(&Sha256::digest(hashes.join("\n")))
}

fn is_bcrypt(stored: &str) -> bool {
    ["$2a$", "$2b$", "$2x$", "$2y$"]
        .iter()
        .any(|prefix| stored.starts_with(prefix))
}

/// Constant-time comparison. It may reveal the length, but not which bytes match.
pub(super) fn constant_time_eq(stored: &str, presented: &str) -> bool {
    stored.as_bytes().ct_eq(presented.as_bytes()).into()
}

/// Caches a keyed hash of the password that matched a stored hash, so that later logins skip the slow check. It is held only in
/// memory, and is valid as long as the stored hash is unchanged.
#[derive(Clone, Debug, Default)]
pub(super) struct VerifiedPassword(Arc<OnceLock<Tag>>);

type Tag = [u8; 32];

fn password_tag(presented: &str) -> Tag {
    static KEY: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
    keyed_hash::<Hmac<Sha256>>(&*KEY, presented.as_bytes())
        .try_into()
        .unwrap_or_else(|_| rand::random())
}

impl VerifiedPassword {
    pub(super) fn matches(&self, presented: &str) -> bool {
        let verified = self.0.get();
        verified.is_some_and(|verified| verified.ct_eq(&password_tag(presented)).into())
    }
}

/// A pending comparison of a password with a hash. It is slow, so run it on the [`HashPool`](super::HashPool), never on a
/// worker.
#[derive(Debug)]
pub struct HashCheck {
    stored: String,
    presented: String,
    verified: VerifiedPassword,
}

impl HashCheck {
    /// Returns `None` if the password is too long.
    pub(super) fn new(stored: &str, presented: &str, verified: &VerifiedPassword) -> Option<Self> {
        let mut ends = presented.char_indices().map(|(at, _)| at);
        let end = if is_bcrypt(stored) {
            ends.find(|at| *at >= BCRYPT_MAX_INPUT_BYTES)
        } else {
            None
        };
        let presented = &presented[..end.unwrap_or(presented.len())];
        (presented.len() <= MAX_PASSWORD_BYTES).then(|| Self {
            stored: stored.to_owned(),
            presented: presented.to_owned(),
            verified: verified.clone(),
        })
    }

    pub fn is_correct(&self) -> bool {
        // An earlier check may have verified the same password while this one was queued.
        if self.verified.matches(&self.presented) {
            return true;
        }
        let is_correct = match self.stored.parse::<Verifier>() {
            Ok(verifier) => verifier.matches_password(&self.presented),
            Err(_) if is_bcrypt(&self.stored) => {
                bcrypt::verify(&self.presented, &self.stored).unwrap_or(false)
            }
            Err(_) => {
                matches!(ImportedHash::parse(&self.stored), Ok(Some(hash)) if hash.verify(&self.presented))
            }
        };
        if is_correct {
            // The cache may already hold an equivalent form of the password, which is fine.
            let _ = self.verified.0.set(password_tag(&self.presented));
        }
        is_correct
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::scram::Mechanism;
    use super::*;

    #[test]
    fn correct_password_is_cached() {
        let scram = Verifier::derive(Mechanism::Sha256, "secret", b"salt".to_vec(), 1).to_string();
        for stored in [bcrypt::hash("secret", 4).unwrap(), scram] {
            assert!(is_hashed(&stored));
            let verified = VerifiedPassword::default();
            let check = |presented| {
                HashCheck::new(&stored, presented, &verified)
                    .unwrap()
                    .is_correct()
            };
            assert!(!check("wrong") && !verified.matches("wrong") && !verified.matches("secret"));
            assert!(check("secret") && verified.matches("secret") && !verified.matches("wrong"));
            assert!(check("secret") && !check("wrong"));
        }
        assert!(!is_hashed("secret") && !is_hashed(""));
    }

    /// Written by mosquitto_passwd for the password `tulip`.
    const MOSQUITTO_6: &str = "$6$bAuZOx1Gs1rQZh5L$qaMCiAkK/oHIDb20/LIbbkwGvbVrr+6fCKIIdiKgQ4/fdh8RFz1enjDckeM4F/Jgn9y6xrAxVo+NI74LS32z+A==";
    const MOSQUITTO_7: &str = "$7$101$kBS4g031meKYpScD$zI4Omx2C88Y8lJmwgSwXx6+N5tEHVWxLUBoWKf6fmTjkSZ8GNWgsGp1aLTd31Vb+WfZqtbViAKd4ybbQWTkGvg==";

    fn accepts(stored: &str, presented: &str) -> bool {
        HashCheck::new(stored, presented, &VerifiedPassword::default())
            .unwrap()
            .is_correct()
    }

    #[test]
    fn imported_hashes_accept_only_their_password() {
        for (stored, password) in [
            (MOSQUITTO_6, "tulip"),
            (MOSQUITTO_7, "tulip"),
            (
                "RABBITMQ-SHA-256$kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR",
                "test12",
            ),
            (
                "RABBITMQ-SHA-512$kI3GChuNuIYf8lRbCCxZjgjKwsY19ns6+uFO0zcXRBGA/XGJPYD8OWMy7EB8TaOmAzjP2azv84GbINYwX2cDWb4DHnc=",
                "test12",
            ),
        ] {
            assert_eq!(check_stored(stored), Ok(()));
            assert!(is_hashed(stored) && !supports_scram(stored), "{stored}");
            assert!(accepts(stored, password), "{stored}");
            assert!(!accepts(stored, "wrong") && !accepts(stored, stored), "{stored}");
        }
        let of_empty_password = "RABBITMQ-SHA-256$kI3GCrTX798KLXnBt/mFM97t8TbDJzaewEU/2YfqeB4xLGFr";
        assert!(!accepts(of_empty_password, ""));
    }

    #[test]
    fn unusable_hashes_are_refused_and_never_plaintext() {
        let crypt = "$6$bAuZOx1Gs1rQZh5L$kbnOYOysmdyezksJh0s2ZKuaVg2znfqL/6EhW1RsbSddoEg8n/CYzrOZKzrXIwvVEhc67Hh9aVUqYjT6/qqxn1";
        for (stored, error) in [
            (crypt, BadHash::Mosquitto),
            (&MOSQUITTO_7[..60], BadHash::Mosquitto),
            (MOSQUITTO_7.replace("$101$", "$0$").as_str(), BadHash::Mosquitto),
            (
                MOSQUITTO_7.replace("$101$", "$10000001$").as_str(),
                BadHash::Mosquitto,
            ),
            ("RABBITMQ-SHA-256$YQ==", BadHash::Rabbit),
            ("RABBITMQ-MD5$YQ==", BadHash::RabbitMd5),
            ("$argon2id$v=19$m=65536,t=3,p=4$YQ$YQ", BadHash::Unsupported),
            ("$5$salt$digest", BadHash::Unsupported),
            ("PBKDF2$sha512$1000$YQ==$YQ==", BadHash::Unsupported),
            ("{SSHA512}YQ==", BadHash::Unsupported),
            ("$future$salt$0123456789abcdefghijkl", BadHash::Unsupported),
        ] {
            assert_eq!(check_stored(stored), Err(error), "{stored}");
            assert!(
                is_hashed(stored) && !supports_scram(stored) && !accepts(stored, stored),
                "{stored}"
            );
        }
    }

    #[test]
    fn plaintext_can_contain_dollars_and_braces() {
        for stored in [
            "pa$$word", "$ecret$", "$a$b$c", "$6", "$70$", "$$$", "{shark}1", "{SHA",
        ] {
            assert_eq!(check_stored(stored), Ok(()), "{stored}");
            assert!(!is_hashed(stored) && supports_scram(stored), "{stored}");
        }
    }

    #[test]
    fn truncated_hashes_are_detected() {
        let hash = bcrypt::hash("secret", 4).unwrap();
        assert_eq!(check_stored(&hash), Ok(()));
        assert_eq!(check_stored("secret"), Ok(()));
        assert_eq!(check_stored(&hash[..hash.len() - 1]), Err(BadHash::Bcrypt));
        assert_eq!(
            check_stored("SCRAM-SHA-256$4096:"),
            Err(BadHash::Scram(InvalidVerifier))
        );
    }

    #[test]
    fn long_passwords_are_truncated_or_refused() {
        let long = "ü".repeat(1_000);
        let stored = bcrypt::hash(&long, 4).unwrap();
        let verified = VerifiedPassword::default();
        let check = HashCheck::new(&stored, &long, &verified).unwrap();
        assert!(check.presented.len() < 80 && check.is_correct());
        let scram = Verifier::derive(Mechanism::Sha256, &long, b"salt".to_vec(), 1).to_string();
        assert!(HashCheck::new(&scram, &long, &verified).is_none());
    }
}
