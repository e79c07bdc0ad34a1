//! Storage metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// Number of power-of-two buckets per histogram.
pub const BUCKETS: usize = 40;

/// Histogram with power-of-two buckets: bucket `k` counts values from `2^(k-1)` up to, but excluding, `2^k`.
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram {
            buckets: [const { AtomicU64::new(0) }; BUCKETS],
            sum: AtomicU64::new(0),
        }
    }
}

impl Histogram {
    pub fn record(&self, value: u64) {
        let bucket = (u64::BITS - value.leading_zeros()) as usize;
        self.buckets[bucket.min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    pub fn read(&self) -> HistogramSnapshot {
        let buckets = std::array::from_fn(|k| self.buckets[k].load(Ordering::Relaxed));
        HistogramSnapshot {
            buckets,
            sum: self.sum.load(Ordering::Relaxed),
        }
    }
}

/// A snapshot of a [`Histogram`].
#[derive(Clone, Copy, Debug)]
pub struct HistogramSnapshot {
    /// `buckets[k]` counts values from `2^(k-1)` up to, but excluding, `2^k`. The last bucket is unbounded.
    pub buckets: [u64; BUCKETS],
    pub sum: u64,
}

impl HistogramSnapshot {
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns an upper bound of quantile `q`, or 0 if the histogram is empty.
    pub fn quantile(&self, q: f64) -> u64 {
        let wanted = (self.count() as f64 * q).ceil() as u64;
        let mut seen = 0;
        for (k, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= wanted && seen > 0 {
                return 1 << k;
            }
        }
        0
    }
}

/// A store's counters, updated by its threads.
#[derive(Default)]
pub struct Metrics {
    pub sync_ns: Histogram,
    pub batch_bytes: Histogram,
    pub batch_ops: Histogram,
    pub appended_bytes: AtomicU64,
    pub tail_bytes: AtomicU64,
    pub tail_hits: AtomicU64,
    pub cache_hits: AtomicU64,
    pub disk_reads: AtomicU64,
    pub blob_bytes: AtomicU64,
    pub blob_fallbacks: AtomicU64,
    pub cold_bytes: AtomicU64,
    pub watermark_bytes: AtomicU64,
    pub segments_freed: AtomicU64,
    pub free_bytes: AtomicU64,
}

/// A snapshot of the counters. Cumulative ones count from when the store was opened.
#[derive(Clone, Copy, Debug)]
pub struct Snapshot {
    /// Duration of each write and its fsync.
    pub sync_ns: HistogramSnapshot,
    pub batch_bytes: HistogramSnapshot,
    pub batch_ops: HistogramSnapshot,
    /// Entry bytes appended to all on-disk groups.
    pub appended_bytes: u64,
    pub written: WrittenBytes,
    /// Writes that went to the WAL because their segment's blob could not be written.
    pub blob_fallbacks: u64,
    /// Memory of RocksDB's write buffers, for the log and the state.
    pub memtable_bytes: u64,
    pub tail_bytes: u64,
    pub frame_cache_bytes: u64,
    pub block_cache_bytes: u64,
    pub state_cache_bytes: u64,
    pub tail_hits: u64,
    pub cache_hits: u64,
    pub disk_reads: u64,
    pub segments: u64,
    pub segments_freed: u64,
    /// Total size of the closed segments.
    pub segment_bytes: u64,
    pub free_bytes: u64,
}

/// Bytes written to disk, by cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WrittenBytes {
    pub blob: u64,
    /// Zeros that filled spare blob files, or measured the disk.
    pub blob_prepare: u64,
    pub wal: u64,
    pub flush: u64,
    pub compaction: u64,
    /// Bytes that the cleaner copied into cold segments. They are also included in `flush`.
    pub cold: u64,
    pub watermark: u64,
    pub state_flush: u64,
    pub state_compaction: u64,
}

impl WrittenBytes {
    pub fn total(&self) -> u64 {
        self.blob
            + self.blob_prepare
            + self.wal
            + self.flush
            + self.compaction
            + self.watermark
            + self.state_flush
            + self.state_compaction
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_upper_bounds() {
        let histogram = Histogram::default();
        assert_eq!(histogram.read().quantile(0.5), 0);
        (0..100).for_each(|value| histogram.record(value));
        let counts = histogram.read();
        assert_eq!((counts.count(), counts.sum), (100, 4950));
        assert_eq!(counts.quantile(0.5), 64);
        assert_eq!(counts.quantile(1.0), 128);
        histogram.record(u64::MAX);
        assert_eq!(histogram.read().buckets[BUCKETS - 1], 1);
    }
}
