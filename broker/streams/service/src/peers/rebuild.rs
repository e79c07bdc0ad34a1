//! Confirms that a cluster keeps its quorums if a damaged node gives up its data and its ID.
//!
//! The node asks only after it has stopped participating, and counts only the peers that answer. So two damaged nodes never
//! count on each other.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;
use mainstem_rpc::rebuild::{Group, Request, Response};
use mainstem_rpc::{Call as _, Message as _};
use mainstem_transport::{NodeId, Service, Transport};

use super::{PeerRequest, PeerResponse, RESPONSE_TIMEOUT, send_request};
use crate::controller::nodes::format_list;
use crate::replica_manager::replica::META;

/// The reason that a damaged node must not rebuild itself yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RebuildBlocked {
    #[error("the metadata group has no confirmed quorum without this node")]
    Metadata,
    #[error("these groups have no confirmed quorum without this node: {0}")]
    Groups(String),
}

/// Asks the connected peers whether every replicated group of `node` has a quorum of healthy voters without it. If `node` is
/// unknown, all replicated groups need one.
///
/// # Errors
/// A quorum is missing, or was not confirmed.
#[crate::boxed]
pub async fn check_rebuild(transport: &Transport, node: Option<NodeId>) -> Result<(), RebuildBlocked> {
    let peers = transport.peers().into_iter().map(|peer| peer.id);
    // Client-only nodes have no Raft services.
    let peers: Vec<NodeId> = peers
        .filter(|id| transport.is_connected(*id, Service::Beat))
        .collect();
    let responses = join_all(peers.iter().map(|peer| ask(transport, *peer, node))).await;
    let mut healthy = BTreeSet::new();
    let mut groups = Vec::new();
    for (peer, response) in peers.into_iter().zip(responses) {
        if let Some(response) = response
            && Some(peer) != node
        {
            healthy.insert(peer);
            groups.extend(response.groups);
        }
    }
    let lacks_quorum = |group: &&Group| {
        let healthy_voters = group.voters.iter().filter(|id| healthy.contains(id));
        group.is_unsettled || healthy_voters.count() * 2 <= group.voters.len()
    };
    let lacking: BTreeSet<u32> = groups.iter().filter(lacks_quorum).map(|group| group.id).collect();
    if healthy.is_empty() || groups.is_empty() || lacking.contains(&META) {
        Err(RebuildBlocked::Metadata)
    } else if lacking.is_empty() {
        Ok(())
    } else {
        let names = lacking.iter().map(u32::to_string).collect();
        Err(RebuildBlocked::Groups(format_list(names)))
    }
}

/// Returns `None` unless the peer is healthy, and has just confirmed the metadata group's quorum.
async fn ask(transport: &Transport, peer: NodeId, node: Option<NodeId>) -> Option<Response> {
    let mut bytes = vec![Request::NUMBER];
    let node = node.unwrap_or(0);
    Request { node }.encode(&mut bytes).ok()?;
    let request = PeerRequest::Front(bytes.into());
    match send_request::<Bytes>(transport, peer, &request, RESPONSE_TIMEOUT).await {
        PeerResponse::Done(response) => Response::decode(response).ok(),
        _ => None,
    }
}
