//! Tracks pending outcomes. A publish is confirmed when all its queues have stored it, and a transaction when all its operations
//! are done.

use std::collections::HashMap;

/// Maximum number of publishes without an outcome. At the limit, the socket is not read.
const MAX_AWAITED: usize = 16_384;
/// The same limit for their approximate total size.
const MAX_AWAITED_BYTES: usize = 16 << 20;

/// The operation that completes once all its outcomes have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaiting {
    /// A publish, with its sequence number on the channel.
    Confirm(u64),
    Commit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Done {
    pub(crate) channel: u16,
    pub(crate) what: Awaiting,
    pub(crate) is_failed: bool,
}

/// A connection's pending operations. IDs are never reused, because an outcome can arrive after its channel has closed.
#[derive(Default)]
pub(crate) struct Awaited {
    open: HashMap<u64, Open, foldhash::fast::RandomState>,
    bytes: usize,
    /// Number of transactions being committed.
    commits: usize,
    last: u64,
}

struct Open {
    done: Done,
    bytes: usize,
    /// Number of outcomes still expected.
    left: usize,
}

impl Awaited {
    /// Registers an operation that needs `parts` outcomes, and returns its ID.
    pub(crate) fn expect(&mut self, channel: u16, what: Awaiting, (parts, bytes): (usize, usize)) -> u64 {
        self.last += 1;
        self.bytes += bytes;
        self.commits += usize::from(what == Awaiting::Commit);
        let done = Done {
            channel,
            what,
            is_failed: false,
        };
        let open = Open {
            done,
            bytes,
            left: parts,
        };
        self.open.insert(self.last, open);
        self.last
    }

    /// Records an outcome. Returns the completed operation if it was the last.
    pub(crate) fn answered(&mut self, number: u64, is_failed: bool) -> Option<Done> {
        let open = self.open.get_mut(&number)?;
        open.done.is_failed |= is_failed;
        open.left = open.left.saturating_sub(1);
        if open.left > 0 {
            return None;
        }
        let open = self.open.remove(&number)?;
        self.is_gone(&open);
        Some(open.done)
    }

    fn is_gone(&mut self, open: &Open) {
        self.bytes -= open.bytes;
        self.commits -= usize::from(open.done.what == Awaiting::Commit);
    }

    /// Drops the pending operations of a closed channel.
    pub(crate) fn forget(&mut self, channel: u16) {
        let gone: Vec<u64> = self
            .open
            .iter()
            .filter_map(|(&number, open)| (open.done.channel == channel).then_some(number))
            .collect();
        for open in gone
            .iter()
            .filter_map(|number| self.open.remove(number))
            .collect::<Vec<_>>()
        {
            self.is_gone(&open);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Whether the connection's next frames must wait.
    pub(crate) fn holds_up(&self) -> bool {
        self.commits > 0 || self.open.len() >= MAX_AWAITED || self.bytes >= MAX_AWAITED_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_answer_counts_and_any_failure() {
        let mut awaited = Awaited::default();
        let two = awaited.expect(1, Awaiting::Confirm(7), (2, 1));
        assert_eq!(awaited.answered(two, true), None);
        let done = awaited.answered(two, false).unwrap();
        assert_eq!(
            (done.channel, done.what, done.is_failed),
            (1, Awaiting::Confirm(7), true)
        );
        assert_eq!(awaited.answered(two, false), None);
    }

    #[test]
    fn what_a_lost_channel_waited_for_holds_nobody_up() {
        let mut awaited = Awaited::default();
        let number = awaited.expect(1, Awaiting::Confirm(1), (1, MAX_AWAITED_BYTES));
        awaited.expect(1, Awaiting::Commit, (1, 0));
        assert!(awaited.holds_up());
        awaited.forget(1);
        assert!(!awaited.holds_up());
        assert_eq!(awaited.answered(number, false), None);
    }
}
