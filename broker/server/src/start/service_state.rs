//! Takes a running node out of service when it is removed, in maintenance, full or stalled, and returns it to service.
//!
//! A node that is out of service is not ready, is not advertised, and has no clients. Operators keep the system account, the
//! console and the monitoring port. A full node also keeps its Kafka clients: they find the partition leaders by themselves, and
//! could not fetch its single-replica partitions anywhere else.

use front_nats::Front;
use mainstem_config::options::Options;
use mainstem_streams::ServiceState;
use tokio::sync::watch;

use super::data_dir::removed;
use super::fronts::Frontends;
use super::stop::report_dropped_clients;
use super::streams::{RunningStreams, store_dir};
use super::{Broker, bridges};

/// Keeps the node from admitting clients if an earlier run recorded its removal from the cluster. Call this before ports open.
pub(super) fn restore_removal(
    options: &Options,
    running: &RunningStreams,
    (front, frontends): (&Front, &Frontends),
) {
    let streams = &running.streams;
    if streams.is_clustered() && removed::is_recorded(&store_dir(options), streams.cluster().node_id()) {
        streams.controller().mark_removed();
        set_refusing(front, frontends, ServiceState::Removed);
    }
}

fn refuses_kafka(state: ServiceState) -> bool {
    matches!(
        state,
        ServiceState::Stalled | ServiceState::Maintenance | ServiceState::Removed
    )
}

fn set_refusing(front: &Front, frontends: &Frontends, state: ServiceState) {
    let is_refusing = state != ServiceState::InService;
    front.set_out_of_service(is_refusing);
    frontends.set_refusing(is_refusing, refuses_kafka(state));
}

/// Yields the node's current service state (such as in maintenance or removed), and then each change.
pub(super) struct ServiceStates(Option<watch::Receiver<ServiceState>>);

impl ServiceStates {
    pub(super) fn of(running: Option<&RunningStreams>) -> Self {
        Self(running.map(|running| {
            let mut states = running.streams.controller().service_state();
            states.mark_changed();
            states
        }))
    }

    /// Waits for the next service state. Never completes on a node without streams. Cancel safe.
    pub(super) async fn next(&mut self) -> ServiceState {
        if let Some(states) = &mut self.0
            && states.changed().await.is_ok()
        {
            return *states.borrow_and_update();
        }
        std::future::pending().await
    }
}

impl Broker {
    pub(super) fn is_in_service(&self) -> bool {
        !self.serving.front.is_out_of_service()
    }

    pub(super) async fn apply_service_state(&mut self, state: ServiceState) {
        match state {
            ServiceState::InService if self.is_in_service() => {}
            ServiceState::InService => self.return_to_service().await,
            ServiceState::Full => {
                let reason = "this node has run out of disk space, and other nodes have not";
                self.leave_service(state, reason).await;
            }
            ServiceState::Stalled => {
                let reason = "this node's disk or a Raft group has stalled, and most nodes are healthy";
                self.leave_service(state, reason).await;
            }
            ServiceState::Maintenance => self.leave_service(state, "this node is in maintenance").await,
            ServiceState::Removed => {
                self.leave_service(state, "this node was removed from the cluster")
                    .await;
                if let Some(cluster) = &self.cluster {
                    cluster.isolate();
                    record_removal(&self.options, cluster.identity.node_id).await;
                }
            }
        }
    }

    async fn leave_service(&mut self, state: ServiceState, reason: &'static str) {
        let includes_kafka = refuses_kafka(state);
        let except = if includes_kafka { "" } else { " but Kafka's" };
        tracing::warn!("disconnecting all clients{except} and refusing new ones: {reason}");
        self.readiness.set_out_of_service(Some(reason));
        set_refusing(&self.serving.front, &self.frontends, state);
        if let Some(cluster) = &self.cluster {
            cluster.withdraw_urls();
        }
        self.stop_fixtures().await;
        self.bridges.stop().await;
        self.leaf.update().await;
        tokio::join!(
            self.frontends.release_clients(includes_kafka),
            self.serving.release_clients()
        );
        report_dropped_clients(self.streams.as_ref(), self.cluster.as_ref());
    }

    async fn return_to_service(&mut self) {
        tracing::info!("this node accepts clients again");
        set_refusing(&self.serving.front, &self.frontends, ServiceState::InService);
        self.readiness.set_out_of_service(None);
        if let Some(cluster) = &self.cluster {
            cluster.advertise_urls(&self.serving.front);
        }
        self.leaf.update().await;
        bridges::apply_config(&self.bridges, &self.options).await;
        self.update_fixtures().await;
    }
}

async fn record_removal(options: &Options, node_id: u64) {
    let dir = store_dir(options);
    #[allow(clippy::disallowed_methods, reason = "once in a run")]
    let written = tokio::task::spawn_blocking(move || removed::record(&dir, node_id)).await;
    if let Err(error) = written.unwrap_or_else(|panic| Err(std::io::Error::other(panic))) {
        tracing::warn!("cannot record the removal in the data directory: {error}");
    }
}
