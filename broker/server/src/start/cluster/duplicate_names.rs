//! Warns about nodes that share a name. They work correctly, but operators cannot address them by name.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use mainstem_cluster::{Cluster, PeerSnapshot};
use mainstem_transport::NodeId;

/// Interval between checks, and the number of checks after which an unchanged warning is repeated.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLLS_PER_WARNING: usize = 300;

/// Logs duplicate node names periodically for as long as they exist.
pub(super) async fn warn_about_duplicates(live: Weak<Cluster>, own: NodeId, name: String) {
    let mut last_warning: Option<(BTreeMap<String, Vec<NodeId>>, usize)> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(live) = live.upgrade() else { return };
        let duplicates = find_duplicates((own, &name), &live.snapshot());
        last_warning = match last_warning {
            Some((before, polls)) if before == duplicates && polls < POLLS_PER_WARNING => {
                Some((before, polls + 1))
            }
            _ => {
                for (name, nodes) in &duplicates {
                    let nodes: Vec<String> = nodes.iter().map(|id| format!("ID {id}")).collect();
                    tracing::warn!(
                        "duplicate node name {name:?} ({}): give each node a unique `server_name`; until \
                         then, use node IDs in commands",
                        nodes.join(" and ")
                    );
                }
                Some((duplicates, 0))
            }
        };
    }
}

/// Returns each name that several running nodes share, with their IDs.
fn find_duplicates(own: (NodeId, &str), peers: &[PeerSnapshot]) -> BTreeMap<String, Vec<NodeId>> {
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
    fn only_running_nodes_count_as_duplicates() {
        let peer = |id, name: &str, is_up| PeerSnapshot {
            id,
            name: name.to_owned(),
            is_up,
            ..PeerSnapshot::default()
        };
        let peers = [peer(2, "b", true), peer(3, "a", true), peer(4, "b", false)];
        assert_eq!(
            find_duplicates((1, "a"), &peers),
            [("a".to_owned(), vec![1, 3])].into()
        );
        // A node that is down, such as a replaced one, does not count.
        assert!(find_duplicates((1, "c"), &peers).is_empty());
    }
}
