//! Deletes auto-delete queues after their last consumer leaves, and exclusive queues after their connection closes.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_streams::command::StreamId;
use mainstem_streams::{Error, ServiceState, StreamRef, Streams, TrustedClock};
use parking_lot::MutexGuard;
use tokio::time::{Instant, sleep};

use crate::names;
use crate::ownership::is_owner_connected;
use crate::queues::{Backend, CONSUMER, QueueDeclaration, Queues};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Extra checks allowed, because a consumer on another node may remain visible after it has left.
const STALE_CHECKS: usize = 10;
/// Consecutive checks that must find no consumer. A new leader learns of its consumers within half a second.
const UNUSED_CHECKS: usize = 7;
/// Consecutive checks that must find an exclusive queue's owner disconnected before the queue is deleted, in case its node is
/// only reconnecting.
const ORPHAN_CHECKS: usize = 30;
const FAILOVER_DELAY: Duration = Duration::from_secs(1);
/// Consumer metadata that passes the time of an auto-delete queue's last declaration to the next leader.
pub(crate) const DECLARED_KEY: &str = "mainstem.queue.declared_us";

/// The subject that consumers of an auto-delete queue subscribe to, to keep it alive. The leader knows only the consumers that
/// have a pending request or unacknowledged messages.
pub fn keepalive_subject(queue: &StreamRef) -> String {
    format!("$AMQP.keeps.{}", queue.id().0)
}

pub(crate) fn clock_us(clock: &TrustedClock) -> u64 {
    clock.wall_ns() / 1000
}

impl Backend {
    /// Whether this node disconnects its clients, because it is stopping or out of service.
    fn is_releasing_clients(&self) -> bool {
        self.queues.is_shutting_down.load(Ordering::Relaxed)
            || *self.streams.controller().service_state().borrow() != ServiceState::InService
    }

    /// Deletes an auto-delete queue if the consumer that has just left was its last. A durable queue stays if the broker made the
    /// consumer leave: by disconnecting its client alone (`is_interrupted`), or all clients.
    pub fn on_consumer_left(&self, queue: &StreamRef, is_interrupted: bool) {
        let lifetime = self.queues.lifetime_of(queue);
        let is_forced = is_interrupted || self.is_releasing_clients();
        if !lifetime.is_auto_delete || (lifetime.is_durable() && is_forced) {
            return;
        }
        let mut pending_deletion = Some(
            self.queues
                .pending_deletions
                .begin(queue.account(), &names::name_of(queue)),
        );
        let this = self.clone();
        let queue = queue.clone();
        let left = Instant::now();
        let (needed, spare) = if self.streams.is_clustered() {
            (UNUSED_CHECKS, STALE_CHECKS)
        } else {
            (1, 2)
        };
        self.runtime.spawn(async move {
            let mut unused = 0;
            // The time at which the consumer left, on each leader's clock. Network delay can only make the estimate too early,
            // so a later declaration always keeps the queue.
            let mut left_us: HashMap<u64, u64> = HashMap::new();
            for check in 0..needed + spare {
                let Ok(counts) = this.queues.counts(&queue).await else {
                    return;
                };
                let estimate = counts.clock_us.saturating_sub(left.elapsed().as_micros() as u64);
                let best = left_us.entry(counts.leader).or_default();
                *best = estimate.max(*best);
                unused += 1;
                if this.queues.has_live_consumer(&queue) {
                    // The queue will probably stay, so declarations need not wait. The first check may still see a closing
                    // connection.
                    pending_deletion.take_if(|_| check > 0);
                    unused = 0;
                } else if counts.readers > 0 {
                    // The leader may still count the consumer that has left.
                    unused = 0;
                } else if unused == needed {
                    let since_us = left_us.into_values().min().unwrap_or_default();
                    if let Err(error) = this.queues.expire_unless_declared(&queue, since_us).await {
                        tracing::warn!("failed to auto-delete {queue:?}: {error}");
                    }
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        });
    }

    /// Deletes the queue with this name if it is exclusive to `owner`, whose connection has closed.
    pub fn on_owner_disconnected(&self, account: &str, name: &str, owner: &str) {
        let Ok(queue) = self.streams.find(account, &names::stream_name_of(name)) else {
            return;
        };
        if self.queues.lifetime_of(&queue).owner.as_deref() != Some(owner) {
            return;
        }
        let queues = self.queues.clone();
        let pending_deletion = self.queues.pending_deletions.begin(account, name);
        self.runtime.spawn(async move {
            if let Err(error) = queues.expire(&queue).await {
                tracing::warn!("failed to delete {queue:?} after its connection closed: {error}");
            }
            drop(pending_deletion);
        });
    }
}

impl Queues {
    /// Call it before a stopping node disconnects any client, so that durable auto-delete queues outlast the restart.
    pub fn begin_shutdown(&self) {
        self.is_shutting_down.store(true, Ordering::Relaxed);
    }

    /// When each auto-delete queue that this node leads was last declared, by [`clock_us`].
    pub(crate) fn declaration_times(&self) -> MutexGuard<'_, HashMap<StreamId, u64>> {
        self.declared_at_us.lock()
    }

    /// When an auto-delete queue was last declared, under this leader or an earlier one.
    pub(crate) fn last_declared(&self, streams: &Streams, queue: &StreamRef) -> Option<u64> {
        let consumer = streams
            .consumers()
            .config(queue.account(), queue.name(), CONSUMER);
        let stored = consumer.and_then(|config| config.metadata.get(DECLARED_KEY)?.parse().ok());
        self.declaration_times().get(&queue.id()).copied().max(stored)
    }

    /// Deletes an existing exclusive queue of the declared name if its owner's connection was lost with its node, so that the
    /// name can be reused.
    pub(crate) async fn reclaim_orphaned_queue(
        &self,
        account: &Account,
        declaration: &QueueDeclaration,
    ) -> Result<(), Error> {
        let streams = self.streams()?;
        let Ok(queue) = streams.find(&account.name, &names::stream_name_of(&declaration.name)) else {
            return Ok(());
        };
        let Some(owner) = self
            .lifetime_of(&queue)
            .owner
            .filter(|owner| Some(owner) != declaration.lifetime.owner.as_ref())
        else {
            return Ok(());
        };
        let is_present = || is_owner_connected(account, &owner);
        if streams.is_clustered() && is_present() {
            // A client can fail over faster than this node notices the failure.
            sleep(FAILOVER_DELAY).await;
        }
        for _ in 0..if streams.is_clustered() { ORPHAN_CHECKS } else { 1 } {
            if is_present() || streams.by_id(queue.id()).is_none() {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        // The leader may reach a node that this one does not.
        if self.counts(&queue).await.is_ok_and(|counts| counts.readers > 0) {
            return Ok(());
        }
        self.expire(&queue).await?;
        streams.cluster().refresh().await
    }

    /// Executes [`QueueCommand::Delete`](crate::commands::QueueCommand::Delete). Returns false if the queue is kept.
    pub(crate) async fn delete_on_leader(
        &self,
        account: &str,
        stream: &str,
        id: Option<u64>,
        since_us: Option<u64>,
    ) -> Result<bool, Error> {
        let streams = self.streams()?;
        let current = streams.find(account, stream)?;
        let is_conditional = since_us.is_some_and(|since| since < u64::MAX);
        if is_conditional {
            // Fails unless this node leads the queue and has applied what earlier leaders stored.
            self.count_on_leader(account, stream).await?;
        }
        // A concurrent declaration is either seen here, or waits for the deletion.
        let _deleting = self.pending_deletions.begin(account, stream);
        let is_declared = || is_conditional && self.last_declared(&streams, &current) >= since_us;
        if id.is_some_and(|id| id != current.id().0) || is_declared() {
            return Ok(false);
        }
        if is_conditional && streams.is_clustered() {
            // A new leader may accept a declaration before the deletion commits.
            let intent = streams.prepare_deletion(&current).await?;
            streams.reads().catch_up(account, stream).await?;
            if is_declared() {
                return Ok(false);
            }
            streams.commit_deletion(intent).await?;
        } else {
            streams.delete_stream(account, stream).await?;
        }
        Ok(true)
    }
}
