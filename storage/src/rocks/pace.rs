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
const CALM_NS_A_BYTE: u64 = 30;

/// Consecutive low-load segments before returning to small writes. This is high because some disks are too slow for them at any
/// load.
const CALM_SEGMENTS: u32 = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    /// Writes of 64 KiB, each of which waits for the previous one to reach the disk.
    Gentle,
    /// The initial setting: writes of 1 MiB without waiting.
    #[default]
    Full,
}

impl Pace {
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
            Pace::Gentle => [c"65536", c"32768", c"true"],
            Pace::Full => [c"1048576", c"1048576", c"false"],
        };
        let (keys, values) = (keys.map(CStr::as_ptr), values.map(CStr::as_ptr));
        let mut error = ptr::null_mut();
        // SAFETY: the database is open while it is borrowed, and both arrays hold `count` static C strings. A non-null `error`
        // is a string that RocksDB allocated for the caller to free.
        unsafe {
            let count = keys.len() as c_int;
            ffi::rocksdb_set_db_options(db.as_raw_ptr(), count, keys.as_ptr(), values.as_ptr(), &mut error);
            if error.is_null() {
                return Ok(());
            }
            let words = CStr::from_ptr(error).to_string_lossy().into_owned();
            ffi::rocksdb_free(error.cast());
            Err(words)
        }
    }
}

/// Chooses the flush pacing from the rate at which segments fill.
pub struct Pacer {
    pace: Pace,
    /// The time at which the active segment was started.
    begun_ns: u64,
    /// Consecutive segments written under low load.
    calm: u32,
}

impl Pacer {
    pub fn new(now_ns: u64) -> Pacer {
        Pacer {
            pace: Pace::Full,
            begun_ns: now_ns,
            calm: CALM_SEGMENTS,
        }
    }

    /// Returns the pacing for the segment just closed, if it has changed. `is_behind` means that an earlier segment is still
    /// being flushed.
    pub fn segment_closed(&mut self, now_ns: u64, bytes: u64, is_behind: bool) -> Option<Pace> {
        let took_ns = now_ns.saturating_sub(std::mem::replace(&mut self.begun_ns, now_ns));
        self.calm = match is_behind || took_ns < bytes * CALM_NS_A_BYTE {
            true => 0,
            false => self.calm.saturating_add(1),
        };
        let pace = match self.calm >= CALM_SEGMENTS {
            true => Pace::Gentle,
            false => Pace::Full,
        };
        (std::mem::replace(&mut self.pace, pace) != pace).then_some(pace)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_small_only_while_there_is_time() {
        const BYTES: u64 = 1 << 20;
        const CALM_NS: u64 = BYTES * CALM_NS_A_BYTE;
        let (mut pacer, mut now_ns) = (Pacer::new(0), 0);
        let mut close = |after_ns, is_behind| {
            now_ns += after_ns;
            pacer.segment_closed(now_ns, BYTES, is_behind)
        };
        assert_eq!(close(CALM_NS, false), Some(Pace::Gentle));
        for (after_ns, is_behind) in [(CALM_NS - 1, false), (60 * CALM_NS, true)] {
            assert_eq!(close(CALM_NS, false), None);
            assert_eq!(close(after_ns, is_behind), Some(Pace::Full));
            for _ in 1..CALM_SEGMENTS {
                assert_eq!(close(CALM_NS, false), None);
            }
            assert_eq!(close(CALM_NS, false), Some(Pace::Gentle));
        }
    }

    #[test]
    fn rocksdb_takes_both_paces() {
        let folder = tempfile::tempdir().unwrap();
        let db = DB::open_default(folder.path()).unwrap();
        for (pace, line) in [
            (Pace::Gentle, "strict_bytes_per_sync=true"),
            (Pace::Full, "strict_bytes_per_sync=false"),
        ] {
            pace.set(&db).unwrap();
            let files = folder.path().read_dir().unwrap().map(|file| file.unwrap().path());
            let newest = files
                .filter(|path| path.to_string_lossy().contains("OPTIONS-"))
                .max();
            assert!(std::fs::read_to_string(newest.unwrap()).unwrap().contains(line));
        }
    }

    #[test]
    fn options_that_can_not_be_kept_are_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let db = DB::open_default(folder.path()).unwrap();
        folder.close().unwrap();
        let error = Pace::Gentle.set(&db).unwrap_err();
        assert!(error.contains("unable to persist options"), "{error}");
    }
}
