//! Users, roles, accounts, quotas and revocations that are managed at run time, in the form that logins use.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use super::evaluate::CompiledRole;
use super::password::VerifiedPassword;
use super::scram::{Mechanism, Verifier};
use super::{PatternRule, Role};
use crate::config::{AccountConfig, Permissions, Quota, RoleConfig};

/// A user that is managed at run time. Unlike a user in the configuration file, it may do only what
/// [`access`](Self::access) grants.
#[derive(Debug)]
pub struct ManagedUser {
    pub name: String,
    /// The account that the user's connections use, unless they select a virtual host.
    pub account: String,
    /// Password hashes. A password is checked against the first one, and a SCRAM proof against that of its mechanism.
    pub hashes: Vec<String>,
    pub admin_role: Option<Role>,
    /// The connection types that the user may log in with. `None` allows all types.
    pub allowed_connection_types: Option<Vec<String>>,
    pub access: Vec<AccountAccess>,
    pub(super) verified: VerifiedPassword,
}

/// A managed user's access to one account: the union of its roles, permissions and patterns, in which any deny rule wins.
#[derive(Clone, Debug, Default)]
pub struct AccountAccess {
    pub account: String,
    pub roles: Vec<String>,
    /// The permissions set directly on the user. An entry equal to `Permissions::default()` allows everything.
    pub permissions: Vec<Permissions>,
    pub patterns: Vec<PatternRule>,
}

impl ManagedUser {
    /// A user without credentials or access.
    pub fn new(name: String, account: String) -> Self {
        Self {
            name,
            account,
            hashes: Vec::new(),
            admin_role: None,
            allowed_connection_types: None,
            access: Vec::new(),
            verified: VerifiedPassword::default(),
        }
    }

    pub(super) fn verifier(&self, mechanism: Mechanism) -> Option<Verifier> {
        let mut verifiers = self
            .hashes
            .iter()
            .filter_map(|hash| hash.parse::<Verifier>().ok());
        verifiers.find(|verifier| verifier.mechanism == mechanism)
    }
}

/// The account or user that a managed quota applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKey {
    /// A quota that all users of the account share.
    Account {
        account: String,
    },
    /// The default quota for each user of the account that has no other quota.
    DefaultUser {
        account: String,
    },
    User {
        account: String,
        user: String,
    },
}

impl QuotaKey {
    pub fn account(&self) -> &str {
        match self {
            Self::Account { account } | Self::DefaultUser { account } | Self::User { account, .. } => account,
        }
    }
}

/// All users, roles, accounts, quotas and revocations that are managed at run time. Cloning is cheap: the
/// parts are copy-on-write.
#[derive(Clone, Default)]
pub struct Managed {
    users: Arc<HashMap<Arc<str>, Arc<ManagedUser>>>,
    /// The names of all managed accounts and of managed users' accounts. Like the node's list of accounts, the set only grows.
    account_names: Arc<HashSet<String>>,
    policy: Arc<Policy>,
}

/// The managed accounts, roles, quotas and revocations. A change to them can affect any user.
#[derive(Clone, Default)]
struct Policy {
    accounts: BTreeMap<String, AccountConfig>,
    /// The managed roles, keyed by account and role name.
    roles: HashMap<(String, String), CompiledRole>,
    quotas: HashMap<QuotaKey, Quota>,
    /// Revocation times in Unix seconds, by account and user. The user's tokens issued up to that time are revoked.
    revocations: HashMap<(String, String), u64>,
}

impl Managed {
    /// Adds or replaces a user. Its verified password stays cached while its first hash is unchanged.
    pub fn put_user(&mut self, mut user: ManagedUser) {
        if let Some(before) = self
            .user(&user.name)
            .filter(|before| before.hashes.first() == user.hashes.first())
        {
            user.verified = before.verified.clone();
        }
        for account in user
            .access
            .iter()
            .map(|access| &access.account)
            .chain([&user.account])
        {
            self.note_account(account);
        }
        Arc::make_mut(&mut self.users).insert(user.name.as_str().into(), Arc::new(user));
    }

    pub fn remove_user(&mut self, name: &str) {
        Arc::make_mut(&mut self.users).remove(name);
    }

    pub fn set_account(&mut self, name: &str, config: Option<AccountConfig>) {
        self.note_account(name);
        let accounts = &mut Arc::make_mut(&mut self.policy).accounts;
        match config {
            Some(config) => accounts.insert(name.to_owned(), config),
            None => accounts.remove(name),
        };
    }

    pub fn set_role(&mut self, account: &str, name: &str, config: Option<RoleConfig>) {
        let roles = &mut Arc::make_mut(&mut self.policy).roles;
        set(
            roles,
            (account.to_owned(), name.to_owned()),
            config.map(CompiledRole::new),
        );
    }

    pub fn set_quota(&mut self, key: QuotaKey, quota: Option<Quota>) {
        set(&mut Arc::make_mut(&mut self.policy).quotas, key, quota);
    }

    /// Revokes the tokens of `user` that were issued until the Unix time `until`, in seconds.
    pub fn set_revocation(&mut self, account: &str, user: &str, until: Option<u64>) {
        let revocations = &mut Arc::make_mut(&mut self.policy).revocations;
        set(revocations, (account.to_owned(), user.to_owned()), until);
    }

    fn note_account(&mut self, name: &str) {
        if !self.account_names.contains(name) {
            Arc::make_mut(&mut self.account_names).insert(name.to_owned());
        }
    }

    pub(super) fn user(&self, name: &str) -> Option<&Arc<ManagedUser>> {
        self.users.get(name)
    }

    pub(super) fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    pub(super) fn account_names(&self) -> impl Iterator<Item = &String> {
        self.account_names.iter()
    }

    pub(super) fn accounts(&self) -> impl Iterator<Item = &AccountConfig> {
        self.policy.accounts.values()
    }

    pub(super) fn role(&self, account: &str, name: &str) -> Option<&CompiledRole> {
        self.policy.roles.get(&(account.to_owned(), name.to_owned()))
    }

    /// Looks up a managed quota. `key` is not called if there are no quotas.
    pub(super) fn quota(&self, key: impl FnOnce() -> QuotaKey) -> Option<Quota> {
        let quotas = Some(&self.policy.quotas).filter(|quotas| !quotas.is_empty())?;
        quotas.get(&key()).copied()
    }

    /// The Unix time, in seconds, up to which the user's tokens are revoked, or 0 if none is revoked.
    pub(super) fn revoked_until(&self, account: &str, user: &str) -> u64 {
        let key = (account.to_owned(), user.to_owned());
        self.policy.revocations.get(&key).copied().unwrap_or(0)
    }

    pub(super) fn has_same_policy(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.policy, &other.policy)
    }
}

fn set<K: Eq + std::hash::Hash, V>(map: &mut HashMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}
