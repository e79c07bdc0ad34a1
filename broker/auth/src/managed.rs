//! Users, roles, accounts, quotas and revocations that are managed at run time, in the form that logins use.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use mainstem_core::auth::ManagedUser;
use mainstem_core::config::{AccountConfig, Quota, RoleConfig};

use super::Affected;
use super::evaluate::CompiledRole;
use super::password::{VerifiedPassword, digest_of_hashes};
use super::route_owners::{CurrentOwner, OwnerId, OwnerRecords, RecordedAccess};
use super::scram::{Mechanism, Verifier};

pub(super) fn verifier(user: &ManagedUser, mechanism: Mechanism) -> Option<Verifier> {
    let mut verifiers = user
        .hashes
        .iter()
        .filter_map(|hash| hash.parse::<Verifier>().ok());
    verifiers.find(|verifier| verifier.mechanism == mechanism)
}

/// Whether a login that was valid with the hashes of `before` remains valid with those of `now`. Any number of changes may lie
/// between the two.
pub(super) fn keeps_logins(before: &ManagedUser, now: &ManagedUser) -> bool {
    match (&before.keeps_logins_since, &now.keeps_logins_since) {
        (Some(earlier), Some(since)) => earlier == since,
        (None, Some(since)) => digest_of_hashes(&before.hashes) == *since,
        (Some(_), None) => false,
        (None, None) => before.hashes.iter().all(|hash| now.hashes.contains(hash)),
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
    users: Arc<HashMap<Arc<str>, UserEntry>>,
    /// The names of all managed accounts and of managed users' accounts. Like the node's list of accounts, the set only grows.
    account_names: Arc<HashSet<String>>,
    policy: Arc<Policy>,
    /// The records of route owners. They affect no connection.
    pub(super) owners: Arc<OwnerRecords>,
    /// The principals that the changes since [`take_affected`](Self::take_affected) affect. Every setter must add to it.
    affected: Affected,
    /// The names of the roles among those changes, by account.
    changed_roles: HashMap<String, HashSet<String>>,
}

#[derive(Clone)]
struct UserEntry {
    user: Arc<ManagedUser>,
    verified: VerifiedPassword,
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
    pub fn put_user(&mut self, user: ManagedUser) {
        self.affected.users.insert(user.name.clone());
        let verified = match self.users.get(user.name.as_str()) {
            Some(before) if before.user.hashes.first() == user.hashes.first() => before.verified.clone(),
            _ => VerifiedPassword::default(),
        };
        for account in user
            .access
            .iter()
            .map(|access| &access.account)
            .chain([&user.account])
        {
            self.note_account(account);
        }
        let user = Arc::new(user);
        Arc::make_mut(&mut self.users).insert(user.name.as_str().into(), UserEntry { user, verified });
    }

    pub fn remove_user(&mut self, name: &str) {
        self.affected.users.insert(name.to_owned());
        Arc::make_mut(&mut self.users).remove(name);
    }

    pub fn set_account(&mut self, name: &str, config: Option<AccountConfig>) {
        self.affected.accounts.insert(name.to_owned());
        self.note_account(name);
        let accounts = &mut Arc::make_mut(&mut self.policy).accounts;
        match config {
            Some(config) => accounts.insert(name.to_owned(), config),
            None => accounts.remove(name),
        };
    }

    pub fn set_role(&mut self, account: &str, name: &str, config: Option<RoleConfig>) {
        self.affected.token_accounts.insert(account.to_owned());
        let changed = self.changed_roles.entry(account.to_owned()).or_default();
        changed.insert(name.to_owned());
        let roles = &mut Arc::make_mut(&mut self.policy).roles;
        set(
            roles,
            (account.to_owned(), name.to_owned()),
            config.map(CompiledRole::new),
        );
    }

    pub fn set_quota(&mut self, key: QuotaKey, quota: Option<Quota>) {
        match &key {
            QuotaKey::User { user, .. } => self.affected.users.insert(user.clone()),
            _ => self.affected.accounts.insert(key.account().to_owned()),
        };
        set(&mut Arc::make_mut(&mut self.policy).quotas, key, quota);
    }

    /// Revokes the tokens of `user` that were issued until the Unix time `until`, in seconds.
    pub fn set_revocation(&mut self, account: &str, user: &str, until: Option<u64>) {
        self.affected.users.insert(user.to_owned());
        let revocations = &mut Arc::make_mut(&mut self.policy).revocations;
        set(revocations, (account.to_owned(), user.to_owned()), until);
    }

    pub fn set_current_owner(&mut self, name: &str, owner: Option<CurrentOwner>) {
        set(
            &mut Arc::make_mut(&mut self.owners).current,
            name.to_owned(),
            owner,
        );
    }

    pub fn set_former_owner(&mut self, owner: OwnerId, access: Option<RecordedAccess>) {
        set(&mut Arc::make_mut(&mut self.owners).former, owner, access);
    }

    /// Returns the principals that the changes since the last call can affect.
    pub(super) fn take_affected(&mut self) -> Affected {
        let mut affected = std::mem::take(&mut self.affected);
        let roles = std::mem::take(&mut self.changed_roles);
        if roles.is_empty() {
            return affected;
        }
        for UserEntry { user, .. } in self.users.values() {
            for access in &user.access {
                if let Some(changed) = roles.get(&access.account)
                    && access.roles.iter().any(|role| changed.contains(role))
                {
                    affected.users.insert(user.name.clone());
                }
            }
        }
        affected
    }

    fn note_account(&mut self, name: &str) {
        if !self.account_names.contains(name) {
            Arc::make_mut(&mut self.account_names).insert(name.to_owned());
        }
    }

    pub(super) fn user(&self, name: &str) -> Option<&Arc<ManagedUser>> {
        Some(&self.users.get(name)?.user)
    }

    pub(super) fn verified_password(&self, name: &str) -> Option<&VerifiedPassword> {
        Some(&self.users.get(name)?.verified)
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
