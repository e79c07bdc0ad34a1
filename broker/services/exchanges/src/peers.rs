//! Waits for a change to take effect on the other nodes.

use std::time::Duration;

use futures_util::future::join_all;
use mainstem_streams::error::Error;

use crate::lease::MAX_LEASE_AGE;
use crate::request::TopologyRequest;
use crate::topology::Topology;

/// Timeout for a node's response before its lease is checked, and the interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until every other node has applied the rows up to `seq` or has lost its lease.
pub(crate) async fn wait_for_peers(topology: &Topology, seq: u64) {
    if !topology.shared.streams.is_clustered() {
        return;
    }
    let own = topology.shared.streams.cluster().node_id();
    let nodes = topology.shared.streams.cluster().nodes();
    let others = nodes.into_keys().filter(|node| *node != own);
    let all = join_all(others.map(|node| wait_for_peer(topology, node, seq)));
    // After the timeout, any valid lease was granted after the row was stored, and so includes it.
    let _ = tokio::time::timeout(MAX_LEASE_AGE, all).await;
}

async fn wait_for_peer(topology: &Topology, node: u64, seq: u64) {
    let shared = &topology.shared;
    let account = &topology.account;
    loop {
        let request = TopologyRequest::WaitApplied { seq }.encode(account);
        let response = shared.streams.cluster().call_frontend(node, request);
        match tokio::time::timeout(POLL_INTERVAL, response).await {
            Ok(Ok(Some(_))) => return,
            // The node is unreachable.
            Ok(Ok(None) | Err(Error::NotAvailable)) | Err(_) => {}
            Ok(Err(error)) => tracing::debug!(node, %error, "failed to get another node's topology version"),
        }
        match shared.lease_remaining(account, node).await {
            Ok(Duration::ZERO) => return,
            Ok(remaining) => tokio::time::sleep(remaining.min(POLL_INTERVAL)).await,
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
