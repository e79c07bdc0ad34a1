//! Tracks pending frames. A frame that writes to streams completes when every one of those streams has reported an outcome.

use front_queues::publish::Pending;

/// Maximum number of pending frames. At the limit, the connection stops reading.
const MAX_PENDING_FRAMES: usize = 4_096;
/// Approximate limit on the total size of pending frames.
const MAX_PENDING_BYTES: usize = 8 << 20;

/// A connection's pending frames, each with its receipt ID if it has one.
#[derive(Default)]
pub(crate) struct Receipts {
    pub(crate) frames: Pending<Option<Box<str>>>,
}

impl Receipts {
    /// Registers a frame of `bytes` that completes after `parts` outcomes. Returns the number that identifies it in those
    /// outcomes.
    pub(crate) fn expect(&mut self, receipt: Option<&str>, parts: usize, bytes: usize) -> u64 {
        self.frames.register(receipt.map(Into::into), parts, bytes)
    }

    /// Records one outcome. If it was the last, returns `Some` with the frame's receipt ID, if it has one.
    pub(crate) fn record_outcome(&mut self, number: u64) -> Option<Option<Box<str>>> {
        Some(self.frames.record_outcome(number, false)?.operation)
    }

    /// Removes a failed frame, and returns its receipt ID.
    pub(crate) fn remove_failed(&mut self, number: u64) -> Option<Box<str>> {
        self.frames.remove(number)?.operation
    }

    /// Whether the client requested a receipt for the frame.
    pub(crate) fn wants_receipt(&self, number: u64) -> bool {
        self.frames.get(number).is_some_and(Option::is_some)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.frames.len() >= MAX_PENDING_FRAMES || self.frames.bytes() >= MAX_PENDING_BYTES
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
        assert!(!receipts.frames.is_empty());
        assert_eq!(receipts.record_outcome(two), Some(Some("r".into())));
        assert_eq!(receipts.record_outcome(two), None);
        assert!(receipts.frames.is_empty());
    }
}
