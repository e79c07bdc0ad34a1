//! Tracks the live bytes of the log, per bucket of entries.

use std::ops::{ControlFlow, Range};

use foldhash::{HashMap, HashSet};
use mainstem_storage::StorageError;

use super::rows::Rows;
use crate::keys::{Kind, bucket, kind_prefix};

/// Changed buckets that are tracked for the cleaner. Beyond that, it estimates the whole log again.
const MAX_UNREPORTED: usize = 64 << 10;

/// The log bytes that belong to messages that have not been removed.
#[derive(Debug, Default)]
pub(crate) struct LiveBytes {
    /// Change in bytes per bucket since the last checkpoint.
    changed: HashMap<u64, i64>,
    /// The buckets saved since the last [`take_changed`](Self::take_changed); `None` stands for all.
    unreported: Option<HashSet<u64>>,
}

impl LiveBytes {
    pub(crate) fn add(&mut self, index: u64, bytes: u64) {
        *self
            .changed
            .entry(index / bucket::ENTRIES_PER_BUCKET)
            .or_default() += bytes as i64;
    }

    pub(crate) fn remove(&mut self, index: u64, bytes: u64) {
        *self
            .changed
            .entry(index / bucket::ENTRIES_PER_BUCKET)
            .or_default() -= bytes as i64;
    }

    pub(crate) fn changed_bytes(&self) -> usize {
        self.changed.len() * 24
    }

    /// Returns the entries whose live bytes may have changed since the last call, or `None` if any may have.
    pub(crate) fn take_changed(&mut self) -> Option<Vec<Range<u64>>> {
        let saved = self.unreported.replace(HashSet::default())?;
        let entries =
            |number: &u64| number * bucket::ENTRIES_PER_BUCKET..(number + 1) * bucket::ENTRIES_PER_BUCKET;
        Some(saved.iter().chain(self.changed.keys()).map(entries).collect())
    }

    /// Has the next [`take_changed`](Self::take_changed) report all entries.
    pub(crate) fn mark_all_changed(&mut self) {
        self.unreported = None;
    }

    /// Folds the pending changes into the rows.
    pub(crate) fn save(&mut self, rows: &mut Rows) -> Result<(), StorageError> {
        let changed = std::mem::take(&mut self.changed);
        self.unreported.take_if(|buckets| buckets.len() > MAX_UNREPORTED);
        if let Some(buckets) = &mut self.unreported {
            buckets.extend(changed.keys());
        }
        for (bucket, change) in changed {
            let key = bucket::key(rows.group(), bucket);
            let bytes = read_bucket_bytes(rows, &key)?.saturating_add_signed(change);
            match bytes {
                0 => rows.delete(key),
                _ => rows.put(key, bucket::encode(bytes)),
            }
        }
        Ok(())
    }

    /// Estimates the live bytes in the entries `range`, prorating the buckets that it covers partly. The log ends before `end`,
    /// so the last bucket may have fewer entries.
    pub(crate) fn bytes(&self, rows: &Rows, range: Range<u64>, end: u64) -> Result<u64, StorageError> {
        if range.is_empty() {
            return Ok(0);
        }
        let mut buckets: HashMap<u64, u64> = HashMap::default();
        let bucket_range =
            range.start / bucket::ENTRIES_PER_BUCKET..range.end.div_ceil(bucket::ENTRIES_PER_BUCKET);
        let from = bucket::key(rows.group(), bucket_range.start);
        rows.scan_prefix_from(&from, &kind_prefix(rows.group(), Kind::Bucket), |key, value| {
            let number = bucket::bucket_of(key).unwrap_or(u64::MAX);
            if number >= bucket_range.end {
                return Ok(ControlFlow::Break(()));
            }
            let bytes = bucket::decode(value).map_err(|error| rows.damaged("live bytes", error))?;
            buckets.insert(number, bytes);
            Ok(ControlFlow::Continue(()))
        })?;
        for (bucket, change) in &self.changed {
            if bucket_range.contains(bucket) {
                let bytes = buckets.entry(*bucket).or_default();
                *bytes = bytes.saturating_add_signed(*change);
            }
        }
        let share = |(bucket, bytes): (&u64, &u64)| {
            let entries = bucket * bucket::ENTRIES_PER_BUCKET
                ..((bucket + 1) * bucket::ENTRIES_PER_BUCKET).min(end.max(range.end));
            let common = entries
                .end
                .min(range.end)
                .saturating_sub(entries.start.max(range.start));
            (u128::from(*bytes) * u128::from(common)).div_ceil(u128::from(entries.end - entries.start)) as u64
        };
        Ok(buckets.iter().map(share).sum())
    }
}

fn read_bucket_bytes(rows: &Rows, key: &[u8]) -> Result<u64, StorageError> {
    match rows.get(key)? {
        Some(value) => bucket::decode(&value).map_err(|error| rows.damaged("live bytes", error)),
        None => Ok(0),
    }
}
