//! Changes to a managed user's password hashes, and whether they close its connections.

use mainstem_auth::scram::{MIN_ITERATIONS, Mechanism, Verifier};
use mainstem_auth::{Access, digest_of_hashes, matches_hash};

use crate::model::User;
use crate::validate::check_password;
use crate::{Error, Result};

const SALT_BYTES: usize = 16;

/// The hashes that replace those of a user. Setting the hashes that it already has changes nothing.
pub enum NewHashes {
    /// Closes the user's connections.
    Closing(Vec<String>),
    /// Leaves the user's connections open. Provisioning tools send the same password with a new salt each time, and the broker
    /// cannot tell that from a new password.
    ForNewLogins(Vec<String>),
    /// Other hashes of the password that matched `checked`. Connections stay open if the user still has those.
    SamePassword {
        hashes: Vec<String>,
        checked: Vec<String>,
    },
}

impl NewHashes {
    pub fn apply(&self, user: &mut User) {
        let (hashes, keeps_logins) = match self {
            Self::Closing(hashes) => (hashes, false),
            Self::ForNewLogins(hashes) => (hashes, true),
            Self::SamePassword { hashes, checked } => (hashes, *checked == user.hashes),
        };
        if *hashes == user.hashes {
            return;
        }
        if keeps_logins && !user.hashes.is_empty() {
            user.keeps_logins_since
                .get_or_insert_with(|| digest_of_hashes(&user.hashes));
        } else {
            user.keeps_logins_since = None;
        }
        user.hashes.clone_from(hashes);
    }
}

/// Hashes a password for both SCRAM mechanisms, on the node's hash threads. If it matches the user's `current` hashes, the result
/// closes no connection.
///
/// # Errors
/// The password is empty or too long, or the hash threads are overloaded.
pub async fn hash_password(access: &Access, password: String, current: Vec<String>) -> Result<NewHashes> {
    check_password(&password)?;
    let hash = move || {
        if !current.iter().all(|hash| matches_hash(hash, &password)) {
            return NewHashes::Closing(scram_hashes(&password));
        }
        let is_complete = current.len() == Mechanism::ALL.len()
            && current.iter().all(|hash| hash.parse::<Verifier>().is_ok());
        let hashes = if is_complete {
            current.clone()
        } else {
            scram_hashes(&password)
        };
        NewHashes::SamePassword {
            hashes,
            checked: current,
        }
    };
    access
        .run_slow(hash)
        .await
        .map_err(|error| Error::Unavailable(error.to_string()))
}

fn scram_hashes(password: &str) -> Vec<String> {
    let hashes = Mechanism::ALL.map(|mechanism| {
        let salt = rand::random::<[u8; SALT_BYTES]>().to_vec();
        Verifier::derive(mechanism, password, salt, MIN_ITERATIONS).to_string()
    });
    hashes.into()
}
