//! Cluster renames. Nodes keep their data, and refuse to join a different cluster that already has the new name.

use std::path::PathBuf;
use std::sync::Arc;

use mainstem_config::options::Options;
use mainstem_transport::NodeId;

use super::members::Members;
use super::{ClusterNode, node_id_error};
use crate::start::StartError;
use crate::start::data_dir::identity;

impl ClusterNode {
    /// Adopts the new cluster name, if it has changed.
    ///
    /// # Errors
    /// A different cluster is running under that name, and the two data sets cannot be merged.
    pub(super) async fn rename(&mut self, options: &Options) -> Result<(), StartError> {
        if !self.identity.is_renamed {
            return Ok(());
        }
        let name = &options.cluster.name;
        let known = self.members.last_known();
        let running = self.probe_peers(&options.cluster).await;
        let is_known = |id: &NodeId| known.contains_key(id);
        let is_name_taken = !running.members.is_empty() || !running.foreign.is_empty();
        if is_name_taken && !running.members.iter().any(is_known) {
            let addresses: Vec<String> = running
                .nodes
                .into_values()
                .chain(running.foreign.into_keys())
                .collect();
            return Err(StartError::Streams(format!(
                "the data directory does not belong to cluster {name:?}, which is already running at {} and \
                 has no member known to this node: start the node with its original `cluster.name` and \
                 `cluster.peers`, or join with a different `data_dir`",
                addresses.join(", ")
            )));
        }
        tracing::info!("cluster renamed to {name}: this node keeps its data");
        let dir = crate::start::streams::store_dir(options);
        let renamed = store_name_when_confirmed(
            Arc::clone(&self.members),
            dir,
            self.identity.node_id,
            name.clone(),
        );
        self.tasks.push(tokio::spawn(renamed));
        Ok(())
    }
}

/// Stores the new name once a known member has confirmed that this is the same cluster.
async fn store_name_when_confirmed(members: Arc<Members>, dir: PathBuf, node_id: u64, name: String) {
    members.wait_for_rename_confirmation().await;
    #[allow(clippy::disallowed_methods, reason = "once")]
    let written = tokio::task::spawn_blocking(move || identity::rename(&dir, node_id, &name)).await;
    if let Ok(Err(error)) = written {
        tracing::warn!("{}", node_id_error(error));
    }
}
