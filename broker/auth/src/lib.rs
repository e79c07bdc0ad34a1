//! Authentication: maps passwords, tokens, nkeys and certificates to a user and its account.
//!
//! [`Access`] turns credentials into the core's [`Principal`], and renews principals after a reload. This crate also has the
//! administration APIs' [`Actor`] and audit log. It must not depend on a protocol, the network or the disk.

mod access;
mod actor;
mod affected;
mod audit;
mod callout;
mod credentials;
mod evaluate;
mod hash_pool;
mod jwt;
mod leaf;
mod managed;
mod password;
mod placeholders;
mod route_owners;
pub mod scram;
mod scram_login;
mod token;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use data_encoding::HEXLOWER;
use hmac::{Hmac, KeyInit as _, Mac as _};
use mainstem_core::account::{Account, Accounts};
use mainstem_core::auth::{ManagedUser, Permissions, Principal, Proof, Role};
use mainstem_core::config::{
    AccountConfig, AccountGrant, AuthConfig, Credential, IssuerConfig, RoleConfig, SYSTEM_ACCOUNT, UserConfig,
};
use mainstem_core::quota::{Meters, QuotaUsage};
use send_sync::SendSync;
use sha2::Sha256;

use self::password::{VerifiedPassword, constant_time_eq};
use self::scram_login::ScramUsers;

use self::credentials::Verdict;
use self::evaluate::CompiledRole;
use self::hash_pool::HashPool;
use self::jwt::{JwtGrant, Trust};
use self::password::HashCheck;
pub use access::{Access, Login, PendingLogin};
pub use actor::{Actor, ChangeError, Denied};
pub use affected::Affected;
pub use audit::{Audit, AuditEntry, Outcome};
pub use callout::{CalloutClient, CalloutDetails, Delegation, TlsDetails};
pub use credentials::{Certificate, Credentials};
pub use jwt::{
    AccountJwt, AccountJwtError, JwtClaims, check_account, check_operator, check_sentinel, unix_now,
};
pub use managed::{Managed, QuotaKey};
pub use password::{
    BadHash, MAX_PASSWORD_BYTES, check_stored, digest_of_hashes, is_hashed, is_too_slow, matches_hash,
};
pub use route_owners::{
    CurrentOwner, OwnedRoute, OwnerId, OwnersToRecord, RecordedAccess, RouteKind, RouteOwner,
};
pub use scram_login::ScramLogin;
pub use token::{MAX_TOKEN_BYTES, TokenClaims, TokenVerifier, Verification, is_jwt, owner_name};

/// Checks credentials against one configuration and the managed users. Immutable; a reload or a managed change creates a new one.
#[derive(Clone, SendSync)]
pub struct Authenticator {
    file: Arc<Configured>,
    managed: Managed,
    trust: Arc<Trust>,
    verifier: Arc<OnceLock<Arc<dyn TokenVerifier>>>,
    /// The accounts that users can have, by name.
    accounts: Arc<HashMap<String, Arc<Account>>>,
    meters: Arc<Meters>,
    /// Changes with everything that principals are evaluated from, except for the managed users themselves.
    policy_version: u64,
}

/// The part of an [`Authenticator`] that comes from the configuration.
struct Configured {
    users: HashMap<Arc<str>, User>,
    roles: HashMap<String, CompiledRole>,
    accounts: Vec<AccountConfig>,
    issuers: Vec<IssuerConfig>,
    callout: Option<Arc<mainstem_core::config::CalloutConfig>>,
    /// User names that may be certificate distinguished names.
    distinguished_names: Vec<Arc<str>>,
    scram: ScramUsers,
    /// Also true with an issuer, a callout or an operator, or if a users file is configured but still empty.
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
    /// The user's principals, in the order of [`UserConfig::grants`]. Placeholders are not expanded yet.
    in_accounts: Box<[Principal]>,
    /// Caches the verified password, if the stored one is a hash.
    verified: Option<VerifiedPassword>,
}

impl User {
    /// The principal in the user's default account.
    fn identity(&self) -> &Principal {
        &self.in_accounts[0]
    }
}

/// Whether `now` still allows every connection type that `before` did. `None` allows all.
fn keeps_connection_types(before: Option<&[String]>, now: Option<&[String]>) -> bool {
    now.is_none_or(|now| before.is_some_and(|before| before.iter().all(|kind| now.contains(kind))))
}

fn allows_connection_type(allowed: Option<&[String]>, connection_type: &str) -> bool {
    allowed.is_none_or(|types| {
        types
            .iter()
            .any(|kind| kind.eq_ignore_ascii_case(connection_type))
    })
}

fn next_policy_version() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

fn accounts_by_name(accounts: &Accounts) -> Arc<HashMap<String, Arc<Account>>> {
    let all = accounts.all();
    Arc::new(
        all.iter()
            .map(|account| (account.name.clone(), Arc::clone(account)))
            .collect(),
    )
}

impl Authenticator {
    /// Creates any accounts that the configuration names and that do not exist yet.
    fn new(config: &AuthConfig, accounts: &Accounts) -> Self {
        let trust = Trust::new(config);
        let of_issuers = config
            .issuers
            .iter()
            .flat_map(|issuer| issuer.accounts.iter().chain([&issuer.account]));
        let system_account = config.system_account.as_deref().unwrap_or(SYSTEM_ACCOUNT);
        for name in trust
            .configs()
            .iter()
            .map(|account| &account.name)
            .chain(of_issuers)
        {
            accounts.get_or_create(name);
        }
        let own = config.users.iter().cloned().map(Arc::new);
        let all: Vec<Arc<UserConfig>> = own.chain(config.file_users.iter().cloned()).collect();
        // Users of one role share its compiled permissions.
        let mut compiled = HashMap::new();
        let user = |config: &Arc<UserConfig>| {
            let name: Arc<str> = Arc::from(config.name.as_str());
            let principal = |grant: AccountGrant<'_>| {
                let permissions = grant.permissions.map(|permissions| {
                    let compiled = compiled.entry(Arc::as_ptr(permissions));
                    Arc::clone(compiled.or_insert_with(|| Arc::new(Permissions::compile(permissions))))
                });
                let proof = Proof::User(Arc::clone(config));
                Principal {
                    has_only_admin_role: grant.has_only_admin_role,
                    ..Principal::new(proof, accounts.get_or_create(grant.account), permissions)
                }
            };
            let in_accounts = config.grants().map(principal).collect();
            let verified = match &config.credential {
                Credential::Password(stored) => cache_for(stored),
                _ => None,
            };
            let user = User {
                config: Arc::clone(config),
                in_accounts,
                verified,
            };
            (name, user)
        };
        let users: HashMap<_, _> = all.iter().map(user).collect();
        let in_order = all.iter().filter_map(|user| users.get_key_value(&*user.name));
        let role = |role: &RoleConfig| (role.name.clone(), CompiledRole::new(role.clone()));
        let file = Configured {
            roles: config.roles.iter().map(role).collect(),
            accounts: config.accounts.clone(),
            issuers: config.issuers.clone(),
            callout: config.callout.clone().map(Arc::new),
            scram: ScramUsers::new(in_order),
            has_users: !users.is_empty()
                || config.users_file.is_some()
                || !config.issuers.is_empty()
                || config.callout.is_some()
                || config.operator.is_some(),
            token: config.token.clone().map(|token| {
                let verified = cache_for(&token);
                (token, verified)
            }),
            no_auth_user: config.no_auth_user.clone(),
            always_requests_auth: config.always_requests_auth,
            global: accounts.global(),
            system_account: system_account.to_owned(),
            has_nkeys: all.iter().any(|user| user.credential == Credential::Nkey),
            distinguished_names: users.keys().filter(|name| name.contains('=')).cloned().collect(),
            users,
        };
        Self {
            file: Arc::new(file),
            managed: Managed::default(),
            trust: Arc::new(trust),
            verifier: Arc::default(),
            accounts: accounts_by_name(accounts),
            meters: Arc::default(),
            policy_version: next_policy_version(),
        }
    }

    /// Carries over `old`'s managed users and quota meters, and its verified passwords where the stored hash is unchanged.
    #[must_use]
    fn inheriting(mut self, old: &Self) -> Self {
        let users = Arc::get_mut(&mut self.file)
            .into_iter()
            .flat_map(|file| &mut file.users);
        for (name, user) in users.filter(|(_, user)| user.verified.is_some()) {
            if let Some(before) = old.file.users.get(name)
                && before.config.credential == user.config.credential
            {
                user.verified.clone_from(&before.verified);
            }
        }
        self.managed = old.managed.clone();
        self.verifier = Arc::clone(&old.verifier);
        Arc::make_mut(&mut self.trust).inherit(&old.trust);
        self.meters = Arc::clone(&old.meters);
        self
    }

    /// Returns the authenticator that a change of the managed users, roles or the like would lead to.
    #[must_use]
    pub fn with_managed(&self, accounts: &Accounts, change: impl FnOnce(&mut Managed)) -> Self {
        let mut next = self.clone();
        change(&mut next.managed);
        if !next.managed.has_same_policy(&self.managed) {
            next.policy_version = next_policy_version();
        }
        for name in next.managed.account_names() {
            accounts.get_or_create(name);
        }
        if accounts.all().len() != next.accounts.len() {
            next.accounts = accounts_by_name(accounts);
        }
        next
    }

    /// The limits of all accounts that have any.
    fn account_configs(&self) -> Vec<AccountConfig> {
        let managed = self
            .managed
            .accounts()
            .filter(|account| !self.is_configured_account(&account.name));
        managed.chain(self.configured_accounts()).cloned().collect()
    }

    /// Whether connections must authenticate.
    pub fn is_required(&self) -> bool {
        self.file.token.is_some() || self.file.has_users
    }

    pub fn has_shared_token(&self) -> bool {
        self.file.token.is_some()
    }

    /// Whether users, a users file or an issuer are configured. Managed users can log in only then.
    pub fn has_users(&self) -> bool {
        self.file.has_users
    }

    /// Iterates over the configured users, in no particular order.
    pub fn all(&self) -> impl Iterator<Item = &UserConfig> {
        self.file.users.values().map(|user| &*user.config)
    }

    /// The user of this name in the configuration or its users file.
    pub fn configured_user(&self, name: &str) -> Option<&UserConfig> {
        self.file.users.get(name).map(|user| &*user.config)
    }

    /// Iterates over the configured roles, in no particular order.
    pub fn configured_roles(&self) -> impl Iterator<Item = &RoleConfig> {
        self.file.roles.values().map(|role| &role.config)
    }

    /// The accounts of the configuration and of account JWTs. The global and system accounts exist without being listed.
    pub fn configured_accounts(&self) -> &[AccountConfig] {
        self.trust.configs()
    }

    pub fn is_configured_account(&self, name: &str) -> bool {
        name == self.file.global.name
            || name == self.file.system_account
            || self.account_jwt(name).is_some()
            || self.file.accounts.iter().any(|account| account.name == name)
    }

    pub fn issuers(&self) -> &[IssuerConfig] {
        &self.file.issuers
    }

    /// The issuer whose users have names like this one.
    pub fn issuer_of(&self, user: &str) -> Option<&IssuerConfig> {
        let (name, _) = user.split_once(':')?;
        self.file.issuers.iter().find(|issuer| issuer.name == name)
    }

    /// The quotas that clients have used on this node.
    pub fn quota_usage(&self) -> Vec<QuotaUsage> {
        self.meters.usage()
    }

    /// The total time for which each account's clients were throttled on this node.
    pub fn throttled_time(&self) -> Vec<(String, std::time::Duration)> {
        self.meters.throttled_time()
    }

    /// The number of requests and connections of each account that ended on this node while they waited for a quota.
    pub fn quota_refusals(&self) -> std::collections::HashMap<String, u64> {
        self.meters.refusals()
    }

    /// An unrestricted user of the system account is an administrator by default, unless it has RabbitMQ tags.
    pub fn role_of(&self, user: &UserConfig) -> Option<Role> {
        if !user.rabbitmq_tags.is_empty() {
            return user.admin_role.or(Some(Role::Rabbitmq));
        }
        let is_default = user.account == self.file.system_account && user.permissions.is_none();
        user.admin_role.or(is_default.then_some(Role::Administrator))
    }

    pub fn system_account(&self) -> &str {
        &self.file.system_account
    }

    /// Whether the principal's user could also log in with this entry of `allowed_connection_types`.
    pub fn allows_connection_type(&self, principal: &Principal, connection_type: &str) -> bool {
        let allowed = match &principal.proof {
            Proof::User(user) => &user.allowed_connection_types,
            Proof::Managed(user) => &user.allowed_connection_types,
            Proof::Oidc(grant) => match self.issuer_of(&grant.user) {
                Some(issuer) => &issuer.allowed_connection_types,
                None => return false,
            },
            Proof::Jwt(user) => {
                return JwtClaims::of(user)
                    .is_some_and(|claims| claims.allows_connection_type(connection_type));
            }
            Proof::Anonymous | Proof::Token(_) | Proof::Service(_) | Proof::AdminRole(_) => &None,
        };
        allows_connection_type(allowed.as_deref(), connection_type)
    }

    /// Restores the principal of a login session, if the credentials still have the [`fingerprint`] that
    /// they had at login. Without a user, the session belongs to the shared token.
    pub fn resume_session(
        &self,
        user: Option<&str>,
        connection_type: &str,
        key: &[u8],
        fingerprint: &str,
    ) -> Option<Principal> {
        let principal = match user {
            Some(name) => match self.allowed_user(name, connection_type) {
                Some(user) => user.identity().clone(),
                None => self.managed_identity(self.allowed_managed_user(name, connection_type)?),
            },
            None => Principal::new(
                Proof::Token(self.file.token.as_ref()?.0.as_str().into()),
                Arc::clone(&self.file.global),
                None,
            ),
        };
        let is_same = constant_time_eq(&crate::fingerprint(&principal, key)?, fingerprint);
        if !is_same {
            return None;
        }
        self.renew(&principal).ok()
    }

    /// Whether clients may present OIDC tokens or bearer JWTs, which need room for [`MAX_TOKEN_BYTES`] before the login.
    pub fn accepts_tokens(&self) -> bool {
        self.may_call_out() || !self.file.issuers.is_empty()
    }

    /// Whether clients need a nonce to sign, because some user has an nkey or a JWT.
    pub fn needs_nonce(&self) -> bool {
        self.may_call_out() || self.file.has_nkeys
    }

    /// Returns the configured user name that equals `name`, for mapping a certificate to a user.
    pub fn find<'a>(&'a self, name: &str) -> Option<&'a str> {
        self.file.users.get_key_value(name).map(|(name, _)| &**name)
    }

    /// Iterates over the user names that may be certificate distinguished names.
    pub fn distinguished_names(&self) -> impl Iterator<Item = &str> + Clone {
        self.file.distinguished_names.iter().map(|name| &**name)
    }

    /// Whether to advertise that credentials are optional. A client without any becomes the `no_auth_user`.
    pub fn advertises_optional_auth(&self) -> bool {
        self.file.no_auth_user.is_some() && !self.file.always_requests_auth
    }

    /// Whether clients can connect without credentials.
    pub fn admits_anonymous(&self) -> bool {
        !self.is_required() || self.file.no_auth_user.is_some()
    }

    fn allowed_user(&self, name: &str, connection_type: &str) -> Option<&User> {
        let user = self.file.users.get(name)?;
        allows_connection_type(user.config.allowed_connection_types.as_deref(), connection_type)
            .then_some(user)
    }

    /// A configured user hides a managed one of the same name, and so does an issuer.
    fn managed_user(&self, name: &str) -> Option<&Arc<ManagedUser>> {
        let is_visible =
            self.has_managed_users() && !self.file.users.contains_key(name) && self.issuer_of(name).is_none();
        if !is_visible {
            return None;
        }
        self.managed.user(name)
    }

    fn allowed_managed_user(&self, name: &str, connection_type: &str) -> Option<&Arc<ManagedUser>> {
        self.managed_user(name)
            .filter(|user| allows_connection_type(user.allowed_connection_types.as_deref(), connection_type))
    }

    fn has_managed_users(&self) -> bool {
        self.file.has_users && !self.is_operator_mode() && self.managed.has_users()
    }

    /// A principal that has no permissions until it is renewed.
    fn managed_identity(&self, user: &Arc<ManagedUser>) -> Principal {
        let account = self.accounts.get(&user.account).unwrap_or(&self.file.global);
        Principal::without_permissions(Proof::Managed(Arc::clone(user)), Arc::clone(account))
    }
}

/// A keyed digest of the principal's configured password or token, if it has one. It reveals nothing without `key`.
pub fn fingerprint(principal: &Principal, key: &[u8]) -> Option<String> {
    let secret: &str = match &principal.proof {
        Proof::Token(token) => token,
        Proof::User(user) => match &user.credential {
            Credential::Password(stored) => stored,
            _ => return None,
        },
        Proof::Managed(user) => user.hashes.first()?,
        _ => return None,
    };
    let mac = Hmac::<Sha256>::new_from_slice(key).ok()?.chain_update(secret);
    Some(HEXLOWER.encode(&mac.finalize().into_bytes()))
}

fn cache_for(stored: &str) -> Option<VerifiedPassword> {
    is_hashed(stored).then(VerifiedPassword::default)
}

#[cfg(test)]
mod grant_tests;
#[cfg(test)]
mod tests;
pub mod version;
