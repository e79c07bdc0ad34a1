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
use mainstem_streams::{Error, Level2, StreamRef};

use crate::records::scan::Scan;
use crate::service::{Topics, count};
use crate::settings::Compaction;

/// Maximum keys per round (25 MiB). The remaining records wait for the next round.
const MAX_KEYS: usize = 900_000;
/// Maximum sequence ranges per removal command.
const RANGES: usize = 1024;
const VERSION: u8 = 1;

/// A partition's compaction progress, stored with the partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Note {
    /// Keys are unique up to `clean_seq`, and `kept` records remain in that range.
    clean_seq: u64,
    kept: u64,
    /// Tombstones up to this sequence have had no older records since `tombstones_since_ms`; 0 if there are none.
    buried_seq: u64,
    buried_ms: i64,
}

impl Note {
    fn encode(self) -> Vec<u8> {
        let mut out = vec![VERSION];
        for number in [self.clean_seq, self.kept, self.buried_seq] {
            out.put_varint(number);
        }
        out.put_signed(self.buried_ms);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, Truncated> {
        let mut reader = Reader::new(bytes.strip_prefix(&[VERSION]).ok_or(Truncated)?);
        Ok(Self {
            clean_seq: reader.varint()?,
            kept: reader.varint()?,
            buried_seq: reader.varint()?,
            buried_ms: reader.signed()?,
        })
    }
}

/// The latest sequence of each key. Keys are identified by a 128-bit hash with a secret seed, so producers cannot force
/// collisions.
#[derive(Default)]
struct Latest {
    secret: RandomState,
    seqs: HashMap<[u64; 2], u64>,
}

impl Latest {
    fn digest(&self, key: &[u8]) -> [u64; 2] {
        [0_u8, 1].map(|half| self.secret.hash_one((half, key)))
    }
}

/// Compacts the partitions that this node leads and that are due.
pub(crate) async fn tend(store: Arc<Topics>) {
    for stream in store.streams.select(|config| Compaction::of(config).is_some()) {
        if let Err(error) = (Round {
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

struct Round<'a> {
    store: &'a Topics,
    stream: &'a StreamRef,
}

impl Round<'_> {
    /// Returns `None` if this node does not lead the partition, or it is not compacted.
    fn settings(&self) -> Option<Compaction> {
        self.store.streams.lead_of(self.stream)?;
        Compaction::of(
            &*self
                .store
                .streams
                .config(self.stream.account(), self.stream.name())?,
        )
    }

    /// The last sequence that was stored at least `age_ms` ago.
    async fn older_than(&self, age_ms: i64) -> Result<u64, Error> {
        let at_ns = (self.store.now_ms() - age_ms).max(0) as u64 * 1_000_000;
        Ok(self
            .store
            .streams
            .seq_at(self.stream.account(), self.stream.name(), at_ns)
            .await?
            - 1)
    }

    async fn run(&self) -> Result<(), Error> {
        let streams = &self.store.streams;
        let Some(settings) = self.settings() else {
            return Ok(());
        };
        let ends = streams.ends(self.stream.account(), self.stream.name())?;
        let note = Note::decode(&streams.compaction_note(self.stream)?).unwrap_or_default();
        let is_buried = note.buried_seq > 0 && self.store.now_ms() - note.buried_ms >= settings.tombstones_ms;
        if ends.stable_seq <= note.clean_seq && !is_buried {
            return Ok(());
        }
        let ripe_seq = self
            .older_than(settings.min_lag_ms)
            .await?
            .min(ends.stable_seq)
            .max(note.clean_seq);
        let dirty = ripe_seq - note.clean_seq;
        let is_worth = dirty as f64 >= settings.dirty_ratio * (dirty + note.kept.min(ends.msgs)) as f64;
        let is_due = dirty > 0 && (is_worth || self.older_than(settings.max_lag_ms).await? > note.clean_seq);
        if !is_due && !is_buried {
            return Ok(());
        }
        let level = streams.level_2().await?.ok_or(Error::NotAvailable)?;
        let (latest, clean_seq) = self.find_latest(note.clean_seq + 1, ripe_seq).await?;
        self.remove(
            level,
            &latest,
            Note {
                clean_seq,
                kept: 0,
                ..note
            },
            is_buried,
        )
        .await
    }

    /// Maps keys to their latest sequence. Also returns the last sequence covered, which is below `to` if the key limit was
    /// reached.
    async fn find_latest(&self, from: u64, mut to: u64) -> Result<(Latest, u64), Error> {
        let mut latest = Latest::default();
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

    async fn remove(
        &self,
        level: Level2,
        latest: &Latest,
        mut note: Note,
        is_buried: bool,
    ) -> Result<(), Error> {
        let buried_seq = if is_buried {
            std::mem::take(&mut note.buried_seq)
        } else {
            0
        };
        let mut scan = Scan::new(&self.store.streams, self.stream, 1, note.clean_seq);
        let (mut ranges, mut has_tombstones) = (Vec::<(u64, u64)>::new(), false);
        loop {
            let goes_on = scan.next(i64::MIN, |record| {
                let is_tombstone = record.key.is_some() && !record.has_value;
                let last = record.key.and_then(|key| latest.seqs.get(&latest.digest(key)));
                let goes =
                    last.is_some_and(|last| *last > record.seq) || (is_tombstone && record.seq <= buried_seq);
                match ranges.last_mut() {
                    _ if !goes => {
                        note.kept += 1;
                        has_tombstones |= is_tombstone;
                    }
                    Some((_, last)) if *last + 1 == record.seq => *last = record.seq,
                    _ => ranges.push((record.seq, record.seq)),
                }
                ControlFlow::Continue(())
            });
            let goes_on = goes_on.await?;
            if ranges.len() >= RANGES || !goes_on {
                for some in std::mem::take(&mut ranges).chunks(RANGES) {
                    self.settings().ok_or(Error::NotAvailable)?;
                    let removed = self
                        .store
                        .streams
                        .compact(level, self.stream.id(), some.to_vec(), b"")
                        .await?;
                    count(&self.store.counts.compacted, removed);
                }
            }
            if !goes_on {
                break;
            }
        }
        if has_tombstones && note.buried_seq == 0 {
            (note.buried_seq, note.buried_ms) = (note.clean_seq, self.store.now_ms());
        }
        self.store
            .streams
            .compact(level, self.stream.id(), Vec::new(), &note.encode())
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
        fn notes_come_back(clean_seq: u64, kept: u64, buried_seq: u64, buried_ms: i64) {
            let note = Note { clean_seq, kept, buried_seq, buried_ms };
            prop_assert_eq!(Note::decode(&note.encode()), Ok(note));
        }
    }
}
