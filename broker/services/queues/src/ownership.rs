//! The owners of exclusive queues: whether one is connected, and the periodic removal of queues that have lost theirs.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_streams::LeaderLocation;

use crate::lifetime::owner_subject;
use crate::names::stream_name_of;
use crate::queues::Backend;

/// Interval between sweeps for exclusive queues whose owners have disconnected.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Page size for listing streams and bindings.
const PAGE_SIZE: usize = 1_024;

impl Backend {
    /// Starts the removal of orphaned exclusive queues, which runs until the result is dropped.
    pub fn start(self) -> Arc<Self> {
        let store = Arc::new(self);
        store.runtime.spawn(sweep_orphaned_queues(Arc::downgrade(&store)));
        store
    }
}

/// Whether the connection that owns an exclusive queue is still open.
pub(crate) fn is_owner_connected(account: &Account, owner: &str) -> bool {
    account.has_named_interest(owner_subject(owner).as_bytes())
}

/// Removes the bindings of the in-memory queues that a standalone node lost when it restarted.
async fn remove_orphaned_bindings(store: &Backend) {
    for account in store.streams.accounts() {
        if store.streams.find(&account, mainstem_exchanges::STREAM).is_err() {
            continue;
        }
        let Ok(topology) = store.topologies.load(&account).await else {
            continue;
        };
        let mut lost = HashSet::new();
        let mut after = None;
        loop {
            let page = topology.bindings(after, PAGE_SIZE);
            let Some((last, _)) = page.last() else { break };
            after = Some(*last);
            let queue_bindings = page.into_iter().filter(|(_, binding)| !binding.leads_to_exchange);
            let queues = queue_bindings.map(|(_, binding)| binding.destination);
            lost.extend(queues.filter(|queue| store.streams.find(&account, &stream_name_of(queue)).is_err()));
        }
        for queue in lost {
            if let Err(error) = topology.unbind_queue(&queue).await {
                tracing::warn!("failed to remove the bindings of deleted queue {queue:?}: {error}");
            }
        }
    }
}

/// Periodically deletes exclusive queues whose owners were lost with their nodes.
async fn sweep_orphaned_queues(store: Weak<Backend>) {
    let standalone = store.upgrade().filter(|store| !store.streams.is_clustered());
    if let Some(store) = standalone {
        remove_orphaned_bindings(&store).await;
    }
    let mut lost = HashSet::new();
    loop {
        {
            let Some(store) = store.upgrade() else { return };
            let mut found = HashSet::new();
            for account in store.streams.accounts() {
                let core_account = store.node.accounts.get_or_create(&account);
                let mut offset = 0;
                loop {
                    let names = store
                        .streams
                        .stream_names(&account, Some("$QUEUE.>"), offset, PAGE_SIZE);
                    offset += names.items.len();
                    if names.items.is_empty() {
                        break;
                    }
                    for name in names.items {
                        let Ok(stream) = store.streams.find(&account, &name) else {
                            continue;
                        };
                        let owner = store.queues.lifetime_of(&stream).owner;
                        let is_lost = owner.is_some_and(|owner| !is_owner_connected(&core_account, &owner))
                            && store.streams.leader_location(&stream) == LeaderLocation::Local;
                        // The owner's node may be briefly unreachable, so a cluster waits for a second sweep.
                        if is_lost && store.streams.is_clustered() && !lost.contains(&stream.id()) {
                            found.insert(stream.id());
                        } else if is_lost && let Err(error) = store.queues.expire(&stream).await {
                            tracing::warn!(
                                "failed to delete {stream:?} after its connection closed: {error}"
                            );
                        }
                    }
                }
            }
            lost = found;
        }
        tokio::time::sleep(SWEEP_INTERVAL).await;
    }
}
