//! Warns about nodes that share a name. They work correctly, but operators cannot address them by name.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use mainstem_cluster::{Cluster, PeerSnapshot};
use mainstem_transport::NodeId;

/// Interval between checks, and the number of checks after which an unchanged warning is repeated.
const LOOK: Duration = Duration::from_secs(2);
const AGAIN: usize = 300;

/// Logs duplicate node names periodically for as long as they exist.
pub(super) async fn watch(live: Weak<Cluster>, own: NodeId, name: String) {
    let mut said: Option<(BTreeMap<String, Vec<NodeId>>, usize)> = None;
    loop {
        tokio::time::sleep(LOOK).await;
        let Some(live) = live.upgrade() else { return };
        let shared = shared((own, &name), &live.snapshot());
        said = match said {
            Some((before, looks)) if before == shared && looks < AGAIN => Some((before, looks + 1)),
            _ => {
                for (name, nodes) in &shared {
                    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
                    tracing::warn!(
                        "duplicate node name {name:?} (nodes {}): give each node a unique `server_name`; until \
                         then, use node IDs in commands",
                        nodes.join(" and ")
                    );
                }
                Some((shared, 0))
            }
        };
    }
}

/// Returns each name that several running nodes share, with their IDs.
fn shared(own: (NodeId, &str), peers: &[PeerSnapshot]) -> BTreeMap<String, Vec<NodeId>> {
    let mut named = BTreeMap::from([(own.1.to_owned(), vec![own.0])]);
    for peer in peers.iter().filter(|peer| peer.is_up) {
        named.entry(peer.name.clone()).or_default().push(peer.id);
    }
    named.retain(|_, nodes| nodes.len() > 1);
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_are_there_share_names() {
        let peer = |id, name: &str, is_up| PeerSnapshot {
            id,
            name: name.to_owned(),
            is_up,
            ..PeerSnapshot::default()
        };
        let peers = [peer(2, "b", true), peer(3, "a", true), peer(4, "b", false)];
        assert_eq!(shared((1, "a"), &peers), [("a".to_owned(), vec![1, 3])].into());
        // A node that is down, such as a replaced one, does not count.
        assert!(shared((1, "c"), &peers).is_empty());
    }
}
