//! Removes what a failed node leaves behind: the exclusive and transient auto-delete queues of its clients, and the bindings of
//! queues that it was deleting. The timer runs only while there are such queues, or after a deletion.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_streams::command::StreamId;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{LeaderLocation, StreamRef, Streams};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::lifetime::Lifetime;
use crate::ownership::{is_marked_consumed, is_owner_connected};
use crate::queues::{Backend, QueueError, Queues};
use crate::{names, subscription_memory};

const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// How long a transient auto-delete queue is kept after losing its consumers, which may reconnect through another node.
const CONSUMER_GRACE: Duration = SWEEP_INTERVAL;
/// How long a cluster keeps an exclusive queue whose owner is gone, because the owner's node may only be unreachable.
const OWNER_GRACE: Duration = Duration::from_secs(60);
/// Page size for listing bindings.
const PAGE_SIZE: usize = 1_024;

/// Queues by account and name.
type QueueNames = HashSet<(Arc<str>, Box<str>)>;

/// The queue changes that the cleanup task has not processed yet.
#[derive(Default)]
pub(crate) struct SweepInbox {
    /// The queues deleted since the last sweep.
    deleted: Mutex<QueueNames>,
    changes: watch::Sender<()>,
}

impl SweepInbox {
    pub(crate) fn on_queue_changed(&self, queue: &StreamRef, config: Option<&StreamConfig>) {
        if config.is_none() {
            let name = (Arc::clone(queue.account()), names::name_of(queue).into());
            self.deleted.lock().insert(name);
        }
        if config.is_none_or(is_temporary) {
            self.changes.send_replace(());
        }
    }
}

pub(crate) fn is_temporary(config: &StreamConfig) -> bool {
    let lifetime = Lifetime::from_metadata(&config.metadata);
    names::is_queue_name(&config.name) && (lifetime.ends_with_lost_consumers() || lifetime.owner.is_some())
}

/// An exclusive or auto-delete queue that this node leads, and whose owner or consumers are gone.
#[derive(Clone, Copy)]
struct Orphan {
    since: Instant,
    /// When the queue was last declared before it was found orphaned. A later declaration keeps an auto-delete queue alive.
    declared_us: Option<u64>,
}

#[derive(Default)]
struct Sweep {
    orphans: HashMap<StreamId, Orphan>,
    /// Deleted queues whose bindings should be gone by the next sweep.
    deleted: QueueNames,
    has_scanned_bindings: bool,
}

impl Backend {
    /// Starts the tasks that remove orphaned queues and bindings, and stalled temporary subscriptions. They run until the returned
    /// backend is dropped.
    pub fn start(self) -> Arc<Self> {
        let store = Arc::new(self);
        let changes = store.queues.sweep_inbox.changes.subscribe();
        store.runtime.spawn(run(Arc::downgrade(&store), changes));
        let growth = store.streams.watch_memory_growth();
        store
            .runtime
            .spawn(subscription_memory::run(Arc::downgrade(&store), growth));
        store
    }
}

async fn run(store: Weak<Backend>, mut changes: watch::Receiver<()>) {
    let mut sweep = Sweep::default();
    while let Some(store) = store.upgrade() {
        changes.mark_unchanged();
        let queues = store.streams.select(is_temporary);
        sweep.delete_orphans(&store, &queues).await;
        sweep.remove_bindings(&store).await;
        drop(store);
        let is_idle = queues.is_empty() && sweep.deleted.is_empty() && sweep.has_scanned_bindings;
        if is_idle && changes.changed().await.is_err() {
            return;
        }
        sleep(SWEEP_INTERVAL).await;
    }
}

impl Sweep {
    async fn delete_orphans(&mut self, store: &Backend, queues: &[StreamRef]) {
        let earlier = std::mem::take(&mut self.orphans);
        for queue in queues {
            tokio::task::coop::consume_budget().await;
            if store.streams.cluster().leader_location(queue) != LeaderLocation::Local {
                continue;
            }
            let declared_us = store.queues.last_declared(&store.streams, queue);
            let owner = store.queues.lifetime_of(queue).owner;
            let (is_orphan, grace, kept_since_us) = if let Some(owner) = owner {
                let account = store.node.accounts.get_or_create(queue.account());
                let grace = OWNER_GRACE * u32::from(store.streams.is_clustered());
                (!is_owner_connected(&account, &owner), grace, u64::MAX)
            } else {
                let since_us = declared_us.unwrap_or_default().saturating_add(1);
                (has_lost_consumers(store, queue).await, CONSUMER_GRACE, since_us)
            };
            if !is_orphan {
                continue;
            }
            let known = earlier
                .get(&queue.id())
                .filter(|known| known.declared_us == declared_us);
            let orphan = known.copied().unwrap_or(Orphan {
                since: Instant::now(),
                declared_us,
            });
            self.orphans.insert(queue.id(), orphan);
            if orphan.since.elapsed() < grace {
                continue;
            }
            let label = format!(
                "queue {:?} of account {:?}",
                names::name_of(queue),
                queue.account()
            );
            tracing::info!("deleting {label}, whose clients were lost with their node");
            if let Err(error) = store.queues.expire_unless_declared(queue, kept_since_us).await {
                tracing::warn!("failed to delete {label}; will retry: {error}");
            }
        }
    }

    async fn remove_bindings(&mut self, store: &Backend) {
        let recent = std::mem::take(&mut *store.queues.sweep_inbox.deleted.lock());
        let mut due = std::mem::replace(&mut self.deleted, recent);
        // Scan all bindings once, because queues can vanish while this node is down, as a standalone node's in-memory queues do.
        if !self.has_scanned_bindings {
            self.has_scanned_bindings = find_missing_queues(store, &mut due).await.is_ok();
        }
        for name in due {
            if !self.deleted.contains(&name)
                && has_leftover_bindings(store, &name.0, &name.1)
                && let Err(error) = store.queues.unbind_if_missing(&name.0, &name.1).await
            {
                tracing::warn!(
                    "failed to remove the bindings of deleted queue {:?}; will retry: {error}",
                    name.1
                );
                self.deleted.insert(name);
            }
        }
    }
}

/// Whether an auto-delete queue had consumers and has none now. Also marks the queue as consumed if a consumer's node did not.
async fn has_lost_consumers(store: &Backend, queue: &StreamRef) -> bool {
    let is_marked = is_marked_consumed(&store.streams, queue);
    if !store.queues.has_live_consumer(queue) {
        return is_marked;
    }
    if !is_marked {
        store.queues.record_consumer(queue).await;
    }
    false
}

pub(crate) fn has_exchanges(streams: &Streams, account: &str) -> bool {
    streams.find(account, mainstem_exchanges::STREAM).is_ok()
}

fn is_missing(streams: &Streams, account: &str, queue: &str) -> bool {
    streams.find(account, &names::stream_name_of(queue)).is_err()
}

/// Whether a missing queue has bindings, according to this node. Asks no other node.
fn has_leftover_bindings(store: &Backend, account: &str, queue: &str) -> bool {
    has_exchanges(&store.streams, account)
        && is_missing(&store.streams, account, queue)
        && store.topologies.follow(account).has_bindings_to(queue)
}

/// Adds to `missing` the queues that have bindings, but do not exist in this node's metadata.
async fn find_missing_queues(store: &Backend, missing: &mut QueueNames) -> Result<(), QueueError> {
    store.streams.cluster().refresh().await?;
    for account in store.streams.accounts() {
        if !has_exchanges(&store.streams, &account) {
            continue;
        }
        let topology = store.topologies.load(&account).await?;
        let mut after = None;
        loop {
            let page = topology.bindings(after, PAGE_SIZE);
            let Some((last, _)) = page.last() else { break };
            after = Some(*last);
            for (_, binding) in page {
                if !binding.leads_to_exchange && is_missing(&store.streams, &account, &binding.destination) {
                    missing.insert((Arc::clone(&account), Box::from(&*binding.destination)));
                }
            }
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

impl Queues {
    /// Removes the bindings of a queue that does not exist. Called before a declaration creates the queue: repeating a leftover
    /// binding would write no new row, so a removal that another node has begun would delete the binding.
    #[crate::boxed]
    pub(crate) async fn unbind_if_missing(&self, account: &str, queue: &str) -> Result<(), QueueError> {
        let streams = self.streams()?;
        if !has_exchanges(&streams, account) {
            return Ok(());
        }
        // Load the current topology: a cached copy that is still loading or lagging may lack a leftover binding.
        let topology = self.topologies()?.load(account).await?;
        if !topology.has_bindings_to(queue) {
            return Ok(());
        }
        let last_seq = topology.last_seq();
        // A binding may reach this node before the new queue that it belongs to.
        streams.cluster().refresh_account(account).await?;
        if is_missing(&streams, account, queue) {
            topology.unbind_queue(queue, last_seq).await?;
        }
        Ok(())
    }
}
