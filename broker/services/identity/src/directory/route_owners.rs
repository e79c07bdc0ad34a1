//! Records the permissions of the users who own routes, so that those routes outlive them. See [`OwnerId`].
//!
//! The change that deletes a managed user also records its last permissions. A configured user can vanish in a restart, so each
//! node records its permissions beforehand, and the last node to lose the user marks it as deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_auth::{Actor, Authenticator, OwnerId, version};
use mainstem_core::auth::Role as AdminRole;
use mainstem_core::config::{self, UserConfig};
use mainstem_streams::{NodeState, Streams};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{Applied, CHANGE_TIMEOUT, Change, Directory, Rows, unavailable};
use crate::acl::Acl;
use crate::model::{Access, Role, User};
use crate::{Error, Result};

/// Maximum users whose records one directory change writes or removes.
const USERS_PER_CHANGE: usize = 256;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a reload waits for the outgoing configuration to be recorded.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// A user's permissions at one time, independent of later changes to its roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rights {
    /// The user without its credentials.
    pub(super) user: User,
    /// The definitions of the user's roles, by account.
    pub(super) roles: BTreeMap<String, Vec<Role>>,
    /// The user's Kafka ACLs, by account.
    pub(super) acls: BTreeMap<String, BTreeSet<Acl>>,
}

/// The record of the latest user of a name. Without one, that user has generation 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OwnerRecord {
    pub(super) generation: u64,
    /// The permissions of a configured user, from the node whose configuration changed them last.
    pub(super) configured: Option<Box<Rights>>,
    /// For each node whose configuration has the user, by ID, a digest of the permissions there.
    nodes: BTreeMap<u64, u64>,
}

/// A user that was deleted, or removed from the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FormerOwner {
    pub(super) rights: Rights,
    /// The accounts in which an administrator has suspended the user's routes.
    pub(super) suspended_in: BTreeSet<String>,
}

impl FormerOwner {
    pub fn accounts(&self) -> impl Iterator<Item = &str> {
        self.rights.user.accounts()
    }

    pub fn suspend_everywhere(&mut self) {
        self.suspended_in = self.accounts().map(str::to_owned).collect();
    }
}

impl Rights {
    fn of_configured(user: &UserConfig) -> Self {
        let mut rights = Self::default();
        rights.user.account.clone_from(&user.account);
        for grant in user.grants() {
            let access = Access {
                full_access: grant.permissions.is_none(),
                permissions: grant.permissions.map(|rules| Box::new(rules.as_ref().into())),
                ..Access::default()
            };
            rights.user.access.insert(grant.account.to_owned(), access);
        }
        rights
    }

    fn of_managed(name: &str, user: &User, rows: &Rows, configured: &Authenticator) -> Self {
        let mut rights = Self {
            user: User {
                hashes: Vec::new(),
                keeps_logins_since: None,
                ..user.clone()
            },
            ..Self::default()
        };
        for account in user.accounts() {
            let access = rows.account_access(name, user, account);
            let has_full_access = access.is_ok_and(|access| configured.is_full_access(&access));
            let definition = |role: &String| match configured.configured_roles().find(|own| own.name == *role)
            {
                Some(own) if own.has_only_admin_role() => Some(Role {
                    full_access: has_full_access,
                    ..Role::default()
                }),
                Some(own) => Some(role_with(own.permissions.as_deref())),
                None => rows.roles.get(&(account.to_owned(), role.clone())).cloned(),
            };
            let names = user
                .access
                .get(account)
                .into_iter()
                .flat_map(|access| &access.roles);
            // A user with an unknown role may do nothing in that account.
            let Some(roles) = names.map(definition).collect::<Option<Vec<_>>>() else {
                rights.user.access.remove(account);
                continue;
            };
            if !roles.is_empty() {
                rights.roles.insert(account.to_owned(), roles);
            }
            if let Some(acls) = rows.acls.get(&(account.to_owned(), name.to_owned())) {
                rights.acls.insert(account.to_owned(), acls.clone());
            }
        }
        rights
    }
}

fn role_with(permissions: Option<&config::Permissions>) -> Role {
    let permissions = permissions.filter(|rules| !rules.allows_everything());
    Role {
        full_access: permissions.is_none(),
        permissions: permissions.map(Into::into).unwrap_or_default(),
        ..Role::default()
    }
}

impl Rows {
    /// The changes that keep the routes of a managed user working once it is deleted.
    pub(super) fn retire_managed(&self, name: &str, configured: &Authenticator) -> Vec<Change> {
        // The routes of this name belong to a configured user if there is one, because it hides the managed one.
        let is_hidden = configured.configured_user(name).is_some() || self.recorded_rights(name).is_some();
        match self.users.get(name) {
            Some(user) if !is_hidden => self.retire(name, Rights::of_managed(name, user, self, configured)),
            _ => Vec::new(),
        }
    }

    /// The changes that make the latest user of a name a former owner with these rights.
    fn retire(&self, name: &str, rights: Rights) -> Vec<Change> {
        let generation = self.owners.get(name).map_or(0, |record| record.generation);
        let id = OwnerId {
            name: name.to_owned(),
            generation,
        };
        let former = FormerOwner {
            rights,
            suspended_in: BTreeSet::new(),
        };
        let next = OwnerRecord {
            generation: generation + 1,
            ..OwnerRecord::default()
        };
        vec![
            Change::FormerOwner(id, Some(Box::new(former))),
            Change::Owner(name.to_owned(), Some(next)),
        ]
    }

    fn recorded_rights(&self, name: &str) -> Option<&Rights> {
        self.owners.get(name)?.configured.as_deref()
    }

    fn former_owners_named(&self, name: &str) -> impl Iterator<Item = (&OwnerId, &FormerOwner)> {
        let id = |generation| OwnerId {
            name: name.to_owned(),
            generation,
        };
        self.former_owners
            .range(id(0)..=id(u64::MAX))
            .map(|(id, former)| (id, &**former))
    }

    /// The changes that bring the record of a name in line with the configuration of `node`. `members` has the IDs of all nodes.
    fn record_configured(
        &self,
        name: &str,
        user: Option<&UserConfig>,
        node: u64,
        members: &BTreeSet<u64>,
    ) -> Vec<Change> {
        let before = self.owners.get(name).cloned().unwrap_or_default();
        let mut record = before.clone();
        if let Some(user) = user {
            // A node writes only its own changes, so that nodes with different configurations do not overwrite each other for ever.
            let rights = Rights::of_configured(user);
            // Rights have only string keys, so they always serialize.
            let digest = version::digest(&[&serde_json::to_vec(&rights).unwrap_or_default()]);
            if record.nodes.insert(node, digest) != Some(digest) {
                record.configured = Some(Box::new(rights));
            }
        } else if let Some(rights) = &before.configured {
            record.nodes.retain(|id, _| *id != node && members.contains(id));
            // A managed user of this name is its successor, even if a node that is down still has the configured one.
            if record.nodes.is_empty() || self.users.contains_key(name) {
                return self.retire(name, Rights::clone(rights));
            }
        }
        if record == before {
            return Vec::new();
        }
        vec![Change::Owner(name.to_owned(), Some(record))]
    }

    /// The changes that suspend or resume the routes that the deleted users of a name own in an account.
    fn set_suspended(&self, name: &str, account: &str, is_suspended: bool) -> Vec<Change> {
        let mut changes = Vec::new();
        for (id, former) in self.former_owners_named(name) {
            if former.accounts().any(|own| own == account) {
                let mut former = former.clone();
                former.suspended_in.remove(account);
                former
                    .suspended_in
                    .extend(is_suspended.then(|| account.to_owned()));
                changes.push(Change::FormerOwner(id.clone(), Some(Box::new(former))));
            }
        }
        changes
    }
}

impl Directory {
    /// Suspends or resumes the routes that the deleted users of a name own in the actor's account.
    ///
    /// # Errors
    /// As [`change`](Self::change), or no such user was deleted.
    pub async fn suspend_routes(&self, actor: &Actor, name: &str, is_suspended: bool) -> Result<Applied> {
        let account = &actor.account().name;
        let plan = |rows: &Rows| {
            if actor.principal().is_restricted() {
                return Err(super::check::restricted_administrator());
            }
            let mut changes = rows.set_suspended(name, account, is_suspended);
            // A node that is down or not yet reloaded may still have the user in its configuration.
            if let Some(rights) = rows.recorded_rights(name)
                && is_suspended
                && rights.user.access.contains_key(account)
                && self.access.users().configured_user(name).is_none()
            {
                for mut change in rows.retire(name, rights.clone()) {
                    if let Change::FormerOwner(_, Some(former)) = &mut change {
                        former.suspended_in.insert(account.clone());
                    }
                    changes.push(change);
                }
            }
            if changes.is_empty() {
                return Err(Error::NotFound(format!(
                    "no deleted user {name:?} has routes in account {account:?}"
                )));
            }
            Ok(changes)
        };
        let action = if is_suspended {
            "routes.suspend"
        } else {
            "routes.resume"
        };
        let work = Box::pin(self.commit(actor, &plan));
        actor.change(AdminRole::Administrator, action, name, work).await
    }

    /// Removes the records of deleted users who own no routes.
    ///
    /// # Errors
    /// There is no quorum.
    pub async fn forget_former_owners(&self, streams: &Streams, owners: &[OwnerId]) -> Result<()> {
        for batch in owners.chunks(USERS_PER_CHANGE) {
            let plan = |rows: &Rows| {
                let mut changes = Vec::new();
                for id in batch {
                    changes.push(Change::FormerOwner(id.clone(), None));
                    // The generations of a name start again once nothing refers to any of them.
                    if !rows.users.contains_key(&id.name)
                        && rows.recorded_rights(&id.name).is_none()
                        && self.access.users().configured_user(&id.name).is_none()
                        && rows
                            .former_owners_named(&id.name)
                            .all(|(other, _)| batch.contains(other))
                    {
                        changes.push(Change::Owner(id.name.clone(), None));
                    }
                }
                changes
            };
            self.write_records(streams, &plan).await?;
        }
        Ok(())
    }

    /// Call it before a reload replaces the configured users, so that those it removes have their last permissions on record.
    pub async fn prepare_reload(&self) {
        let Some(streams) = self.streams.lock().upgrade() else {
            return;
        };
        let _ = timeout(RELOAD_TIMEOUT, self.record_pending(&streams)).await;
    }

    /// Compares all records with the configured users, in the background. Call it at startup and after a reload.
    pub fn record_configuration(&self) {
        let rows = self.rows.read();
        self.access.owners_to_record.add(rows.owners.keys().cloned());
    }

    /// Keeps the records of the configured users up to date, until the streams stop.
    pub(super) async fn record_owners(self: Arc<Self>, streams: Weak<Streams>) {
        self.record_configuration();
        while let Some(running) = streams.upgrade() {
            let outcome = self.record_pending(&running).await;
            drop(running);
            match outcome {
                Ok(()) => self.access.owners_to_record.added().await,
                Err(error) => {
                    tracing::debug!(%error, "cannot record the permissions of route owners; will retry");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Updates the records of all pending names. Cancel safe.
    async fn record_pending(&self, streams: &Streams) -> Result<()> {
        let _turn = self.recording.lock().await;
        loop {
            let mut batch = Batch {
                names: self.access.owners_to_record.take(USERS_PER_CHANGE),
                directory: self,
            };
            if batch.names.is_empty() {
                return Ok(());
            }
            if streams.cluster().load_format_version() < 8 {
                return Err(unavailable("a node lacks format 8"));
            }
            let plan = |rows: &Rows| {
                let users = self.access.users();
                let known = streams.cluster().known_nodes().into_iter();
                let members = known
                    .filter(|node| node.state != Some(NodeState::Gone))
                    .map(|node| node.id)
                    .collect();
                let node = streams.cluster().node_id();
                let changes =
                    |name: &String| rows.record_configured(name, users.configured_user(name), node, &members);
                batch.names.iter().flat_map(changes).collect::<Vec<_>>()
            };
            // Most calls change nothing, and then need no quorum.
            if !self.read(plan).is_empty() {
                self.write_records(streams, &plan).await?;
            }
            batch.names.clear();
        }
    }

    async fn write_records(
        &self,
        streams: &Streams,
        plan: &(dyn Fn(&Rows) -> Vec<Change> + Sync),
    ) -> Result<()> {
        let written = timeout(CHANGE_TIMEOUT, self.write_unchecked(streams, plan)).await;
        written.map_err(|_| unavailable("recording the owners of routes timed out"))??;
        self.load_committed(streams).await
    }
}

/// Names whose records are being updated. Those that are left when it is dropped become pending again.
struct Batch<'a> {
    names: Vec<String>,
    directory: &'a Directory,
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        self.directory.access.owners_to_record.add(self.names.drain(..));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(denied: &str) -> UserConfig {
        let mut permissions = config::Permissions::default();
        permissions.publish.deny.push(denied.to_owned());
        UserConfig {
            name: "ci".to_owned(),
            account: "A".to_owned(),
            permissions: Some(Arc::new(permissions)),
            credential: config::Credential::Nkey,
            allowed_connection_types: None,
            virtual_hosts: Vec::new(),
            admin_role: None,
            rabbitmq_tags: Vec::new(),
            quota: config::Quota::default(),
        }
    }

    /// Records what a node of a cluster of nodes 1 and 2 has, and returns whether that changed the directory.
    fn record(rows: &mut Rows, node: u64, user: Option<&UserConfig>) -> bool {
        let changes = rows.record_configured("ci", user, node, &[1, 2].into());
        for change in &changes {
            let stored = Change::decode(&change.encode().unwrap()).unwrap();
            assert_eq!(stored, *change);
            rows.apply(stored);
        }
        !changes.is_empty()
    }

    #[test]
    fn nodes_with_different_configurations_settle() {
        let mut rows = Rows::default();
        assert!(record(&mut rows, 1, Some(&user("a"))));
        assert!(!record(&mut rows, 2, None));
        assert!(record(&mut rows, 2, Some(&user("b"))));
        assert!(!record(&mut rows, 1, Some(&user("a"))));
        assert!(rows.former_owners.is_empty());
    }

    #[test]
    fn last_node_to_lose_a_user_retires_it_with_its_latest_rights() {
        let mut rows = Rows::default();
        for (node, denied) in [(1, "old"), (2, "old"), (3, "old"), (1, "new")] {
            record(&mut rows, node, Some(&user(denied)));
        }
        record(&mut rows, 1, None);
        assert!(rows.former_owners.is_empty());
        // Node 3 has left the cluster.
        record(&mut rows, 2, None);
        let former = &rows.former_owners[&OwnerId::from_grant("ci")];
        assert_eq!(former.rights, Rights::of_configured(&user("new")));
        assert_eq!(rows.owners["ci"].generation, 1);
        assert!(!record(&mut rows, 1, None));
    }

    #[test]
    fn a_user_without_permissions_in_an_account_is_not_recorded_with_full_access() {
        let mut restricted = user("a");
        restricted.virtual_hosts.push(config::VirtualHost {
            account: "B".to_owned(),
            permissions: None,
        });
        let viewer = UserConfig {
            permissions: None,
            admin_role: Some(AdminRole::Viewer),
            ..restricted.clone()
        };
        for user in [restricted, viewer] {
            let access = Rights::of_configured(&user).user.access;
            assert!(!access["A"].full_access && access["A"] == access["B"]);
        }
    }

    #[test]
    fn the_stored_forms_are_stable() {
        let rights = r#"{"user":{"account":"A","hashes":[]},"roles":{"A":[{"permissions":{}}]},"acls":{}}"#;
        for (key, json) in [
            (
                "route-owner\0ci",
                format!(r#"{{"generation":1,"configured":{rights},"nodes":{{"7":9}}}}"#),
            ),
            (
                "route-owner\0ci\x000",
                format!(r#"{{"rights":{rights},"suspended_in":["A"]}}"#),
            ),
        ] {
            let row = mainstem_rpc::directory::Row {
                key: key.to_owned(),
                value: Some(json.into()),
            };
            assert_eq!(Change::decode(&row).unwrap().encode().unwrap(), row);
        }
    }
}
