//! Keeps the nodes of other clusters, and hosts without the shared secret, out of this node's cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_cluster::RunningPeers;
use mainstem_config::options::{Options, Personality};
use mainstem_streams::Streams;
use mainstem_transport::{AdmissionRules, ClusterId, Identity, Transport};
use tokio::time::Instant;

use super::ClusterNode;
use crate::start::StartError;
use crate::start::data_dir::admission_files::SavedRules;
use crate::start::data_dir::identity::NodeIdentity;
use crate::start::data_dir::{peer_file, recover};
use crate::start::streams::store_dir;

/// Interval at which a node checks whether all members have presented the secret, until they have.
const SECRET_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout of a probe whose result decides whether the node starts. A busy peer can miss the first, short one.
const PATIENT_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which a forced recovery probes peers that time out, before it counts them as lost.
const RECOVERY_PROBE_TIME: Duration = Duration::from_secs(20);

/// Returns the rules with which a node starts.
pub(super) fn initial_rules(dir: &Path, node: NodeIdentity, has_secret: bool) -> AdmissionRules {
    if node.is_new {
        return AdmissionRules::default();
    }
    let mut saved = SavedRules::read(dir);
    // The directory may be a copy, and the old nodes may return. From here on, their data differs from this node's.
    if saved.cluster_id.is_some() && recover::is_requested(dir) {
        saved.cluster_id = Some(ClusterId(rand::random()));
    }
    AdmissionRules {
        identity: Identity {
            cluster_id: saved.cluster_id,
            has_data: true,
            members: peer_file::read(dir).into_keys().chain([node.node_id]).collect(),
        },
        is_secret_optional: has_secret && !saved.is_secret_required && !node.was_standalone,
    }
}

impl ClusterNode {
    /// Checks that this node does not start a cluster whose port is open to anyone. A node may still join such a cluster, so that
    /// one that predates the secret can replace its nodes.
    ///
    /// # Errors
    /// The port is exposed, and the node neither is a member nor finds one.
    pub(super) async fn check_exposure(&self, options: &Options) -> Result<(), StartError> {
        if !self.transport.is_exposed() || self.has_secret {
            return Ok(());
        }
        let may_start_cluster = self.identity.was_standalone
            || (self.identity.is_new
                && options.streams.enabled
                && self.rejoin_dir.is_none()
                && self.probe_patiently(options).await.members.is_empty());
        if may_start_cluster && options.personality == Personality::Mainstem {
            return Err(StartError::OpenClusterPort(self.bound_addr));
        }
        let remedy = match options.personality {
            Personality::Mainstem => "set `cluster.secret` or `cluster.tls` on all nodes",
            Personality::NatsServer => "set `tls` or `authorization` in the `cluster` block",
        };
        tracing::warn!(
            "the cluster port {} has no authentication: anyone who can reach it can read and write all data; {remedy}",
            self.bound_addr
        );
        Ok(())
    }

    /// Checks that a member is not started in the place of another cluster's node, where it would serve its clients in isolation.
    /// One foreign node among the peers must not keep this cluster from starting.
    ///
    /// # Errors
    /// Most peers belong to another cluster, and no member of this one is running.
    pub(super) async fn check_peers(&self, options: &Options) -> Result<(), StartError> {
        if self.is_forced_recovery {
            return self.check_recovery(options).await;
        }
        let known = self.members.last_known();
        let is_member = !known.is_empty() || self.transport.cluster_id().is_some();
        if self.identity.is_new || !is_member {
            return Ok(());
        }
        let has_member = |running: &RunningPeers| running.members.iter().any(|id| known.contains_key(id));
        if has_member(&self.probe_peers(&options.cluster).await) {
            return Ok(());
        }
        let running = self.probe_patiently(options).await;
        let peers = &options.cluster.peers;
        let reasons: Vec<&String> = peers
            .iter()
            .filter_map(|peer| running.foreign.get(peer))
            .collect();
        if !has_member(&running) && reasons.len() * 2 > peers.len() {
            return Err(StartError::OtherCluster(reasons[0].clone()));
        }
        Ok(())
    }

    /// Checks that a forced recovery does not split a running cluster. Without a cluster ID, the old members still accept this node.
    async fn check_recovery(&self, options: &Options) -> Result<(), StartError> {
        let peers = &options.cluster.peers;
        let deadline = Instant::now() + RECOVERY_PROBE_TIME;
        let mut in_cluster = BTreeSet::new();
        loop {
            let running = self.probe_patiently(options).await;
            if !recover::is_requested(&store_dir(options)) {
                return Err(StartError::RecoveryCancelled);
            }
            in_cluster.extend(running.foreign.into_keys().chain(running.with_data));
            if peers.iter().filter(|peer| in_cluster.contains(*peer)).count() * 2 > peers.len() {
                return Err(StartError::RecoveryBesideCluster);
            }
            if running.silent.is_empty() || Instant::now() >= deadline {
                return Ok(());
            }
            tracing::info!(peers = ?running.silent, "the recovery waits for peers that do not respond");
        }
    }

    pub(super) async fn probe_patiently(&self, options: &Options) -> RunningPeers {
        let addresses = self.members.addresses(&options.cluster);
        mainstem_cluster::probe_peers(
            &self.transport,
            &addresses,
            &self.own_hello,
            PATIENT_PROBE_TIMEOUT,
        )
        .await
    }
}

/// Refuses peers without the secret once all members have presented it. `streams` is `None` on a client-only node.
pub(super) async fn require_secret_when_shared(transport: Arc<Transport>, streams: Option<Weak<Streams>>) {
    let mut rules = transport.admission_rules();
    while rules.wait_for(|rules| rules.is_secret_optional).await.is_ok() {
        tracing::warn!("peers without `cluster.secret` are accepted until all members have presented it");
        while !all_have_secret(&transport, streams.as_ref()).await {
            tokio::time::sleep(SECRET_CHECK_INTERVAL).await;
        }
        transport.update_admission_rules(|rules| rules.is_secret_optional = false);
        tracing::info!("all members have presented `cluster.secret`: peers without it are now refused");
    }
}

async fn all_have_secret(transport: &Transport, streams: Option<&Weak<Streams>>) -> bool {
    let Some(streams) = streams else {
        // A client-only node does not know the members, so its peers stand in for them.
        let peers = transport.peers();
        return !peers.is_empty() && peers.iter().all(|peer| transport.has_secret(peer.id));
    };
    let Some(streams) = streams.upgrade() else {
        return false;
    };
    let cluster = streams.cluster();
    let all_have = || {
        cluster.is_member()
            && cluster
                .node_ids()
                .into_iter()
                .all(|node| transport.has_secret(node))
    };
    // The local list of members may be outdated.
    all_have() && cluster.refresh().await.is_ok() && all_have()
}
