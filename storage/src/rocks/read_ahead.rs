//! Chooses the frames that a read fetches after the requested one, because the next request is usually for one of them.

use crate::blob::Listed;

/// Bytes of frames fetched by a random read, including the requested frame.
const RANDOM_BYTES: usize = 16 << 10;

/// Bytes of frames fetched by a sequential read. The amount is also limited to the cache size divided by `CACHE_DIVISOR`.
const SEQUENTIAL_BYTES: usize = 256 << 10;
const CACHE_DIVISOR: usize = 64;

/// A caller that lists its entries gets this many times as much, because none of it is a guess.
const LISTED_FACTOR: usize = 2;

/// Copying a frame of up to this size costs less than the second system call that skipping it would take.
const SMALL_FRAME_BYTES: u32 = 8 << 10;

/// After this many skipped frames, a new lookup costs less than stepping on to the next listed entry.
const MAX_SKIPPED_FRAMES: usize = 32;

/// How far a read continues after the requested frame.
#[derive(Clone, Copy)]
pub struct ReadAhead<'a> {
    /// The entries that the caller reads afterwards, ascending, if it knows them.
    next: Option<&'a [u64]>,
    /// The caller will probably read every entry up to this one.
    last_consecutive: u64,
    max_bytes: usize,
}

impl<'a> ReadAhead<'a> {
    pub fn new(cache_bytes: usize, index: u64, next: Option<&'a [u64]>, is_sequential: bool) -> Self {
        let max_bytes = (cache_bytes / CACHE_DIVISOR).clamp(RANDOM_BYTES, SEQUENTIAL_BYTES);
        let Some(listed) = next else {
            let last_consecutive = if is_sequential { u64::MAX } else { index };
            return Self {
                next,
                last_consecutive,
                max_bytes,
            };
        };
        let consecutive = listed
            .iter()
            .zip(index + 1..)
            .take_while(|(listed, expected)| *listed == expected);
        Self {
            next,
            last_consecutive: index + consecutive.count() as u64,
            max_bytes: LISTED_FACTOR * max_bytes,
        }
    }

    /// Whether to read the frame that starts at the entry `next`, after `bytes` of consecutive frames.
    pub fn continues(self, bytes: usize, next: u64) -> bool {
        bytes < RANDOM_BYTES || (bytes < self.max_bytes && next <= self.last_consecutive)
    }

    /// Returns the requested frame `first`, and those of the blob's `following` frames to read with it. Only a listed entry is
    /// worth another system call.
    pub fn select(
        self,
        first: Listed,
        mut following: impl Iterator<Item = Listed>,
        is_cached: impl Fn(u64) -> bool,
    ) -> Vec<Listed> {
        let mut selected = vec![first];
        let mut bytes = first.pointer.length as usize;
        let mut last = first;
        let mut position = first.next();
        let mut skipped = 0;
        while skipped < MAX_SKIPPED_FRAMES
            && (self.continues(bytes, position) || self.listed_from(position).is_some())
            && let Some(frame) = following.next()
        {
            position = frame.next();
            let is_near = last.is_followed_by(&frame);
            let is_listed = self
                .listed_from(frame.first)
                .is_some_and(|index| index < position);
            let is_cheap = is_near && (self.next.is_none() || frame.pointer.length <= SMALL_FRAME_BYTES);
            if is_cheap || (is_listed && !is_cached(frame.first)) {
                let start = if is_near {
                    last.pointer.end()
                } else {
                    frame.pointer.offset
                };
                bytes += (frame.pointer.end() - start) as usize;
                // A large neighbor could make the buffer too large for the cache.
                if bytes > self.max_bytes {
                    break;
                }
                selected.push(frame);
                last = frame;
            } else if self.listed_from(position).is_some() {
                skipped += 1;
            } else {
                break;
            }
        }
        selected
    }

    /// Returns the first listed entry at or after `index`.
    fn listed_from(self, index: u64) -> Option<u64> {
        let listed = self.next?;
        listed
            .get(listed.partition_point(|listed| *listed < index))
            .copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob::Pointer;
    use crate::log::GroupId;

    const CACHE_BYTES: usize = 16 << 20;

    /// Returns the entries that a read of entry 0 selects from frames of one entry each, which start `step` bytes apart.
    fn selected(lengths: &[u32], step: u64, next: Option<&[u64]>, cached: &[u64]) -> Vec<u64> {
        let mut frames = (0..).zip(lengths).map(|(first, &length)| Listed {
            group: GroupId(1),
            first,
            pointer: Pointer {
                entries: 1,
                offset: first * step,
                length,
            },
        });
        let first = frames.next().unwrap();
        let read_ahead = ReadAhead::new(CACHE_BYTES, 0, next, true);
        let selected = read_ahead.select(first, frames, |index| cached.contains(&index));
        selected.iter().map(|frame| frame.first).collect()
    }

    #[test]
    fn only_listed_entries_are_read_across_gaps() {
        let lengths = [20_000; 8];
        assert_eq!(selected(&lengths, 20_100, None, &[]).len(), 8);
        assert_eq!(selected(&lengths, 50_000, None, &[]), [0]);
        assert_eq!(selected(&lengths, 50_000, Some(&[1, 4, 6]), &[]), [0, 1, 4, 6]);
    }

    #[test]
    fn large_frames_are_skipped_if_unlisted_or_cached() {
        assert_eq!(selected(&[20_000; 8], 20_100, Some(&[2, 3, 5]), &[3]), [0, 2, 5]);
        assert_eq!(
            selected(&[4_000; 8], 4_100, Some(&[2, 5]), &[]),
            [0, 1, 2, 3, 4, 5]
        );
        assert_eq!(selected(&[20_000; 99], 20_100, Some(&[98]), &[]), [0]);
    }

    #[test]
    fn a_neighbor_that_would_exceed_the_limit_is_left_out() {
        for next in [None, Some(&[1, 2][..])] {
            assert_eq!(selected(&[100, 100, 32 << 20], 100, next, &[]), [0, 1]);
        }
    }
}
