//! A set of sequences, as a sparse bitmap.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

const SEQS_PER_WORD: u64 = u64::BITS as u64;

/// A count that starts this close to the last sequence leaves the mark where it is. Small in tests.
const SHORT_COUNT_SEQS: u64 = if cfg!(test) { 4 } else { 65_536 };

/// A set of sequences. It takes about 30 bytes for each word of 64 in which it has any.
#[derive(Debug, Default)]
pub struct SeqSet {
    /// The nonzero words, by their first sequence.
    words: BTreeMap<u64, u64>,
    len: u64,
    /// The start of the last long count. The next one visits only the words in between.
    mark: u64,
    /// Number of sequences below `mark`.
    below_mark: u64,
}

fn word_start(seq: u64) -> u64 {
    seq - seq % SEQS_PER_WORD
}

fn bit(seq: u64) -> u64 {
    1 << (seq % SEQS_PER_WORD)
}

/// The bits of the word at `start` that stand for sequences below `seq`.
fn bits_below(start: u64, seq: u64) -> u64 {
    match seq.saturating_sub(start) {
        SEQS_PER_WORD.. => u64::MAX,
        offset => bit(offset) - 1,
    }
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

    /// Copies the sequences at or after `from`, a word at a time.
    pub(super) fn copy_from(&self, from: u64) -> Self {
        let words = self.words.range(word_start(from)..);
        let words: BTreeMap<u64, u64> = words
            .map(|(&start, &word)| (start, word & !bits_below(start, from)))
            .filter(|(_, word)| *word != 0)
            .collect();
        Self {
            len: words.values().map(|word| u64::from(word.count_ones())).sum(),
            words,
            ..Self::default()
        }
    }

    pub(super) fn word_count(&self) -> usize {
        self.words.len()
    }

    pub(super) fn insert(&mut self, seq: u64) {
        let word = self.words.entry(word_start(seq)).or_default();
        if *word & bit(seq) == 0 {
            *word |= bit(seq);
            self.len += 1;
            self.below_mark += u64::from(seq < self.mark);
        }
    }

    pub fn remove(&mut self, seq: u64) {
        if let Entry::Occupied(mut word) = self.words.entry(word_start(seq))
            && *word.get() & bit(seq) != 0
        {
            *word.get_mut() &= !bit(seq);
            if *word.get() == 0 {
                word.remove();
            }
            self.len -= 1;
            self.below_mark -= u64::from(seq < self.mark);
        }
    }

    /// Removes the sequences below `seq`.
    #[inline]
    pub fn remove_below(&mut self, seq: u64) {
        while let Some(mut word) = self.words.first_entry() {
            let removed = *word.get() & bits_below(*word.key(), seq);
            self.len -= u64::from(removed.count_ones());
            self.below_mark -= u64::from((removed & bits_below(*word.key(), self.mark)).count_ones());
            *word.get_mut() &= !removed;
            if *word.get() != 0 {
                return;
            }
            word.remove();
        }
    }

    #[inline]
    pub fn first(&self) -> Option<u64> {
        let (start, word) = self.words.first_key_value()?;
        Some(start + u64::from(word.trailing_zeros()))
    }

    /// The last sequence at or below `seq`.
    pub(super) fn last_to(&self, seq: u64) -> Option<u64> {
        self.words.range(..=seq).rev().find_map(|(&start, &word)| {
            let offset = (word & bits_below(start, seq.saturating_add(1))).checked_ilog2()?;
            Some(start + u64::from(offset))
        })
    }

    pub(super) fn last(&self) -> Option<u64> {
        let (start, word) = self.words.last_key_value()?;
        Some(start + u64::from(word.ilog2()))
    }

    /// The sequences at or after `from`, in order.
    pub fn iter_from(&self, from: u64) -> impl Iterator<Item = u64> {
        self.words
            .range(word_start(from)..)
            .flat_map(move |(&start, &word)| {
                let mut left = word & !bits_below(start, from);
                std::iter::from_fn(move || {
                    let offset = (left != 0).then(|| left.trailing_zeros())?;
                    left &= left - 1;
                    Some(start + u64::from(offset))
                })
            })
    }

    /// The number of sequences at or after `from`.
    pub(super) fn count_from(&mut self, from: u64) -> u64 {
        if self.last().unwrap_or(0).saturating_sub(from) < SHORT_COUNT_SEQS {
            return self.count_in(from..u64::MAX);
        }
        self.below_mark = if from < self.mark {
            self.below_mark - self.count_in(from..self.mark)
        } else {
            self.below_mark + self.count_in(self.mark..from)
        };
        self.mark = from;
        self.len - self.below_mark
    }

    fn count_in(&self, seqs: Range<u64>) -> u64 {
        let words = self.words.range(word_start(seqs.start)..seqs.end);
        words
            .map(|(&start, &word)| word & bits_below(start, seqs.end) & !bits_below(start, seqs.start))
            .map(|word| u64::from(word.count_ones()))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_agrees_with_an_ordered_set() {
        let mut set = SeqSet::default();
        let mut expected = BTreeSet::new();
        for step in 0..2000_u64 {
            let seq = step * step % 331;
            if step % 3 == 0 {
                set.remove(seq);
                expected.remove(&seq);
            } else {
                set.insert(seq);
                expected.insert(seq);
            }
            let from = step * 37 % 340;
            assert!(set.iter_from(from).eq(expected.range(from..).copied()));
            assert_eq!(set.count_from(from), expected.range(from..).count() as u64);
            assert_eq!(set.last(), expected.last().copied());
            assert_eq!(set.first(), expected.first().copied());
            assert_eq!(set.last_to(from), expected.range(..=from).next_back().copied());
            let copy = set.copy_from(from);
            assert!(copy.iter_from(0).eq(set.iter_from(from)));
            assert_eq!(copy.len(), set.count_from(from));
            if step % 97 == 0 {
                set.remove_below(step % 340);
                expected.retain(|seq| *seq >= step % 340);
            }
        }
    }
}
