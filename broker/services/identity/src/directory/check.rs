//! Authorizes and validates an administrator's changes to managed users, roles, accounts, ACLs, quotas and revocations.

use std::collections::BTreeSet;

use mainstem_auth::{Actor, Authenticator, Denied, QuotaKey};
use mainstem_core::account::Accounts;
use mainstem_core::auth::AccountAccess;

use super::{Change, Rows};
use crate::model::User;
use crate::validate::{
    MAX_NAME_BYTES, check_admin_role, check_connection_types, check_hashes, check_name, check_permissions,
    check_quota, check_role_access, invalid,
};
use crate::{Error, Result, acl};

/// Maximum number of accounts. Deleted accounts count until a restart, because they stay in memory.
const MAX_ACCOUNTS: usize = 4_096;

pub(super) struct Checker<'a> {
    pub(super) actor: &'a Actor,
    pub(super) configured: &'a Authenticator,
    pub(super) accounts: &'a Accounts,
}

impl Checker<'_> {
    /// Returns the changes that have an effect, if all are allowed and valid. `rows` end up unchanged.
    pub(super) fn check(&self, rows: &mut Rows, changes: Vec<Change>) -> Result<Vec<Change>> {
        let changes: Vec<_> = changes.into_iter().map(Change::normalized).collect();
        // Authorize against the old rows first, so that an actor cannot take over a user with more permissions than its own.
        for change in &changes {
            self.authorize(rows, change)?;
        }
        // Apply all changes tentatively, and drop those that leave their row as it was.
        let undo: Vec<_> = changes.iter().map(|change| rows.apply(change.clone())).collect();
        let effective = changes
            .into_iter()
            .zip(&undo)
            .filter(|(change, undo)| change != *undo);
        let effective: Vec<_> = effective.map(|(change, _)| change).collect();
        // Authorize and validate the new rows together, because one change can depend on another.
        let outcome = effective.iter().try_for_each(|change| {
            self.authorize(rows, change)
                .and_then(|()| self.validate(rows, change))
        });
        // Roll the changes back. They take effect only when they are committed and loaded.
        for change in undo.into_iter().rev() {
            rows.apply(change);
        }
        outcome.map(|()| effective)
    }

    /// Checks that the actor may manage the row that `change` targets, using that row's value in `rows`.
    fn authorize(&self, rows: &Rows, change: &Change) -> Result<()> {
        match change {
            Change::User(name, _) => rows
                .users
                .get(name)
                .map_or(Ok(()), |user| self.authorize_user(rows, name, user)),
            Change::Account(..) | Change::Quota(QuotaKey::Account { .. }, _)
                if self.actor.sees_all_accounts() =>
            {
                self.require_unrestricted(self.actor)
            }
            Change::Account(..) | Change::Quota(QuotaKey::Account { .. }, _) => Err(denied(
                "accounts and their quotas are managed from the system account",
            )),
            // Deleting a user always deletes its ACL and quota rows. If they do not exist, access to the account is enough.
            Change::Acls(key, None) if !rows.acls.contains_key(key) => self.enter(&key.0).map(drop),
            Change::Quota(key, None) if !rows.quotas.contains_key(key) => self.enter(key.account()).map(drop),
            Change::Role((account, _), _)
            | Change::Acls((account, _), _)
            | Change::Ownership((account, _), _)
            | Change::Revocation((account, _), _) => self.require_unrestricted(&self.enter(account)?),
            Change::Quota(key, _) => self.require_unrestricted(&self.enter(key.account())?),
            // These rows change only with a user's deletion, or in `Directory::suspend_routes`, which authorizes that.
            Change::Owner(..) | Change::FormerOwner(..) => Ok(()),
        }
    }

    fn authorize_user(&self, rows: &Rows, name: &str, user: &User) -> Result<()> {
        for account in user.accounts().collect::<BTreeSet<_>>() {
            let granter = self.enter(account).map_err(|_| {
                denied(format!(
                    "user {name:?} would have or has access to an account that you have not"
                ))
            })?;
            // An invalid grant is ignored here, because `validate_user` reports it.
            let access = rows.account_access(name, user, account).unwrap_or_default();
            if !self.configured.is_within(name, &access, granter.principal()) {
                return Err(denied(format!(
                    "user {name:?} would have or has permissions in account {account:?} that you have not"
                )));
            }
        }
        Ok(())
    }

    /// Switches the actor to `account`. A system account user may also enter an account that does not exist yet.
    fn enter(&self, account: &str) -> Result<Actor> {
        match self.actor.in_account(self.accounts, account) {
            Err(_) if self.actor.sees_all_accounts() => Ok(self.actor.clone()),
            entered => Ok(entered?),
        }
    }

    /// Refuses an actor with restricted permissions. Changes to roles, ACLs, quotas and revocations can affect users who have
    /// more permissions than that actor.
    fn require_unrestricted(&self, actor: &Actor) -> Result<()> {
        if actor.principal().is_restricted() {
            return Err(restricted_administrator());
        }
        Ok(())
    }

    /// Validates a change that has already been applied to `rows`.
    fn validate(&self, rows: &Rows, change: &Change) -> Result<()> {
        match change {
            Change::User(_, Some(_)) | Change::Account(_, Some(_)) if self.configured.is_operator_mode() => {
                Err(invalid("in operator mode, users and accounts are JWTs"))
            }
            Change::User(name, Some(user)) => self.validate_user(rows, name, user),
            Change::Role((account, name), Some(role)) => {
                self.require_account(rows, account)?;
                check_name("role", name)?;
                if self.is_configured_role(name) {
                    return Err(configured("role", name));
                }
                check_admin_role(role.admin_role, &[])?;
                check_role_access(role.full_access, &role.permissions).and_then(|()| check_quota(&role.quota))
            }
            Change::Role((account, name), None) if !self.is_configured_role(name) => {
                let has_it = |user: &User| {
                    user.access
                        .get(account)
                        .is_some_and(|access| access.roles.contains(name))
                };
                require_unused(rows, "role", name, has_it)
            }
            Change::Account(name, Some(_)) => {
                check_name("account", name)?;
                if self.configured.is_configured_account(name) {
                    return Err(configured("account", name));
                }
                let all = self.accounts.all();
                if all.len().max(rows.accounts.len()) >= MAX_ACCOUNTS
                    && all.iter().all(|account| account.name != *name)
                {
                    return Err(invalid(format!("too many accounts: the limit is {MAX_ACCOUNTS}")));
                }
                Ok(())
            }
            Change::Account(name, None) if !self.configured.is_configured_account(name) => {
                require_unused(rows, "account", name, |user| {
                    user.accounts().any(|account| account == name)
                })?;
                if !rows.clear_account(name, self.configured).is_empty() {
                    return Err(Error::Conflict(format!(
                        "account {name:?} still has roles, ACLs, quotas or revocations"
                    )));
                }
                Ok(())
            }
            Change::Acls((account, name), Some(acls)) => {
                self.require_account(rows, account)?;
                self.check_user_name(name)?;
                if rows
                    .users
                    .get(name)
                    .is_some_and(|user| user.accounts().all(|own| own != account))
                {
                    return Err(invalid(format!(
                        "user {name:?} has no access to account {account:?}"
                    )));
                }
                let acls: Vec<_> = acls.iter().cloned().collect();
                acl::translate(&acls, &mut AccountAccess::default()).map_err(Error::from)
            }
            Change::Quota(key, Some(quota)) => {
                self.validate_quota(rows, key).and_then(|()| check_quota(quota))
            }
            Change::Revocation((account, name), Some(_)) => {
                self.require_account(rows, account)?;
                if self.configured.issuer_of(name).is_none() || name.contains(char::is_control) {
                    return Err(invalid(format!(
                        "{name:?} is not a token's user: expected ISSUER:NAME, with an issuer of auth.issuers"
                    )));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn validate_user(&self, rows: &Rows, name: &str, user: &User) -> Result<()> {
        self.check_user_name(name)?;
        check_admin_role(user.admin_role, &user.tags)?;
        check_hashes(&user.hashes)?;
        check_connection_types(user.allowed_connection_types.as_deref().unwrap_or_default())?;
        for account in user.accounts() {
            self.require_account(rows, account)?;
        }
        for (account, access) in &user.access {
            for role in &access.roles {
                if !self.is_configured_role(role)
                    && !rows.roles.contains_key(&(account.clone(), role.clone()))
                {
                    return Err(invalid(format!("account {account:?} has no role {role:?}")));
                }
            }
            access.permissions.as_deref().map_or(Ok(()), check_permissions)?;
            rows.account_access(name, user, account)?;
        }
        Ok(())
    }

    fn validate_quota(&self, rows: &Rows, key: &QuotaKey) -> Result<()> {
        self.require_account(rows, key.account())?;
        match key {
            QuotaKey::Account { account } => {
                let mut accounts = self.configured.configured_accounts().iter();
                if accounts.any(|config| config.name == *account && !config.quota.is_unlimited()) {
                    return Err(configured("the quota of account", account));
                }
            }
            QuotaKey::User { user, .. } => {
                if user.is_empty() || user.len() > 4 * MAX_NAME_BYTES || user.contains(char::is_control) {
                    return Err(invalid(format!("invalid user name {user:?}")));
                }
                if self
                    .configured
                    .configured_user(user)
                    .is_some_and(|config| !config.quota.is_unlimited())
                {
                    return Err(configured("the quota of user", user));
                }
            }
            QuotaKey::DefaultUser { .. } => {}
        }
        Ok(())
    }

    fn check_user_name(&self, name: &str) -> Result<()> {
        check_name("user", name)?;
        if self.configured.configured_user(name).is_some() {
            return Err(configured("user", name));
        }
        match self.configured.issuer_of(name) {
            Some(issuer) => Err(invalid(format!(
                "{name:?} is a user of issuer {:?}, and gets its permissions from roles",
                issuer.name
            ))),
            None => Ok(()),
        }
    }

    fn is_configured_role(&self, name: &str) -> bool {
        self.configured.configured_roles().any(|role| role.name == name)
    }

    fn require_account(&self, rows: &Rows, name: &str) -> Result<()> {
        let mut issuers = self.configured.issuers().iter();
        let exists = rows.accounts.contains_key(name)
            || self.configured.is_configured_account(name)
            || issuers.any(|issuer| {
                issuer.account == name || issuer.accounts.iter().any(|account| account == name)
            });
        if !exists {
            return Err(Error::NotFound(format!("account {name:?} not found")));
        }
        Ok(())
    }
}

fn require_unused(rows: &Rows, noun: &str, name: &str, uses: impl Fn(&User) -> bool) -> Result<()> {
    match rows.users.iter().find(|(_, user)| uses(user)) {
        Some((user, _)) => Err(Error::Conflict(format!(
            "{noun} {name:?} is still used by user {user:?}"
        ))),
        None => Ok(()),
    }
}

pub(super) fn restricted_administrator() -> Error {
    denied("an administrator with restricted permissions can manage only users")
}

fn denied(reason: impl Into<String>) -> Error {
    Denied(reason.into()).into()
}

fn configured(noun: &str, name: &str) -> Error {
    Error::Conflict(format!(
        "{noun} {name:?} is defined in the configuration, and can be changed only there"
    ))
}
