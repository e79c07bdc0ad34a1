//! Gathers the snapshot of leaf nodes for monitoring.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use mainstem_core::imports::DropReason;

use crate::collect::convert_traffic;
use crate::front::Front;
use crate::leaf::LinkSnapshot;
use crate::monitor::snapshot::{LeafCounts, LeafSnapshot};
use crate::monitor::{Leafz, leafz};

/// Maximum attempts to take a snapshot of the leaf links during which no link closes.
const MAX_READS: usize = 3;

impl Front {
    /// The `/leafz` response for one account, or for all.
    pub async fn leafz(&self, account: Option<&str>, with_subjects: bool) -> Leafz {
        let leaf = snapshot(self, with_subjects).await;
        leafz(&self.server_id, SystemTime::now(), leaf, account)
    }
}

pub(crate) async fn links(front: &Front, with_subjects: bool) -> Vec<LinkSnapshot> {
    if front.leaf.link_count() == 0 {
        return Vec::new();
    }
    front.leaf_links(with_subjects).await
}

pub(crate) async fn snapshot(front: &Front, with_subjects: bool) -> LeafSnapshot {
    let nodes = &front.leaf;
    let mut reads = 0;
    // Retry if a link closes during the read: its traffic would be missing from the total, which looks like a counter reset.
    let (mut traffic, links) = loop {
        let closed = nodes.traffic_of_closed();
        let links = links(front, with_subjects).await;
        reads += 1;
        if reads == MAX_READS || nodes.traffic_of_closed() == closed {
            break (closed, links);
        }
    };
    links.iter().for_each(|link| traffic.add(&link.traffic));
    let counters = &nodes.counters;
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let accounts = front.node.accounts.all();
    let drops: Vec<_> = accounts.iter().flat_map(|account| account.drops()).collect();
    let dropped = |wanted: DropReason| -> u64 {
        let matching = drops.iter().filter(|(reason, _)| *reason == wanted);
        matching.map(|(_, count)| count).sum()
    };
    LeafSnapshot {
        config: nodes.config.load_full(),
        addr: nodes.listening(),
        links,
        remotes: nodes.remotes(),
        traffic: convert_traffic(traffic),
        counts: LeafCounts {
            connects: load(&counters.connects),
            refused: load(&counters.refused),
            slow_consumers: load(&counters.slow_consumers),
            stale: load(&counters.stale),
            loops: load(&counters.loops),
            dropped_full: dropped(DropReason::LeafFull),
            dropped_oversized: dropped(DropReason::LeafPayload) + load(&counters.dropped_oversized),
            dropped_denied: dropped(DropReason::LeafDenied),
            discarded_bytes: load(&counters.discarded_bytes),
        },
    }
}
