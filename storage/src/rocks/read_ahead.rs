//! Chooses the frames that a read fetches after the requested one, because the next request is usually for one of them.

use crate::blob::Listed;

/// Bytes of frames fetched by a random read, including the requested frame.
const RANDOM_BYTES: usize = 16 << 10;

/// Bytes of frames fetched by a sequential read. The amount is also limited to the cache size divided by `CACHE_DIVISOR`.
const SEQUENTIAL_BYTES: usize = 256 << 10;
const CACHE_DIVISOR: usize = 64;

/// A caller that names its last entry gets this many times as much, because none of it is a guess.
const WANTED_FACTOR: usize = 2;

/// How far a read continues after the requested frame.
#[derive(Clone, Copy)]
pub struct ReadAhead {
    /// The caller will probably read every entry up to this one.
    last_consecutive: u64,
    max_bytes: usize,
}

impl ReadAhead {
    pub fn new(cache_bytes: usize, index: u64, last_wanted: Option<u64>, is_sequential: bool) -> Self {
        let max_bytes = (cache_bytes / CACHE_DIVISOR).clamp(RANDOM_BYTES, SEQUENTIAL_BYTES);
        match last_wanted {
            Some(last_consecutive) => Self {
                last_consecutive,
                max_bytes: WANTED_FACTOR * max_bytes,
            },
            None => Self {
                last_consecutive: if is_sequential { u64::MAX } else { index },
                max_bytes,
            },
        }
    }

    /// Whether to read the frame that starts at the entry `next`, after `bytes` of consecutive frames.
    pub fn continues(self, bytes: usize, next: u64) -> bool {
        bytes < RANDOM_BYTES || (bytes < self.max_bytes && next <= self.last_consecutive)
    }

    /// Returns the requested frame `first`, and those of the blob's `following` frames that the same system call can read.
    pub fn select(self, first: Listed, mut following: impl Iterator<Item = Listed>) -> Vec<Listed> {
        let bytes_through = |last: &Listed| (last.pointer.end() - first.pointer.offset) as usize;
        let mut selected = vec![first];
        let mut last = first;
        while self.continues(bytes_through(&last), last.next())
            && let Some(frame) = following.next()
            && last.is_followed_by(&frame)
            // A large neighbor could make the buffer too large for the cache.
            && bytes_through(&frame) <= self.max_bytes
        {
            selected.push(frame);
            last = frame;
        }
        selected
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob::Pointer;
    use crate::log::GroupId;

    /// Returns how many frames a sequential read selects from frames of one entry each, which start `step` bytes apart.
    fn selected(lengths: &[u32], step: u64) -> usize {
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
        ReadAhead::new(16 << 20, 0, None, true)
            .select(first, frames)
            .len()
    }

    #[test]
    fn read_ahead_ends_at_a_gap() {
        assert_eq!(selected(&[20_000; 8], 20_100), 8);
        assert_eq!(selected(&[20_000; 8], 50_000), 1);
    }

    #[test]
    fn a_neighbor_that_would_exceed_the_limit_is_left_out() {
        assert_eq!(selected(&[100, 100, 32 << 20], 100), 2);
    }
}
