//! Copies the live data of cleaned segments into cold segments.

use std::sync::Arc;

use bytes::Bytes;
use rocksdb::WriteBatch;

use super::clean::RunUsage;
use super::frame_builder::FrameBuilder;
use super::op::Relocation;
use super::reader::Reader;
use super::recover::FrameScanner;
use super::shared::Shared;
use crate::log::{Entry, GroupId, Liveness, StorageError};
use crate::segment_index::Run;

/// Writes cold segments.
pub struct Copier<'a> {
    shared: &'a Arc<Shared>,
    segment: u64,
    segment_bytes: u64,
    batch: WriteBatch,
    value: Vec<u8>,
}

/// The destination of one run's entries: the frame being built, and the run formed by the frames written so far.
struct RunCopy {
    builder: FrameBuilder,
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
    pub fn copy(&mut self, segment: u64, usages: &[RunUsage]) -> Result<Vec<Relocation>, StorageError> {
        // A cold segment larger than its memtable would be flushed as two overlapping files.
        let incoming: u64 = usages.iter().map(|usage| usage.live_bytes).sum();
        if self.segment_bytes > 0 && self.segment_bytes + incoming > self.shared.options.segment_bytes {
            self.next_segment()?;
        }
        let db = &self.shared.db;
        let mut frames = FrameScanner::new(db, segment)?;
        let target = |usage: &RunUsage| RunCopy {
            builder: FrameBuilder::new(usage.group.id),
            run: None,
            next: usage.run.first,
        };
        let mut targets: Vec<(Stripper, RunCopy)> = usages
            .iter()
            .map(|usage| (Stripper::for_run(usage), target(usage)))
            .collect();
        let is_damaged = loop {
            let (id, frame) = match frames.next() {
                Ok(Some(found)) => found,
                Ok(None) => break false,
                Err(StorageError::Damaged { .. }) => break true,
                Err(error) => return Err(error),
            };
            for (usage, (stripper, target)) in usages.iter().zip(&mut targets) {
                if usage.group.id != id {
                    continue;
                }
                let range = frame.first().max(usage.run.first)..frame.next().min(usage.run.last + 1);
                for index in range {
                    target.next = index + 1;
                    if let Some(data) = frame.get(index).and_then(|data| stripper.strip(index, data)) {
                        self.add(target, index, data)?;
                    }
                }
            }
        };
        let mut moved = Vec::new();
        for (usage, (stripper, mut target)) in usages.iter().zip(targets) {
            if is_damaged {
                self.copy_rest(usage, &stripper, &mut target)?;
            }
            self.write_frame(&mut target)?;
            moved.push(Relocation {
                group: usage.group.clone(),
                pin: usage.pin,
                from: usage.run,
                to: target.run,
            });
        }
        Ok(moved)
    }

    /// Copies the rest of a run entry by entry, to avoid a corrupt block that a repair has abandoned. Corruption within the run
    /// is still an error.
    fn copy_rest(
        &mut self,
        usage: &RunUsage,
        stripper: &Stripper,
        target: &mut RunCopy,
    ) -> Result<(), StorageError> {
        let reader = Reader::new(self.shared);
        for index in target.next..=usage.run.last {
            let data = match reader.get(&usage.group, index, None) {
                Err(StorageError::Missing { .. }) => continue,
                data => data?,
            };
            if let Some(data) = stripper.strip(index, data) {
                self.add(target, index, data)?;
            }
        }
        Ok(())
    }

    /// Writes and flushes entries that come from elsewhere, and returns their run.
    pub fn write_entries(
        &mut self,
        group: GroupId,
        entries: Vec<Entry>,
    ) -> Result<Option<Run>, StorageError> {
        let mut target = RunCopy {
            builder: FrameBuilder::new(group),
            run: None,
            next: 0,
        };
        for Entry { index, data } in entries {
            self.add(&mut target, index, data)?;
        }
        self.write_frame(&mut target)?;
        self.finish()?;
        Ok(target.run)
    }

    /// Flushes the last cold segment.
    pub fn finish(&mut self) -> Result<(), StorageError> {
        if self.segment_bytes > 0 {
            self.next_segment()?;
        }
        Ok(())
    }

    /// The number of the first unused cold segment.
    pub fn next_unused(&self) -> u64 {
        self.segment + u64::from(self.segment_bytes > 0)
    }

    fn next_segment(&mut self) -> Result<(), StorageError> {
        self.write()?;
        self.shared.db.flush_cold()?;
        self.segment += 1;
        self.segment_bytes = 0;
        Ok(())
    }

    fn add(&mut self, target: &mut RunCopy, index: u64, data: Bytes) -> Result<(), StorageError> {
        if !target
            .builder
            .fits(index, data.len(), self.shared.options.frame_bytes)
        {
            self.write_frame(target)?;
        }
        target.builder.push(index, data);
        Ok(())
    }

    fn write_frame(&mut self, target: &mut RunCopy) -> Result<(), StorageError> {
        let Some(frame) = target.builder.finish(self.segment) else {
            return Ok(());
        };
        frame.parts.copy_to(&mut self.value);
        self.batch.put(frame.key(), &self.value);
        let frame = frame.run;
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
    keep_from: u64,
    liveness: Option<Arc<dyn Liveness>>,
}

impl Stripper {
    fn for_run(usage: &RunUsage) -> Stripper {
        let keep_from = if usage.group.opened_durability().is_some() && !usage.is_pinned {
            usage.group.lock().first
        } else {
            0
        };
        Stripper {
            keep_from,
            liveness: usage.group.liveness(),
        }
    }

    fn strip(&self, index: u64, data: Bytes) -> Option<Bytes> {
        if index >= self.keep_from {
            return Some(data);
        }
        self.liveness.as_ref()?.strip(index, &data)
    }
}
