//! Tracks pending frames. A frame that involves streams completes when all of them have reported an outcome.

use std::collections::HashMap;

/// Maximum number of pending frames. At the limit, the connection stops reading.
const MAX_AWAITED: usize = 4_096;
/// Approximate limit on the total size of pending frames.
const MAX_AWAITED_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(crate) struct Receipts {
    awaited: HashMap<u64, Awaited, foldhash::fast::RandomState>,
    bytes: usize,
    last: u64,
}

struct Awaited {
    bytes: usize,
    receipt: Option<Box<str>>,
    /// Number of outcomes still outstanding.
    left: usize,
}

impl Receipts {
    /// Registers a frame of `bytes` that completes after `parts` outcomes. Returns the number that identifies it in those
    /// outcomes.
    pub(crate) fn expect(&mut self, receipt: Option<&str>, parts: usize, bytes: usize) -> u64 {
        self.last += 1;
        self.bytes += bytes;
        let awaited = Awaited {
            bytes,
            receipt: receipt.map(Into::into),
            left: parts,
        };
        self.awaited.insert(self.last, awaited);
        self.last
    }

    /// Adds `parts` to the number of outcomes that the frame awaits.
    pub(crate) fn also(&mut self, number: u64, parts: usize) {
        if let Some(awaited) = self.awaited.get_mut(&number) {
            awaited.left += parts;
        }
    }

    /// Records one outcome. If it was the last, returns `Some` with the frame's receipt ID, if it has one.
    pub(crate) fn answered(&mut self, number: u64) -> Option<Option<Box<str>>> {
        let awaited = self.awaited.get_mut(&number)?;
        awaited.left = awaited.left.saturating_sub(1);
        if awaited.left > 0 {
            return None;
        }
        self.remove(number)
    }

    fn remove(&mut self, number: u64) -> Option<Option<Box<str>>> {
        let awaited = self.awaited.remove(&number)?;
        self.bytes -= awaited.bytes;
        Some(awaited.receipt)
    }

    /// Removes a failed frame, and returns its receipt ID.
    pub(crate) fn failed(&mut self, number: u64) -> Option<Box<str>> {
        self.remove(number)?
    }

    /// Whether the client requested a receipt for the frame.
    pub(crate) fn is_asked(&self, number: u64) -> bool {
        self.awaited
            .get(&number)
            .is_some_and(|awaited| awaited.receipt.is_some())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.awaited.len() >= MAX_AWAITED || self.bytes >= MAX_AWAITED_BYTES
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.awaited.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_done_with_its_last_answer() {
        let mut receipts = Receipts::default();
        let (two, none) = (
            receipts.expect(Some("r"), 2, 1),
            receipts.expect(None, 1, MAX_AWAITED_BYTES),
        );
        assert_eq!(receipts.answered(two), None);
        assert!(receipts.is_full());
        assert_eq!(receipts.answered(none), Some(None));
        assert!(!receipts.is_full());
        assert!(!receipts.is_empty());
        assert_eq!(receipts.answered(two), Some(Some("r".into())));
        assert_eq!(receipts.answered(two), None);
        assert!(receipts.is_empty());
    }
}
