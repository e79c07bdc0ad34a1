//! Offline integrity check of a store.

use std::fmt;
use std::ops::Range;
use std::path::Path;

use crate::data_dir::DataDir;
use crate::inspect::{check_manifests, check_staged, find_mismatches, find_missing_writes, read_watermark};
use crate::log::{GroupId, StorageError};
use crate::options::Options;
use crate::rocks::db::{Access, LogDb};
use crate::rocks::recover::{Recovered, recover};
use crate::rocks::salvage::check_repair_finished;
use crate::rocks::state::RocksState;
use crate::rocks::verify::{VerifyScope, verify};

/// One instance of corruption.
#[derive(Clone, Debug)]
pub struct Damage {
    pub error: StorageError,
    /// The lost entries, if they are known.
    pub lost: Option<(GroupId, Range<u64>)>,
}

/// The result of a check: the amounts read and the corruption found.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub groups: u64,
    pub frames: u64,
    pub rows: u64,
    pub damage: Vec<Damage>,
}

impl Report {
    pub fn is_intact(&self) -> bool {
        self.damage.is_empty()
    }

    fn add_damage(&mut self, error: StorageError) {
        if self
            .damage
            .iter()
            .all(|known| known.error.to_string() != error.to_string())
        {
            self.damage.push(Damage { error, lost: None });
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} groups, {} log frames and {} rows read",
            self.groups, self.frames, self.rows
        )?;
        for damage in &self.damage {
            writeln!(f, "damaged: {}", damage.error)?;
            if let Some((group, lost)) = &damage.lost {
                writeln!(
                    f,
                    "    lost: entries {} to {} of group {}",
                    lost.start,
                    lost.end - 1,
                    group.0
                )?;
            }
        }
        if self.is_intact() {
            writeln!(f, "the store is intact")
        } else {
            writeln!(f, "damaged locations: {}", self.damage.len())
        }
    }
}

/// Reads and verifies everything in a data directory, without changing it.
///
/// # Errors
/// The directory is in use or holds no store. Corruption is not an error: it is listed in the report.
pub fn check(dir: &Path, options: &Options) -> Result<Report, StorageError> {
    let dir = DataDir::open_existing(dir)?;
    let _lock = dir.lock()?;

    let mut report = Report::default();
    if let Err(error) = check_repair_finished(&dir) {
        report.add_damage(error);
    }
    let recovered = check_log(&dir, options, &mut report)
        .map_err(|error| report.add_damage(error))
        .unwrap_or_default();
    let rows = RocksState::open(&dir.state(), Access::Read, options, None).and_then(|state| {
        let rows = state.verify()?;
        check_staged(&state, &recovered)?;
        find_mismatches(&dir, &state, &recovered, options)
            .into_iter()
            .for_each(|error| report.add_damage(error));
        Ok(rows)
    });
    match rows {
        Ok(rows) => report.rows = rows,
        Err(error) => report.add_damage(error),
    }
    Ok(report)
}

fn check_log(dir: &DataDir, options: &Options, report: &mut Report) -> Result<Recovered, StorageError> {
    let durable = read_watermark(dir)
        .map_err(|error| report.add_damage(error))
        .unwrap_or_default();
    if let Err(error) = check_manifests(dir, &durable.1) {
        report.add_damage(error);
    }
    let db = LogDb::open(dir, Access::Read, options)?;
    let recovered = recover(&db)?;
    report.groups = recovered.groups.len() as u64;
    find_missing_writes(dir, &db, &recovered, &durable)
        .into_iter()
        .for_each(|error| report.add_damage(error));
    let verified = verify(&db, &recovered, VerifyScope::All)?;
    report.frames = verified.frames;
    for lost in verified.lost {
        report.damage.push(Damage {
            error: lost.error,
            lost: Some((lost.group, lost.indexes)),
        });
    }
    Ok(recovered)
}
