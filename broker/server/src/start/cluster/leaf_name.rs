//! Makes the default cluster name unique on leaf links, because a hub passes no messages between leaves of the same name.

use std::sync::Arc;

use front_nats::Front;
use mainstem_transport::NodeId;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Appends the cluster's highest node ID to its name on leaf links, and spawns a task that keeps the suffix current.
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
    // Every node that began standalone has the ID 1, so use a random suffix. If 1 is the highest ID, this node is alone.
    front
        .leaf
        .set_cluster_id(if id > 1 { id } else { rand::random() });
}
