//! The decoded directory, and the encoding of its rows.
//!
//! A key is the row's kind and its names, separated by NUL, which no name contains. A value is JSON.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mainstem_auth::{Authenticator, OwnerId, QuotaKey};
use mainstem_rpc::directory::Row;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{FormerOwner, OwnerRecord, Ownership};
use crate::acl::Acl;
use crate::model::{Account, Quota, Role, User};

/// The kind of the rows about route owners, which the broker maintains by itself.
const ROUTE_OWNER: &str = "route-owner";

pub(super) fn is_route_owner_key(key: &str) -> bool {
    key.split('\0').next() == Some(ROUTE_OWNER)
}

/// The key of a per-account row: the account's name, then the role's or user's name.
pub(super) type Scoped = (String, String);

/// All managed users, roles, accounts, ACLs, quotas and revocations, as of one directory revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rows {
    pub users: BTreeMap<String, User>,
    /// Managed roles, by account and role name.
    pub roles: BTreeMap<Scoped, Role>,
    pub accounts: BTreeMap<String, Account>,
    /// Kafka ACLs, by account and user. ACLs can be created before their user, and apply once the user has access to the
    /// account.
    pub acls: BTreeMap<Scoped, BTreeSet<Acl>>,
    pub quotas: BTreeMap<QuotaKey, Quota>,
    /// Revocation times in Unix seconds, by account and token user. The user's tokens issued up to that time are refused.
    pub revocations: BTreeMap<Scoped, u64>,
    /// The set that created each resource, by account and resource.
    pub ownership: BTreeMap<Scoped, Ownership>,
    /// The configured users who own routes, and the names that deleted users had.
    pub owners: BTreeMap<String, OwnerRecord>,
    pub former_owners: BTreeMap<OwnerId, Box<FormerOwner>>,
}

/// The new value of one row; `None` removes it.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    User(String, Option<User>),
    Role(Scoped, Option<Role>),
    Account(String, Option<Account>),
    Acls(Scoped, Option<BTreeSet<Acl>>),
    Quota(QuotaKey, Option<Quota>),
    Revocation(Scoped, Option<u64>),
    Ownership(Scoped, Option<Ownership>),
    Owner(String, Option<OwnerRecord>),
    FormerOwner(OwnerId, Option<Box<FormerOwner>>),
}

impl Rows {
    /// The changes that remove a user, and record its last permissions for the routes that it owns.
    pub fn remove_user(&self, name: &str, configured: &Authenticator) -> Vec<Change> {
        let mut changes = self.remove_user_rows(name);
        changes.extend(self.retire_managed(name, configured));
        changes
    }

    /// The changes that remove a user with its ACLs and quotas, which a later user of the same name must not inherit.
    fn remove_user_rows(&self, name: &str) -> Vec<Change> {
        let accounts: BTreeSet<&str> = self
            .users
            .get(name)
            .into_iter()
            .flat_map(User::accounts)
            .collect();
        let mut changes = vec![Change::User(name.to_owned(), None)];
        for account in accounts {
            changes.push(Change::Acls((account.to_owned(), name.to_owned()), None));
            let key = QuotaKey::User {
                account: account.to_owned(),
                user: name.to_owned(),
            };
            changes.push(Change::Quota(key, None));
        }
        changes
    }

    /// The changes that remove all that refers to an account: its users, other users' access to it, and its roles, ACLs, quotas,
    /// revocations and ownership records. The account itself stays.
    pub fn clear_account(&self, account: &str, configured: &Authenticator) -> Vec<Change> {
        let mut changes = Vec::new();
        for (name, user) in &self.users {
            if user.accounts().all(|own| own == account) {
                // The user's routes are deleted with the account.
                changes.extend(self.remove_user_rows(name));
            } else if user.account == account {
                changes.extend(self.remove_user(name, configured));
            } else if user.access.contains_key(account) {
                let mut user = user.clone();
                user.access.remove(account);
                changes.push(Change::User(name.clone(), Some(user)));
            }
        }
        let is_in = |key: &&Scoped| key.0 == account;
        changes.extend(
            self.roles
                .keys()
                .filter(is_in)
                .map(|key| Change::Role(key.clone(), None)),
        );
        changes.extend(
            self.acls
                .keys()
                .filter(is_in)
                .map(|key| Change::Acls(key.clone(), None)),
        );
        changes.extend(
            self.revocations
                .keys()
                .filter(is_in)
                .map(|key| Change::Revocation(key.clone(), None)),
        );
        let records = self.ownership.keys().filter(is_in);
        changes.extend(records.map(|key| Change::Ownership(key.clone(), None)));
        let quotas = self.quotas.keys().filter(|key| key.account() == account);
        changes.extend(quotas.map(|key| Change::Quota(key.clone(), None)));
        changes
    }

    /// Applies a change, and returns the one that undoes it.
    pub(super) fn apply(&mut self, change: Change) -> Change {
        fn swap<K: Ord + Clone, V>(
            map: &mut BTreeMap<K, V>,
            key: K,
            value: Option<V>,
            undo: fn(K, Option<V>) -> Change,
        ) -> Change {
            let before = match value {
                Some(value) => map.insert(key.clone(), value),
                None => map.remove(&key),
            };
            undo(key, before)
        }
        match change {
            Change::User(key, value) => swap(&mut self.users, key, value, Change::User),
            Change::Role(key, value) => swap(&mut self.roles, key, value, Change::Role),
            Change::Account(key, value) => swap(&mut self.accounts, key, value, Change::Account),
            Change::Acls(key, value) => swap(&mut self.acls, key, value, Change::Acls),
            Change::Quota(key, value) => swap(&mut self.quotas, key, value, Change::Quota),
            Change::Revocation(key, value) => swap(&mut self.revocations, key, value, Change::Revocation),
            Change::Ownership(key, value) => swap(&mut self.ownership, key, value, Change::Ownership),
            Change::Owner(key, value) => swap(&mut self.owners, key, value, Change::Owner),
            Change::FormerOwner(key, value) => swap(&mut self.former_owners, key, value, Change::FormerOwner),
        }
    }

    /// The changes that turn these rows into `other`.
    pub(super) fn changes_to(&self, other: &Self) -> Vec<Change> {
        fn diff<K: Ord + Clone, V: Clone + PartialEq>(
            from: &BTreeMap<K, V>,
            to: &BTreeMap<K, V>,
            change: fn(K, Option<V>) -> Change,
        ) -> impl Iterator<Item = Change> {
            let removed = from.keys().filter(|key| !to.contains_key(*key));
            let changed = to.iter().filter(|(key, value)| from.get(*key) != Some(*value));
            let changed = changed.map(move |(key, value)| change(key.clone(), Some(value.clone())));
            removed.map(move |key| change(key.clone(), None)).chain(changed)
        }
        diff(&self.users, &other.users, Change::User)
            .chain(diff(&self.roles, &other.roles, Change::Role))
            .chain(diff(&self.accounts, &other.accounts, Change::Account))
            .chain(diff(&self.acls, &other.acls, Change::Acls))
            .chain(diff(&self.quotas, &other.quotas, Change::Quota))
            .chain(diff(&self.revocations, &other.revocations, Change::Revocation))
            .chain(diff(&self.ownership, &other.ownership, Change::Ownership))
            .chain(diff(&self.owners, &other.owners, Change::Owner))
            .chain(diff(
                &self.former_owners,
                &other.former_owners,
                Change::FormerOwner,
            ))
            .collect()
    }
}

impl Change {
    pub(super) fn needs_format_8(&self) -> bool {
        matches!(self, Self::Owner(..) | Self::FormerOwner(..))
    }

    /// Turns an empty ACL list or an unlimited quota into a deletion, because neither is stored.
    pub(super) fn normalized(self) -> Self {
        match self {
            Self::Acls(key, acls) => Self::Acls(key, acls.filter(|acls| !acls.is_empty())),
            Self::Quota(key, quota) => Self::Quota(key, quota.filter(|quota| *quota != Quota::default())),
            change => change,
        }
    }

    pub(super) fn encode(&self) -> serde_json::Result<Row> {
        fn row(key: &[&str], value: Option<&impl Serialize>) -> serde_json::Result<Row> {
            Ok(Row {
                key: key.join("\0"),
                value: value.map(serde_json::to_vec).transpose()?.map(Bytes::from),
            })
        }
        match self {
            Self::User(name, value) => row(&["user", name], value.as_ref()),
            Self::Role((account, name), value) => row(&["role", account, name], value.as_ref()),
            Self::Account(name, value) => row(&["account", name], value.as_ref()),
            Self::Acls((account, user), value) => row(&["acls", account, user], value.as_ref()),
            Self::Quota(QuotaKey::Account { account }, value) => row(&["quota", account], value.as_ref()),
            Self::Quota(QuotaKey::DefaultUser { account }, value) => {
                row(&["default-quota", account], value.as_ref())
            }
            Self::Quota(QuotaKey::User { account, user }, value) => {
                row(&["quota", account, user], value.as_ref())
            }
            Self::Ownership((account, name), value) => row(&["ownership", account, name], value.as_ref()),
            Self::Owner(name, value) => row(&[ROUTE_OWNER, name], value.as_ref()),
            Self::FormerOwner(id, value) => row(
                &[ROUTE_OWNER, &id.name, &id.generation.to_string()],
                value.as_ref(),
            ),
            Self::Revocation((account, user), value) => row(&["revocation", account, user], value.as_ref()),
        }
    }

    /// Decodes a stored row. Returns `None` if it is malformed.
    pub(super) fn decode(row: &Row) -> Option<Self> {
        fn value<T: DeserializeOwned>(row: &Row) -> Option<Option<T>> {
            row.value.as_deref().map(serde_json::from_slice).transpose().ok()
        }
        Some(match row.key.split('\0').collect::<Vec<_>>()[..] {
            ["user", name] => Self::User(name.into(), value(row)?),
            ["role", account, name] => Self::Role((account.into(), name.into()), value(row)?),
            ["account", name] => Self::Account(name.into(), value(row)?),
            ["acls", account, user] => Self::Acls((account.into(), user.into()), value(row)?),
            ["quota", account] => Self::Quota(
                QuotaKey::Account {
                    account: account.into(),
                },
                value(row)?,
            ),
            ["default-quota", account] => Self::Quota(
                QuotaKey::DefaultUser {
                    account: account.into(),
                },
                value(row)?,
            ),
            ["quota", account, user] => {
                let key = QuotaKey::User {
                    account: account.into(),
                    user: user.into(),
                };
                Self::Quota(key, value(row)?)
            }
            ["ownership", account, name] => Self::Ownership((account.into(), name.into()), value(row)?),
            ["revocation", account, user] => Self::Revocation((account.into(), user.into()), value(row)?),
            [ROUTE_OWNER, name] => Self::Owner(name.into(), value(row)?),
            [ROUTE_OWNER, name, generation] => {
                let id = OwnerId {
                    name: name.into(),
                    generation: generation.parse().ok()?,
                };
                Self::FormerOwner(id, value(row)?)
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::{Access, AdminRole};

    fn change() -> impl Strategy<Value = Change> {
        ("[^\0]{0,3}", "[^\0]{0,3}", 0..8, any::<Option<u64>>()).prop_map(|(account, name, kind, number)| {
            let quota = number.map(|rate| Quota {
                bytes_per_second: Some(rate),
                ..Quota::default()
            });
            match kind {
                0 => {
                    let access = Access {
                        roles: vec![name.clone()],
                        ..Access::default()
                    };
                    let user = User {
                        access: [(account.clone(), access)].into(),
                        account,
                        admin_role: Some(AdminRole::Viewer),
                        ..User::default()
                    };
                    Change::User(name, number.map(|_| user))
                }
                1 => Change::Role(
                    (account, name),
                    quota.map(|quota| Role {
                        quota,
                        ..Role::default()
                    }),
                ),
                2 => Change::Account(
                    name,
                    number.map(|_| Account {
                        description: account,
                        ..Account::default()
                    }),
                ),
                3 => Change::Quota(QuotaKey::Account { account }, quota),
                4 => Change::Quota(QuotaKey::DefaultUser { account }, quota),
                5 => Change::Quota(QuotaKey::User { account, user: name }, quota),
                6 => Change::Ownership(
                    (account, name.clone()),
                    number.map(|incarnation| Ownership {
                        set: name,
                        state: crate::CreationState::Created { incarnation },
                    }),
                ),
                _ => Change::Revocation((account, name), number),
            }
        })
    }

    proptest! {
        #[test]
        fn changes_round_trip(change in change()) {
            prop_assert_eq!(Change::decode(&change.encode().unwrap()), Some(change));
        }

        #[test]
        fn changes_can_be_undone_and_derived(changes in proptest::collection::vec(change(), 0..20)) {
            let mut rows = Rows::default();
            let undo: Vec<_> = changes.into_iter().map(|change| rows.apply(change)).collect();
            let mut copy = Rows::default();
            for change in copy.changes_to(&rows) {
                copy.apply(change);
            }
            prop_assert_eq!(&copy, &rows);
            for change in undo.into_iter().rev() {
                rows.apply(change);
            }
            prop_assert_eq!(rows, Rows::default());
        }
    }

    #[test]
    fn the_stored_form_of_a_user_is_stable() {
        let json = r#"{"account":"A","hashes":["h"],"admin_role":"viewer","access":{"A":{"roles":["r"],"permissions":{"publish":{"allow":["a.>"]}}}}}"#;
        let row = Row {
            key: "user\0ann".to_owned(),
            value: Some(json.into()),
        };
        assert_eq!(Change::decode(&row).unwrap().encode().unwrap(), row);
    }
}
