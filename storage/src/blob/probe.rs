//! Measures what fsyncs cost on the store's file system, and derives the append threshold from that.

use std::fs::File;
use std::io;
use std::thread;
use std::time::Duration;

use super::policy::{MAX_APPEND_THRESHOLD, MIN_BLOB_BYTES};
use super::spares::Spares;
use crate::env::Clock;

/// The two write sizes that are timed.
const SMALL_PROBE_BYTES: usize = 16 << 10;
const LARGE_PROBE_BYTES: usize = 256 << 10;
/// The log is busy during the measurement, so only the fastest write of each kind counts. The rounds span several flushes.
const ROUNDS: u64 = 32;
const ROUND_DELAY: Duration = Duration::from_millis(20);

/// Times writes to an empty file, and returns the append threshold. Blocks.
pub fn measure_append_threshold(file: &File, spares: &Spares, clock: &dyn Clock) -> io::Result<usize> {
    let zeros = vec![0; LARGE_PROBE_BYTES];
    let time = |fastest_ns: &mut u64, bytes: usize, offset: u64| {
        let started_ns = clock.now_ns();
        spares.write_zeros(file, &zeros[..bytes], offset)?;
        file.sync_data()?;
        *fastest_ns = (*fastest_ns).min(clock.now_ns().saturating_sub(started_ns));
        io::Result::Ok(())
    };
    let mut costs = SyncCosts {
        small_append_ns: u64::MAX,
        small_overwrite_ns: u64::MAX,
        large_overwrite_ns: u64::MAX,
    };
    for round in 0..ROUNDS {
        let end = LARGE_PROBE_BYTES as u64 + round * SMALL_PROBE_BYTES as u64;
        time(&mut costs.large_overwrite_ns, LARGE_PROBE_BYTES, 0)?;
        time(&mut costs.small_overwrite_ns, SMALL_PROBE_BYTES, 0)?;
        time(&mut costs.small_append_ns, SMALL_PROBE_BYTES, end)?;
        thread::park_timeout(ROUND_DELAY);
    }
    let threshold = costs.append_threshold();
    tracing::info!(
        "commits from {} KiB on may grow a blob file: syncing 16 KiB takes {} us after an append, and {} us after an overwrite",
        threshold >> 10,
        costs.small_append_ns / 1_000,
        costs.small_overwrite_ns / 1_000
    );
    Ok(threshold)
}

/// The durations of writes with their fsyncs.
struct SyncCosts {
    small_append_ns: u64,
    small_overwrite_ns: u64,
    large_overwrite_ns: u64,
}

impl SyncCosts {
    /// The commit size at which growing the file takes as long as writing the commit a second time.
    fn append_threshold(&self) -> usize {
        // Without a journal, growth costs one more small write. A second write of each byte delays commits more than that does.
        if self.small_append_ns < self.small_overwrite_ns.saturating_mul(3) {
            return MIN_BLOB_BYTES;
        }
        let growth_ns = self.small_append_ns.saturating_sub(self.small_overwrite_ns);
        let transfer_ns = self.large_overwrite_ns.saturating_sub(self.small_overwrite_ns);
        let transferred_bytes = (LARGE_PROBE_BYTES - SMALL_PROBE_BYTES) as u64;
        let bytes = growth_ns.saturating_mul(transferred_bytes) / transfer_ns.max(1);
        bytes.clamp(MIN_BLOB_BYTES as u64, MAX_APPEND_THRESHOLD as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn threshold_kib(append_us: u64, small_us: u64, large_us: u64) -> usize {
        let costs = SyncCosts {
            small_append_ns: append_us * 1_000,
            small_overwrite_ns: small_us * 1_000,
            large_overwrite_ns: large_us * 1_000,
        };
        costs.append_threshold() >> 10
    }

    #[test]
    fn append_threshold_rises_with_the_cost_of_growing_a_file() {
        // The first three were measured on ext4 without a journal, on XFS, and on journaled ext4.
        assert_eq!(threshold_kib(299, 130, 660), 16);
        assert_eq!(threshold_kib(538, 164, 590), 210);
        assert_eq!(threshold_kib(1_071, 226, 772), 371);
        assert_eq!(threshold_kib(400, 130, 9_000), 16);
        assert_eq!(threshold_kib(4_000, 1_000, 900), 384);
    }
}
