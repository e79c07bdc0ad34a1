//! Connects leaf nodes to the running broker.

use super::Broker;
use super::cluster::urls::leaf_urls;

impl Broker {
    /// Accepts links, and dials the remotes.
    pub(super) async fn open_leaf_nodes(&mut self) {
        self.advertise_standalone_hub();
        self.leaf.open().await;
    }

    /// A standalone hub has no other node to fail over to, so it advertises an address only if `advertise` is configured. Cluster
    /// nodes instead exchange their leaf addresses along with their client URLs.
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
