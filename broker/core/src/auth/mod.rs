//! Who a connection is: users, tokens, keys and certificates, and the account each belongs to.

mod hash_pool;
mod password;
pub mod scram;
mod scram_login;

use std::collections::HashMap;
use std::sync::Arc;

use crate::account::{Account, Accounts};
use crate::config::{AuthConfig, Credential, UserConfig};
use crate::permissions::Permissions;

use self::password::{Known, is_equal};
use self::scram_login::ScramUsers;

pub use hash_pool::HashPool;
pub use password::{BadHash, HashCheck, MAX_PASSWORD_BYTES, check_stored, is_hashed};
pub use scram_login::ScramLogin;

/// What a connection shows. Absent fields are empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct Credentials<'a> {
    pub user: &'a str,
    pub password: &'a str,
    pub token: &'a str,
    /// Public key of an nkey user.
    pub nkey: &'a str,
    /// Signature of `nonce` by that key, raw.
    pub signature: &'a [u8],
    pub nonce: &'a [u8],
    pub certificate: Certificate<'a>,
    /// Kind of connection, as `allowed_connection_types` names it.
    pub connection_type: &'a str,
    /// Wins over the configured `no_auth_user` (a WebSocket listener has its own).
    pub no_auth_user: Option<&'a str>,
}

/// What a client's verified certificate says about the user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Certificate<'a> {
    /// Nothing: certificates do not name users on this listener.
    #[default]
    Irrelevant,
    /// It names none that is known.
    Nobody,
    User(&'a str),
}

/// Who a connection turned out to be.
#[derive(Clone)]
pub struct Identity {
    /// User name or public key; `None` when there are no users.
    pub user: Option<Arc<str>>,
    pub account: Arc<Account>,
    pub permissions: Option<Arc<Permissions>>,
}

/// The answer to credentials.
pub enum Verdict {
    Accepted(Identity),
    Refused,
    /// Accepted if the check says so, which is slow: for the [`HashPool`], never for a worker.
    NeedsHash {
        check: HashCheck,
        identity: Identity,
    },
}

/// Checks credentials against one configuration. Immutable; a reload makes a new one.
pub struct Authenticator {
    users: HashMap<Arc<str>, User>,
    /// Names that may be distinguished names of certificates.
    distinguished: Vec<Arc<str>>,
    scram: ScramUsers,
    /// Also where there is no user yet.
    has_users: bool,
    token: Option<(String, Option<Known>)>,
    no_auth_user: Option<String>,
    asks_everyone: bool,
    global: Arc<Account>,
    has_nkeys: bool,
}

struct User {
    config: Arc<UserConfig>,
    identity: Identity,
    /// Where the password is stored as a hash.
    known: Option<Known>,
}

impl User {
    /// Every kind of connection that could be this user before still may.
    fn takes_all_of(&self, before: &Self) -> bool {
        let kinds = |user: &Self| user.config.allowed_connection_types.clone();
        kinds(self).is_none_or(|now| {
            kinds(before).is_some_and(|before| before.iter().all(|kind| now.contains(kind)))
        })
    }
}

impl Authenticator {
    /// Accounts that are named and missing are created.
    pub fn new(config: &AuthConfig, accounts: &Accounts) -> Self {
        accounts.configure(&config.accounts);
        let own = config.users.iter().cloned().map(Arc::new);
        let all: Vec<Arc<UserConfig>> = own.chain(config.listed.iter().cloned()).collect();
        // Users of one role share its permissions.
        let mut compiled = HashMap::new();
        let user = |config: &Arc<UserConfig>| {
            let name: Arc<str> = Arc::from(config.name.as_str());
            let permissions = config.permissions.as_ref().map(|permissions| {
                let compiled = compiled.entry(Arc::as_ptr(permissions));
                Arc::clone(compiled.or_insert_with(|| Arc::new(Permissions::compile(permissions))))
            });
            let identity = Identity {
                user: Some(Arc::clone(&name)),
                account: accounts.get_or_create(&config.account),
                permissions,
            };
            let known = match &config.credential {
                Credential::Password(stored) => known_of(stored),
                _ => None,
            };
            let user = User {
                config: Arc::clone(config),
                identity,
                known,
            };
            (name, user)
        };
        let users: HashMap<_, _> = all.iter().map(user).collect();
        let in_order = all.iter().filter_map(|user| users.get_key_value(&*user.name));
        Self {
            scram: ScramUsers::new(in_order),
            has_users: !users.is_empty() || config.users_file.is_some(),
            token: config.token.clone().map(|token| {
                let known = known_of(&token);
                (token, known)
            }),
            no_auth_user: config.no_auth_user.clone(),
            asks_everyone: config.asks_everyone,
            global: accounts.global(),
            has_nkeys: all.iter().any(|user| user.credential == Credential::Nkey),
            distinguished: users.keys().filter(|name| name.contains('=')).cloned().collect(),
            users,
        }
    }

    /// The same, with the passwords that `old` has found right, of all whose stored hash is still the same.
    #[must_use]
    pub fn after(mut self, old: &Self) -> Self {
        for (name, user) in self.users.iter_mut().filter(|(_, user)| user.known.is_some()) {
            if let Some(before) = old.users.get(name)
                && before.config.credential == user.config.credential
            {
                user.known.clone_from(&before.known);
            }
        }
        self
    }

    /// Connections have to show something.
    pub fn is_required(&self) -> bool {
        self.token.is_some() || self.has_users
    }

    /// There are users, or could be.
    pub fn has_users(&self) -> bool {
        self.has_users
    }

    /// Clients need a nonce to sign.
    pub fn needs_nonce(&self) -> bool {
        self.has_nkeys
    }

    /// Which user a certificate stands for, by the names that `find` of it tries.
    pub fn find<'a>(&'a self, name: &str) -> Option<&'a str> {
        self.users.get_key_value(name).map(|(name, _)| &**name)
    }

    /// Names that may be distinguished names of certificates.
    pub fn distinguished_names(&self) -> impl Iterator<Item = &str> + Clone {
        self.distinguished.iter().map(|name| &**name)
    }

    /// A connection is told that it may do without credentials (it becomes the `no_auth_user`).
    pub fn invites_guests(&self) -> bool {
        self.no_auth_user.is_some() && !self.asks_everyone
    }

    /// Whether a connection with the identity of `user` would still get it: after a reload the others are cut.
    pub fn still_holds(&self, identity: &Identity, old: &Self) -> bool {
        match &identity.user {
            None => !self.is_required() || (self.token.is_some() && self.token() == old.token()),
            Some(user) => match (self.users.get(&**user), old.users.get(&**user)) {
                (Some(now), Some(before)) => {
                    now.config.credential == before.config.credential
                        && now.config.account == before.config.account
                        && now.takes_all_of(before)
                }
                _ => false,
            },
        }
    }

    fn token(&self) -> Option<&str> {
        self.token.as_ref().map(|(token, _)| token.as_str())
    }

    /// Who a connection is that `old` has let in as `identity`; `None`: it would not get that any more.
    pub fn renewed(&self, identity: &Identity, old: &Self) -> Option<Identity> {
        let holds = self.still_holds(identity, old);
        let now = identity.user.as_deref().and_then(|user| self.identity(user));
        holds.then(|| now.unwrap_or_else(|| identity.clone()))
    }

    /// The user is gone, or has another account.
    pub fn has_moved(&self, identity: &Identity) -> bool {
        let user = identity.user.as_deref();
        user.is_some_and(|user| {
            let now = self.users.get(user);
            now.is_none_or(|now| now.identity.account.id != identity.account.id)
        })
    }

    /// The user's identity as configured now.
    pub fn identity(&self, user: &str) -> Option<Identity> {
        self.users.get(user).map(|user| user.identity.clone())
    }

    /// What a user may do, after `fill` has put in what subjects leave open; `None`: they leave nothing open, and the
    /// identity's own permissions hold.
    pub fn filled_permissions(
        &self,
        user: &str,
        fill: impl Fn(&str) -> Option<String>,
    ) -> Option<Arc<Permissions>> {
        let config = self.users.get(user)?.config.permissions.as_deref()?;
        let mut filled = config.clone();
        let mut is_open = false;
        let sides = [&mut filled.publish, &mut filled.subscribe];
        let subjects = sides
            .into_iter()
            .flat_map(|side| side.allow.iter_mut().flatten().chain(&mut side.deny));
        for subject in subjects {
            if let Some(whole) = fill(subject) {
                *subject = whole;
                is_open = true;
            }
        }
        is_open.then(|| Arc::new(Permissions::compile(&filled)))
    }

    /// Checks credentials.
    pub fn check(&self, shown: &Credentials<'_>) -> Verdict {
        if !self.is_required() {
            return Verdict::Accepted(Identity {
                user: None,
                account: Arc::clone(&self.global),
                permissions: None,
            });
        }
        match shown.certificate {
            Certificate::Irrelevant => {}
            Certificate::Nobody => return Verdict::Refused,
            Certificate::User(name) => {
                return match self.allowed(name, shown) {
                    Some(user) => Verdict::Accepted(user.identity.clone()),
                    None => Verdict::Refused,
                };
            }
        }
        if !shown.nkey.is_empty() {
            return self.check_nkey(shown);
        }
        let anonymous = shown.user.is_empty() && shown.password.is_empty() && shown.token.is_empty();
        if anonymous {
            let name = shown.no_auth_user.or(self.no_auth_user.as_deref());
            return match name.and_then(|name| self.allowed(name, shown)) {
                Some(user) => Verdict::Accepted(user.identity.clone()),
                None => Verdict::Refused,
            };
        }
        match &self.token {
            Some((token, known)) if shown.user.is_empty() => {
                let identity = Identity {
                    user: None,
                    account: Arc::clone(&self.global),
                    permissions: None,
                };
                compare((token, known.as_ref()), shown.token, identity)
            }
            _ => self.check_password(shown),
        }
    }

    fn allowed(&self, name: &str, shown: &Credentials<'_>) -> Option<&User> {
        let user = self.users.get(name)?;
        let types = user.config.allowed_connection_types.as_ref();
        types
            .is_none_or(|types| {
                types
                    .iter()
                    .any(|kind| kind.eq_ignore_ascii_case(shown.connection_type))
            })
            .then_some(user)
    }

    fn check_password(&self, shown: &Credentials<'_>) -> Verdict {
        let Some(user) = self.allowed(shown.user, shown) else {
            return Verdict::Refused;
        };
        match &user.config.credential {
            Credential::Password(stored) => compare(
                (stored, user.known.as_ref()),
                shown.password,
                user.identity.clone(),
            ),
            _ => Verdict::Refused,
        }
    }

    fn check_nkey(&self, shown: &Credentials<'_>) -> Verdict {
        let signed = || {
            let key = nkeys::KeyPair::from_public_key(shown.nkey).ok()?;
            key.verify(shown.nonce, shown.signature).ok()
        };
        match self.allowed(shown.nkey, shown) {
            Some(user)
                if user.config.credential == Credential::Nkey
                    && !shown.nonce.is_empty()
                    && signed().is_some() =>
            {
                Verdict::Accepted(user.identity.clone())
            }
            _ => Verdict::Refused,
        }
    }
}

fn known_of(stored: &str) -> Option<Known> {
    is_hashed(stored).then(Known::default)
}

fn compare((stored, known): (&str, Option<&Known>), shown: &str, identity: Identity) -> Verdict {
    let is_right = match known {
        None => is_equal(stored, shown),
        Some(known) if known.is(shown) => true,
        Some(known) => {
            return match HashCheck::new(stored, shown, known) {
                Some(check) => Verdict::NeedsHash { check, identity },
                None => Verdict::Refused,
            };
        }
    };
    match is_right {
        true => Verdict::Accepted(identity),
        false => Verdict::Refused,
    }
}

#[cfg(test)]
mod tests;
