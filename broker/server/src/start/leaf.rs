//! Connects leaf nodes to the running broker.

use super::Broker;
use super::cluster::urls::leaf_urls;

impl Broker {
    /// Accepts links, and dials the remotes.
    pub(super) async fn open_leaf_nodes(&mut self) {
        self.advertise_standalone_hub();
        self.leaf.open().await;
    }

    /// A standalone hub has no other node to fail over to, so it advertises only an address that is configured for that. The
    /// nodes of a cluster exchange theirs with the client URLs.
    pub(super) fn advertise_standalone_hub(&self) {
        let front = &self.serving.front;
        if self.cluster.is_none() {
            let is_configured = front.leaf.config.load().advertise.is_some();
            front.set_leaf_urls(if is_configured {
                leaf_urls(front)
            } else {
                Vec::new()
            });
        }
    }
}
