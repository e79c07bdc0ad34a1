//! Paces the flushing of closed segments.
//!
//! A disk processes writes in order, so while a segment is flushed in large writes, each fsync of the log queues behind
//! megabytes of data. Small sequential writes avoid that delay but waste much of the disk's throughput, so they are used only
//! under low load.

use std::ffi::{CStr, c_int};
use std::ptr;

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, DB};

/// The load is low if a segment took at least this long per byte to fill (33 MB/s), and the previous one has been flushed.
const LOW_LOAD_NS_PER_BYTE: u64 = 30;

/// Consecutive low-load segments before returning to small writes. This is high because some disks are too slow for them at any
/// load.
const LOW_LOAD_SEGMENTS: u32 = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FlushPace {
    /// Writes of 64 KiB, each of which waits for the previous one to reach the disk.
    Throttled,
    /// The initial setting: writes of 1 MiB without waiting.
    #[default]
    FullSpeed,
}

impl FlushPace {
    /// Applies this pacing to future flushes.
    ///
    /// # Errors
    /// Returns RocksDB's message, for example if it cannot write its options file.
    pub fn set(self, db: &DB) -> Result<(), String> {
        let keys = [
            c"writable_file_max_buffer_size",
            c"bytes_per_sync",
            c"strict_bytes_per_sync",
        ];
        let values = match self {
            FlushPace::Throttled => [c"65536", c"32768", c"true"],
            FlushPace::FullSpeed => [c"1048576", c"1048576", c"false"],
        };
        let keys = keys.map(CStr::as_ptr);
        let values = values.map(CStr::as_ptr);
        let mut error = ptr::null_mut();
        // SAFETY: the database is open while it is borrowed, and both arrays hold `count` static C strings. A non-null `error`
        // is a string that RocksDB allocated for the caller to free.
        unsafe {
            let count = keys.len() as c_int;
            ffi::rocksdb_set_db_options(db.as_raw_ptr(), count, keys.as_ptr(), values.as_ptr(), &mut error);
            if error.is_null() {
                return Ok(());
            }
            let message = CStr::from_ptr(error).to_string_lossy().into_owned();
            ffi::rocksdb_free(error.cast());
            Err(message)
        }
    }
}

/// Chooses the flush pacing from the rate at which segments fill.
pub struct Pacer {
    pace: FlushPace,
    /// The time at which the active segment was started.
    started_ns: u64,
    /// Consecutive segments written under low load.
    low_load_streak: u32,
}

impl Pacer {
    pub fn new(now_ns: u64) -> Pacer {
        Pacer {
            pace: FlushPace::FullSpeed,
            started_ns: now_ns,
            low_load_streak: LOW_LOAD_SEGMENTS,
        }
    }

    /// Returns the pacing for the segment just closed, if it has changed. `is_behind` means that an earlier segment is still
    /// being flushed.
    pub fn on_segment_closed(&mut self, now_ns: u64, bytes: u64, is_behind: bool) -> Option<FlushPace> {
        let took_ns = now_ns.saturating_sub(std::mem::replace(&mut self.started_ns, now_ns));
        self.low_load_streak = if is_behind || took_ns < bytes * LOW_LOAD_NS_PER_BYTE {
            0
        } else {
            self.low_load_streak.saturating_add(1)
        };
        let pace = if self.low_load_streak >= LOW_LOAD_SEGMENTS {
            FlushPace::Throttled
        } else {
            FlushPace::FullSpeed
        };
        (std::mem::replace(&mut self.pace, pace) != pace).then_some(pace)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn flushes_are_throttled_only_under_low_load() {
        const BYTES: u64 = 1 << 20;
        const LOW_LOAD_NS: u64 = BYTES * LOW_LOAD_NS_PER_BYTE;
        let mut pacer = Pacer::new(0);
        let mut now_ns = 0;
        let mut close = |after_ns, is_behind| {
            now_ns += after_ns;
            pacer.on_segment_closed(now_ns, BYTES, is_behind)
        };
        assert_eq!(close(LOW_LOAD_NS, false), Some(FlushPace::Throttled));
        for (after_ns, is_behind) in [(LOW_LOAD_NS - 1, false), (60 * LOW_LOAD_NS, true)] {
            assert_eq!(close(LOW_LOAD_NS, false), None);
            assert_eq!(close(after_ns, is_behind), Some(FlushPace::FullSpeed));
            for _ in 1..LOW_LOAD_SEGMENTS {
                assert_eq!(close(LOW_LOAD_NS, false), None);
            }
            assert_eq!(close(LOW_LOAD_NS, false), Some(FlushPace::Throttled));
        }
    }

    #[test]
    fn rocksdb_accepts_both_paces() {
        let dir = tempfile::tempdir().unwrap();
        let db = DB::open_default(dir.path()).unwrap();
        for (pace, line) in [
            (FlushPace::Throttled, "strict_bytes_per_sync=true"),
            (FlushPace::FullSpeed, "strict_bytes_per_sync=false"),
        ] {
            pace.set(&db).unwrap();
            let files = dir.path().read_dir().unwrap().map(|file| file.unwrap().path());
            let newest = files
                .filter(|path| path.to_string_lossy().contains("OPTIONS-"))
                .max();
            assert!(std::fs::read_to_string(newest.unwrap()).unwrap().contains(line));
        }
    }

    #[test]
    fn failure_to_persist_options_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let db = DB::open_default(dir.path()).unwrap();
        dir.close().unwrap();
        let error = FlushPace::Throttled.set(&db).unwrap_err();
        assert!(error.contains("unable to persist options"), "{error}");
    }
}
