//! Log compaction: keeps only the last record of each key.
//!
//! A partition's leader scans the records added since the last round to find each key's latest sequence. It then scans from the
//! start and removes superseded records, oldest first, so a tombstone is never removed before the records that it deletes. The
//! log cleaner reclaims the space. Partitions are compacted one at a time.

use std::hash::{BuildHasher as _, RandomState};
use std::ops::ControlFlow;
use std::sync::Arc;

use foldhash::HashMap;
use mainstem_record::{Reader, Truncated, Writer as _};
use mainstem_streams::{Error, StreamRef};

use crate::records::scan::Scan;
use crate::service::{Topics, count};
use crate::settings::Compaction;

/// Maximum keys per round (25 MiB). The remaining records wait for the next round.
const MAX_KEYS: usize = 900_000;
/// Maximum sequence ranges per removal command.
const MAX_RANGES: usize = 1024;
const VERSION: u8 = 1;

/// A partition's compaction progress, stored with the partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Checkpoint {
    /// Keys are unique up to `clean_seq`, and `kept` records remain in that range.
    clean_seq: u64,
    kept: u64,
    /// Tombstones up to this sequence have had no older records since `tombstones_since_ms`; 0 if there are none.
    tombstones_seq: u64,
    tombstones_since_ms: i64,
}

impl Checkpoint {
    fn encode(self) -> Vec<u8> {
        let mut out = vec![VERSION];
        for number in [self.clean_seq, self.kept, self.tombstones_seq] {
            out.put_varint(number);
        }
        out.put_signed(self.tombstones_since_ms);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, Truncated> {
        let mut reader = Reader::new(bytes.strip_prefix(&[VERSION]).ok_or(Truncated)?);
        Ok(Self {
            clean_seq: reader.varint()?,
            kept: reader.varint()?,
            tombstones_seq: reader.varint()?,
            tombstones_since_ms: reader.signed()?,
        })
    }
}

/// The latest sequence of each key. Keys are identified by a 128-bit hash with a secret seed, so producers cannot force
/// collisions.
#[derive(Default)]
struct KeyIndex {
    secret: RandomState,
    seqs: HashMap<[u64; 2], u64>,
}

impl KeyIndex {
    fn digest(&self, key: &[u8]) -> [u64; 2] {
        [0_u8, 1].map(|half| self.secret.hash_one((half, key)))
    }
}

/// Compacts the partitions that this node leads and that are due.
pub(crate) async fn compact_all(store: Arc<Topics>, partitions: Vec<StreamRef>) {
    for stream in partitions {
        if let Err(error) = (CompactionRound {
            store: &store,
            stream: &stream,
        })
        .run()
        .await
        {
            match error {
                Error::StoreBroken(_) => tracing::warn!(?stream, %error, "partition compaction failed"),
                _ => tracing::debug!(?stream, %error, "partition compaction failed; will retry"),
            }
        }
    }
}

struct CompactionRound<'a> {
    store: &'a Topics,
    stream: &'a StreamRef,
}

impl CompactionRound<'_> {
    /// Returns `None` if this node does not lead the partition, or it is not compacted.
    fn settings(&self) -> Option<Compaction> {
        self.store.streams.cluster().leadership_of(self.stream)?;
        Compaction::from_config(
            &*self
                .store
                .streams
                .config(self.stream.account(), self.stream.name())?,
        )
    }

    /// The last sequence that was stored at least `age_ms` ago.
    async fn last_seq_older_than(&self, age_ms: i64) -> Result<u64, Error> {
        let at_ns = (self.store.now_ms() - age_ms).max(0) as u64 * 1_000_000;
        Ok(self
            .store
            .streams
            .reads()
            .seq_at(self.stream.account(), self.stream.name(), at_ns)
            .await?
            - 1)
    }

    async fn run(&self) -> Result<(), Error> {
        let streams = &self.store.streams;
        let Some(settings) = self.settings() else {
            return Ok(());
        };
        let ends = streams
            .reads()
            .bounds(self.stream.account(), self.stream.name())?;
        let checkpoint =
            Checkpoint::decode(&streams.reads().compaction_note(self.stream)?).unwrap_or_default();
        let age_ms = self.store.now_ms() - checkpoint.tombstones_since_ms;
        let retention_ms = settings.tombstone_retention_ms;
        // If the clock was set back since the checkpoint, the records' own age counts.
        let tombstones_expired = checkpoint.tombstones_seq > 0
            && (age_ms >= retention_ms
                || (age_ms < -retention_ms
                    && self.last_seq_older_than(retention_ms).await? >= checkpoint.tombstones_seq));
        if ends.stable_seq <= checkpoint.clean_seq && !tombstones_expired {
            return Ok(());
        }
        let cleanable_seq = self
            .last_seq_older_than(settings.min_lag_ms)
            .await?
            .min(ends.stable_seq)
            .max(checkpoint.clean_seq);
        let dirty = cleanable_seq - checkpoint.clean_seq;
        let is_dirty_enough =
            dirty as f64 >= settings.dirty_ratio * (dirty + checkpoint.kept.min(ends.msgs)) as f64;
        let is_due = dirty > 0
            && (is_dirty_enough
                || self.last_seq_older_than(settings.max_lag_ms).await? > checkpoint.clean_seq);
        if !is_due && !tombstones_expired {
            return Ok(());
        }
        let (latest, clean_seq) = self.find_latest(checkpoint.clean_seq + 1, cleanable_seq).await?;
        self.remove_superseded(
            &latest,
            Checkpoint {
                clean_seq,
                kept: 0,
                ..checkpoint
            },
            tombstones_expired,
        )
        .await
    }

    /// Maps keys to their latest sequence. Also returns the last sequence covered, which is below `to` if the key limit was
    /// reached.
    async fn find_latest(&self, from: u64, mut to: u64) -> Result<(KeyIndex, u64), Error> {
        let mut latest = KeyIndex::default();
        let mut scan = Scan::new(&self.store.streams, self.stream, from, to);
        while scan
            .next(i64::MIN, |record| {
                if let Some(key) = record.key {
                    latest.seqs.insert(latest.digest(key), record.seq);
                }
                if latest.seqs.len() < MAX_KEYS {
                    return ControlFlow::Continue(());
                }
                to = record.seq;
                ControlFlow::Break(())
            })
            .await?
        {}
        Ok((latest, to))
    }

    async fn remove_superseded(
        &self,
        latest: &KeyIndex,
        mut checkpoint: Checkpoint,
        tombstones_expired: bool,
    ) -> Result<(), Error> {
        let tombstones_seq = if tombstones_expired {
            std::mem::take(&mut checkpoint.tombstones_seq)
        } else {
            0
        };
        let mut scan = Scan::new(&self.store.streams, self.stream, 1, checkpoint.clean_seq);
        let mut ranges = Vec::<(u64, u64)>::new();
        let mut has_tombstones = false;
        loop {
            let has_more = scan.next(i64::MIN, |record| {
                let is_tombstone = record.key.is_some() && !record.has_value;
                let last = record.key.and_then(|key| latest.seqs.get(&latest.digest(key)));
                let is_removed = last.is_some_and(|last| *last > record.seq)
                    || (is_tombstone && record.seq <= tombstones_seq);
                match ranges.last_mut() {
                    _ if !is_removed => {
                        checkpoint.kept += 1;
                        has_tombstones |= is_tombstone;
                    }
                    Some((_, last)) if *last + 1 == record.seq => *last = record.seq,
                    _ => ranges.push((record.seq, record.seq)),
                }
                ControlFlow::Continue(())
            });
            let has_more = has_more.await?;
            if ranges.len() >= MAX_RANGES || !has_more {
                for chunk in std::mem::take(&mut ranges).chunks(MAX_RANGES) {
                    self.settings().ok_or(Error::NotAvailable)?;
                    let removed = self
                        .store
                        .streams
                        .compact(self.stream.id(), chunk.to_vec(), b"")
                        .await?;
                    count(&self.store.counts.compacted, removed);
                }
            }
            if !has_more {
                break;
            }
        }
        if has_tombstones && checkpoint.tombstones_seq == 0 {
            (checkpoint.tombstones_seq, checkpoint.tombstones_since_ms) =
                (checkpoint.clean_seq, self.store.now_ms());
        }
        self.store
            .streams
            .compact(self.stream.id(), Vec::new(), &checkpoint.encode())
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn checkpoints_round_trip(clean_seq: u64, kept: u64, tombstones_seq: u64, tombstones_since_ms: i64) {
            let checkpoint = Checkpoint { clean_seq, kept, tombstones_seq, tombstones_since_ms };
            prop_assert_eq!(Checkpoint::decode(&checkpoint.encode()), Ok(checkpoint));
        }
    }
}
