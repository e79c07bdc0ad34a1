//! The background work of the blob writer: measuring the append threshold, and zero-filling spares while no blob dies.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::fs::{Advice, fadvise};

use super::probe::measure_append_threshold;
use super::spares::Spares;
use crate::env::Clock;

/// A spare is written in pieces of this size, so that a commit waits behind little of it.
const PIECE_BYTES: u64 = 64 << 10;
/// Maximum time over which the pieces are spread. Closing the store waits for them.
const MAX_FILL_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub enum Task {
    Measure,
    /// Adds a spare of `size` bytes to the pool, within about `time`.
    Fill {
        size: u64,
        time: Duration,
    },
}

/// Runs one task on a thread of its own.
pub struct Preparer {
    pub spares: Arc<Spares>,
    pub clock: Arc<dyn Clock>,
}

impl Preparer {
    /// The thread returns the append threshold, if it has measured that.
    pub fn spawn(self, task: Task) -> io::Result<JoinHandle<Option<usize>>> {
        thread::Builder::new().name("log-preparer".into()).spawn(move || {
            let path = self.spares.new_path();
            let outcome = self.run(task, &path);
            if outcome.is_ok() && matches!(task, Task::Fill { .. }) {
                self.spares.add(path);
                return None;
            }
            // No data depends on the file. A commit that meets the same fault reports it as its own.
            if let Err(error) = &outcome {
                tracing::warn!("cannot write {}: {error}", path.display());
            }
            self.spares.discard(path);
            outcome.ok().flatten()
        })
    }

    fn run(&self, task: Task, path: &Path) -> io::Result<Option<usize>> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        let file = File::create_new(path)?;
        match task {
            Task::Measure => measure_append_threshold(&file, &self.spares, &*self.clock).map(Some),
            Task::Fill { size, time } => self.fill(&file, size, time).map(|()| None),
        }
    }

    fn fill(&self, file: &File, size: u64, time: Duration) -> io::Result<()> {
        let zeros = vec![0; PIECE_BYTES as usize];
        let pieces = size.div_ceil(PIECE_BYTES);
        let interval_ns = time.min(MAX_FILL_TIME).as_nanos() as u64 / pieces.max(1);
        for piece in 0..pieces {
            let due_ns = self.clock.now_ns() + interval_ns;
            let offset = piece * PIECE_BYTES;
            self.spares.write_zeros(file, &zeros, offset)?;
            // This hint starts the writeback of dirty pages. An fsync would also commit the file system's journal.
            let _ = fadvise(file, offset, NonZeroU64::new(PIECE_BYTES), Advice::DontNeed);
            thread::park_timeout(Duration::from_nanos(due_ns.saturating_sub(self.clock.now_ns())));
        }
        file.sync_data()
    }
}
