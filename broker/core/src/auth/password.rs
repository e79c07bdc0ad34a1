//! Passwords and tokens as they are stored, and whether one that is shown is the same.

use std::sync::{Arc, LazyLock, OnceLock};

use hmac::Hmac;
use sha2::Sha256;
use subtle::ConstantTimeEq as _;

use super::scram::{NoVerifier, Verifier, keyed_hash};

/// bcrypt looks at no more.
const BCRYPT_BYTES: usize = 72;
/// Longer ones are no passwords: what waits for a check is kept in memory.
pub const MAX_PASSWORD_BYTES: usize = 1_024;

/// Whether nobody can log in with what is stored: it is a bcrypt hash or a SCRAM credential.
pub fn is_hashed(stored: &str) -> bool {
    is_bcrypt(stored) || stored.parse::<Verifier>().is_ok()
}

/// Why a stored password is the one of nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadHash {
    #[error("malformed bcrypt hash")]
    Bcrypt,
    #[error("malformed SCRAM credential: {0}")]
    Scram(#[from] NoVerifier),
}

/// Looks whether a stored password that looks like a hash is one, whole.
///
/// # Errors
/// It is not: nobody could log in with it.
pub fn check_stored(stored: &str) -> Result<(), BadHash> {
    if is_bcrypt(stored) {
        let hash: Result<bcrypt::HashParts, _> = stored.parse();
        return hash.map(drop).map_err(|_| BadHash::Bcrypt);
    }
    if stored.starts_with("SCRAM-SHA-") {
        stored.parse::<Verifier>()?;
    }
    Ok(())
}

pub(super) fn is_bcrypt(stored: &str) -> bool {
    ["$2a$", "$2b$", "$2x$", "$2y$"]
        .iter()
        .any(|prefix| stored.starts_with(prefix))
}

/// The time does not tell how many bytes were right (their number it may tell).
pub(super) fn is_equal(stored: &str, shown: &str) -> bool {
    stored.as_bytes().ct_eq(shown.as_bytes()).into()
}

/// The password that was last found to be the one of a hash, as a keyed hash: whoever shows it again waits for no slow one.
/// It is in memory only, and as good as the stored hash that it belongs to.
#[derive(Clone, Debug, Default)]
pub(super) struct Known(Arc<OnceLock<Tag>>);

type Tag = [u8; 32];

fn tag(shown: &str) -> Tag {
    static KEY: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
    keyed_hash::<Hmac<Sha256>>(&*KEY, shown.as_bytes())
        .try_into()
        .unwrap_or_else(|_| rand::random())
}

impl Known {
    pub(super) fn is(&self, shown: &str) -> bool {
        let known = self.0.get();
        known.is_some_and(|known| known.ct_eq(&tag(shown)).into())
    }
}

/// A password that has to be compared with a hash. Slow: for the [`HashPool`](super::HashPool), never for a worker.
#[derive(Debug)]
pub struct HashCheck {
    stored: String,
    shown: String,
    known: Known,
}

impl HashCheck {
    /// `None`: no password is so long.
    pub(super) fn new(stored: &str, shown: &str, known: &Known) -> Option<Self> {
        let mut ends = shown.char_indices().map(|(at, _)| at);
        let end = match is_bcrypt(stored) {
            true => ends.find(|at| *at >= BCRYPT_BYTES),
            false => None,
        };
        let shown = &shown[..end.unwrap_or(shown.len())];
        (shown.len() <= MAX_PASSWORD_BYTES).then(|| Self {
            stored: stored.to_owned(),
            shown: shown.to_owned(),
            known: known.clone(),
        })
    }

    pub fn is_right(&self) -> bool {
        // The same client may have asked before, and left.
        if self.known.is(&self.shown) {
            return true;
        }
        let is_right = match self.stored.parse::<Verifier>() {
            Ok(verifier) => verifier.is_of(&self.shown),
            Err(_) => bcrypt::verify(&self.shown, &self.stored).unwrap_or(false),
        };
        if is_right {
            // Another spelling of it may be known already, which is as good.
            let _ = self.known.0.set(tag(&self.shown));
        }
        is_right
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::scram::Mechanism;
    use super::*;

    #[test]
    fn a_right_password_is_known_again() {
        let scram = Verifier::derive(Mechanism::Sha256, "secret", b"salt".to_vec(), 1).to_string();
        for stored in [bcrypt::hash("secret", 4).unwrap(), scram] {
            assert!(is_hashed(&stored));
            let known = Known::default();
            let check = |shown| HashCheck::new(&stored, shown, &known).unwrap().is_right();
            assert!(!check("wrong") && !known.is("wrong") && !known.is("secret"));
            assert!(check("secret") && known.is("secret") && !known.is("wrong"));
            assert!(check("secret") && !check("wrong"));
        }
        assert!(!is_hashed("secret") && !is_hashed(""));
    }

    #[test]
    fn a_mangled_hash_is_seen() {
        let hash = bcrypt::hash("secret", 4).unwrap();
        assert_eq!(check_stored(&hash), Ok(()));
        assert_eq!(check_stored("secret"), Ok(()));
        assert_eq!(check_stored(&hash[..hash.len() - 1]), Err(BadHash::Bcrypt));
        assert_eq!(
            check_stored("SCRAM-SHA-256$4096:"),
            Err(BadHash::Scram(NoVerifier))
        );
    }

    #[test]
    fn long_passwords_are_cut_or_refused() {
        let long = "ü".repeat(1_000);
        let stored = bcrypt::hash(&long, 4).unwrap();
        let known = Known::default();
        let check = HashCheck::new(&stored, &long, &known).unwrap();
        assert!(check.shown.len() < 80 && check.is_right());
        let scram = Verifier::derive(Mechanism::Sha256, &long, b"salt".to_vec(), 1).to_string();
        assert!(HashCheck::new(&scram, &long, &known).is_none());
    }
}
