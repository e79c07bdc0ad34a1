//! Makes the default cluster name unique on leaf links, because a hub passes no messages between leaves of the same name.

use std::sync::Arc;

use front_nats::Front;
use mainstem_transport::NodeId;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Adds the highest node ID to the name, from now on.
pub(super) fn follow(front: &Arc<Front>, mut highest_id: watch::Receiver<NodeId>) -> JoinHandle<()> {
    let front = Arc::clone(front);
    apply(&front, *highest_id.borrow_and_update());
    tokio::spawn(async move {
        while highest_id.changed().await.is_ok() {
            apply(&front, *highest_id.borrow_and_update());
            front.recheck_leaf_links().await;
        }
    })
}

fn apply(front: &Front, id: NodeId) {
    // All nodes that began as standalone ones have the ID 1. As the highest, it means that this node is alone.
    front
        .leaf
        .set_cluster_id(if id > 1 { id } else { rand::random() });
}
