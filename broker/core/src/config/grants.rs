//! The permissions that configured users and roles have where the configuration gives them none.

use std::sync::{Arc, LazyLock};

use super::{Permissions, RoleConfig, UserConfig};
use crate::auth::{Role, merge};

/// Starts the reply subjects of the commands that run the admin API's operations over NATS.
pub const ADMIN_INBOX_PREFIX: &str = "_INBOX.admin.";

/// A configured user's access to one account.
#[derive(Clone, Copy)]
pub struct AccountGrant<'a> {
    pub account: &'a str,
    /// The permissions on the messaging protocols. `None`: everything is allowed.
    pub permissions: Option<&'a Arc<Permissions>>,
    /// As [`Principal::has_only_admin_role`](crate::auth::Principal::has_only_admin_role).
    pub has_only_admin_role: bool,
}

impl Permissions {
    /// The permissions of a viewer or operator that was given none. They allow only requests to the admin API, which checks
    /// the role.
    pub fn of_admin_role() -> &'static Arc<Self> {
        static PERMISSIONS: LazyLock<Arc<Permissions>> = LazyLock::new(|| {
            let mut permissions = merge([]);
            permissions.publish.allow = Some(vec!["$JS.API.ADMIN.>".to_owned()]);
            permissions.subscribe.allow = Some(vec![format!("{ADMIN_INBOX_PREFIX}*")]);
            Arc::new(permissions)
        });
        &PERMISSIONS
    }

    /// Whether there are no rules, as in `permissions: {}`.
    pub fn allows_everything(&self) -> bool {
        *self == Self::default()
    }
}

impl RoleConfig {
    /// Whether the role has an admin role and no `permissions`. Such a role adds none to its users.
    pub fn has_only_admin_role(&self) -> bool {
        self.admin_role.is_some() && self.permissions.is_none()
    }
}

impl UserConfig {
    /// The user's access to its own account, and then to its virtual hosts.
    pub fn grants(&self) -> impl Iterator<Item = AccountGrant<'_>> {
        let hosts = self
            .virtual_hosts
            .iter()
            .map(|host| self.grant(&host.account, host.permissions.as_ref()));
        std::iter::once(self.grant(&self.account, None)).chain(hosts)
    }

    /// `of_host` replaces the user's own permissions.
    fn grant<'a>(&'a self, account: &'a str, of_host: Option<&'a Arc<Permissions>>) -> AccountGrant<'a> {
        let written = of_host.or(self.permissions.as_ref());
        let has_only_admin_role = written.is_none() && self.admin_role.is_some_and(Role::needs_permissions);
        let permissions = if has_only_admin_role {
            Some(Permissions::of_admin_role())
        } else {
            written.filter(|permissions| !permissions.allows_everything())
        };
        AccountGrant {
            account,
            permissions,
            has_only_admin_role,
        }
    }
}
