//! Limits on a group's entries in flight.

use super::{ENTRY_BYTES, MIN_PIPELINED_BYTES};

/// Maximum log entries in flight in a cluster, where each entry costs a message to every follower.
const MAX_IN_FLIGHT: usize = 2;

/// Maximum log entries in flight on a standalone node. Each fsync starts as soon as the previous one ends, and covers only
/// entries already in the log. With a lower limit, two or three of a client's five concurrent requests would miss it.
const MAX_IN_FLIGHT_STANDALONE: usize = 4;

/// Maximum log entries in flight while a full entry's worth of commands is queued. About half of them share an fsync, and must
/// hold enough data to make a blob file worthwhile.
const MAX_IN_FLIGHT_FULL: usize = 16;

/// The commands available for the next entry.
pub(super) struct NextEntry {
    /// Bytes in the proposal queue.
    pub(super) waiting_bytes: usize,
    /// Some commands have already been dequeued for this entry.
    pub(super) has_dequeued: bool,
}

impl NextEntry {
    /// Whether to propose now, behind `in_flight` other entries, rather than collect more commands.
    pub(super) fn may_propose(&self, in_flight: usize, has_peers: bool) -> bool {
        let limit = if has_peers {
            MAX_IN_FLIGHT
        } else {
            MAX_IN_FLIGHT_STANDALONE
        };
        if in_flight < limit {
            self.waiting_bytes >= MIN_PIPELINED_BYTES || self.has_dequeued
        } else {
            in_flight < MAX_IN_FLIGHT_FULL && self.waiting_bytes >= ENTRY_BYTES
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of entries in flight at which no further one is proposed.
    fn in_flight_limit(waiting_bytes: usize, has_dequeued: bool, has_peers: bool) -> Option<usize> {
        let next = NextEntry {
            waiting_bytes,
            has_dequeued,
        };
        (1..100).find(|in_flight| !next.may_propose(*in_flight, has_peers))
    }

    #[test]
    fn in_flight_limit_grows_with_queued_bytes() {
        for (has_peers, partial_limit) in [(true, 2), (false, 4)] {
            assert_eq!(in_flight_limit((16 << 10) - 1, false, has_peers), Some(1));
            assert_eq!(in_flight_limit(0, true, has_peers), Some(partial_limit));
            assert_eq!(in_flight_limit(16 << 10, false, has_peers), Some(partial_limit));
            assert_eq!(
                in_flight_limit((64 << 10) - 1, true, has_peers),
                Some(partial_limit)
            );
            assert_eq!(in_flight_limit(64 << 10, false, has_peers), Some(16));
        }
    }
}
