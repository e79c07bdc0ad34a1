//! Storage options.

use std::path::Path;
use std::time::Duration;

use crate::env::Env;
use crate::inspect::{CheckGroup, RepairableEnd};

/// A store's sizes and limits.
#[derive(Clone, Debug)]
pub struct Options {
    /// Maximum segment size, used once the log is long. A segment is the unit of cleaning, and about what a restart reads.
    pub segment_bytes: u64,
    /// Segment size while the log is short, if less than `segment_bytes`. A segment stays in memory until it is closed and
    /// flushed.
    pub small_segment_bytes: u64,
    /// Maximum size of a frame, which packs entries of one group that are written together.
    pub frame_bytes: usize,
    /// Approximate maximum size of one synced write.
    pub batch_bytes: usize,
    /// Size from which a write goes to a blob instead of the WAL. `None` chooses by the load, and by what fsyncs cost.
    pub blob_bytes: Option<usize>,
    /// Memory for recent entries, over all groups. Unwritten entries are kept in addition.
    pub tail_bytes: usize,
    /// Size of the cache of frames read from disk.
    pub cache_bytes: usize,
    /// Size of the log's RocksDB block cache, for index blocks and large frames. Other frames have their own cache.
    pub block_cache_bytes: usize,
    /// Bytes appended to an in-memory group after which its dead entries are freed without waiting for the next cleaning pass.
    pub memory_garbage_bytes: u64,
    /// Size of the state's block cache, including indexes and filters.
    pub state_cache_bytes: usize,
    /// Concurrent RocksDB flushes and compactions. The databases share the threads.
    pub background_jobs: usize,
    /// Size of the state's memtable. After a crash, unflushed rows are rebuilt by replaying the log.
    pub state_buffer_bytes: usize,
    /// Fraction of dead bytes, from 0 to 1, at which a segment's live data is copied forward.
    pub garbage_ratio: f64,
    /// Maximum bytes copied per cleaning pass.
    pub max_copy_bytes: u64,
    /// Free space below which the store counts as full. 0 disables the check.
    pub min_free_bytes: u64,
    /// Size of the reserved file that is released when the disk fills. Accepted writes still need space: closing a segment
    /// writes it a second time, and rows are flushed.
    pub ballast_bytes: u64,
    /// Repairs a damaged store and opens it for writing, permanently giving up the lost data.
    pub accept_loss: bool,
    /// Compares a group's rows with its log, before anything is opened for writing.
    pub check_group: CheckGroup,
    /// Decides which damaged entries still let the store open for writing.
    pub repairable_end: RepairableEnd,
    /// Time between the starts of two scrubs. If it is zero, they run only on request.
    pub scrub_interval: Duration,
    /// Rate limit of a scrub; 0 means unlimited.
    pub scrub_bytes_per_s: u64,
    pub env: Env,
}

/// A segment is at most the volume's size divided by this. The minimum free space is one segment. The ballast, recycled WAL
/// files and cleaner copies take a few more.
const SEGMENTS_PER_VOLUME: u64 = 128;

/// Smaller segments would cost more in file overhead than they save.
const MIN_SEGMENT_BYTES: u64 = 512 << 10;

/// Segment count at which segments reach their maximum size. Each is a file, and RocksDB iterates over all files whenever it
/// adds one.
const LONG_LOG_SEGMENTS: u64 = 4_096;

/// The ballast is the volume's size divided by this. It must also absorb what a leader sends before it learns that this node is
/// full.
const BALLAST_DIVISOR: u64 = 16;

/// Lower bound of the ballast file's size. It must fit one message, which may be larger than a segment and is written twice.
const MIN_BALLAST_BYTES: u64 = 4 << 20;

impl Options {
    /// Returns the defaults, scaled to the size of the volume that holds `dir`.
    pub fn for_dir(dir: &Path) -> Options {
        let options = Options::default();
        match options.env.disk.size_bytes(dir) {
            Ok(bytes) => options.scaled_to_volume(bytes),
            Err(error) => {
                tracing::warn!("cannot determine the disk size of {}: {error}", dir.display());
                options
            }
        }
    }

    /// Lowers the sizes of segments and memtables until all write buffers fit in `bytes`: three memtables of the state, three
    /// segments of the log, and one that the cleaner writes.
    #[must_use]
    pub fn with_write_buffers(self, bytes: usize) -> Options {
        let state_buffer_bytes = self.state_buffer_bytes.min(bytes / 10);
        let segment_bytes = (bytes - 3 * state_buffer_bytes) / 4;
        Options {
            segment_bytes: self.segment_bytes.min(segment_bytes as u64),
            batch_bytes: self.batch_bytes.min(segment_bytes / 4),
            state_buffer_bytes,
            ..self
        }
    }

    /// Returns the size at which to close the active segment, given the number of closed ones.
    pub(crate) fn segment_limit(&self, segments: u64) -> u64 {
        let grown = (self.segment_bytes / LONG_LOG_SEGMENTS).saturating_mul(segments);
        grown.max(self.small_segment_bytes).min(self.segment_bytes)
    }

    fn scaled_to_volume(self, bytes: u64) -> Options {
        let max = self.segment_bytes;
        let segment_bytes = (bytes / SEGMENTS_PER_VOLUME).clamp(MIN_SEGMENT_BYTES.min(max), max);
        let scale = |bytes: usize| (bytes as u64 * segment_bytes / max) as usize;
        let state_buffer_bytes = scale(self.state_buffer_bytes).max(MIN_SEGMENT_BYTES as usize);
        Options {
            segment_bytes,
            batch_bytes: scale(self.batch_bytes).max(self.frame_bytes),
            state_buffer_bytes,
            max_copy_bytes: scale(self.max_copy_bytes as usize) as u64,
            min_free_bytes: segment_bytes,
            ballast_bytes: (bytes / BALLAST_DIVISOR).clamp(MIN_BALLAST_BYTES, self.ballast_bytes),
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
            blob_bytes: None,
            tail_bytes: 16 << 20,
            cache_bytes: 16 << 20,
            block_cache_bytes: 24 << 20,
            memory_garbage_bytes: 1 << 30,
            state_cache_bytes: 64 << 20,
            background_jobs: 2,
            state_buffer_bytes: 16 << 20,
            garbage_ratio: 0.5,
            max_copy_bytes: 256 << 20,
            min_free_bytes: 64 << 20,
            ballast_bytes: 144 << 20,
            accept_loss: false,
            check_group: |_, _, _| Ok(()),
            repairable_end: |_, _, _| 0,
            scrub_interval: Duration::ZERO,
            scrub_bytes_per_s: 8 << 20,
            env: Env::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_grow_with_the_log_as_far_as_its_volume_allows() {
        let mib = |options: &Options, segments| options.segment_limit(segments) >> 20;
        let large = Options::default();
        let small = Options::default().scaled_to_volume(1 << 30);
        for (segments, of_large) in [(0, 16), (1_024, 16), (2_048, 32), (4_096, 64), (u64::MAX, 64)] {
            assert_eq!((mib(&large, segments), mib(&small, segments)), (of_large, 8));
        }
    }

    #[test]
    fn write_buffers_shrink_only_below_their_full_size() {
        let sizes = |mib: usize| {
            let options = Options::default().with_write_buffers(mib << 20);
            let segment_bytes = options.segment_limit(u64::MAX) as usize;
            [segment_bytes, options.state_buffer_bytes, options.batch_bytes].map(|bytes| bytes >> 20)
        };
        assert_eq!(sizes(304), [64, 16, 4]);
        assert_eq!(sizes(40), [7, 4, 1]);
    }

    #[test]
    fn reserved_space_is_a_small_part_of_any_volume() {
        for mib in [64, 100, 200, 1_000, 10_000, 1_000_000] {
            let volume = mib << 20;
            let options = Options::default().scaled_to_volume(volume);
            let reserved = options.min_free_bytes + options.ballast_bytes;
            assert!(reserved <= volume / 12, "of {mib} MiB {reserved} bytes");
            assert!(options.ballast_bytes > 2 * options.segment_bytes);
        }
        let large = Options::default().scaled_to_volume(1 << 40);
        let default = Options::default();
        assert_eq!(large.segment_bytes, default.segment_bytes);
        assert_eq!(large.min_free_bytes, default.min_free_bytes);
        assert_eq!(large.ballast_bytes, default.ballast_bytes);
        assert_eq!(large.batch_bytes, default.batch_bytes);
    }
}
