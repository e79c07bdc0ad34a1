//! Startup checks that detect a rolled back data directory, by asking peers what they know of this node before it participates.

use std::time::Duration;

use mainstem_raft::Groups;
use mainstem_storage::GroupId;

use crate::error::Error;
use crate::meta::{MetaChange, MetaCommand};
use crate::peers::{PeerRequest, PeerResponse, Peers};
use crate::replica_manager::replica;
use crate::service::start::{ClusterSetup, StartError};

/// Timeout for the peers' responses.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeout for recording this start. It must be short, because the metadata group may need this node for its quorum.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between checks that the leader is connected.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Checks that this node still has everything it acknowledged to its peers. Returns the metadata leader, if a peer reports one.
pub(super) async fn check_rollback(
    cluster: &ClusterSetup,
    groups: &Groups,
) -> Result<Option<u64>, StartError> {
    if cluster.existing_members.is_empty() {
        return Ok(None);
    }
    let leaders = groups
        .check_for_rollback(&cluster.existing_members, CHECK_TIMEOUT)
        .await?;
    Ok(leaders.get(&GroupId(replica::META)).copied())
}

/// Asks the metadata leader to record this start of the node. Returns false if that must be retried later.
pub(crate) async fn announce_start(
    cluster: &ClusterSetup,
    peers: &Peers,
    leader: u64,
) -> Result<bool, StartError> {
    let command = MetaCommand::Started {
        node: peers.node_id(),
        start: cluster.start,
    };
    let announcement = async {
        while !peers.is_connected(leader) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let request = PeerRequest::ProposeMetadata(command.encode());
        peers
            .request_with_timeout::<MetaChange>(leader, &request, ANNOUNCE_TIMEOUT)
            .await
    };
    match tokio::time::timeout(ANNOUNCE_TIMEOUT, announcement).await {
        Ok(PeerResponse::Done(_)) => Ok(true),
        Ok(PeerResponse::Refused(Error::NodeRolledBack)) => Err(StartError::RolledBack),
        Ok(_) | Err(_) => Ok(false),
    }
}
