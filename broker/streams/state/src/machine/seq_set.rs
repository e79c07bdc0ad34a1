//! A set of sequences, as a compressed bitmap.

use roaring::RoaringTreemap;

/// The number of consecutive sequences that one container of a roaring bitmap covers. Empty containers are not stored.
const SEQS_PER_CONTAINER: u64 = 1 << 16;
const CONTAINER_BYTES: u64 = 48;

/// A set of sequences. It takes about two bytes per member, or one bit per sequence from the first member to the last if that
/// is less.
#[derive(Clone, Debug, Default)]
pub struct SeqSet {
    seqs: RoaringTreemap,
    /// The number of sequences, cached because counting them would visit all containers of the bitmap.
    len: u64,
}

impl SeqSet {
    #[inline]
    pub fn len(&self) -> u64 {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Copies the sequences at or after `from`.
    pub(super) fn copy_from(&self, from: u64) -> Self {
        let mut copy = self.clone();
        copy.remove_below(from);
        copy
    }

    /// Estimates the memory in use.
    pub(super) fn bytes(&self) -> u64 {
        let span = self.last().unwrap_or(0) - self.first().unwrap_or(0);
        let containers = self.len.min(span / SEQS_PER_CONTAINER + 1);
        (2 * self.len).min(span / 8) + containers * CONTAINER_BYTES
    }

    pub(super) fn insert(&mut self, seq: u64) {
        self.len += u64::from(self.seqs.insert(seq));
    }

    pub fn remove(&mut self, seq: u64) {
        self.len -= u64::from(self.seqs.remove(seq));
    }

    /// Removes the sequences below `seq`.
    #[inline]
    pub fn remove_below(&mut self, seq: u64) {
        // Try a single removal first: removing a range visits all containers, and a consumer usually advances by one sequence.
        let Some(first) = self.first().filter(|first| *first < seq) else {
            return;
        };
        self.remove(first);
        if self.first().is_some_and(|first| first < seq) {
            self.len -= self.seqs.remove_range(..seq);
        }
    }

    #[inline]
    pub fn first(&self) -> Option<u64> {
        debug_assert_eq!(
            self.is_empty(),
            self.seqs.is_empty(),
            "the cached length must agree with the bitmap"
        );
        if self.is_empty() { None } else { self.seqs.min() }
    }

    /// The last sequence at or below `seq`.
    pub(super) fn last_to(&self, seq: u64) -> Option<u64> {
        self.seqs.select(self.seqs.rank(seq).checked_sub(1)?)
    }

    pub(super) fn last(&self) -> Option<u64> {
        self.seqs.max()
    }

    /// The sequences at or after `from`, in order.
    pub fn iter_from(&self, from: u64) -> impl Iterator<Item = u64> {
        let mut seqs = self.seqs.iter();
        seqs.advance_to(from);
        seqs
    }

    /// The number of sequences at or after `from`.
    pub(super) fn count_from(&self, from: u64) -> u64 {
        self.len - from.checked_sub(1).map_or(0, |before| self.seqs.rank(before))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_agrees_with_an_ordered_set() {
        // The scales put the sequences within one roaring container, across containers, and across 32-bit bitmaps.
        for scale in [1, 1 << 12, 1 << 28] {
            compare_with_an_ordered_set(scale);
        }
    }

    #[test]
    fn sparse_sequences_take_two_bytes_each() {
        let mut set = SeqSet::default();
        (0..100_000).for_each(|number| set.insert(number * 64));
        assert!((200_000..210_000).contains(&set.bytes()), "{}", set.bytes());
    }

    fn compare_with_an_ordered_set(scale: u64) {
        let mut set = SeqSet::default();
        let mut expected = BTreeSet::new();
        for step in 0..2000_u64 {
            let seq = step * step % 331 * scale;
            if step % 3 == 0 {
                set.remove(seq);
                expected.remove(&seq);
            } else {
                set.insert(seq);
                expected.insert(seq);
            }
            let from = step * 37 % 340 * scale + step % 2;
            assert!(set.iter_from(from).eq(expected.range(from..).copied()));
            assert_eq!(set.count_from(from), expected.range(from..).count() as u64);
            assert_eq!(set.last(), expected.last().copied());
            assert_eq!(set.first(), expected.first().copied());
            assert_eq!(set.last_to(from), expected.range(..=from).next_back().copied());
            let copy = set.copy_from(from);
            assert!(copy.iter_from(0).eq(set.iter_from(from)));
            assert_eq!(copy.len(), set.count_from(from));
            if step % 97 == 0 {
                set.remove_below(step % 340 * scale);
                expected.retain(|seq| *seq >= step % 340 * scale);
            }
        }
    }
}
