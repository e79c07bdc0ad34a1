//! Cluster renames. Nodes keep their data, and refuse to join a different cluster that already has the new name.

use std::path::PathBuf;
use std::sync::Arc;

use mainstem_config::options::Options;
use mainstem_transport::NodeId;

use super::members::Members;
use super::{Clustered, of_number};
use crate::start::StartError;
use crate::start::data_dir::identity;

impl Clustered {
    /// Adopts the new cluster name, if it has changed.
    ///
    /// # Errors
    /// A different cluster is running under that name, and the two data sets cannot be merged.
    pub(in crate::start) async fn rename(&mut self, options: &Options) -> Result<(), StartError> {
        if !self.number.is_renamed {
            return Ok(());
        }
        let name = &options.cluster.name;
        let known = self.members.remembered();
        let there = self.present(&options.cluster).await;
        let is_known = |id: &NodeId| known.contains_key(id);
        if !there.members.is_empty() && !there.members.iter().any(is_known) {
            let addresses: Vec<String> = there.nodes.into_values().collect();
            return Err(StartError::Streams(format!(
                "the data directory does not belong to cluster {name:?}, which is already running at {} and \
                 has no member known to this node: start the node with its original `cluster.name` and \
                 `cluster.peers`, or join with a different `data_dir`",
                addresses.join(", ")
            )));
        }
        tracing::info!("cluster renamed to {name}: this node keeps its data");
        let folder = crate::start::streams::folder(options);
        let renamed = keep_name(
            Arc::clone(&self.members),
            folder,
            self.number.number,
            name.clone(),
        );
        self.tasks.push(tokio::spawn(renamed));
        Ok(())
    }
}

/// Stores the new name once a known member has confirmed that this is the same cluster.
async fn keep_name(members: Arc<Members>, folder: PathBuf, number: u64, name: String) {
    members.are_the_same().await;
    #[allow(clippy::disallowed_methods, reason = "once")]
    let written = tokio::task::spawn_blocking(move || identity::rename(&folder, number, &name)).await;
    if let Ok(Err(error)) = written {
        tracing::warn!("{}", of_number(error));
    }
}
