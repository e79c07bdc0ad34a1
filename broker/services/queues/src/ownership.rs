//! The owners of exclusive queues: whether one is connected, and the periodic removal of queues that have lost theirs.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_streams::Place;

use crate::life::owner_subject;
use crate::names::stream_of;
use crate::queues::Backend;

/// Interval between sweeps for exclusive queues whose owners have disconnected.
const LOOK: Duration = Duration::from_secs(60);
/// Page size for listing streams and bindings.
const PAGE: usize = 1_024;

impl Backend {
    /// Starts the removal of orphaned exclusive queues, which runs until the result is dropped.
    pub fn start(self) -> Arc<Self> {
        let store = Arc::new(self);
        store.runtime.spawn(sweep(Arc::downgrade(&store)));
        store
    }
}

/// Whether the connection that owns an exclusive queue is still open.
pub(crate) fn is_owner_there(account: &Account, owner: &str) -> bool {
    account.has_named_interest(owner_subject(owner).as_bytes())
}

/// Removes the bindings of the in-memory queues that a standalone node lost when it restarted.
async fn forget_lost(store: &Backend) {
    for account in store.streams.accounts() {
        if store.streams.find(&account, mainstem_exchanges::STREAM).is_err() {
            continue;
        }
        let Ok(topology) = store.topologies.of(&account).await else {
            continue;
        };
        let (mut lost, mut after) = (HashSet::new(), None);
        loop {
            let page = topology.bindings(after, PAGE);
            let Some((last, _)) = page.last() else { break };
            after = Some(*last);
            let of_queues = page.into_iter().filter(|(_, binding)| !binding.leads_to_exchange);
            let queues = of_queues.map(|(_, binding)| binding.destination);
            lost.extend(queues.filter(|queue| store.streams.find(&account, &stream_of(queue)).is_err()));
        }
        for queue in lost {
            if let Err(error) = topology.forget_queue(&queue).await {
                tracing::warn!("failed to remove the bindings of deleted queue {queue:?}: {error}");
            }
        }
    }
}

/// Periodically deletes exclusive queues whose owners were lost with their nodes.
async fn sweep(store: Weak<Backend>) {
    let alone = store.upgrade().filter(|store| !store.streams.is_clustered());
    if let Some(store) = alone {
        forget_lost(&store).await;
    }
    let mut lost = HashSet::new();
    loop {
        {
            let Some(store) = store.upgrade() else { return };
            let mut found = HashSet::new();
            for account in store.streams.accounts() {
                let of_core = store.node.accounts.get_or_create(&account);
                let mut offset = 0;
                loop {
                    let names = store
                        .streams
                        .stream_names(&account, Some("$QUEUE.>"), offset, PAGE);
                    offset += names.items.len();
                    if names.items.is_empty() {
                        break;
                    }
                    for name in names.items {
                        let Ok(stream) = store.streams.find(&account, &name) else {
                            continue;
                        };
                        let owner = store.queues.life_of(&stream).owner;
                        let is_lost = owner.is_some_and(|owner| !is_owner_there(&of_core, &owner))
                            && store.streams.place_of(&stream) == Place::Here;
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
        tokio::time::sleep(LOOK).await;
    }
}
