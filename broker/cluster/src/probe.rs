//! Finds the nodes that are running when this one starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mainstem_transport::{Hello, NodeId, PeerConnectError, Transport};

use crate::addresses::reported_nodes;

/// The other running nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunningPeers {
    /// Each node's address.
    pub nodes: BTreeMap<NodeId, String>,
    /// The nodes that already belong to a cluster.
    pub members: BTreeSet<NodeId>,
    /// The addresses at which a member responded that has not lost its data.
    pub with_data: BTreeSet<String>,
    /// The addresses of nodes with another cluster ID, each with the reason for the refusal.
    pub foreign: BTreeMap<String, String>,
    /// The addresses that timed out. A node that is only busy cannot be told from a host that is down.
    pub silent: BTreeSet<String>,
}

/// Returns the nodes that respond at these addresses, and the nodes that they report. Waits at most `timeout`, and not at all
/// for refused connections.
pub async fn probe_peers(
    transport: &Arc<Transport>,
    addresses: &[String],
    own: &Hello,
    timeout: Duration,
) -> RunningPeers {
    let requests: Vec<_> = addresses
        .iter()
        .map(|address| {
            let transport = Arc::clone(transport);
            let address = address.clone();
            tokio::spawn(async move {
                let response = transport.request_hello(&address, timeout).await;
                (address, response)
            })
        })
        .collect();
    let mut peers = RunningPeers::default();
    for request in requests {
        match request.await {
            Ok((address, Ok(hello))) => {
                let has_data = hello.owner.as_ref().is_none_or(|owner| owner.has_data);
                if hello.initialised && has_data && hello.node_id != own.node_id {
                    peers.with_data.insert(address.clone());
                }
                peers.add(address, hello);
            }
            Ok((address, Err(PeerConnectError::OtherCluster(reason)))) => {
                drop(peers.foreign.insert(address, reason))
            }
            Ok((address, Err(PeerConnectError::TimedOut))) => drop(peers.silent.insert(address)),
            Ok((_, Err(_))) | Err(_) => {}
        }
    }
    peers.nodes.remove(&own.node_id);
    peers.members.remove(&own.node_id);
    peers
}

impl RunningPeers {
    fn add(&mut self, address: String, hello: Hello) {
        let reported = reported_nodes(&hello.extra);
        if hello.initialised {
            self.members.insert(hello.node_id);
            self.members.extend(reported.iter().map(|(id, _)| *id));
        }
        self.nodes.extend(reported);
        let has_own_address = !hello.anywhere && !hello.address.is_empty();
        let address = if has_own_address { hello.address } else { address };
        self.nodes.insert(hello.node_id, address);
    }
}
