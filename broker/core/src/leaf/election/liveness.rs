//! Tracks whether a node's view of the election is current. Only this part of the election depends on time, which callers pass
//! in as milliseconds of a monotonic clock.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// A longer gap between ticks means that the process was suspended for so long that its peers may have elected another link.
const MAX_TICK_GAP_MS: u64 = 3000;
/// The time that a node needs after a suspension to find out whether its peers have disconnected it.
const RECOVERY_MS: u64 = 1500;

/// Which peers a node is synchronized with, and whether its process was suspended recently.
#[derive(Default)]
pub(super) struct Liveness {
    /// Bit set of the peers whose interest is known in full, by destination.
    known_peers: AtomicU64,
    ticked_at_ms: AtomicU64,
    stale_until_ms: AtomicU64,
}

impl Liveness {
    /// Records that the process is running.
    pub(super) fn tick(&self, now_ms: u64) {
        if self.is_tick_overdue(now_ms) {
            self.stale_until_ms.store(now_ms + RECOVERY_MS, SeqCst);
        }
        self.ticked_at_ms.store(now_ms, SeqCst);
    }

    pub(super) fn add_peer(&self, destination: usize, now_ms: u64) {
        // Tick first, so that the time without any peer does not look like a suspension.
        self.tick(now_ms);
        self.known_peers.fetch_or(1 << destination, SeqCst);
    }

    pub(super) fn remove_peer(&self, destination: usize) {
        self.known_peers.fetch_and(!(1 << destination), SeqCst);
    }

    pub(super) fn known_peers(&self) -> usize {
        self.known_peers.load(SeqCst).count_ones() as usize
    }

    /// Whether the process was suspended so recently that its view of the election may be out of date.
    pub(super) fn may_be_stale(&self, now_ms: u64) -> bool {
        self.is_tick_overdue(now_ms) || now_ms < self.stale_until_ms.load(SeqCst)
    }

    /// Ticks come from the links to peers, so no tick is due on a node without a known peer.
    fn is_tick_overdue(&self, now_ms: u64) -> bool {
        self.known_peers() > 0 && now_ms > self.ticked_at_ms.load(SeqCst) + MAX_TICK_GAP_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspension_makes_the_view_stale_until_the_recovery_time_has_passed() {
        let liveness = Liveness::default();
        liveness.add_peer(40, 10_000);
        assert!(!liveness.may_be_stale(10_000) && !liveness.may_be_stale(13_000));
        assert!(liveness.may_be_stale(13_001));
        liveness.tick(20_000);
        assert!(liveness.may_be_stale(21_499) && !liveness.may_be_stale(21_500));
        liveness.remove_peer(40);
        assert!(!liveness.may_be_stale(60_000));
    }
}
