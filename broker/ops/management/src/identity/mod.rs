//! Administers users, roles, accounts, quotas and revocations, combining the configuration's entries with API-managed entries.
//!
//! This module only translates requests into directory changes. `Directory::change` authorizes, validates and audits them. Put
//! any check that can fail in the `plan` closure, so that its failure is audited too.

mod accounts;
mod check;
mod quotas;
mod revocations;
mod roles;
mod users;

use std::collections::BTreeSet;

use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_identity::Error as DirectoryError;

pub(crate) use self::accounts::{
    DeleteStream, is_configured as is_configured_account, quota_key as account_quota_key,
};
pub(crate) use self::quotas::{GetThrottling, configured_quotas, has_user, key_of as quota_key};
pub(crate) use self::users::access_removal;
use crate::model::{ListQuery, Page};
use crate::{Result, Service};

/// Whether a request may replace an existing resource of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    Create,
    CreateOrReplace,
}

impl WriteMode {
    pub(crate) fn check(self, exists: bool, noun: &str, name: &str) -> Result<(), DirectoryError> {
        if exists && self == Self::Create {
            return Err(DirectoryError::Conflict(format!(
                "{noun} {name:?} already exists"
            )));
        }
        Ok(())
    }
}

/// The accounts whose users and roles an administrator sees.
struct Visibility {
    /// The accounts that the caller has access to.
    accounts: BTreeSet<String>,
    /// The account that lists are limited to; `None` in the system account.
    listed: Option<String>,
}

impl Visibility {
    fn shows(&self, account: &str) -> bool {
        self.accounts.contains(account)
    }

    fn lists(&self, account: &str) -> bool {
        self.listed.as_ref().is_none_or(|listed| listed == account)
    }
}

impl Service {
    fn visibility(&self, actor: &Actor) -> Result<Visibility> {
        actor.require(Role::Administrator)?;
        let accounts = actor.accounts(&self.node.accounts);
        Ok(Visibility {
            accounts: accounts.iter().map(|account| account.name.clone()).collect(),
            listed: self.client_scope(actor),
        })
    }

    fn can_enter(&self, actor: &Actor, account: &str) -> bool {
        actor.in_account(&self.node.accounts, account).is_ok()
    }
}

/// Searches and sorts `keys` by name, and describes only those of the requested page.
pub(crate) fn page<K: Ord, T>(
    query: &ListQuery,
    keys: impl Iterator<Item = K>,
    name: impl Fn(&K) -> &str,
    describe: impl Fn(K) -> Option<T>,
) -> Result<Page<T>> {
    query.sort_key(&["name"])?;
    let matcher = query.matcher();
    let mut keys: Vec<K> = keys.filter(|key| matcher.matches(name(key))).collect();
    let total = keys.len();
    query.sort_and_truncate(&mut keys, |one, other| query.apply_direction(one.cmp(other)));
    Ok(Page {
        items: query.take_page(keys).into_iter().filter_map(describe).collect(),
        total,
        missing: Vec::new(),
    })
}

fn not_found(noun: &str, name: &str) -> DirectoryError {
    DirectoryError::NotFound(format!("{noun} {name:?} not found"))
}

/// The error for deleting a resource that is not API-managed: a conflict if the configuration defines it, or else not found.
fn not_managed(noun: &str, name: &str, is_configured: bool) -> DirectoryError {
    if is_configured {
        DirectoryError::Conflict(format!(
            "{noun} {name:?} is defined in the configuration, and can be changed only there"
        ))
    } else {
        not_found(noun, name)
    }
}

fn invalid(reason: impl Into<String>) -> DirectoryError {
    DirectoryError::Invalid(reason.into())
}
