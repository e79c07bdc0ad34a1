//! How many entries of a group are in flight at once.

use super::{ENTRY_BYTES, WORTH_BYTES};

/// In a cluster, where each entry is a message to each follower.
const FLYING: usize = 2;

/// On a node that is alone. When an fsync ends, the next one begins at once with the entries that the log has by then. What still
/// waits here misses it: of a client's five requests under way, two or three would.
const FLYING_ALONE: usize = 4;

/// While full entries wait.
const FLYING_FULL: usize = 8;

/// What there is for the next entry.
pub(super) struct Next {
    /// In the queue.
    pub(super) waiting_bytes: usize,
    /// Something has left the queue for it already.
    pub(super) is_begun: bool,
}

impl Next {
    /// Whether it leaves behind so many entries, or collects more.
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

    /// Entries in flight when no more may follow.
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
