//! One supervisor task per replica, which runs the consumer engine while this node leads the group.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::lane::Lane;
use super::onward::Onward;
use crate::Streams;
use crate::engine::{self, Engine};
use crate::registry::Registry;

/// Delay between one engine's exit and the start of the next.
const PAUSE: Duration = Duration::from_millis(20);

/// Interval at which a leader reconciles its group's data with the metadata.
const RECONCILE: Duration = Duration::from_secs(10);

impl Streams {
    /// Spawns the supervisor. It exits once the replica's inbox is closed and all consumer progress is committed.
    pub(super) fn supervise(self: &Arc<Self>, lane: &Arc<Lane>) -> JoinHandle<()> {
        let (streams, lane) = (Arc::downgrade(self), Arc::clone(lane));
        self.watch_elections(&lane.group);
        let registry = Arc::clone(&self.registry);
        let onward = Onward::new(Arc::clone(&lane.way), Arc::clone(&self.outlet));
        tokio::spawn(async move {
            loop {
                let term = tokio::select! {
                    // Check leadership first, so that input is forwarded only while another node leads.
                    biased;
                    term = lane.way.lead() => term,
                    () = idle(&lane, &registry, &onward) => None,
                };
                let (Some(term), Some(streams)) = (term, streams.upgrade()) else {
                    return;
                };
                lane.leads_since_ns
                    .store(streams.clock.wall_ns(), Ordering::Relaxed);
                let keepers = [streams.keep_right(&lane, term), streams.keep_moving(&lane)];
                let engine = streams.engine(&lane, term);
                let leads_changed = streams.leads_changed.clone();
                leads_changed.send_replace(());
                // The engine must not keep the service alive.
                drop(streams);
                engine.run(lane.way.lost(term)).await;
                leads_changed.send_replace(());
                for keeper in keepers.into_iter().flatten() {
                    keeper.abort();
                }
                if lane.desk.is_closed() {
                    return;
                }
                // The engine can detect lost leadership slightly before the role is updated.
                tokio::time::sleep(PAUSE).await;
            }
        })
    }

    fn engine(&self, lane: &Lane, term: u64) -> Engine {
        Engine::new(engine::Parts {
            group: lane.number(),
            term,
            way: Arc::clone(&lane.way),
            machine: Arc::clone(&lane.machine),
            log: Arc::clone(&lane.log),
            door: Arc::clone(&lane.door),
            desk: lane.desk.clone(),
            outlet: Arc::clone(&self.outlet),
            clock: Arc::clone(&self.clock),
            registry: Arc::clone(&self.registry),
            readers: lane.readers.clone(),
        })
    }

    /// In a cluster, spawns the leader's task that periodically reconciles the group's data with the metadata.
    fn keep_right(self: &Arc<Self>, lane: &Arc<Lane>, term: u64) -> Option<JoinHandle<()>> {
        self.peers.as_ref()?;
        let (streams, lane) = (Arc::downgrade(self), Arc::clone(lane));
        Some(tokio::spawn(async move {
            loop {
                let Some(streams) = streams.upgrade() else { return };
                if let Err(error) = streams.reconcile_lane(&lane).await {
                    tracing::debug!(group = lane.number(), term, %error, "failed to reconcile stream data with metadata");
                }
                drop(streams);
                tokio::time::sleep(RECONCILE).await;
            }
        }))
    }
}

/// Runs while this node is a follower: forwards the inbox to the leader, and keeps account usage current. Returns when the inbox
/// is closed.
async fn idle(lane: &Lane, registry: &Registry, onward: &Onward) {
    std::future::poll_fn(|cx| {
        lane.desk.queue().register(cx);
        onward.clear(lane, registry);
        lane.machine.with(|view| {
            view.take_changes(|_, _| ());
            registry.count(view);
        });
        match lane.desk.is_closed() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
}
