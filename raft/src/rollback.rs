//! Detects that a node's data directory was rolled back or its logs truncated. Such a node has forgotten acknowledgements and
//! votes, and must not participate.
//!
//! A leader knows what each follower has acknowledged. A starting node therefore queries its peers before any of its groups
//! participates, because accepting entries would reset the leader's record. The record is authoritative only if this node has
//! never followed a newer leader, which may have truncated its log. Only synced groups are checked, since only their
//! acknowledged entries survive every crash.
//!
//! There may be no evidence: a group may have no leader, or a new one that has not heard from this node. The node then
//! participates with the log that it has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use mainstem_storage::{Durability, GroupId, Note, StorageError};
use mainstem_transport::CallError;
use openraft::async_runtime::watch::WatchReceiver;

use crate::codec::{
    Malformed, TRUNCATED, get_bool, get_optional_log_id, get_vote, put_optional_log_id, put_vote,
};
use crate::error::StartError;
use crate::groups::Groups;
use crate::log_store::GroupLog;
use crate::network::Network;
use crate::role;
use crate::shared::Shared;
use crate::snapshot;
use crate::types::{LogId, NodeId, Vote};
use crate::wire::{ControlRequest, WireValue};

/// Delay between attempts to query a peer that is not connected yet.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// A leader's report on one of its groups to a starting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderReport {
    pub group: GroupId,
    pub vote: Vote,
    /// A quorum responded recently, so the leader can commit.
    pub has_quorum: bool,
    /// The last entry that the starting node acknowledged to this leader, if any.
    pub acknowledged: Option<LogId>,
}

impl WireValue for LeaderReport {
    fn put(&self, buffer: &mut BytesMut) {
        buffer.put_u32_le(self.group.0);
        put_vote(buffer, &self.vote);
        buffer.put_u8(u8::from(self.has_quorum));
        put_optional_log_id(buffer, self.acknowledged.as_ref());
    }

    fn get(input: &mut &[u8]) -> Result<LeaderReport, Malformed> {
        Ok(LeaderReport {
            group: GroupId(input.try_get_u32_le().map_err(|_| TRUNCATED)?),
            vote: get_vote(input)?,
            has_quorum: get_bool(input)?,
            acknowledged: get_optional_log_id(input)?,
        })
    }
}

impl LeaderReport {
    /// Whether a node with this vote and last log ID has lost entries that it acknowledged.
    fn is_rolled_back(&self, voted: Option<Vote>, last: Option<LogId>) -> bool {
        let (Some(voted), Some(last), Some(acknowledged)) = (voted, last, self.acknowledged) else {
            // An empty replica may have just been added again, without a stale leader knowing.
            return false;
        };
        self.vote.leader_id >= voted.leader_id && last < acknowledged
    }
}

/// Reports to node `to` on each synced group that this node leads.
pub fn leader_reports(network: &Network, to: NodeId) -> Vec<LeaderReport> {
    let members = network.members();
    let synced = members
        .iter()
        .filter(|(_, member)| member.log.durability() == Durability::Synced);
    let reports = synced.filter_map(|(group, member)| {
        let has_quorum = role::current(&member.raft, &member.shared).0.leads;
        let metrics = member.raft.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        // The metrics may still show the previous vote while the leader's own is being written.
        let is_own = metrics.vote.leader_id.node_id == metrics.id;
        is_own.then(|| LeaderReport {
            group: *group,
            vote: metrics.vote,
            has_quorum,
            acknowledged: replication.get(&to).copied().flatten(),
        })
    });
    reports.collect()
}

/// A replica's stored vote and last log ID.
type StoredPosition = (Option<Vote>, Option<LogId>);

impl Groups {
    /// Asks `others` what this node has acknowledged to them, and checks that its logs still have it. Call this before opening
    /// any group. Waits at most `timeout`. Returns the reported leader of each group that has a quorum.
    ///
    /// # Errors
    /// [`StartError::RolledBack`].
    #[crate::boxed]
    pub async fn check_for_rollback(
        &self,
        others: &BTreeSet<NodeId>,
        timeout: Duration,
    ) -> Result<BTreeMap<GroupId, NodeId>, StartError> {
        let Some(network) = &self.network else {
            return Ok(BTreeMap::new());
        };
        let requests = others
            .iter()
            .map(|id| tokio::time::timeout(timeout, request_reports(network, *id, timeout)));
        let responses = futures_util::future::join_all(requests).await;
        let mut all: Vec<LeaderReport> = responses.into_iter().flatten().flatten().collect();
        for report in &all {
            self.check_report(report)?;
        }
        // If two nodes claim to lead a group, the newer vote wins.
        all.sort_by_key(|report| report.vote.leader_id);
        Ok(all
            .iter()
            .filter(|report| report.has_quorum)
            .map(|report| (report.group, report.vote.leader_id.node_id))
            .collect())
    }

    fn check_report(&self, report: &LeaderReport) -> Result<(), StartError> {
        let Some(acknowledged) = report.acknowledged.filter(|_| !self.is_read_only()) else {
            return Ok(());
        };
        match self.stored_position(report.group) {
            Ok(Some((voted, last))) if report.is_rolled_back(voted, last) => Err(StartError::RolledBack {
                group: report.group.0,
                acknowledged: acknowledged.index,
                last: last.map_or(0, |last| last.index),
            }),
            Ok(_) => Ok(()),
            Err(error) => {
                // Opening the group will hit the same error and handle it.
                tracing::debug!(group = report.group.0, %error, "cannot check the log against the leader for a rollback");
                Ok(())
            }
        }
    }

    /// Returns the vote and last log ID that a closed group will have once opened. `None` if the replica was being removed,
    /// which opening it completes.
    fn stored_position(&self, group: GroupId) -> Result<Option<StoredPosition>, StorageError> {
        if self.log.note(group, Note::Removing)?.is_some() {
            return Ok(None);
        }
        let shared = Arc::new(Shared::new(group));
        let log = GroupLog::open(self.log.clone(), group, Durability::Synced, shared)?;
        // A log truncated by an interrupted snapshot installation has lost nothing: the snapshot is staged on disk.
        let installed = snapshot::interrupted_install(&*self.log, &*self.state, group)?;
        Ok(Some((log.vote(), log.last()?.max(installed))))
    }
}

/// Requests a peer's reports, retrying until it is connected. Returns none if the peer does not support the request.
async fn request_reports(network: &Network, node: NodeId, timeout: Duration) -> Vec<LeaderReport> {
    loop {
        match network.call(node, &ControlRequest::LeaderReports, timeout).await {
            Ok(response) => return response.unwrap_or_default(),
            Err(CallError::Unreachable | CallError::Lost) => tokio::time::sleep(RETRY_DELAY).await,
            Err(_) => return Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;

    fn entry(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(LeaderId { term, node_id: 1 }, index))
    }

    fn leader_report(term: u64, acknowledged: Option<LogId>) -> LeaderReport {
        LeaderReport {
            group: GroupId(7),
            vote: Vote::new(term, 1),
            has_quorum: true,
            acknowledged,
        }
    }

    #[test]
    fn log_shorter_than_acknowledged_is_a_rollback() {
        let voted = Some(Vote::new(3, 1));
        let report = leader_report(3, entry(3, 9));
        assert!(report.is_rolled_back(voted, entry(3, 8)));
        assert!(!report.is_rolled_back(voted, entry(3, 9)));
        assert!(!report.is_rolled_back(voted, entry(3, 10)));
        // A log that ends in an earlier term is older, whatever its length.
        assert!(report.is_rolled_back(Some(Vote::new(2, 2)), entry(2, 20)));
    }

    #[test]
    fn follower_of_a_newer_leader_may_have_a_shorter_log() {
        let report = leader_report(3, entry(3, 9));
        assert!(!report.is_rolled_back(Some(Vote::new(4, 1)), entry(3, 5)));
        // Within one term, the leader with the higher node ID is the newer one.
        assert!(!report.is_rolled_back(Some(Vote::new(3, 2)), entry(3, 5)));
    }

    #[test]
    fn empty_or_unknown_replica_is_not_a_rollback() {
        let voted = Some(Vote::new(3, 1));
        assert!(!leader_report(3, None).is_rolled_back(voted, entry(3, 1)));
        assert!(!leader_report(3, entry(3, 9)).is_rolled_back(voted, None));
        assert!(!leader_report(3, entry(3, 9)).is_rolled_back(None, entry(3, 1)));
    }
}
