//! Configured roles, which exist in every account, and the managed roles of each account.

use mainstem_auth::{Actor, Authenticator};
use mainstem_core::auth::{self};
use mainstem_core::config::RoleConfig;
use mainstem_identity::model::{Permissions, Role};
use mainstem_identity::{Applied, Change, Rows};

use super::{WriteMode, not_found, not_managed, page};
use crate::model::{IdentitySource, ListQuery, Page, RoleInfo, RoleSettings, U64};
use crate::{Result, Service, version};

impl Service {
    /// Lists the roles of the actor's account; in the system account, those of all accounts.
    pub fn roles(&self, actor: &Actor, query: &ListQuery) -> Result<Page<RoleInfo>> {
        let visibility = self.visibility(actor)?;
        let configured = self.access.users();
        self.directory.read(|rows| {
            let managed = rows.roles.keys();
            let managed = managed.filter(|(account, name)| {
                visibility.lists(account) && configured_role(&configured, name).is_none()
            });
            let keys = configured.configured_roles().map(|role| (role.name.as_str(), ""));
            let keys = keys.chain(managed.map(|(account, name)| (name.as_str(), account.as_str())));
            page(
                query,
                keys,
                |key| key.0,
                |(name, account)| describe(&configured, rows, account, name),
            )
        })
    }

    pub fn role(&self, actor: &Actor, name: &str) -> Result<RoleInfo> {
        actor.require(auth::Role::Administrator)?;
        let configured = self.access.users();
        let found = self
            .directory
            .read(|rows| describe(&configured, rows, &actor.account().name, name));
        Ok(found.ok_or_else(|| not_found("role", name))?)
    }

    pub async fn put_role(
        &self,
        actor: &Actor,
        name: &str,
        settings: &RoleSettings,
        mode: WriteMode,
    ) -> Result<Applied> {
        let key = (actor.account().name.clone(), name.to_owned());
        let plan = |rows: &Rows| {
            version::check(actor, "role", name, version::role(rows, &key.0, name))?;
            mode.check(rows.roles.contains_key(&key), "role", name)?;
            let role = Role {
                admin_role: settings.admin_role,
                full_access: settings.full_access,
                permissions: settings.permissions.clone().unwrap_or_default(),
                quota: settings.quota.unwrap_or_default(),
            };
            Ok(vec![Change::Role(key.clone(), Some(role))])
        };
        Ok(self.directory.change(actor, "role.put", name, plan).await?)
    }

    pub async fn remove_role(&self, actor: &Actor, name: &str) -> Result<Applied> {
        let key = (actor.account().name.clone(), name.to_owned());
        let plan = |rows: &Rows| {
            version::check(actor, "role", name, version::role(rows, &key.0, name))?;
            if !rows.roles.contains_key(&key) {
                return Err(not_managed(
                    "role",
                    name,
                    configured_role(&self.access.users(), name).is_some(),
                ));
            }
            Ok(vec![Change::Role(key.clone(), None)])
        };
        Ok(self.directory.change(actor, "role.delete", name, plan).await?)
    }
}

fn configured_role<'a>(configured: &'a Authenticator, name: &str) -> Option<&'a RoleConfig> {
    configured.configured_roles().find(|role| role.name == name)
}

/// Describes a role of an account. A configured role takes precedence over a managed role of the same name.
pub(super) fn describe(
    configured: &Authenticator,
    rows: &Rows,
    account: &str,
    name: &str,
) -> Option<RoleInfo> {
    if let Some(role) = configured_role(configured, name) {
        let permissions = if role.has_only_admin_role() {
            Some(Permissions::default())
        } else {
            let restricting = role
                .permissions
                .as_deref()
                .filter(|rules| !rules.allows_everything());
            restricting.map(Into::into)
        };
        return Some(RoleInfo {
            name: name.to_owned(),
            source: IdentitySource::File,
            read_only: true,
            version: U64(version::ABSENT),
            account: None,
            admin_role: role.admin_role.map(Into::into),
            full_access: permissions.is_none(),
            permissions,
            quota: role.quota.into(),
        });
    }
    let role = rows.roles.get(&(account.to_owned(), name.to_owned()))?;
    Some(RoleInfo {
        name: name.to_owned(),
        source: IdentitySource::Managed,
        read_only: false,
        version: U64(version::role(rows, account, name)),
        account: Some(account.to_owned()),
        admin_role: role.admin_role,
        full_access: role.full_access,
        permissions: (!role.full_access).then(|| role.permissions.clone()),
        quota: role.quota,
    })
}
