//! Authentication: maps passwords, tokens, nkeys and certificates to a user and its account.

mod access;
mod actor;
mod audit;
mod guard;
mod hash_pool;
mod password;
mod principal;
mod reader;
pub mod scram;
mod scram_login;

use std::collections::HashMap;
use std::sync::Arc;

use send_sync::SendSync;

use crate::account::{Account, Accounts};
use crate::config::{AuthConfig, Credential, SYSTEM_ACCOUNT, UserConfig};
use crate::permissions::Permissions;

use self::password::{VerifiedPassword, constant_time_eq};
use self::scram_login::ScramUsers;

use self::hash_pool::HashPool;
use self::password::HashCheck;
use self::principal::Proof;
pub use crate::permissions::WildcardScope;
pub use access::{Access, AuthError, Login, PendingLogin};
pub use actor::{Actor, ChangeError, Denied, Role};
pub use audit::{Audit, AuditEntry, Outcome};
pub(crate) use guard::API_PREFIX;
pub use guard::{Guard, Guards};
pub use password::{BadHash, MAX_PASSWORD_BYTES, check_stored, is_hashed};
pub use principal::{Connected, Principal, TooLarge};
pub use reader::Reader;
pub use scram_login::ScramLogin;

/// The credentials that a connection presents. Absent fields are empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct Credentials<'a> {
    pub user: &'a str,
    pub password: &'a str,
    pub token: &'a str,
    /// Public key of an nkey user.
    pub nkey: &'a str,
    /// The raw signature of `nonce` by that key.
    pub signature: &'a [u8],
    pub nonce: &'a [u8],
    pub certificate: Certificate<'a>,
    /// The connection type, as named in `allowed_connection_types`.
    pub connection_type: &'a str,
    /// Overrides the configured `no_auth_user`, for a WebSocket listener with its own.
    pub no_auth_user: Option<&'a str>,
    /// The protocol has no field for a token, so the password may be one.
    pub password_may_be_token: bool,
    /// The client is on another machine, and the listener admits anonymous clients only from this one.
    pub refuses_anonymous: bool,
}

impl<'a> Credentials<'a> {
    /// Credentials of a user name and password, or of any name and the shared token.
    pub fn password(user: &'a str, password: &'a str) -> Self {
        Self {
            user,
            password,
            password_may_be_token: true,
            ..Self::default()
        }
    }

    fn logged_name(&self) -> &'a str {
        match (self.nkey, self.user, self.token) {
            ("", "", "") => "",
            ("", "", _) => "[REDACTED]",
            ("", name, _) | (name, ..) => name,
        }
    }
}

/// The user that a client's verified certificate maps to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Certificate<'a> {
    /// This listener does not map certificates to users.
    #[default]
    NotMapped,
    /// The certificate matches no known user.
    UnknownUser,
    User(&'a str),
}

/// The result of checking credentials.
enum Verdict {
    Accepted(Principal),
    Refused,
    /// Accepted if `check` succeeds. It is slow, so run it on the [`HashPool`], never on a worker.
    NeedsHash {
        check: HashCheck,
        identity: Principal,
    },
}

/// Checks credentials against one configuration. Immutable; a reload creates a new one.
#[derive(SendSync)]
pub struct Authenticator {
    users: HashMap<Arc<str>, User>,
    /// User names that may be certificate distinguished names.
    distinguished_names: Vec<Arc<str>>,
    scram: ScramUsers,
    /// Also true if a users file is configured but still empty.
    has_users: bool,
    token: Option<(String, Option<VerifiedPassword>)>,
    no_auth_user: Option<String>,
    always_requests_auth: bool,
    global: Arc<Account>,
    system_account: String,
    has_nkeys: bool,
}

struct User {
    config: Arc<UserConfig>,
    /// The principal in the user's default account; `virtual_hosts` has those for the others. Placeholders are not expanded yet.
    identity: Principal,
    virtual_hosts: Vec<Principal>,
    /// Caches the verified password, if the stored one is a hash.
    verified: Option<VerifiedPassword>,
}

impl User {
    /// Whether the user still allows every connection type that `before` did.
    fn allows_connection_types_of(&self, before: &UserConfig) -> bool {
        self.config.allowed_connection_types.as_ref().is_none_or(|now| {
            let before = before.allowed_connection_types.as_ref();
            before.is_some_and(|before| before.iter().all(|kind| now.contains(kind)))
        })
    }
}

impl Authenticator {
    /// Creates any accounts that the configuration names and that do not exist yet.
    fn new(config: &AuthConfig, accounts: &Accounts) -> Self {
        accounts.configure(&config.accounts);
        let own = config.users.iter().cloned().map(Arc::new);
        let all: Vec<Arc<UserConfig>> = own.chain(config.file_users.iter().cloned()).collect();
        // Users of one role share its compiled permissions.
        let mut compiled = HashMap::new();
        let user = |config: &Arc<UserConfig>| {
            let name: Arc<str> = Arc::from(config.name.as_str());
            let mut grant = |account: &str, permissions: &Option<Arc<crate::config::Permissions>>| {
                let permissions = permissions.as_ref().map(|permissions| {
                    let compiled = compiled.entry(Arc::as_ptr(permissions));
                    Arc::clone(compiled.or_insert_with(|| Arc::new(Permissions::compile(permissions))))
                });
                Principal::new(
                    Proof::User(Arc::clone(config)),
                    accounts.get_or_create(account),
                    permissions,
                )
            };
            let identity = grant(&config.account, &config.permissions);
            let virtual_hosts = config
                .virtual_hosts
                .iter()
                .map(|host| grant(&host.account, &host.permissions))
                .collect();
            let verified = match &config.credential {
                Credential::Password(stored) => cache_for(stored),
                _ => None,
            };
            let user = User {
                config: Arc::clone(config),
                identity,
                virtual_hosts,
                verified,
            };
            (name, user)
        };
        let users: HashMap<_, _> = all.iter().map(user).collect();
        let in_order = all.iter().filter_map(|user| users.get_key_value(&*user.name));
        Self {
            scram: ScramUsers::new(in_order),
            has_users: !users.is_empty() || config.users_file.is_some(),
            token: config.token.clone().map(|token| {
                let verified = cache_for(&token);
                (token, verified)
            }),
            no_auth_user: config.no_auth_user.clone(),
            always_requests_auth: config.always_requests_auth,
            global: accounts.global(),
            system_account: config
                .system_account
                .as_deref()
                .unwrap_or(SYSTEM_ACCOUNT)
                .to_owned(),
            has_nkeys: all.iter().any(|user| user.credential == Credential::Nkey),
            distinguished_names: users.keys().filter(|name| name.contains('=')).cloned().collect(),
            users,
        }
    }

    /// Carries over `old`'s cache of verified passwords, for users whose stored hash is unchanged.
    #[must_use]
    fn with_cache_from(mut self, old: &Self) -> Self {
        for (name, user) in self.users.iter_mut().filter(|(_, user)| user.verified.is_some()) {
            if let Some(before) = old.users.get(name)
                && before.config.credential == user.config.credential
            {
                user.verified.clone_from(&before.verified);
            }
        }
        self
    }

    /// Whether connections must authenticate.
    pub fn is_required(&self) -> bool {
        self.token.is_some() || self.has_users
    }

    /// Whether users or a users file are configured.
    pub fn has_users(&self) -> bool {
        self.has_users
    }

    /// Iterates over all users, in no particular order.
    pub fn all(&self) -> impl Iterator<Item = &UserConfig> {
        self.users.values().map(|user| &*user.config)
    }

    /// An unrestricted user of the system account is an administrator by default.
    pub fn role_of(&self, user: &UserConfig) -> Option<Role> {
        let is_default = user.account == self.system_account && user.permissions.is_none();
        user.admin_role.or(is_default.then_some(Role::Administrator))
    }

    pub fn system_account(&self) -> &str {
        &self.system_account
    }

    /// Restores the principal of a login session, if the credentials still have the [fingerprint](Principal::fingerprint) that
    /// they had at login. Without a user, the session belongs to the shared token.
    pub fn resume_session(
        &self,
        user: Option<&str>,
        connection_type: &str,
        key: &[u8],
        fingerprint: &str,
    ) -> Option<Principal> {
        let principal = match user {
            Some(name) => self
                .allowed_user(
                    name,
                    &Credentials {
                        connection_type,
                        ..Credentials::default()
                    },
                )?
                .identity
                .clone(),
            None => Principal::new(
                Proof::Token(self.token.as_ref()?.0.as_str().into()),
                Arc::clone(&self.global),
                None,
            ),
        };
        let is_same = constant_time_eq(&principal.fingerprint(key)?, fingerprint);
        self.renew(&principal).ok().filter(|_| is_same)
    }

    /// Whether clients need a nonce to sign, because some user has an nkey.
    pub fn needs_nonce(&self) -> bool {
        self.has_nkeys
    }

    /// Returns the configured user name that equals `name`, for mapping a certificate to a user.
    pub fn find<'a>(&'a self, name: &str) -> Option<&'a str> {
        self.users.get_key_value(name).map(|(name, _)| &**name)
    }

    /// Iterates over the user names that may be certificate distinguished names.
    pub fn distinguished_names(&self) -> impl Iterator<Item = &str> + Clone {
        self.distinguished_names.iter().map(|name| &**name)
    }

    /// Whether to advertise that credentials are optional. A client without any becomes the `no_auth_user`.
    pub fn advertises_optional_auth(&self) -> bool {
        self.no_auth_user.is_some() && !self.always_requests_auth
    }

    /// Whether clients can connect without credentials.
    pub fn admits_anonymous(&self) -> bool {
        !self.is_required() || self.no_auth_user.is_some()
    }

    fn renew(&self, principal: &Principal) -> Result<Principal, AuthError> {
        let (renewed, is_valid) = match &principal.proof {
            Proof::Service(_) => (principal.clone(), true),
            Proof::Anonymous => (principal.clone(), !self.is_required()),
            Proof::Token(before) => {
                let is_same = self.token.as_ref().is_some_and(|(token, _)| **token == **before);
                (principal.clone(), is_same || !self.is_required())
            }
            Proof::User(before) => {
                let renewed =
                    self.principal(&before.name, &principal.account.name, principal.client_id.clone());
                let now = self.users.get(&*before.name);
                let is_same = now.is_some_and(|now| {
                    now.config.credential == before.credential && now.allows_connection_types_of(before)
                });
                (renewed.ok_or(AuthError::NoAccess)?, is_same)
            }
        };
        is_valid.then_some(renewed).ok_or(AuthError::Credentials)
    }

    /// Returns a user's principal in one of its accounts, with placeholders expanded.
    fn principal(&self, name: &str, account: &str, client_id: Option<Arc<str>>) -> Option<Principal> {
        let user = self.users.get(name)?;
        let rules = user.config.virtual_hosts.iter().map(|host| &host.permissions);
        let (granted, rules) = std::iter::once((&user.identity, &user.config.permissions))
            .chain(user.virtual_hosts.iter().zip(rules))
            .find(|(granted, _)| granted.account.name == account)?;
        let expanded = rules
            .as_ref()
            .and_then(|rules| principal::expand(rules, name, client_id.as_deref()));
        let granted = granted.clone();
        Some(Principal {
            permissions: expanded.map(Arc::new).or(granted.permissions),
            client_id,
            ..granted
        })
    }

    fn check(&self, presented: &Credentials<'_>) -> Verdict {
        let global = |proof| Principal::new(proof, Arc::clone(&self.global), None);
        if !self.is_required() {
            return if presented.refuses_anonymous {
                Verdict::Refused
            } else {
                Verdict::Accepted(global(Proof::Anonymous))
            };
        }
        match presented.certificate {
            Certificate::NotMapped => {}
            Certificate::UnknownUser => return Verdict::Refused,
            Certificate::User(name) => {
                return match self.allowed_user(name, presented) {
                    Some(user) => Verdict::Accepted(user.identity.clone()),
                    None => Verdict::Refused,
                };
            }
        }
        if !presented.nkey.is_empty() {
            return self.check_nkey(presented);
        }
        let anonymous =
            presented.user.is_empty() && presented.password.is_empty() && presented.token.is_empty();
        if anonymous {
            let name = presented
                .no_auth_user
                .or(self.no_auth_user.as_deref())
                .filter(|_| !presented.refuses_anonymous);
            return match name.and_then(|name| self.allowed_user(name, presented)) {
                Some(user) => Verdict::Accepted(user.identity.clone()),
                None => Verdict::Refused,
            };
        }
        let secret = if presented.password_may_be_token {
            presented.password
        } else {
            presented.token
        };
        match (self.check_password(presented), &self.token) {
            (Verdict::Refused, Some((token, verified)))
                if presented.user.is_empty() || presented.password_may_be_token =>
            {
                check_secret(
                    (token, verified.as_ref()),
                    secret,
                    global(Proof::Token(token.as_str().into())),
                )
            }
            (verdict, _) => verdict,
        }
    }

    fn allowed_user(&self, name: &str, presented: &Credentials<'_>) -> Option<&User> {
        let user = self.users.get(name)?;
        let types = user.config.allowed_connection_types.as_ref();
        types
            .is_none_or(|types| {
                types
                    .iter()
                    .any(|kind| kind.eq_ignore_ascii_case(presented.connection_type))
            })
            .then_some(user)
    }

    fn check_password(&self, presented: &Credentials<'_>) -> Verdict {
        let Some(user) = self.allowed_user(presented.user, presented) else {
            return Verdict::Refused;
        };
        match &user.config.credential {
            Credential::Password(stored) => check_secret(
                (stored, user.verified.as_ref()),
                presented.password,
                user.identity.clone(),
            ),
            _ => Verdict::Refused,
        }
    }

    fn check_nkey(&self, presented: &Credentials<'_>) -> Verdict {
        let signed = || {
            let key = nkeys::KeyPair::from_public_key(presented.nkey).ok()?;
            key.verify(presented.nonce, presented.signature).ok()
        };
        match self.allowed_user(presented.nkey, presented) {
            Some(user)
                if user.config.credential == Credential::Nkey
                    && !presented.nonce.is_empty()
                    && signed().is_some() =>
            {
                Verdict::Accepted(user.identity.clone())
            }
            _ => Verdict::Refused,
        }
    }
}

fn cache_for(stored: &str) -> Option<VerifiedPassword> {
    is_hashed(stored).then(VerifiedPassword::default)
}

fn check_secret(
    (stored, verified): (&str, Option<&VerifiedPassword>),
    presented: &str,
    identity: Principal,
) -> Verdict {
    let is_correct = match verified {
        None => constant_time_eq(stored, presented),
        Some(verified) if verified.matches(presented) => true,
        Some(verified) => {
            return match HashCheck::new(stored, presented, verified) {
                Some(check) => Verdict::NeedsHash { check, identity },
                None => Verdict::Refused,
            };
        }
    };
    if is_correct {
        Verdict::Accepted(identity)
    } else {
        Verdict::Refused
    }
}

#[cfg(test)]
mod tests;
