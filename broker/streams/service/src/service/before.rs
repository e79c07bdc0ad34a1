//! What a node of a cluster asks of the others before it takes part in anything: whether they know more of it than it does
//! itself, because its folder was rolled back.

use std::time::Duration;

use mainstem_raft::Groups;
use mainstem_storage::GroupId;

use crate::error::Error;
use crate::meta::{Changed, MetaCommand};
use crate::peers::{Answered, Peers, Question};
use crate::replicas::lane;
use crate::service::start::{Cluster, StartError};

/// How long others may take to say what they know.
const PATIENCE: Duration = Duration::from_millis(500);

/// How long it may take until the start of this node is known. While others are away as well, the group of names may need this
/// node for that.
const ANNOUNCING: Duration = Duration::from_secs(1);

/// Time between two looks at whether a node is connected.
const LOOK: Duration = Duration::from_millis(5);

/// Looks whether all is there that this node had acknowledged to the others. Gives who leads the group of names, if anybody says
/// so.
pub(super) async fn look_back(cluster: &Cluster, groups: &Groups) -> Result<Option<u64>, StartError> {
    if cluster.others.is_empty() {
        return Ok(None);
    }
    let leaders = groups.look_back(&cluster.others, PATIENCE).await?;
    Ok(leaders.get(&GroupId(lane::META)).copied())
}

/// Tells the node that leads the group of names which start of this node this is; `false`: that has to be said again.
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
