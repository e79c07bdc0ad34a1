//! Converts the user directory's stored rows to the form that the core uses to authenticate and authorize logins.

use std::collections::BTreeSet;
use std::sync::Arc;

use mainstem_auth::{CurrentOwner, Managed, RecordedAccess};
use mainstem_core::auth::{AccountAccess, ManagedUser};
use mainstem_core::config::{self, AccountConfig, RoleConfig};

use super::route_owners::Rights;
use super::{Change, Rows};
use crate::acl::Acl;
use crate::model::User;
use crate::{Result, acl, rabbitmq};

fn compile_access(
    name: &str,
    user: &User,
    account: &str,
    acls: Option<&BTreeSet<Acl>>,
) -> Result<AccountAccess> {
    let mut compiled = AccountAccess {
        account: account.to_owned(),
        ..AccountAccess::default()
    };
    if let Some(access) = user.access.get(account) {
        compiled.roles.clone_from(&access.roles);
        if access.full_access {
            compiled.permissions.push(config::Permissions::default());
        }
        compiled
            .permissions
            .extend(access.permissions.as_deref().map(Into::into));
        rabbitmq::translate(name, user, &access.rabbitmq, &mut compiled)?;
    }
    if let Some(acls) = acls {
        acl::translate(&acls.iter().cloned().collect::<Vec<_>>(), &mut compiled)?;
    }
    Ok(compiled)
}

impl Rights {
    /// The user's access to its accounts, except the `excluded` ones, with its roles replaced by their recorded permissions.
    fn compile(&self, name: &str, excluded: &BTreeSet<String>) -> RecordedAccess {
        let mut accounts: BTreeSet<_> = self.user.accounts().collect();
        accounts.retain(|account| !excluded.contains(*account));
        let compile = |account: &str| {
            // A grant that cannot be enforced allowed nothing while the user existed either.
            let mut access = compile_access(name, &self.user, account, self.acls.get(account)).ok()?;
            access.roles.clear();
            for role in self.roles.get(account).into_iter().flatten() {
                access.permissions.push(role.granted());
            }
            Some(access)
        };
        accounts.into_iter().filter_map(compile).collect()
    }
}

impl Rows {
    /// Everything that the user is granted in one of its accounts.
    ///
    /// # Errors
    /// A RabbitMQ permission or an ACL cannot be enforced.
    pub(super) fn account_access(&self, name: &str, user: &User, account: &str) -> Result<AccountAccess> {
        let acls = self.acls.get(&(account.to_owned(), name.to_owned()));
        compile_access(name, user, account, acls)
    }

    /// Copies the row that `change` targets into `managed`, from which the core evaluates logins.
    pub(super) fn update(&self, managed: &mut Managed, change: &Change) {
        match change {
            Change::User(name, _) | Change::Acls((_, name), _) => match self.users.get(name) {
                Some(user) => managed.put_user(self.managed_user(name, user)),
                None => managed.remove_user(name),
            },
            Change::Role(key, _) => {
                let role = self.roles.get(key).map(|role| RoleConfig {
                    name: key.1.clone(),
                    admin_role: role.admin_role.map(Into::into),
                    permissions: Some(Arc::new(role.granted())),
                    quota: role.quota.into(),
                });
                managed.set_role(&key.0, &key.1, role);
            }
            Change::Account(name, _) => {
                let account = self.accounts.get(name).map(|account| AccountConfig {
                    name: name.clone(),
                    max_connections: account.max_connections,
                    max_subscriptions: account.max_subscriptions,
                    max_payload_bytes: account.max_payload,
                    ..AccountConfig::default()
                });
                managed.set_account(name, account);
            }
            Change::Quota(key, _) => {
                managed.set_quota(key.clone(), self.quotas.get(key).map(|quota| (*quota).into()))
            }
            Change::Ownership(..) => {}
            Change::Owner(name, _) => {
                let owner = self.owners.get(name).map(|record| CurrentOwner {
                    generation: record.generation,
                    configured: record
                        .configured
                        .as_ref()
                        .map(|rights| rights.compile(name, &BTreeSet::new())),
                });
                managed.set_current_owner(name, owner);
            }
            Change::FormerOwner(id, _) => {
                let former = self.former_owners.get(id);
                let access = former.map(|former| former.rights.compile(&id.name, &former.suspended_in));
                managed.set_former_owner(id.clone(), access);
            }
            Change::Revocation(key, _) => {
                managed.set_revocation(&key.0, &key.1, self.revocations.get(key).copied())
            }
        }
    }

    fn managed_user(&self, name: &str, user: &User) -> ManagedUser {
        let mut managed = ManagedUser::new(name.to_owned(), user.account.clone());
        managed.hashes.clone_from(&user.hashes);
        managed.keeps_logins_since.clone_from(&user.keeps_logins_since);
        managed.admin_role = user.effective_role().map(Into::into);
        managed.tag_rights = user.tag_rights();
        managed
            .allowed_connection_types
            .clone_from(&user.allowed_connection_types);
        for account in user.accounts().collect::<BTreeSet<_>>() {
            match self.account_access(name, user, account) {
                Ok(access) => managed.access.push(access),
                Err(reason) => {
                    tracing::error!("user {name:?} has no permissions in account {account:?}: {reason}")
                }
            }
        }
        managed
    }
}
