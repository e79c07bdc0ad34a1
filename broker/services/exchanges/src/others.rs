//! Waiting for other nodes.

use std::time::Duration;

use futures_util::future::join_all;
use mainstem_streams::error::Error;

use crate::lease::ENDED;
use crate::question::Question;
use crate::topology::Topology;

/// How long a node may take to answer until its lease is looked at, and time between two looks.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns when all other nodes route by the rows up to this one, or by none: those that can not be reached do so in time.
pub(crate) async fn route(topology: &Topology, seq: u64) {
    if !topology.hub.streams.is_clustered() {
        return;
    }
    let own = topology.hub.streams.node_id();
    let nodes = topology.hub.streams.nodes();
    let others = nodes.into_keys().filter(|node| *node != own);
    let all = join_all(others.map(|node| routes(topology, node, seq)));
    // Whoever asked the leader after the row was stored knows it.
    let _ = tokio::time::timeout(ENDED, all).await;
}

async fn routes(topology: &Topology, node: u64, seq: u64) {
    let (hub, account) = (&topology.hub, &topology.account);
    loop {
        let question = Question::Routes { seq }.encode(account);
        let asked = hub.streams.ask_front(node, question);
        match tokio::time::timeout(PAUSE, asked).await {
            Ok(Ok(Some(_))) => return,
            // It is not there.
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
