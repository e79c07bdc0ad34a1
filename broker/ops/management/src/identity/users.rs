//! Administers users, which are either defined in the configuration or managed through the API.

use std::collections::{BTreeSet, HashSet};

use mainstem_auth::{Actor, Authenticator, QuotaKey};
use mainstem_core::auth::Role;
use mainstem_core::config::{Credential, UserConfig};
use mainstem_identity::model::{NewHashes, User, hash_password};
use mainstem_identity::{Applied, Change, Error as DirectoryError, Rows};
use serde_json::json;

use super::{Visibility, WriteMode, invalid, not_found, not_managed, page};
use crate::model::{IdentitySource, ListQuery, Page, U64, UserAccess, UserInfo, UserSettings};
use crate::{Result, Service, version};

/// Maximum plaintext passwords in one request. Each takes milliseconds to hash, on threads that logins also need.
const MAX_PASSWORDS_PER_REQUEST: usize = 1_000;

/// A user's requested settings, with its new password hashes if the request sets a password.
struct Prepared<'a> {
    name: &'a str,
    settings: &'a UserSettings,
    hashes: Option<NewHashes>,
}

impl Service {
    /// Lists the users that have access to the actor's account; in the system account, all users.
    pub fn users(&self, actor: &Actor, query: &ListQuery) -> Result<Page<UserInfo>> {
        let visibility = self.visibility(actor)?;
        let configured = self.access.users();
        let is_listed = |user: &&UserConfig| user.grants().any(|grant| visibility.lists(grant.account));
        self.directory.read(|rows| {
            let managed = rows.users.iter().filter(|(name, user)| {
                user.accounts().any(|account| visibility.lists(account))
                    && configured.configured_user(name).filter(is_listed).is_none()
            });
            let names = configured.all().filter(is_listed).map(|user| user.name.as_str());
            let names = names.chain(managed.map(|(name, _)| name.as_str()));
            page(
                query,
                names,
                |name| name,
                |name| describe(&configured, rows, &visibility, name),
            )
        })
    }

    pub fn user(&self, actor: &Actor, name: &str) -> Result<UserInfo> {
        let visibility = self.visibility(actor)?;
        let configured = self.access.users();
        let found = self
            .directory
            .read(|rows| describe(&configured, rows, &visibility, name));
        Ok(found.ok_or_else(|| not_found("user", name))?)
    }

    /// Creates a user in the actor's account, or replaces its settings and its access to that account.
    pub async fn put_user(
        &self,
        actor: &Actor,
        name: &str,
        settings: &UserSettings,
        mode: WriteMode,
    ) -> Result<Applied> {
        self.put_named_users(actor, name, &[(Some(name), settings)], mode)
            .await
    }

    /// Creates or replaces several users atomically, each as [`put_user`](Self::put_user) does.
    pub async fn put_users(&self, actor: &Actor, users: &[UserSettings], mode: WriteMode) -> Result<Applied> {
        let named: Vec<_> = users.iter().map(|user| (user.name.as_deref(), user)).collect();
        let names: Vec<_> = named.iter().filter_map(|(name, _)| *name).take(10).collect();
        let more = if users.len() > names.len() { ", ..." } else { "" };
        let target = format!("{} users: {}{more}", users.len(), names.join(", "));
        self.put_named_users(actor, &target, &named, mode).await
    }

    /// Deletes a managed user. Its routes continue with its last permissions, unless `suspends_routes` is set.
    pub async fn remove_user(&self, actor: &Actor, name: &str, suspends_routes: bool) -> Result<Applied> {
        let plan = |rows: &Rows| {
            self.check_user_version(actor, rows, name)?;
            self.managed_user(actor, rows, name)?;
            let mut changes = rows.remove_user(name, &self.access.users());
            for change in &mut changes {
                if suspends_routes && let Change::FormerOwner(_, Some(former)) = change {
                    former.suspend_everywhere();
                }
            }
            Ok(changes)
        };
        Ok(self.directory.change(actor, "user.delete", name, plan).await?)
    }

    /// Removes a user's roles, permissions, ACLs and quota in the caller's account. If that is the user's default account, the
    /// user can still log in.
    pub async fn remove_user_access(&self, actor: &Actor, name: &str) -> Result<Applied> {
        let account = &actor.account().name;
        let plan = |rows: &Rows| {
            self.check_user_version(actor, rows, name)?;
            let user = self.managed_user(actor, rows, name)?;
            if user.accounts().all(|own| own != account) {
                return Err(DirectoryError::NotFound(format!(
                    "user {name:?} has no access to account {account:?}"
                )));
            }
            Ok(access_removal(user, name, account))
        };
        Ok(self
            .directory
            .change(actor, "user.access.delete", name, plan)
            .await?)
    }

    /// Checks the actor's expected version. A user that the actor may not see counts as absent, and the directory refuses to change it.
    fn check_user_version(&self, actor: &Actor, rows: &Rows, name: &str) -> Result<(), DirectoryError> {
        if actor.expected_version().is_some() {
            let current = self
                .managed_user(actor, rows, name)
                .map_or(version::ABSENT, |_| version::user(rows, name));
            version::check(actor, "user", name, current)?;
        }
        Ok(())
    }

    /// Looks up an API-managed user by name. Fails if the user does not exist or the caller may not see it.
    fn managed_user<'a>(
        &self,
        actor: &Actor,
        rows: &'a Rows,
        name: &str,
    ) -> Result<&'a User, DirectoryError> {
        let is_visible = |account: &str| self.can_enter(actor, account);
        let found = rows
            .users
            .get(name)
            .filter(|user| user.accounts().any(is_visible));
        found.ok_or_else(|| {
            let configured = self.access.users();
            let user = configured.configured_user(name);
            not_managed(
                "user",
                name,
                user.is_some_and(|user| user.grants().any(|grant| is_visible(grant.account))),
            )
        })
    }

    async fn put_named_users(
        &self,
        actor: &Actor,
        target: &str,
        users: &[(Option<&str>, &UserSettings)],
        mode: WriteMode,
    ) -> Result<Applied> {
        let account = &actor.account().name;
        let prepared = self.prepare(actor, users).await;
        let plan = |rows: &Rows| {
            let mut changes = Vec::new();
            for user in prepared.as_ref().map_err(Clone::clone)? {
                self.check_user_version(actor, rows, user.name)?;
                mode.check(rows.users.contains_key(user.name), "user", user.name)?;
                user.plan(rows, account, &mut changes);
            }
            Ok(changes)
        };
        Ok(self.directory.change(actor, "user.put", target, plan).await?)
    }

    /// Validates a request to create or replace users, and hashes its passwords one at a time.
    async fn prepare<'a>(
        &self,
        actor: &Actor,
        users: &[(Option<&'a str>, &'a UserSettings)],
    ) -> Result<Vec<Prepared<'a>>, DirectoryError> {
        actor.require(Role::Administrator)?;
        if users.iter().filter(|(_, user)| user.password.is_some()).count() > MAX_PASSWORDS_PER_REQUEST {
            return Err(invalid(format!(
                "one request can have at most {MAX_PASSWORDS_PER_REQUEST} passwords: split it, or send password_hash"
            )));
        }
        let mut names = HashSet::new();
        let mut prepared = Vec::new();
        for &(name, settings) in users {
            let name = name.ok_or_else(|| invalid("each user needs a name"))?;
            if settings.name.as_ref().is_some_and(|other| other != name) {
                return Err(invalid("the name in the body differs from that in the path"));
            }
            if !names.insert(name) {
                return Err(invalid(format!("user {name:?} is listed twice")));
            }
            let hashes = match (&settings.password, &settings.password_hash) {
                (Some(_), Some(_)) => {
                    return Err(invalid(format!(
                        "user {name:?} has both password and password_hash"
                    )));
                }
                (Some(password), None) => {
                    // Compare with the current hashes only if the actor can enter the user's account. Otherwise the timing
                    // could reveal that user's password.
                    let current = self.directory.read(|rows| rows.users.get(name).cloned());
                    let current = current.filter(|user| self.can_enter(actor, &user.account));
                    let current = current.map(|user| user.hashes).unwrap_or_default();
                    Some(hash_password(&self.access, password.clone(), current).await?)
                }
                (None, hash) => hash.clone().map(|hash| NewHashes::Closing(vec![hash])),
            };
            prepared.push(Prepared {
                name,
                settings,
                hashes,
            });
        }
        Ok(prepared)
    }
}

impl Prepared<'_> {
    fn plan(&self, rows: &Rows, account: &str, changes: &mut Vec<Change>) {
        let settings = self.settings;
        let mut user = rows.users.get(self.name).cloned().unwrap_or_else(|| User {
            account: account.to_owned(),
            ..User::default()
        });
        if let Some(hashes) = &self.hashes {
            hashes.apply(&mut user);
        }
        if user.effective_role() != settings.admin_role {
            user.admin_role = settings.admin_role;
            // Clear the user's RabbitMQ tags, because the new role replaces their rights.
            user.tags.clear();
        }
        user.allowed_connection_types
            .clone_from(&settings.allowed_connection_types);
        let access = user.access.entry(account.to_owned()).or_default();
        access.roles.clone_from(&settings.roles);
        access.full_access = settings.full_access;
        access.permissions = settings.permissions.clone().map(Box::new);
        changes.push(Change::User(self.name.to_owned(), Some(user)));
        // Write the quota only if it changed: an administrator with restricted permissions may edit users, but not quotas.
        let key = quota_key(account, self.name);
        if rows.quotas.get(&key).copied().unwrap_or_default() != settings.quota.unwrap_or_default() {
            changes.push(Change::Quota(key, settings.quota));
        }
    }
}

/// The changes that remove a user's roles, permissions, ACLs and quota in one account.
pub(crate) fn access_removal(user: &User, name: &str, account: &str) -> Vec<Change> {
    let mut user = user.clone();
    user.access.remove(account);
    vec![
        Change::User(name.to_owned(), Some(user)),
        Change::Acls((account.to_owned(), name.to_owned()), None),
        Change::Quota(quota_key(account, name), None),
    ]
}

pub(super) fn quota_key(account: &str, user: &str) -> QuotaKey {
    QuotaKey::User {
        account: account.to_owned(),
        user: user.to_owned(),
    }
}

/// Describes a configured or managed user. Returns `None` if no visible account has a user of this name.
fn describe(
    configured: &Authenticator,
    rows: &Rows,
    visibility: &Visibility,
    name: &str,
) -> Option<UserInfo> {
    let config = configured.configured_user(name);
    let managed = rows.users.get(name);
    let managed_quota = |account: &str| {
        rows.quotas
            .get(&quota_key(account, name))
            .copied()
            .unwrap_or_default()
    };
    let of_configuration = config.map(|user| UserInfo {
        name: name.to_owned(),
        source: IdentitySource::File,
        read_only: true,
        version: U64(version::ABSENT),
        shadowed: managed.is_some(),
        account: Some(user.account.clone()),
        has_password: matches!(user.credential, Credential::Password(_)),
        admin_role: configured.role_of(user).map(Into::into),
        allowed_connection_types: user.allowed_connection_types.clone(),
        access: Vec::from_iter(user.grants().map(|grant| UserAccess {
            account: grant.account.to_owned(),
            full_access: grant.permissions.is_none(),
            permissions: grant.permissions.map(|rules| rules.as_ref().into()),
            quota: if user.quota.is_unlimited() {
                managed_quota(grant.account)
            } else {
                user.quota.into()
            },
            ..UserAccess::default()
        })),
    });
    let managed_access = |user: &User, account: &str| {
        let access = user.access.get(account).cloned().unwrap_or_default();
        let acls = rows.acls.get(&(account.to_owned(), name.to_owned()));
        UserAccess {
            account: account.to_owned(),
            rabbitmq: (access.rabbitmq != Default::default()).then(|| json!(access.rabbitmq)),
            roles: access.roles,
            full_access: access.full_access,
            permissions: access.permissions.map(|own| *own),
            quota: managed_quota(account),
            acls: acls.into_iter().flatten().map(|acl| json!(acl)).collect(),
        }
    };
    let of_directory = managed.map(|user| UserInfo {
        name: name.to_owned(),
        source: IdentitySource::Managed,
        read_only: false,
        version: U64(version::user(rows, name)),
        shadowed: config.is_some(),
        account: Some(user.account.clone()),
        has_password: !user.hashes.is_empty(),
        admin_role: user.effective_role(),
        allowed_connection_types: user.allowed_connection_types.clone(),
        access: Vec::from_iter(
            BTreeSet::from_iter(user.accounts())
                .into_iter()
                .map(|account| managed_access(user, account)),
        ),
    });
    // Hide the accounts that the caller cannot see. A visible configured user takes precedence over a managed one.
    of_configuration
        .into_iter()
        .chain(of_directory)
        .find_map(|mut user| {
            user.account.take_if(|account| !visibility.shows(account));
            user.access.retain(|access| visibility.shows(&access.account));
            (!user.access.is_empty()).then_some(user)
        })
}
