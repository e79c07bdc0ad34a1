//! The last hour of samples in a fixed amount of memory.

use std::collections::VecDeque;
use std::ops::Range;

use mainstem_core::config::allowances::HISTORY;

use super::clock::{HOUR, SLOT_MS};

/// Time slots per minute. At the memory limit, samples of the same minute are merged before any sample is evicted.
const COARSE_SLOTS: i64 = 60_000 / SLOT_MS;

pub(super) trait Sample {
    type Key: Ord;

    fn key(&self) -> Self::Key;
    /// Merges a later sample with the same key into this sample.
    fn absorb(&mut self, later: &Self);
}

/// The samples of a range of time slots. Slots without changes have no frame.
pub(super) struct Frame<T> {
    pub(super) slots: Range<i64>,
    /// The frame's samples, sorted by key.
    pub(super) samples: Box<[T]>,
}

impl<T: Sample> Frame<T> {
    fn new(slots: Range<i64>, mut samples: Vec<T>) -> Self {
        samples.sort_by_key(T::key);
        samples.dedup_by(|later, earlier| {
            let is_same = later.key() == earlier.key();
            if is_same {
                earlier.absorb(later);
            }
            is_same
        });
        Self {
            slots,
            samples: samples.into(),
        }
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.samples)
    }
}

pub(super) struct Ring<T> {
    frames: VecDeque<Frame<T>>,
    max_bytes: usize,
    /// Samples from before this slot were dropped for lack of memory.
    pub(super) evicted_until: i64,
}

impl<T: Sample> Ring<T> {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self {
            frames: VecDeque::new(),
            max_bytes,
            evicted_until: 0,
        }
    }

    /// Returns the sample frames that cover time slot `first` or later, oldest first.
    pub(super) fn since(&self, first: i64) -> impl Iterator<Item = &Frame<T>> {
        self.frames
            .iter()
            .skip_while(move |frame| frame.slots.end <= first)
    }

    pub(super) fn push(&mut self, slots: Range<i64>, samples: Vec<T>) {
        let before = self.bytes();
        let expired = self
            .frames
            .partition_point(|frame| frame.slots.end < slots.end - HOUR);
        self.frames.drain(..expired);
        if !samples.is_empty() {
            self.frames.push_back(Frame::new(slots, samples));
        }
        while self.bytes() > self.max_bytes {
            if self.coarsen().is_none()
                && let Some(oldest) = self.frames.pop_front()
            {
                self.evicted_until = oldest.slots.end;
            }
        }
        HISTORY.record(before, self.bytes());
    }

    fn bytes(&self) -> usize {
        self.frames.iter().map(Frame::bytes).sum()
    }

    /// Saves memory by merging the oldest two sample frames in the same minute. Returns `None` if there is no such pair.
    fn coarsen(&mut self) -> Option<()> {
        let minute = |slot: i64| slot / COARSE_SLOTS;
        let mut pairs = self.frames.iter().zip(self.frames.iter().skip(1));
        let at = pairs.position(|(one, next)| minute(one.slots.start) == minute(next.slots.end - 1))?;
        let one = self.frames.remove(at)?;
        let next = self.frames.remove(at)?;
        let mut samples = one.samples.into_vec();
        samples.extend(next.samples);
        self.frames
            .insert(at, Frame::new(one.slots.start..next.slots.end, samples));
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Sample for (u64, u64) {
        type Key = u64;

        fn key(&self) -> u64 {
            self.0
        }

        fn absorb(&mut self, later: &Self) {
            self.1 += later.1;
        }
    }

    /// Fills a ring with two hours of samples, counting 1 per key and time slot. Returns the ring and its total for key 0.
    fn busy_ring(keys: u64) -> (Ring<(u64, u64)>, i64) {
        let mut ring = Ring::new(100_000);
        for slot in 0..2 * HOUR {
            ring.push(slot..slot + 1, (0..keys).map(|key| (key, 1)).collect());
            assert!(ring.bytes() <= ring.max_bytes);
        }
        let total: u64 = ring.since(HOUR).map(|frame| frame.samples[0].1).sum();
        (ring, total as i64)
    }

    #[test]
    fn at_the_limit_old_frames_become_coarser_and_then_are_evicted() {
        let (ring, total) = busy_ring(1);
        assert_eq!((ring.frames.len() as i64, total), (HOUR + 1, HOUR));

        let (ring, total) = busy_ring(50);
        assert_eq!((ring.evicted_until, total), (0, HOUR));
        let spans = Vec::from_iter(ring.since(HOUR).map(|frame| frame.slots.end - frame.slots.start));
        assert_eq!((spans.first(), spans.last()), (Some(&COARSE_SLOTS), Some(&1)));

        let (ring, total) = busy_ring(200);
        assert!(ring.evicted_until > HOUR);
        assert_eq!(total, 2 * HOUR - ring.evicted_until);
    }
}
