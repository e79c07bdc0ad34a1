//! Salvages a corrupt state database by copying its readable rows into a new one.
//!
//! The corrupt database is quarantined until the loss has been handled ([`remove_quarantined`]), so an interrupted repair can
//! start over from it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::db::Access;
use super::error::storage_error;
use super::state::RocksState;
use crate::data_dir::DataDir;
use crate::log::StorageError;
use crate::options::Options;
use crate::state::{Batch, StateStore};

/// Rows are copied in batches of this size.
const BATCH_BYTES: usize = 1 << 20;
/// Maximum key length explored in the search for the next readable row. If keys share a longer prefix, some readable rows are
/// lost too.
const MAX_KEY_BYTES: usize = 512;

/// A range of lost rows, strictly between two readable keys.
#[derive(Clone, Debug)]
pub struct LostRows {
    pub after: Vec<u8>,
    /// `None` if the range extends to the end.
    pub before: Option<Vec<u8>>,
    pub error: StorageError,
}

impl LostRows {
    /// Whether the lost range may overlap `from..to`.
    pub fn may_overlap(&self, from: &[u8], to: &[u8]) -> bool {
        self.after.as_slice() < to && self.before.as_deref().is_none_or(|before| before > from)
    }
}

/// The path of the quarantined state database.
fn quarantine_path(dir: &DataDir) -> PathBuf {
    dir.path().join("state.damaged")
}

/// Fails if a state repair was interrupted, which leaves the store unusable.
pub fn check_repair_finished(dir: &DataDir) -> Result<(), StorageError> {
    let quarantine = quarantine_path(dir);
    if quarantine.exists() {
        Err(StorageError::Damaged {
            file: quarantine,
            offset: 0,
            detail: "state repair was interrupted and must be run again".into(),
        })
    } else {
        Ok(())
    }
}

/// Makes the state readable, and returns the ranges of lost rows.
///
/// `stale` is a reason to distrust the state's manifest even if RocksDB opens it.
pub fn salvage(
    dir: &DataDir,
    options: &Options,
    stale: Option<StorageError>,
) -> Result<Vec<LostRows>, StorageError> {
    let state = dir.state();
    let quarantine = quarantine_path(dir);
    // After an interrupted repair, the original loss may no longer be detectable.
    let interrupted = check_repair_finished(dir).err();
    if interrupted.is_some() {
        remove(&state)?;
        rename(dir, &quarantine, &state)?;
    }
    let opened = RocksState::open(&state, Access::Read, options, None);
    match opened.and_then(|opened| opened.verify()) {
        Ok(_) if interrupted.is_none() && stale.is_none() => return Ok(Vec::new()),
        Ok(_) | Err(StorageError::Damaged { .. }) => (),
        Err(error) => return Err(error),
    }
    let (source, suspect) = open_best_effort(&state, options, stale)?;
    let new = dir.path().join("state.new");
    remove(&new)?;
    let target = RocksState::open(&new, Access::Create, options, None)?;
    let mut lost = match &source {
        Some(source) => copy_readable_rows(source, &target)?,
        None => Vec::new(),
    };
    lost.extend(suspect.or(interrupted.map(all_rows_lost)));
    drop(source);
    target.flush()?;
    drop(target);
    if state.exists() {
        rename(dir, &state, &quarantine)?;
    }
    rename(dir, &new, &state)?;
    Ok(lost)
}

/// Deletes the quarantined state, once the loss has been handled.
pub fn remove_quarantined(dir: &DataDir) -> Result<(), StorageError> {
    remove(&quarantine_path(dir))
}

/// Opens the state, tolerating unreadable files. If the manifest is unusable, rebuilds it from the remaining files, after which
/// any row may be missing or stale. Returns no database if that fails too.
fn open_best_effort(
    state: &Path,
    options: &Options,
    stale: Option<StorageError>,
) -> Result<(Option<RocksState>, Option<LostRows>), StorageError> {
    let open = || RocksState::open(state, Access::Salvage, options, None);
    let error = match stale.map_or_else(open, Err) {
        Err(error @ StorageError::Damaged { .. }) => error,
        opened => return Ok((Some(opened?), None)),
    };
    let all_lost = all_rows_lost(error);
    let repaired = rocksdb::DB::repair(&rocksdb::Options::default(), state);
    let repaired = repaired.map_err(|error| storage_error(state, &error));
    match repaired.and_then(|()| open()) {
        Err(StorageError::Damaged { .. }) => Ok((None, Some(all_lost))),
        opened => Ok((Some(opened?), Some(all_lost))),
    }
}

/// Returns a loss that covers all keys.
fn all_rows_lost(error: StorageError) -> LostRows {
    LostRows {
        after: Vec::new(),
        before: None,
        error,
    }
}

fn copy_readable_rows(source: &RocksState, target: &RocksState) -> Result<Vec<LostRows>, StorageError> {
    let mut lost = Vec::new();
    let mut batch = Batch::default();
    let mut after = Vec::new();
    let mut rows = source.all_rows();
    let mut step = rows.seek(&[]);
    loop {
        match step {
            Ok(()) => {
                let Some((key, value)) = rows.current() else { break };
                after = key.to_vec();
                batch.put(key, value);
                if batch.bytes >= BATCH_BYTES {
                    target.write(std::mem::take(&mut batch))?;
                }
                step = rows.next();
            }
            Err(error @ StorageError::Damaged { .. }) => {
                let before = next_readable(source, &after);
                lost.push(LostRows {
                    after: after.clone(),
                    before: before.clone(),
                    error,
                });
                let Some(before) = before else { break };
                // Use a new iterator, because the old one may retain its error.
                rows = source.all_rows();
                step = rows.seek(&before);
            }
            Err(error) => return Err(error),
        }
    }
    target.write(batch)?;
    Ok(lost)
}

/// Finds the first readable key beyond the corruption that follows `after`, if there is one.
fn next_readable(source: &RocksState, after: &[u8]) -> Option<Vec<u8>> {
    let probe = |key: &[u8]| -> Result<Option<Vec<u8>>, StorageError> {
        let mut rows = source.all_rows();
        rows.seek(key)?;
        Ok(rows.current().map(|(key, _)| key.to_vec()))
    };
    // Binary search, one key byte at a time: seeking to `bad` fails, and `found` is the lowest readable key so far.
    let mut bad = Vec::new();
    let mut found = None;
    while bad.len() < MAX_KEY_BYTES {
        let mut low = 0_u16;
        let mut high = 256;
        while low < high {
            let middle = (low + high) / 2;
            bad.push(middle as u8);
            let probed = probe(&bad);
            bad.pop();
            match probed {
                Ok(row) => (high, found) = (middle, row),
                Err(_) => low = middle + 1,
            }
        }
        let Some(last_bad) = low.checked_sub(1) else { break };
        bad.push(last_bad as u8);
    }
    found.filter(|found| found.as_slice() > after)
}

fn remove(path: &Path) -> Result<(), StorageError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(io_error(path, &error)),
        _ => Ok(()),
    }
}

/// Renames a database directory durably.
fn rename(dir: &DataDir, from: &Path, to: &Path) -> Result<(), StorageError> {
    let renamed = fs::rename(from, to).and_then(|()| File::open(dir.path())?.sync_all());
    renamed.map_err(|error| io_error(from, &error))
}

fn io_error(path: &Path, error: &std::io::Error) -> StorageError {
    StorageError::Io(format!("{}: {error}", path.display()))
}
