//! SCRAM logins: finds the user's secret, or a decoy that hides that the user does not exist.

use std::sync::{Arc, LazyLock};

use hmac::Hmac;
use mainstem_core::auth::{Principal, ScramError};
use mainstem_core::config::Credential;
use rand::RngExt as _;
use rand::distr::Alphanumeric;
use sha2::Sha512;

use super::password::supports_scram;
use super::scram::{ClientFirst, Exchange, MIN_ITERATIONS, Mechanism, Verifier, keyed_hash};
use super::{Authenticator, User};

const NONCE_BYTES: usize = 24;
const SALT_BYTES: usize = 16;

/// The seed of generated salts. Deriving them from passwords instead would let anyone who sees a salt guess passwords offline.
static SALT_SEED: LazyLock<[u8; 32]> = LazyLock::new(rand::random);

/// Users who can log in by SCRAM.
pub(super) struct ScramUsers {
    /// User names, for each of [`Mechanism::ALL`].
    names: [Vec<Arc<str>>; 2],
}

/// The secret that a proof is checked against.
enum Secret {
    Stored(Verifier),
    /// A plaintext password, whose keys are derived only when the proof arrives.
    Plain {
        password: String,
        salt: Vec<u8>,
    },
}

/// A login that waits for the client's proof.
pub struct ScramLogin {
    /// The user that the client claims to be.
    pub name: String,
    mechanism: Mechanism,
    exchange: Exchange,
    secret: Secret,
    /// `None` if the user does not exist.
    identity: Option<Principal>,
}

impl ScramUsers {
    pub(super) fn new<'a>(users: impl Iterator<Item = (&'a Arc<str>, &'a User)>) -> Self {
        let mut names = [Vec::new(), Vec::new()];
        for (name, user) in users {
            let Some(stored) = user.scram_password() else {
                continue;
            };
            let only = stored.parse::<Verifier>().ok().map(|verifier| verifier.mechanism);
            for (names, mechanism) in names.iter_mut().zip(Mechanism::ALL) {
                if only.is_none_or(|only| only == mechanism) {
                    names.push(Arc::clone(name));
                }
            }
        }
        Self { names }
    }

    /// Derives pseudorandom bytes that are stable for a user name: eight to pick a decoy, and the rest for a salt.
    fn derive_decoy_bytes(&self, user: &str) -> ([u8; 8], Vec<u8>) {
        let mut bytes = keyed_hash::<Hmac<Sha512>>(&*SALT_SEED, user.as_bytes());
        let salt = bytes.split_off(8);
        (bytes.try_into().unwrap_or_default(), salt)
    }
}

impl User {
    /// Returns the stored password, if SCRAM can be used with it.
    fn scram_password(&self) -> Option<&str> {
        match &self.config.credential {
            Credential::Password(stored) if supports_scram(stored) => Some(stored),
            _ => None,
        }
    }
}

impl Authenticator {
    /// Whether any user can log in by this mechanism.
    pub fn has_scram(&self, mechanism: Mechanism) -> bool {
        !self.file.scram.names[mechanism as usize].is_empty() || self.has_managed_users()
    }

    /// Answers a client's first message with a challenge. `connection_type` is as in [`Credentials`](super::Credentials).
    ///
    /// # Errors
    /// The message is malformed, or no user can use this mechanism.
    pub(super) fn begin_scram(
        &self,
        mechanism: Mechanism,
        message: &[u8],
        connection_type: &str,
    ) -> Result<(ScramLogin, String), ScramError> {
        let client_first = ClientFirst::parse(message)?;
        let name = &*client_first.user;
        let known = match (
            self.allowed_user(name, connection_type),
            self.allowed_managed_user(name, connection_type),
        ) {
            (Some(user), _) => self
                .secret(name, user, mechanism)
                .map(|secret| (secret, user.identity().clone())),
            (None, Some(user)) => crate::managed::verifier(user, mechanism)
                .map(|verifier| (Secret::Stored(verifier), self.managed_identity(user))),
            (None, None) => None,
        };
        let (secret, identity) = match known {
            Some((secret, identity)) => (Some(secret), Some(identity)),
            None => (self.decoy_secret(&client_first.user, mechanism), None),
        };
        let secret = secret.ok_or(ScramError::Unsupported("the mechanism"))?;
        let (salt, iterations) = match &secret {
            Secret::Stored(verifier) => (&verifier.salt, verifier.iterations),
            Secret::Plain { salt, .. } => (salt, MIN_ITERATIONS),
        };
        let nonce = rand::rng().sample_iter(Alphanumeric).take(NONCE_BYTES);
        let nonce: String = nonce.map(char::from).collect();
        let name = client_first.user.to_string();
        let (exchange, challenge) = Exchange::begin(client_first, &nonce, salt, iterations);
        let login = ScramLogin {
            name,
            mechanism,
            exchange,
            secret,
            identity,
        };
        Ok((login, challenge))
    }

    fn secret(&self, name: &str, user: &User, mechanism: Mechanism) -> Option<Secret> {
        let stored = user.scram_password()?;
        match stored.parse::<Verifier>() {
            Ok(verifier) => (verifier.mechanism == mechanism).then_some(Secret::Stored(verifier)),
            Err(_) => {
                let (_, mut salt) = self.file.scram.derive_decoy_bytes(name);
                salt.truncate(SALT_BYTES);
                Some(Secret::Plain {
                    password: stored.to_owned(),
                    salt,
                })
            }
        }
    }

    /// Builds a decoy secret for an unknown user, modelled on a real one, so that neither the challenge nor the timing reveals
    /// the difference.
    fn decoy_secret(&self, name: &str, mechanism: Mechanism) -> Option<Secret> {
        let names = &self.file.scram.names[mechanism as usize];
        let (choice, bytes) = self.file.scram.derive_decoy_bytes(name);
        let Some(model) = u64::from_le_bytes(choice).checked_rem(names.len() as u64) else {
            let salt = bytes.into_iter().take(SALT_BYTES).collect();
            return self
                .has_managed_users()
                .then(|| Secret::Stored(Verifier::decoy(mechanism, salt)));
        };
        let model = self.file.users.get(&names[model as usize])?;
        let mut secret = self.secret(name, model, mechanism)?;
        if let Secret::Stored(verifier) = &mut secret {
            let len = verifier.salt.len();
            verifier.salt = bytes.into_iter().cycle().take(len).collect();
        }
        Some(secret)
    }
}

impl ScramLogin {
    /// Whether checking the proof takes about a millisecond, and so belongs on the [`HashPool`](super::HashPool) rather than a
    /// worker.
    pub(super) fn is_slow(&self) -> bool {
        matches!(self.secret, Secret::Plain { .. })
    }

    /// Verifies the client's proof. Returns the principal and the server's final message.
    ///
    /// # Errors
    /// The proof is wrong or malformed.
    pub(super) fn finish(self, message: &[u8]) -> Result<(Principal, String), ScramError> {
        let verifier = match self.secret {
            Secret::Stored(verifier) => verifier,
            Secret::Plain { password, salt } => {
                Verifier::derive(self.mechanism, &password, salt, MIN_ITERATIONS)
            }
        };
        let server_final = self.exchange.finish(message, &verifier)?;
        let identity = self.identity.ok_or(ScramError::WrongProof)?;
        Ok((identity, server_final))
    }
}
