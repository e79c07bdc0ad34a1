//! Startup checks that detect a rolled back data directory, by asking peers what they know of this node before it participates.

use std::time::Duration;

use mainstem_raft::Groups;
use mainstem_storage::GroupId;

use crate::error::Error;
use crate::meta::{Changed, MetaCommand};
use crate::peers::{Answered, Peers, Question};
use crate::replicas::lane;
use crate::service::start::{Cluster, StartError};

/// Timeout for the peers' responses.
const PATIENCE: Duration = Duration::from_millis(500);

/// Timeout for recording this start. It must be short, because the metadata group may need this node for its quorum.
const ANNOUNCING: Duration = Duration::from_secs(1);

/// Interval between checks that the leader is connected.
const LOOK: Duration = Duration::from_millis(5);

/// Checks that this node still has everything it acknowledged to its peers. Returns the metadata leader, if a peer reports one.
pub(super) async fn look_back(cluster: &Cluster, groups: &Groups) -> Result<Option<u64>, StartError> {
    if cluster.others.is_empty() {
        return Ok(None);
    }
    let leaders = groups.look_back(&cluster.others, PATIENCE).await?;
    Ok(leaders.get(&GroupId(lane::META)).copied())
}

/// Asks the metadata leader to record this start of the node. Returns false if that must be retried later.
pub(crate) async fn tell_start(cluster: &Cluster, peers: &Peers, leader: u64) -> Result<bool, StartError> {
    let command = MetaCommand::Started {
        node: peers.node_id(),
        start: cluster.start,
    };
    let telling = async {
        while !peers.is_connected(leader) {
            tokio::time::sleep(LOOK).await;
        }
        let question = Question::Names(command.encode());
        peers.ask_within::<Changed>(leader, &question, ANNOUNCING).await
    };
    match tokio::time::timeout(ANNOUNCING, telling).await {
        Ok(Answered::Done(_)) => Ok(true),
        Ok(Answered::Refused(Error::NodeRolledBack)) => Err(StartError::RolledBack),
        Ok(_) | Err(_) => Ok(false),
    }
}
