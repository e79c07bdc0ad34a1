//! Limits on a group's entries in flight.

use super::{ENTRY_BYTES, WORTH_BYTES};

/// The limit in a cluster, where each entry costs a message to every follower.
const FLYING: usize = 2;

/// The limit on a standalone node. Each fsync starts as soon as the previous one ends, and covers only entries already in the
/// log. With a lower limit, two or three of a client's five concurrent requests would miss it.
const FLYING_ALONE: usize = 4;

/// The limit while a full entry's worth of commands is queued.
const FLYING_FULL: usize = 8;

/// The commands available for the next entry.
pub(super) struct Next {
    /// Bytes in the proposal queue.
    pub(super) waiting_bytes: usize,
    /// Some commands have already been dequeued for this entry.
    pub(super) is_begun: bool,
}

impl Next {
    /// Whether to propose now, behind `in_flight` other entries, rather than collect more commands.
    pub(super) fn may_follow(&self, flying: usize, has_peers: bool) -> bool {
        match flying < if has_peers { FLYING } else { FLYING_ALONE } {
            true => self.waiting_bytes >= WORTH_BYTES || self.is_begun,
            false => flying < FLYING_FULL && self.waiting_bytes >= ENTRY_BYTES,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of entries in flight at which no further one is proposed.
    fn most(waiting_bytes: usize, is_begun: bool, has_peers: bool) -> Option<usize> {
        let next = Next {
            waiting_bytes,
            is_begun,
        };
        (1..100).find(|flying| !next.may_follow(*flying, has_peers))
    }

    #[test]
    fn the_more_waits_the_more_entries_fly() {
        for (has_peers, of_some) in [(true, 2), (false, 4)] {
            assert_eq!(most((16 << 10) - 1, false, has_peers), Some(1));
            assert_eq!(most(0, true, has_peers), Some(of_some));
            assert_eq!(most(16 << 10, false, has_peers), Some(of_some));
            assert_eq!(most((64 << 10) - 1, true, has_peers), Some(of_some));
            assert_eq!(most(64 << 10, false, has_peers), Some(8));
        }
    }
}
