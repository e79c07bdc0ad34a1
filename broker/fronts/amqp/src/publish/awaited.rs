//! What clients wait for: a publish is confirmed when all its queues have it, a transaction when all that it holds is done.

use std::collections::HashMap;

/// Publishes without an outcome, at most; then the client is not read from.
const MAX_AWAITED: usize = 16_384;
/// Bytes of them, about.
const MAX_AWAITED_BYTES: usize = 16 << 20;

/// What is done when all answers have come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaiting {
    /// The publish that its channel counts by this number.
    Confirm(u64),
    Commit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Done {
    pub(crate) channel: u16,
    pub(crate) what: Awaiting,
    pub(crate) is_failed: bool,
}

/// All of a connection's, by numbers that are never used again: an answer may come when its channel is gone.
#[derive(Default)]
pub(crate) struct Awaited {
    open: HashMap<u64, Open, foldhash::fast::RandomState>,
    bytes: usize,
    /// Transactions that are being committed.
    commits: usize,
    last: u64,
}

struct Open {
    done: Done,
    bytes: usize,
    /// Answers that are still to come.
    left: usize,
}

impl Awaited {
    /// `parts` answers will come under the number that this gives.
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

    /// An answer has come; `Some`: it was the last one.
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

    /// Nobody waits on this channel any more.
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

    /// The client's next frames have to wait.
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
