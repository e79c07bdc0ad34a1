//! How a store behaves.

use std::path::Path;

use crate::env::Env;
use crate::inspect::CheckGroup;

/// Sizes and bounds of a store, in bytes.
#[derive(Clone, Debug)]
pub struct Options {
    /// A segment of a long log is closed at this size. It is what cleaning frees at once, and about what a restart reads.
    pub segment_bytes: u64,
    /// That of a short log, if it is less: a segment is in RAM until it is closed and flushed.
    pub small_segment_bytes: u64,
    /// Entries of one group that are written together share frames of at most this size.
    pub frame_bytes: usize,
    /// One synced write carries about this much at most.
    pub batch_bytes: usize,
    /// Recent entries that are kept in RAM, of all groups together. What is not written yet is kept in any case.
    pub tail_bytes: usize,
    /// Frames that were read from disk and are kept in RAM.
    pub cache_bytes: usize,
    /// Blocks of rows that are kept in RAM, their indexes and filters included.
    pub state_cache_bytes: usize,
    /// Concurrent RocksDB flushes and compactions. The databases share the threads.
    pub background_jobs: usize,
    /// Written rows are flushed at this size. After a crash, what they stand for is applied again.
    pub state_buffer_bytes: usize,
    /// The share of dead bytes from which on the rest of a segment is copied forward, 0 to 1.
    pub garbage: f64,
    /// What one cleaning copies at most; the next one goes on.
    pub clean_bytes: u64,
    /// Below this many free bytes nothing new is appended. 0 is no mark.
    pub mark_bytes: u64,
    /// A file of this size is given back then, so that what was taken in can be written: closing a segment writes it once
    /// more, and rows are flushed.
    pub ballast_bytes: u64,
    /// Opens a store that lost something as if it had not. What is gone stays gone.
    pub accept_loss: bool,
    /// Compares a group's rows with its log, before anything is opened for writing.
    pub check_group: CheckGroup,
    pub env: Env,
}

/// The part of a volume that a segment is at most. The mark is as much; ballast, files of the log that are written over, and
/// what is being copied are a few times that.
const SEGMENTS_A_VOLUME: u64 = 128;

/// Segments that are smaller cost more in files than they leave.
const MIN_SEGMENT_BYTES: u64 = 512 << 10;

/// With so many segments a log is long. Each is a file, and RocksDB goes through all of them for each new one.
const LONG_SEGMENTS: u64 = 4_096;

/// The ballast must also take what a leader has sent before it learns that this node is full.
const BALLASTS_A_VOLUME: u64 = 16;

/// A message may be larger than a segment, and is written twice.
const MIN_BALLAST_BYTES: u64 = 4 << 20;

impl Options {
    /// For a store in a folder, by the size of its volume.
    pub fn on(folder: &Path) -> Options {
        let options = Options::default();
        match options.env.disk.size_bytes(folder) {
            Ok(bytes) => options.of_volume(bytes),
            Err(error) => {
                tracing::warn!("cannot determine the disk size of {}: {error}", folder.display());
                options
            }
        }
    }

    /// At which size the segment behind so many others is closed.
    pub(crate) fn closes_at_bytes(&self, segments: u64) -> u64 {
        let grown = (self.segment_bytes / LONG_SEGMENTS).saturating_mul(segments);
        grown.max(self.small_segment_bytes).min(self.segment_bytes)
    }

    fn of_volume(self, bytes: u64) -> Options {
        let most = self.segment_bytes;
        let segment_bytes = (bytes / SEGMENTS_A_VOLUME).clamp(MIN_SEGMENT_BYTES.min(most), most);
        let part = |bytes: usize| (bytes as u64 * segment_bytes / most) as usize;
        let state_buffer_bytes = part(self.state_buffer_bytes).max(MIN_SEGMENT_BYTES as usize);
        Options {
            segment_bytes,
            batch_bytes: part(self.batch_bytes).max(self.frame_bytes),
            state_buffer_bytes,
            clean_bytes: part(self.clean_bytes as usize) as u64,
            mark_bytes: segment_bytes,
            ballast_bytes: (bytes / BALLASTS_A_VOLUME).clamp(MIN_BALLAST_BYTES, self.ballast_bytes),
            ..self
        }
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            segment_bytes: 64 << 20,
            small_segment_bytes: 16 << 20,
            frame_bytes: 64 << 10,
            batch_bytes: 4 << 20,
            tail_bytes: 16 << 20,
            cache_bytes: 16 << 20,
            state_cache_bytes: 64 << 20,
            background_jobs: 2,
            state_buffer_bytes: 16 << 20,
            garbage: 0.5,
            clean_bytes: 256 << 20,
            mark_bytes: 64 << 20,
            ballast_bytes: 144 << 20,
            accept_loss: false,
            check_group: |_, _, _| Ok(()),
            env: Env::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_grow_with_the_log_as_far_as_its_volume_allows() {
        let mib = |options: &Options, segments| options.closes_at_bytes(segments) >> 20;
        let (large, small) = (Options::default(), Options::default().of_volume(1 << 30));
        for (segments, of_large) in [(0, 16), (1_024, 16), (2_048, 32), (4_096, 64), (u64::MAX, 64)] {
            assert_eq!((mib(&large, segments), mib(&small, segments)), (of_large, 8));
        }
    }

    #[test]
    fn what_a_store_keeps_for_itself_is_a_small_part_of_any_volume() {
        for mib in [64, 100, 200, 1_000, 10_000, 1_000_000] {
            let volume = mib << 20;
            let options = Options::default().of_volume(volume);
            let kept = options.mark_bytes + options.ballast_bytes;
            assert!(kept <= volume / 12, "of {mib} MiB {kept} bytes");
            assert!(options.ballast_bytes > 2 * options.segment_bytes);
        }
        let (large, default) = (Options::default().of_volume(1 << 40), Options::default());
        assert_eq!(large.segment_bytes, default.segment_bytes);
        assert_eq!(large.mark_bytes, default.mark_bytes);
        assert_eq!(large.ballast_bytes, default.ballast_bytes);
        assert_eq!(large.batch_bytes, default.batch_bytes);
    }
}
