//! Whether this node has what it missed while it was away.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_raft::ReadError;
use tokio::time::Instant;

use crate::Streams;

/// Time between two looks.
const LOOK: Duration = Duration::from_millis(100);

/// So long nothing more arrives before groups that nobody leads are given up: longer than it takes to take a new replica in.
const PATIENCE: Duration = Duration::from_secs(30);

impl Streams {
    /// Returns when this node is part of its cluster, and has applied all that was acknowledged, before this was called, in the
    /// groups that it is a member of; at once where it is alone.
    ///
    /// Without a majority of the cluster it waits. Groups alone that have lost theirs, or memory that waits for a node that is
    /// gone, keep it for a while only: other streams can be used.
    pub async fn until_current(&self) {
        if self.peers.is_none() {
            return;
        }
        // Which groups there are, and who belongs to them, stands with the names.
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
            // A node that begins anew has no replica yet of what it is to hold again.
            None => Err(ReadError::Behind),
        }
    }

    /// The groups that this node is to have replicas of.
    fn own_groups(&self) -> Vec<u32> {
        let own = self.node_id();
        let records = self.group_records().into_iter();
        records
            .filter(|record| record.members.contains(&own))
            .map(|record| record.id)
            .collect()
    }
}
