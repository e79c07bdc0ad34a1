//! One task a replica: while this node leads the group, its consumers are at work.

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

/// Time between the end of an engine and the next one.
const PAUSE: Duration = Duration::from_millis(20);

/// Time between two looks of a leader at whether names and data agree.
const RECONCILE: Duration = Duration::from_secs(10);

impl Streams {
    /// Starts the task. It ends when the lane's desk is closed, and all progress is committed.
    pub(super) fn supervise(self: &Arc<Self>, lane: &Arc<Lane>) -> JoinHandle<()> {
        let (streams, lane) = (Arc::downgrade(self), Arc::clone(lane));
        self.watch_elections(&lane.group);
        let registry = Arc::clone(&self.registry);
        let onward = Onward::new(Arc::clone(&lane.way), Arc::clone(&self.outlet));
        tokio::spawn(async move {
            loop {
                let term = tokio::select! {
                    // What comes in is passed on only where another node leads.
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
                // The task outlives the service's last user.
                drop(streams);
                engine.run(lane.way.lost(term)).await;
                leads_changed.send_replace(());
                for keeper in keepers.into_iter().flatten() {
                    keeper.abort();
                }
                if lane.desk.is_closed() {
                    return;
                }
                // Who finds out by itself that it does not lead is told a moment later.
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

    /// In a cluster, whoever leads a group sees to it that its names and its data agree.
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

/// While another node leads: it is told what comes in. What streams hold is counted all the same. Returns when the desk is
/// closed.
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
