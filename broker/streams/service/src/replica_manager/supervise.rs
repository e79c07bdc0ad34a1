//! One supervisor task per replica, which runs the consumer engine while this node leads the group.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::forwarder::AckForwarder;
use super::replica::Replica;
use crate::Streams;
use crate::delivery::{self, ConsumerEngine};
use crate::registry::Registry;

/// Delay between one engine's exit and the start of the next.
const RESTART_DELAY: Duration = Duration::from_millis(20);

/// Interval at which a leader reconciles its group's data with the metadata.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which a leader checks whether the cluster's missing third node has joined.
const THIRD_NODE_INTERVAL: Duration = Duration::from_secs(1);

impl Streams {
    /// Spawns the supervisor. It exits once the replica's inbox is closed and all consumer progress is committed.
    pub(super) fn supervise(self: &Arc<Self>, replica: &Arc<Replica>) -> JoinHandle<()> {
        let streams = Arc::downgrade(self);
        let replica = Arc::clone(replica);
        self.watch_elections(&replica.group);
        let registry = Arc::clone(&self.registry);
        let forwarder = AckForwarder::new(Arc::clone(&replica.route), Arc::clone(&self.events));
        tokio::spawn(async move {
            loop {
                let term = tokio::select! {
                    // Check leadership first, so that input is forwarded only while another node leads.
                    biased;
                    term = replica.route.wait_until_leading() => term,
                    () = run_as_follower(&replica, &registry, &forwarder) => None,
                };
                let (Some(term), Some(streams)) = (term, streams.upgrade()) else {
                    return;
                };
                replica
                    .leader_since_ns
                    .store(streams.clock.wall_ns(), Ordering::Relaxed);
                streams.start_metering(&replica);
                let leader_tasks = [
                    streams.spawn_reconciler(&replica, term),
                    streams.spawn_move_manager(&replica),
                ];
                let engine = streams.new_engine(&replica, term);
                let leadership_changed = streams.leadership_changed.clone();
                leadership_changed.send_replace(());
                // The engine must not keep the service alive.
                drop(streams);
                engine.run(replica.route.wait_until_deposed(term)).await;
                replica.machine.with(|view| view.stop_metering());
                leadership_changed.send_replace(());
                for task in leader_tasks.into_iter().flatten() {
                    task.abort();
                }
                if replica.inbox.is_closed() {
                    return;
                }
                // The engine can detect lost leadership slightly before the role is updated.
                tokio::time::sleep(RESTART_DELAY).await;
            }
        })
    }

    fn new_engine(self: &Arc<Self>, replica: &Replica, term: u64) -> ConsumerEngine {
        let streams = Arc::downgrade(self);
        let format_version = move || {
            streams
                .upgrade()
                .map_or(0, |streams| streams.cluster().load_format_version())
        };
        ConsumerEngine::new(delivery::EngineParts {
            group: replica.number(),
            term,
            route: Arc::clone(&replica.route),
            machine: Arc::clone(&replica.machine),
            log: Arc::clone(&replica.log),
            proposals: Arc::clone(&replica.proposals),
            inbox: replica.inbox.clone(),
            events: Arc::clone(&self.events),
            clock: Arc::clone(&self.clock),
            registry: Arc::clone(&self.registry),
            readers: replica.readers.clone(),
            expiry: delivery::ExpiryGate::default(),
            format_version: Box::new(format_version),
        })
    }

    /// In a cluster, spawns the leader's task that periodically reconciles the group's data with the metadata.
    fn spawn_reconciler(self: &Arc<Self>, replica: &Arc<Replica>, term: u64) -> Option<JoinHandle<()>> {
        self.peers.as_ref()?;
        let streams = Arc::downgrade(self);
        let replica = Arc::clone(replica);
        Some(tokio::spawn(async move {
            loop {
                let Some(service) = streams.upgrade() else { return };
                let awaits_third_node = service.cluster().awaits_third_node();
                if let Err(error) = service.reconcile_group(&replica).await {
                    tracing::debug!(group = replica.number(), term, %error, "failed to reconcile stream data with metadata");
                }
                drop(service);
                if awaits_third_node {
                    // Reconciling grows the streams. Until then, one stopped node blocks those with two replicas.
                    let _ = tokio::time::timeout(RECONCILE_INTERVAL, third_node_joined(&streams)).await;
                } else {
                    tokio::time::sleep(RECONCILE_INTERVAL).await;
                }
            }
        }))
    }
}

async fn third_node_joined(streams: &Weak<Streams>) {
    while streams
        .upgrade()
        .is_some_and(|streams| streams.cluster().awaits_third_node())
    {
        tokio::time::sleep(THIRD_NODE_INTERVAL).await;
    }
}

/// Runs while this node is a follower: forwards the inbox to the leader, and keeps account usage current. Returns when the inbox
/// is closed.
async fn run_as_follower(replica: &Replica, registry: &Registry, forwarder: &AckForwarder) {
    std::future::poll_fn(|cx| {
        replica.inbox.queue().register(cx);
        forwarder.drain(replica, registry);
        replica.machine.with(|view| {
            view.take_changes(|_, _| ());
            view.take_losses(false);
            registry.record_usage(view);
        });
        if replica.inbox.is_closed() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}
