//! Keeps temporary subscriptions from filling the memory for streams.
//!
//! A temporary subscription is a queue in memory that ends with its client, and that collects messages from topics or exchanges.
//! One that exceeds its share holds back its publishers, so that a subscriber that keeps up can catch up. If its oldest message
//! has waited for [`MAX_LAG`], the queue is deleted, which its subscriber sees as an error. Publishers also wait for a check
//! that is overdue, so they cannot fill the memory between two checks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_core::limits::{Limit, Usage};
use mainstem_streams::command::StreamId;
use mainstem_streams::{MemoryBacklog, StreamRef};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::names;
use crate::queues::Backend;
use crate::sweep::{has_exchanges, is_temporary};

const MAX_LAG: Duration = Duration::from_secs(2);
/// Publishers resume after this long even if the subscription stays, as when it cannot be deleted.
const MAX_HOLD: Duration = Duration::from_secs(10);
/// Interval of the checks while publishers are held.
const HOLD_INTERVAL: Duration = Duration::from_millis(10);
/// After a check, the task rests for this many times its duration, since it visits all streams.
const REST_FACTOR: u32 = 4;

/// A subscription that exceeds its share.
struct Excess {
    queue: StreamRef,
    since: Instant,
    is_closing: bool,
}

impl Excess {
    fn holds_publishers(&self) -> bool {
        self.since.elapsed() < MAX_HOLD
    }
}

pub(crate) async fn run(store: Weak<Backend>, mut growth: watch::Receiver<()>) {
    let mut excesses = HashMap::new();
    while let Some(store) = store.upgrade() {
        let start = Instant::now();
        excesses = store.streams.check_memory_growth(|| check(&store, excesses));
        drop(store);
        sleep(REST_FACTOR * start.elapsed()).await;
        if excesses.values().any(Excess::holds_publishers) {
            sleep(HOLD_INTERVAL).await;
        } else if !excesses.is_empty() {
            let _ = tokio::time::timeout(MAX_LAG, growth.changed()).await;
        } else if growth.changed().await.is_err() {
            return;
        }
    }
}

/// Applies the limits of the node and of the accounts. Returns the subscriptions that exceed their share now.
fn check(store: &Backend, mut earlier: HashMap<StreamId, Excess>) -> HashMap<StreamId, Excess> {
    let mut backlogs = store.streams.memory_backlogs(is_temporary);
    backlogs.retain(|backlog| is_subscription(store, &backlog.stream));
    backlogs.sort_by_key(|backlog| Reverse(backlog.bytes));
    let mut by_account: BTreeMap<Option<&str>, Vec<&MemoryBacklog>> = BTreeMap::new();
    for backlog in &backlogs {
        for account in [None, Some(&**backlog.stream.account())] {
            by_account.entry(account).or_default().push(backlog);
        }
    }
    let mut excesses = HashMap::new();
    for (account, backlogs) in by_account {
        let Some(usage) = store.streams.memory_usage(account) else {
            continue;
        };
        for backlog in over_share(&backlogs, &usage) {
            let id = backlog.stream.id();
            let excess = excesses.entry(id).or_insert_with(|| {
                earlier.remove(&id).unwrap_or_else(|| Excess {
                    queue: backlog.stream.clone(),
                    since: Instant::now(),
                    is_closing: false,
                })
            });
            excess.queue.hold_publishers(excess.holds_publishers());
            if backlog.is_led && backlog.age >= MAX_LAG && !excess.is_closing {
                excess.is_closing = true;
                close(store, backlog, &usage);
            }
        }
    }
    for excess in earlier.into_values() {
        excess.queue.hold_publishers(false);
    }
    excesses
}

fn is_subscription(store: &Backend, queue: &StreamRef) -> bool {
    let account = queue.account();
    // A queue has one subject of its own, and one for each topic filter.
    let subjects = store.streams.subjects(account, queue.name());
    subjects.is_some_and(|subjects| subjects.len() > 1)
        || (has_exchanges(&store.streams, account)
            && store
                .topologies
                .follow(account)
                .has_bindings_to(&names::name_of(queue)))
}

/// Selects the subscriptions that exceed their share of a limit. One may use a quarter, or one message. Together they may use half
/// of what other streams leave, and at least an eighth. `backlogs` starts with the largest.
fn over_share<'a>(backlogs: &[&'a MemoryBacklog], usage: &Usage) -> Vec<&'a MemoryBacklog> {
    let mut total: u64 = backlogs.iter().map(|backlog| backlog.bytes).sum();
    let left = usage.max.saturating_sub(usage.used.saturating_sub(total));
    let max_total = (left / 2).max(usage.max / 8);
    let mut selected = Vec::new();
    for &backlog in backlogs {
        if total > max_total || (backlog.bytes > usage.max / 4 && backlog.messages > 1) {
            total -= backlog.bytes;
            selected.push(backlog);
        }
    }
    selected
}

/// Deletes a subscription's queue. Retries until it is gone or the node stops.
fn close(store: &Backend, backlog: &MemoryBacklog, usage: &Usage) {
    let queue = backlog.stream.clone();
    Limit::SubscriptionMemory.report_in(
        queue.account(),
        format_args!(
            "closing the subscription with queue {:?}, whose {} unconsumed bytes exceed its share of {}",
            names::name_of(&queue),
            backlog.bytes,
            usage.limit.name()
        ),
    );
    let queues = Arc::clone(&store.queues);
    store.runtime.spawn(async move {
        while let Err(error) = queues.expire(&queue).await
            && queues.streams().is_ok()
        {
            tracing::warn!("failed to delete {queue:?}; will retry: {error}");
            sleep(MAX_HOLD).await;
        }
    });
}
