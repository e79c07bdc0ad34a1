//! Logs the routes that deleted users leave behind. Removes the records of those who own none, which leased credentials would
//! otherwise pile up.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_auth::{OwnedRoute, OwnerId};

use crate::model::RouteState;
use crate::{Result, Service};

/// The number of deletions after which unused records are removed. Until then, a route that is restored still finds its owner.
const DELETIONS_PER_PASS: usize = 1_024;
/// How long a pass waits before it looks for routes, so that it sees those that a user was creating when it was deleted.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// Logs each route when its last permitted owner goes, because a reload and RabbitMQ's API have no response that could name it.
/// Runs until the service is dropped.
pub(crate) async fn log_orphaned_routes(service: Weak<Service>) {
    let Some(access) = service.upgrade().map(|service| Arc::clone(&service.access)) else {
        return;
    };
    let mut changes = access.reloads();
    let mut before = access.users();
    let mut deleted_before = 0;
    while changes.changed().await.is_ok()
        && let Some(service) = service.upgrade()
    {
        let after = access.users();
        let deleted = service.directory.read(|rows| rows.former_owners.len());
        let is_removed =
            |name: &String| before.configured_user(name).is_some() && after.configured_user(name).is_none();
        if deleted > deleted_before || service.directory.read(|rows| rows.owners.keys().any(is_removed)) {
            let accounts = service.node.accounts.all();
            for route in service.changed_routes(&accounts, &before, &after).await {
                if route.state == RouteState::Orphaned {
                    tracing::info!(account = route.account, owners = ?route.owners, "{route} continues with the last permissions of its deleted owner");
                }
            }
        }
        before = after;
        deleted_before = deleted;
    }
}

/// Runs until the service is dropped, and wakes only when the users change. Only the metadata group's leader removes records.
pub(crate) async fn forget_former_owners(service: Weak<Service>) {
    let Some(mut changes) = service.upgrade().map(|service| service.access.reloads()) else {
        return;
    };
    let mut kept = 0;
    while changes.changed().await.is_ok() {
        let Some(candidates) = service
            .upgrade()
            .and_then(|service| service.forgettable_owners(&mut kept))
        else {
            continue;
        };
        tokio::time::sleep(SETTLING_TIME).await;
        let Some(service) = service.upgrade() else { return };
        match service.forget_unused(candidates).await {
            Ok(in_use) => kept = in_use,
            Err(error) => tracing::warn!("cannot remove the records of deleted users: {}", error.message),
        }
    }
}

impl Service {
    /// Returns all deleted users if this node is due for a pass. `kept` is the lowest number of them since the last pass.
    fn forgettable_owners(&self, kept: &mut usize) -> Option<BTreeSet<OwnerId>> {
        let store = self.store().ok()?;
        let cluster = store.streams.cluster();
        let leads =
            !store.streams.is_clustered() || cluster.metadata_group_info().leader == Some(cluster.node_id());
        self.directory.read(|rows| {
            let count = rows.former_owners.len();
            *kept = count.min(*kept);
            let is_due = leads && count >= *kept + DELETIONS_PER_PASS && self.access.users().has_users();
            is_due.then(|| rows.former_owners.keys().cloned().collect())
        })
    }

    /// Removes the records of those `candidates` that own nothing, and returns the number of the others.
    async fn forget_unused(&self, mut candidates: BTreeSet<OwnerId>) -> Result<usize> {
        let total = candidates.len();
        let store = self.store()?;
        store.streams.cluster().refresh().await?;
        for name in store.streams.accounts() {
            let mut keep_owners = |route: OwnedRoute| {
                for grant in &route.grants {
                    candidates.remove(&OwnerId::from_grant(grant));
                }
            };
            self.scan_routes(&self.node.accounts.get_or_create(&name), &mut keep_owners)
                .await?;
            // A scheduled message also fires on the authority of its publisher, whom only that message names.
            let catalog = self.catalog(&store, &name).await;
            if catalog
                .entries
                .iter()
                .any(|entry| entry.stream.config.allow_msg_schedules)
            {
                self.directory.read(|rows| {
                    let had_access = |id: &OwnerId| {
                        let former = rows.former_owners.get(id);
                        former.is_some_and(|former| former.accounts().any(|account| *account == *name))
                    };
                    candidates.retain(|id| !had_access(id));
                });
            }
        }
        let unused = Vec::from_iter(candidates);
        self.directory
            .forget_former_owners(&store.streams, &unused)
            .await?;
        tracing::info!(
            "removed the records of {} deleted users who own no routes",
            unused.len()
        );
        Ok(total - unused.len())
    }
}
