//! Prometheus metrics of leaf nodes. Links are summed by account, because a hub may have thousands, which choose their own names.

use std::collections::BTreeMap;

use mainstem_monitoring::metrics::Family;

use super::snapshot::LeafSnapshot;
use crate::leaf::RemoteSnapshot;

/// Returns the leaf node metric families, or none if the node has neither a leaf port nor remotes.
pub(super) fn families(leaf: &LeafSnapshot) -> Vec<Family> {
    if leaf.config.listen.is_none() && leaf.config.remotes.is_empty() {
        return Vec::new();
    }
    let mut families = totals(leaf);
    families.extend(by_account(leaf));
    families.extend(by_remote(&leaf.remotes));
    families
}

fn totals(leaf: &LeafSnapshot) -> Vec<Family> {
    let LeafSnapshot { traffic, counts, .. } = leaf;
    let conflicts = leaf.links.iter().filter(|link| link.domain_conflict.is_some());
    vec![
        Family::gauge(
            "mainstem_leaf_domain_conflicts",
            "Leaf links whose leaf has the JetStream domain of another.",
        )
        .with(&[], conflicts.count()),
        Family::counter("mainstem_leaf_messages_total", "Messages on leaf links.")
            .with(&[("direction", "in")], traffic.in_messages)
            .with(&[("direction", "out")], traffic.out_messages),
        Family::counter("mainstem_leaf_bytes_total", "Bytes of the messages on leaf links.")
            .with(&[("direction", "in")], traffic.in_bytes)
            .with(&[("direction", "out")], traffic.out_bytes),
        Family::counter("mainstem_leaf_connections_total", "Leaf links established.").with(&[], counts.connects),
        Family::counter(
            "mainstem_leaf_refused_connections_total",
            "Connections to the leaf port that did not become a link.",
        )
        .with(&[], counts.refused),
        Family::counter(
            "mainstem_leaf_forced_disconnects_total",
            "Leaf links closed as slow consumers, for unanswered PINGs, or because they formed a loop.",
        )
        .with(&[("reason", "slow_consumer")], counts.slow_consumers)
        .with(&[("reason", "stale")], counts.stale)
        .with(&[("reason", "loop")], counts.loops),
        Family::counter(
            "mainstem_leaf_dropped_messages_total",
            "Messages that did not cross a leaf link because its buffer was full, or because of their size or of permissions.",
        )
        .with(&[("reason", "full")], counts.dropped_full)
        .with(&[("reason", "oversized")], counts.dropped_oversized)
        .with(&[("reason", "denied")], counts.dropped_denied),
        Family::counter(
            "mainstem_leaf_discarded_bytes_total",
            "Bytes that were still buffered when their leaf link closed.",
        )
        .with(&[], counts.discarded_bytes),
    ]
}

fn by_account(leaf: &LeafSnapshot) -> [Family; 2] {
    let mut links = Family::gauge("mainstem_leaf_links", "Established leaf links.");
    let mut pending = Family::gauge(
        "mainstem_leaf_pending_bytes",
        "Bytes waiting to be written to leaf links.",
    );
    let mut accounts: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for link in &leaf.links {
        let (count, bytes) = accounts.entry(&link.account).or_default();
        *count += 1;
        *bytes += link.pending_bytes;
    }
    for (account, (count, bytes)) in accounts {
        links.add(&[("account", account)], count);
        pending.add(&[("account", account)], bytes);
    }
    [links, pending]
}

fn by_remote(remotes: &[RemoteSnapshot]) -> [Family; 3] {
    let mut connected = Family::gauge(
        "mainstem_leaf_remote_connected",
        "Whether an enabled remote has a link.",
    );
    let mut connects = Family::counter(
        "mainstem_leaf_remote_connections_total",
        "Links established to a remote.",
    );
    let mut failures = Family::counter(
        "mainstem_leaf_remote_failures_total",
        "Failed attempts to connect to a remote.",
    );
    for remote in remotes.iter().filter(|remote| !remote.is_disabled) {
        let labels = [
            ("account", remote.account.as_str()),
            ("remote", remote.name.as_str()),
        ];
        connected.add(&labels, u64::from(remote.link.is_some()));
        connects.add(&labels, remote.connects);
        failures.add(&labels, remote.failures);
    }
    [connected, connects, failures]
}
