//! Waits until this node has caught up after a start.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_raft::ReadError;
use tokio::time::Instant;

use crate::Streams;

const LOOK: Duration = Duration::from_millis(100);

/// Time without progress after which leaderless groups are no longer waited for. It is longer than adding a new replica takes.
const PATIENCE: Duration = Duration::from_secs(30);

impl Streams {
    /// Waits until this node is a cluster member, and its groups have applied everything acknowledged before the call. Returns
    /// at once on a standalone node.
    ///
    /// It waits indefinitely for a metadata quorum. Leaderless data groups, such as a memory group that waits for a lost node,
    /// delay it for a limited time only, since other streams are usable.
    pub async fn until_current(&self) {
        if self.peers.is_none() {
            return;
        }
        // The metadata must be current first: it lists the groups and their members.
        while self.meta_group.read_barrier().await.is_err() || !self.is_known() {
            tokio::time::sleep(LOOK).await;
        }
        let mut current = BTreeSet::new();
        let mut last_arrival = Instant::now();
        loop {
            let mut missing = self.own_groups();
            missing.retain(|id| !current.contains(id));
            if missing.is_empty() {
                return;
            }
            let found = join_all(missing.iter().map(|id| self.reads_all_of(*id))).await;
            let arrived = missing.iter().zip(&found).filter(|(_, found)| found.is_ok());
            let before = current.len();
            current.extend(arrived.map(|(id, _)| *id));
            if current.len() > before {
                last_arrival = Instant::now();
            }
            let nobody_leads = found.iter().all(|found| *found == Err(ReadError::NoLeader));
            if nobody_leads && last_arrival.elapsed() > PATIENCE {
                tracing::warn!(groups = ?missing, "these groups have no leader: no longer waiting for them");
                return;
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    async fn reads_all_of(&self, group: u32) -> Result<(), ReadError> {
        match self.lanes.get(group) {
            Some(lane) => lane.group.read_barrier().await,
            // A node that rejoined empty has not opened this replica yet.
            None => Err(ReadError::Behind),
        }
    }

    /// Returns the groups that have a replica assigned to this node.
    fn own_groups(&self) -> Vec<u32> {
        let own = self.node_id();
        let records = self.group_records().into_iter();
        records
            .filter(|record| record.members.contains(&own))
            .map(|record| record.id)
            .collect()
    }
}
