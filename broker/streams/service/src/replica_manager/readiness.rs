//! Waits until this node has caught up after a start.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_raft::ReadError;
use tokio::time::Instant;

use crate::Streams;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time without progress after which leaderless groups are no longer waited for. It is longer than adding a new replica takes.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(30);

impl Streams {
    /// Waits until this node is a cluster member, and its groups have applied everything acknowledged before the call. Returns
    /// at once on a standalone node.
    ///
    /// It waits indefinitely for a metadata quorum. Leaderless data groups, such as a memory group that waits for a lost node,
    /// delay it for a limited time only, since other streams are usable.
    pub async fn wait_until_caught_up(&self) {
        if self.peers.is_none() {
            return;
        }
        // The metadata must be current first: it lists the groups and their members.
        while self.meta_group.read_barrier().await.is_err() || !self.cluster().is_member() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mut current = BTreeSet::new();
        let mut last_progress = Instant::now();
        loop {
            let mut missing = self.assigned_groups();
            missing.retain(|id| !current.contains(id));
            if missing.is_empty() {
                return;
            }
            let found = join_all(missing.iter().map(|id| self.group_barrier(*id))).await;
            let caught_up = missing.iter().zip(&found).filter(|(_, found)| found.is_ok());
            let before = current.len();
            current.extend(caught_up.map(|(id, _)| *id));
            if current.len() > before {
                last_progress = Instant::now();
            }
            let are_leaderless = found.iter().all(|found| *found == Err(ReadError::NoLeader));
            if are_leaderless && last_progress.elapsed() > LEADERLESS_TIMEOUT {
                tracing::warn!(groups = ?missing, "these groups have no leader: no longer waiting for them");
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn group_barrier(&self, group: u32) -> Result<(), ReadError> {
        match self.replicas.get(group) {
            Some(replica) => replica.group.read_barrier().await,
            // A node that rejoined empty has not opened this replica yet.
            None => Err(ReadError::Behind),
        }
    }

    /// Returns the groups that have a replica assigned to this node.
    fn assigned_groups(&self) -> Vec<u32> {
        let own = self.cluster().node_id();
        let records = self.group_records().into_iter();
        records
            .filter(|record| record.members.contains(&own))
            .map(|record| record.id)
            .collect()
    }
}
