//! The cluster ID, which keeps the nodes of different clusters apart even if the clusters have the same name.

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroU64;

use mainstem_rpc::cluster::DataOwner;

use crate::NodeId;

/// The format version that a cluster with an ID has reached.
pub const FIRST_FORMAT_WITH_ID: u32 = 8;

/// The ID of a node that was once standalone. All other node IDs are random, so only this one occurs in several clusters.
const STANDALONE_NODE_ID: NodeId = 1;

/// A random number that identifies a cluster for as long as its data lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterId(pub NonZeroU64);

impl ClusterId {
    pub(crate) fn of(owner: &DataOwner) -> Option<ClusterId> {
        NonZeroU64::new(owner.cluster_id).map(ClusterId)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// What a node knows of the cluster that its data belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: Option<ClusterId>,
    /// The node has, or may have, state of a cluster or of a standalone node.
    pub has_data: bool,
    /// The cluster's current and former members. Empty while a node that joins has not received them.
    pub members: BTreeSet<NodeId>,
}

/// A peer whose data belongs to another cluster. Both nodes log this text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "nodes {own_name:?} (cluster ID {own_id}) and {peer_name:?} ({}) belong to different clusters, whose data cannot be \
     merged. Give the misplaced node its own cluster's `cluster.peers`, or an empty data directory to join as a new node. \
     Keep its old directory, which `mainstem cluster recover` can start alone",
    peer_id.map_or("no cluster ID, and not a member".to_owned(), |id| format!("cluster ID {id}"))
)]
pub struct OtherCluster {
    own_name: String,
    own_id: ClusterId,
    peer_name: String,
    peer_id: Option<ClusterId>,
}

/// A peer as it introduced itself.
#[derive(Clone, Copy)]
pub struct Introduction<'a> {
    pub node_id: NodeId,
    pub name: &'a str,
    /// `None` for a release before format 8, which the format check refuses once a cluster has an ID.
    pub owner: Option<&'a DataOwner>,
}

impl Identity {
    /// Returns what this node tells its peers.
    pub(crate) fn owner(&self) -> DataOwner {
        let members = self.members.iter().copied().filter(|_| self.cluster_id.is_none());
        DataOwner {
            cluster_id: self.cluster_id.map_or(0, |id| id.0.get()),
            has_data: self.has_data,
            members: members.collect(),
        }
    }

    /// Whether a peer without a cluster ID is a member. A former standalone node must also know another member.
    fn is_member(&self, peer: NodeId, owner: &DataOwner) -> bool {
        let knows_other = owner
            .members
            .iter()
            .any(|id| *id != peer && self.members.contains(id));
        self.members.contains(&peer) && (peer != STANDALONE_NODE_ID || knows_other)
    }

    /// Checks that a peer has this node's cluster ID. A peer without an ID must be empty, or a member. A node without an ID
    /// accepts every peer, and leaves the check to it.
    pub(crate) fn check(&self, own_name: &str, peer: Introduction<'_>) -> Result<(), OtherCluster> {
        let (Some(own_id), Some(owner)) = (self.cluster_id, peer.owner) else {
            return Ok(());
        };
        let peer_id = ClusterId::of(owner);
        let belongs = match peer_id {
            Some(peer_id) => peer_id == own_id,
            None => !owner.has_data || self.members.is_empty() || self.is_member(peer.node_id, owner),
        };
        if belongs {
            return Ok(());
        }
        Err(OtherCluster {
            own_name: own_name.to_owned(),
            own_id,
            peer_name: peer.name.to_owned(),
            peer_id,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_needs_the_same_id_or_no_data_or_membership() {
        let own = Identity {
            cluster_id: NonZeroU64::new(7).map(ClusterId),
            has_data: true,
            members: [1, 2].into(),
        };
        let table = [
            (3, 7, true, vec![], true),
            (2, 8, true, vec![], false),
            (3, 8, false, vec![], false),
            (3, 0, false, vec![], true),
            (2, 0, true, vec![], true),
            (3, 0, true, vec![1, 2, 3], false),
            (1, 0, true, vec![1, 2, 9], true),
            (1, 0, true, vec![1, 8, 9], false),
            (1, 0, true, vec![1], false),
        ];
        for (node_id, cluster_id, has_data, members, is_accepted) in table {
            let owner = DataOwner {
                cluster_id,
                has_data,
                members,
            };
            let peer = Introduction {
                node_id,
                name: "peer",
                owner: Some(&owner),
            };
            assert_eq!(own.check("own", peer).is_ok(), is_accepted, "{node_id} {owner:?}");
            assert!(Identity::default().check("own", peer).is_ok());
        }
    }
}
