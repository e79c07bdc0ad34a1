//! Tracks whether a node's view of the election is current. Only this part of the election depends on time, which callers pass
//! in as milliseconds of a monotonic clock.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crate::leaf::feed::Scope;

/// A longer gap between ticks means that the process was suspended for so long that its peers may have elected another link.
const MAX_TICK_GAP_MS: u64 = 3000;
/// The time that a node needs after a suspension to find out whether its peers have disconnected it.
const RECOVERY_MS: u64 = 1500;
/// Two nodes notice a partition, or its end, up to one keepalive interval apart. This time adds a margin.
const MAX_DETECTION_SKEW_MS: u64 = 1200;

/// Which peers a node is synchronized with, and whether its process was suspended recently.
#[derive(Default)]
pub(super) struct Liveness {
    /// Bit set of the peers whose interest is known in full, by destination.
    known_peers: AtomicU64,
    ticked_at_ms: AtomicU64,
    stale_until_ms: AtomicU64,
    /// Until this time, a peer that has timed out may still consider its own link active.
    takeover_at_ms: AtomicU64,
    /// Until this time, a reconnected peer may forward the hub's messages before its claim arrives.
    rejoined_at_ms: AtomicU64,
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

    pub(super) fn on_peer_timeout(&self, now_ms: u64) {
        self.takeover_at_ms.store(now_ms + MAX_DETECTION_SKEW_MS, SeqCst);
    }

    pub(super) fn on_peer_reconnect(&self, now_ms: u64) {
        self.rejoined_at_ms.store(now_ms + MAX_DETECTION_SKEW_MS, SeqCst);
    }

    pub(super) fn takeover_at_ms(&self) -> u64 {
        self.takeover_at_ms.load(SeqCst)
    }

    /// Whether another node's link may also publish what arrives over a link with this scope. `takeover_at_ms` is the
    /// [takeover time](Self::takeover_at_ms) as it was when the link got that scope.
    pub(super) fn may_overlap(&self, scope: Scope, takeover_at_ms: u64, now_ms: u64) -> bool {
        match scope {
            Scope::Nothing => true,
            Scope::Subscribers => now_ms < self.rejoined_at_ms.load(SeqCst),
            Scope::Everything => now_ms < takeover_at_ms,
        }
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
    fn a_takeover_after_a_timeout_and_a_rejoining_minority_wait_for_the_other_side() {
        let liveness = Liveness::default();
        let before = liveness.takeover_at_ms();
        liveness.on_peer_timeout(10_000);
        let after = liveness.takeover_at_ms();
        assert!(!liveness.may_overlap(Scope::Everything, before, 10_000));
        assert!(!liveness.may_overlap(Scope::Subscribers, after, 10_000));
        assert!(liveness.may_overlap(Scope::Everything, after, 11_199));
        assert!(!liveness.may_overlap(Scope::Everything, after, 11_200));
        liveness.on_peer_reconnect(20_000);
        assert!(!liveness.may_overlap(Scope::Everything, after, 20_000));
        assert!(liveness.may_overlap(Scope::Subscribers, after, 21_199));
        assert!(!liveness.may_overlap(Scope::Subscribers, after, 21_200));
    }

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
