//! Waits for a change to take effect on the other nodes.

use std::time::Duration;

use futures_util::future::join_all;
use mainstem_streams::error::Error;

use crate::lease::ENDED;
use crate::question::Question;
use crate::topology::Topology;

/// Timeout for a node's response before its lease is checked, and the interval between checks.
const PAUSE: Duration = Duration::from_millis(100);

/// Waits until every other node has applied the rows up to `seq` or has lost its lease.
pub(crate) async fn route(topology: &Topology, seq: u64) {
    if !topology.hub.streams.is_clustered() {
        return;
    }
    let own = topology.hub.streams.node_id();
    let nodes = topology.hub.streams.nodes();
    let others = nodes.into_keys().filter(|node| *node != own);
    let all = join_all(others.map(|node| routes(topology, node, seq)));
    // After the timeout, any valid lease was granted after the row was stored, and so includes it.
    let _ = tokio::time::timeout(ENDED, all).await;
}

async fn routes(topology: &Topology, node: u64, seq: u64) {
    let (hub, account) = (&topology.hub, &topology.account);
    loop {
        let question = Question::Routes { seq }.encode(account);
        let asked = hub.streams.ask_front(node, question);
        match tokio::time::timeout(PAUSE, asked).await {
            Ok(Ok(Some(_))) => return,
            // The node is unreachable.
            Ok(Ok(None) | Err(Error::NotAvailable)) | Err(_) => {}
            Ok(Err(error)) => tracing::debug!(node, %error, "failed to get another node's topology version"),
        }
        match hub.left(account, node).await {
            Ok(Duration::ZERO) => return,
            Ok(left) => tokio::time::sleep(left.min(PAUSE)).await,
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}
