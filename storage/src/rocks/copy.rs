//! Copies the live data of cleaned segments into cold segments.

use std::sync::Arc;

use bytes::Bytes;
use rocksdb::WriteBatch;

use super::clean::Piece;
use super::draft::Draft;
use super::op::Moved;
use super::reader::Reader;
use super::recover::Frames;
use super::shared::Shared;
use crate::directory::{COLD, Run};
use crate::frame;
use crate::log::{GroupId, Liveness, StorageError};

/// Writes cold segments.
pub struct Copier<'a> {
    shared: &'a Arc<Shared>,
    segment: u64,
    segment_bytes: u64,
    batch: WriteBatch,
    value: Vec<u8>,
}

/// The destination of one run's entries: the frame being built, and the run formed by the frames written so far.
struct Target {
    draft: Draft,
    run: Option<Run>,
    /// The next source index to examine.
    next: u64,
}

impl<'a> Copier<'a> {
    pub fn new(shared: &'a Arc<Shared>, segment: u64) -> Copier<'a> {
        Copier {
            shared,
            segment,
            segment_bytes: 0,
            batch: WriteBatch::default(),
            value: Vec::new(),
        }
    }

    /// Copies the live entries of a segment's runs, and returns each run's new location.
    pub fn copy(&mut self, segment: u64, pieces: &[Piece]) -> Result<Vec<Moved>, StorageError> {
        // A cold segment larger than its memtable would be flushed as two overlapping files.
        let more: u64 = pieces.iter().map(|piece| piece.live).sum();
        if self.segment_bytes > 0 && self.segment_bytes + more > self.shared.options.segment_bytes {
            self.next_segment()?;
        }
        let db = &self.shared.db;
        let mut frames = Frames::new(db, segment & COLD != 0, segment, GroupId(0))?;
        let target = |piece: &Piece| Target {
            draft: Draft::new(piece.group.id),
            run: None,
            next: piece.run.first,
        };
        let mut targets: Vec<(Stripper, Target)> = pieces
            .iter()
            .map(|piece| (Stripper::of(piece), target(piece)))
            .collect();
        let is_damaged = loop {
            let (id, frame) = match frames.next() {
                Ok(Some((found, id, frame))) if found == segment => (id, frame),
                Ok(_) => break false,
                Err(StorageError::Damaged { .. }) => break true,
                Err(error) => return Err(error),
            };
            for (piece, (stripper, target)) in pieces.iter().zip(&mut targets) {
                if piece.group.id != id {
                    continue;
                }
                let range = frame.first().max(piece.run.first)..frame.next().min(piece.run.last + 1);
                for index in range {
                    target.next = index + 1;
                    if let Some(data) = frame.get(index).and_then(|data| stripper.strip(index, data)) {
                        self.add(target, index, data)?;
                    }
                }
            }
        };
        let mut moved = Vec::new();
        for (piece, (stripper, mut target)) in pieces.iter().zip(targets) {
            if is_damaged {
                self.copy_rest(piece, &stripper, &mut target)?;
            }
            self.put(&mut target)?;
            moved.push(Moved {
                group: piece.group.clone(),
                pin: piece.pin,
                from: piece.run,
                to: target.run,
            });
        }
        Ok(moved)
    }

    /// Copies the rest of a run entry by entry, to avoid a corrupt block that a repair has abandoned. Corruption within the run
    /// is still an error.
    fn copy_rest(
        &mut self,
        piece: &Piece,
        stripper: &Stripper,
        target: &mut Target,
    ) -> Result<(), StorageError> {
        let Shared {
            db, cache, metrics, ..
        } = &**self.shared;
        let reader = Reader { db, cache, metrics };
        for index in target.next..=piece.run.last {
            let data = match reader.get(&piece.group, index) {
                Err(StorageError::Missing { .. }) => continue,
                data => data?,
            };
            if let Some(data) = stripper.strip(index, data) {
                self.add(target, index, data)?;
            }
        }
        Ok(())
    }

    /// Flushes the last cold segment.
    pub fn finish(&mut self) -> Result<(), StorageError> {
        if self.segment_bytes > 0 {
            self.next_segment()?;
        }
        Ok(())
    }

    /// The number of the first unused cold segment.
    pub fn next(&self) -> u64 {
        self.segment + u64::from(self.segment_bytes > 0)
    }

    fn next_segment(&mut self) -> Result<(), StorageError> {
        self.write()?;
        self.shared.db.flush_cold()?;
        self.segment += 1;
        self.segment_bytes = 0;
        Ok(())
    }

    fn add(&mut self, target: &mut Target, index: u64, data: Bytes) -> Result<(), StorageError> {
        if !target
            .draft
            .has_room(index, data.len(), self.shared.options.frame_bytes)
        {
            self.put(target)?;
        }
        target.draft.push(index, data);
        Ok(())
    }

    fn put(&mut self, target: &mut Target) -> Result<(), StorageError> {
        let Some(frame) = target.draft.take(self.segment, &mut self.value) else {
            return Ok(());
        };
        let key = frame::key(self.segment, target.draft.group(), frame.first);
        self.batch.put(key, &self.value);
        self.segment_bytes += frame.bytes;
        target.run = Some(match target.run {
            Some(run) => Run {
                last: frame.last,
                bytes: run.bytes + frame.bytes,
                ..run
            },
            None => frame,
        });
        if self.batch.size_in_bytes() >= self.shared.options.batch_bytes {
            self.write()?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), StorageError> {
        let batch = std::mem::take(&mut self.batch);
        self.shared.db.write_cold(batch)
    }
}

/// Removes the dead parts of a run's entries.
struct Stripper {
    /// Entries from this index on are kept unchanged.
    first: u64,
    liveness: Option<Arc<dyn Liveness>>,
}

impl Stripper {
    fn of(piece: &Piece) -> Stripper {
        let first = if piece.group.opened().is_some() && !piece.is_pinned {
            piece.group.lock().first
        } else {
            0
        };
        Stripper {
            first,
            liveness: piece.group.liveness(),
        }
    }

    fn strip(&self, index: u64, data: Bytes) -> Option<Bytes> {
        if index >= self.first {
            return Some(data);
        }
        self.liveness.as_ref()?.strip(index, &data)
    }
}
