//! The bytes after a closed blob's last record: the earlier contents of a recycled file, or a torn write.
//!
//! The cleaner cuts off a long tail to free its space. A short one stays, so that the file is long enough to be recycled again,
//! until an erasure cuts off all of them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use parking_lot::Mutex;

use super::Blobs;
use super::policy::SLACK_DIVISOR;
use crate::rocks::shrink::truncate_in_steps;

#[derive(Clone, Copy)]
struct Tail {
    start: u64,
    file_size: u64,
    /// Whether a truncation has failed. Every pass tries again, but only the first failure is logged.
    has_failed: bool,
}

impl Tail {
    fn is_long(self) -> bool {
        self.file_size - self.start > self.file_size / SLACK_DIVISOR
    }
}

/// The tails of closed blobs, by segment.
#[derive(Default)]
pub struct Tails(Mutex<BTreeMap<u64, Tail>>);

impl Tails {
    /// Records the tail of a blob whose last record ends at `start`, if it has one.
    pub fn record(&self, segment: u64, start: u64, file_size: u64) {
        if file_size > start {
            self.0.lock().insert(
                segment,
                Tail {
                    start,
                    file_size,
                    has_failed: false,
                },
            );
        }
    }

    fn on_trim_failed(&self, segment: u64) {
        if let Some(tail) = self.0.lock().get_mut(&segment) {
            tail.has_failed = true;
        }
    }

    pub(super) fn forget(&self, segment: u64) {
        self.0.lock().remove(&segment);
    }
}

impl Blobs {
    /// Cuts off the long tails, or all of them if `is_erasing`. Returns the segments for which that was impossible. Blocks.
    pub fn trim_tails(&self, is_erasing: bool) -> Vec<u64> {
        let mut due = self.tails.0.lock().clone();
        due.retain(|_, tail| is_erasing || tail.is_long());
        let mut untrimmed = Vec::new();
        for (segment, tail) in due {
            let path = self.path(segment);
            match trim(&path, tail.start) {
                Ok(()) => self.tails.forget(segment),
                Err(error) => {
                    if !tail.has_failed {
                        tracing::warn!("cannot truncate {}: {error}", path.display());
                    }
                    self.tails.on_trim_failed(segment);
                    untrimmed.push(segment);
                }
            }
        }
        untrimmed
    }
}

fn trim(path: &Path, length: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let metadata = file.metadata()?;
    // The store that shares the file may have written records where this one sees a tail.
    if metadata.nlink() > 1 {
        return Err(io::Error::other("it has another hard link"));
    }
    truncate_in_steps(&file, metadata.len(), length)?;
    file.sync_all()
}
