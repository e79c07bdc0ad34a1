//! Simulates power failures: all or part of a killed process's unsynced writes are lost.
//!
//! `faultfs/faultfs.c` is preloaded into the process and keeps an undo log. After the process is killed,
//! [`PowerFailureSimulator::simulate_failure`] rolls back the changes that a real power failure could have lost.

mod clock;
mod errors;
mod journal;
mod undo;
mod unwritten;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rustix::io::Errno;

use crate::process::Timed as _;
use crate::random::Random;
pub use clock::WallClock;
pub use errors::ErrorInjector;
pub use undo::{Loss, LossStats};

/// Power-failure simulator for one process's directory. The undo log is stored outside that directory.
#[derive(Debug)]
pub struct PowerFailureSimulator {
    watched: PathBuf,
    journal: PathBuf,
    /// Marker file. While it exists, fsync reports success without making anything durable.
    fake_sync_marker: PathBuf,
    /// While this file exists, the fsyncs that it selects fail.
    failure_rule: PathBuf,
}

impl PowerFailureSimulator {
    /// Watches `dir`, creating it if needed. `journal_parent` holds the undo log and must be on the same file system.
    ///
    /// # Errors
    /// The directories cannot be created.
    pub fn new(dir: &Path, journal_parent: &Path) -> Result<PowerFailureSimulator> {
        let journal = journal_parent.join("faultfs");
        std::fs::create_dir_all(dir)?;
        std::fs::create_dir_all(&journal)?;
        Ok(PowerFailureSimulator {
            watched: dir.to_path_buf(),
            journal,
            fake_sync_marker: journal_parent.join("faultfs.lie"),
            failure_rule: journal_parent.join("faultfs-fail"),
        })
    }

    /// Returns the environment variables that enable the undo log in the process.
    ///
    /// # Errors
    /// The C compiler is missing or fails.
    pub fn environment(&self) -> Result<[(&'static str, PathBuf); 5]> {
        Ok([
            ("LD_PRELOAD", preload_library("faultfs")?),
            ("FAULTFS_ROOT", self.watched.clone()),
            ("FAULTFS_JOURNAL", self.journal.clone()),
            ("FAULTFS_LIE", self.fake_sync_marker.clone()),
            ("FAULTFS_FAIL", self.failure_rule.clone()),
        ])
    }

    /// Makes every later fsync report success without making anything durable.
    ///
    /// # Errors
    /// The marker file cannot be written.
    pub fn fake_syncs(&self) -> Result<()> {
        Ok(std::fs::write(&self.fake_sync_marker, "")?)
    }

    /// Makes fsync fail with `error` on files whose path contains `part`. As on Linux, the data stays readable and later fsyncs
    /// skip it, so the next power failure loses it unless it is written again.
    ///
    /// # Errors
    /// The rule file cannot be written.
    pub fn fail_syncs(&self, error: Errno, part: &str) -> Result<()> {
        if self.has_failed_sync() {
            std::fs::remove_file(self.failure_rule.with_extension("met"))?;
        }
        let rule = format!("{} {part}", error.raw_os_error());
        Ok(std::fs::write(&self.failure_rule, rule)?)
    }

    /// Whether an fsync has failed since the last call of [`Self::fail_syncs`].
    #[must_use]
    pub fn has_failed_sync(&self) -> bool {
        self.failure_rule.with_extension("met").exists()
    }

    /// Lets fsyncs succeed again.
    ///
    /// # Errors
    /// They are not failing.
    pub fn heal_syncs(&self) -> Result<()> {
        Ok(std::fs::remove_file(&self.failure_rule)?)
    }

    /// Prepares the undo log of a process that has exited for the next one, which inherits the page cache.
    ///
    /// # Errors
    /// The undo log cannot be read or truncated.
    pub fn keep_journal(&self) -> Result<()> {
        journal::read(&self.journal.join("journal")).map(drop)
    }

    /// Rolls back unsynced changes according to `loss`, then resets the undo log. The process must have exited.
    ///
    /// # Errors
    /// The undo log cannot be read, or a file cannot be modified.
    pub fn simulate_failure(&self, loss: Loss, random: &mut Random) -> Result<LossStats> {
        let records = journal::read(&self.journal.join("journal"))?;
        let lost = undo::undo(&self.journal, &records, loss, random)?;
        self.reset_journal()?;
        Ok(lost)
    }

    /// Discards the undo log and keeps all writes, as after a process crash without a power failure.
    ///
    /// # Errors
    /// The undo log cannot be removed.
    pub fn reset_journal(&self) -> Result<()> {
        std::fs::remove_dir_all(&self.journal)?;
        std::fs::create_dir_all(&self.journal)?;
        Ok(())
    }
}

/// Returns the path of the shared library built from `faultfs/<name>.c`. It is cached beside the test program, under the checksum
/// of its source.
///
/// # Errors
/// Compilation fails.
pub fn preload_library(name: &str) -> Result<PathBuf> {
    let source = crate::package_dir().join(format!("faultfs/{name}.c"));
    let checksum = crc32c::crc32c(&std::fs::read(&source)?);
    let library = std::env::current_exe()?.with_file_name(format!("{name}-{checksum:08x}.so"));
    // Tests that start together wait for one compilation.
    let lock = File::create(library.with_extension("lock"))?;
    lock.lock()?;
    if !library.exists() {
        compile(&source, &library)?;
    }
    Ok(library)
}

/// Renames the finished library into place, so that an interrupted compilation is not cached.
fn compile(source: &Path, library: &Path) -> Result<()> {
    let partial = library.with_extension(format!("{}.partial", std::process::id()));
    let compiler = Command::new("cc")
        .args(["-O2", "-Wall", "-shared", "-fPIC", "-o"])
        .arg(&partial)
        .arg(source)
        .args(["-ldl", "-lpthread"])
        .timed_output()
        .context("cc is needed")?;
    ensure!(
        compiler.status.success(),
        "{}",
        String::from_utf8_lossy(&compiler.stderr)
    );
    Ok(std::fs::rename(&partial, library)?)
}
