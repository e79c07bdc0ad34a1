//! Tracks pending frames. A frame that writes to streams completes when every one of those streams has reported an outcome.

use std::collections::HashMap;

/// Maximum number of pending frames. At the limit, the connection stops reading.
const MAX_PENDING_FRAMES: usize = 4_096;
/// Approximate limit on the total size of pending frames.
const MAX_PENDING_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(crate) struct Receipts {
    pending: HashMap<u64, PendingFrame, foldhash::fast::RandomState>,
    bytes: usize,
    last_number: u64,
}

struct PendingFrame {
    bytes: usize,
    receipt: Option<Box<str>>,
    /// Number of outcomes still outstanding.
    remaining: usize,
}

impl Receipts {
    /// Registers a frame of `bytes` that completes after `parts` outcomes. Returns the number that identifies it in those
    /// outcomes.
    pub(crate) fn expect(&mut self, receipt: Option<&str>, parts: usize, bytes: usize) -> u64 {
        self.last_number += 1;
        self.bytes += bytes;
        let awaited = PendingFrame {
            bytes,
            receipt: receipt.map(Into::into),
            remaining: parts,
        };
        self.pending.insert(self.last_number, awaited);
        self.last_number
    }

    /// Adds `parts` to the number of outcomes that the frame awaits.
    pub(crate) fn expect_more(&mut self, number: u64, parts: usize) {
        if let Some(awaited) = self.pending.get_mut(&number) {
            awaited.remaining += parts;
        }
    }

    /// Records one outcome. If it was the last, returns `Some` with the frame's receipt ID, if it has one.
    pub(crate) fn record_outcome(&mut self, number: u64) -> Option<Option<Box<str>>> {
        let awaited = self.pending.get_mut(&number)?;
        awaited.remaining = awaited.remaining.saturating_sub(1);
        if awaited.remaining > 0 {
            return None;
        }
        self.remove(number)
    }

    fn remove(&mut self, number: u64) -> Option<Option<Box<str>>> {
        let awaited = self.pending.remove(&number)?;
        self.bytes -= awaited.bytes;
        Some(awaited.receipt)
    }

    /// Removes a failed frame, and returns its receipt ID.
    pub(crate) fn remove_failed(&mut self, number: u64) -> Option<Box<str>> {
        self.remove(number)?
    }

    /// Whether the client requested a receipt for the frame.
    pub(crate) fn wants_receipt(&self, number: u64) -> bool {
        self.pending
            .get(&number)
            .is_some_and(|awaited| awaited.receipt.is_some())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.pending.len() >= MAX_PENDING_FRAMES || self.bytes >= MAX_PENDING_BYTES
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_completes_with_its_last_outcome() {
        let mut receipts = Receipts::default();
        let two = receipts.expect(Some("r"), 2, 1);
        let none = receipts.expect(None, 1, MAX_PENDING_BYTES);
        assert_eq!(receipts.record_outcome(two), None);
        assert!(receipts.is_full());
        assert_eq!(receipts.record_outcome(none), Some(None));
        assert!(!receipts.is_full());
        assert!(!receipts.is_empty());
        assert_eq!(receipts.record_outcome(two), Some(Some("r".into())));
        assert_eq!(receipts.record_outcome(two), None);
        assert!(receipts.is_empty());
    }
}
