//! Injects I/O errors: `faultfs/errors.c` is preloaded into the process and fails the calls that a rule file selects.

use std::path::{Path, PathBuf};

use anyhow::Result;
use rustix::io::Errno;
use tempfile::TempDir;

use super::preload_library;
use crate::binaries;
use crate::process::Timed as _;
use crate::server::Launch;

/// Controls I/O error injection for a broker process. Dropping it removes the rule file.
#[derive(Debug)]
pub struct ErrorInjector(TempDir);

impl ErrorInjector {
    /// # Errors
    /// The temporary directory cannot be created.
    pub fn new() -> Result<Self> {
        Ok(Self(TempDir::with_prefix("mainstem-errors-")?))
    }

    /// Writes a wrapper script that runs the broker under test with error injection, and returns its path.
    ///
    /// # Errors
    /// The C compiler is missing or fails.
    pub fn write_wrapper_script(&self) -> Result<PathBuf> {
        let program = self.0.path().join("mainstem");
        let library = preload_library("errors")?;
        let broker = binaries::broker()?;
        let script = format!(
            "#!/bin/sh\nexport LD_PRELOAD='{}' ERRORS_ROOT=/ ERRORS_ORDER='{}'\nexec '{}' \"$@\"\n",
            library.display(),
            self.rule_file().display(),
            broker.display()
        );
        // Create the executable with `install`: if this process wrote it, another test's fork could inherit the open descriptor,
        // and running it would fail with ETXTBSY.
        let source = program.with_extension("sh");
        std::fs::write(&source, script)?;
        let status = std::process::Command::new("install")
            .args([&source, &program])
            .timed_status()?;
        anyhow::ensure!(status.success(), "cannot install {}", program.display());
        Ok(program)
    }

    /// Enables error injection in the process of `launch`.
    ///
    /// # Errors
    /// The C compiler is missing or fails.
    pub fn attach(&self, launch: Launch) -> Result<Launch> {
        Ok(launch
            .env("LD_PRELOAD", preload_library("errors")?)
            .env("ERRORS_ROOT", "/")
            .env("ERRORS_ORDER", self.rule_file()))
    }

    /// Makes `operations` fail with `error` on files whose path contains `part`: `r` read, `n` read without blocking, `w` write, `s` sync, `m` create, `o`
    /// open.
    ///
    /// # Errors
    /// The rule file cannot be written.
    pub fn inject(&self, operations: &str, error: Errno, part: &Path) -> Result<()> {
        self.write_rule(operations, error.raw_os_error(), part)
    }

    /// Like [`ErrorInjector::inject`], but the operations hang until [`ErrorInjector::clear`], and then succeed.
    ///
    /// # Errors
    /// The rule file cannot be written.
    pub fn hang(&self, operations: &str, part: &Path) -> Result<()> {
        self.write_rule(operations, -1, part)
    }

    fn write_rule(&self, operations: &str, errno: i32, part: &Path) -> Result<()> {
        let new = self.rule_file().with_extension("new");
        std::fs::write(&new, format!("{operations} {errno} {}", part.display()))?;
        Ok(std::fs::rename(new, self.rule_file())?)
    }

    /// Stops injecting errors.
    ///
    /// # Errors
    /// No injection is active.
    pub fn clear(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.rule_file())?)
    }

    fn rule_file(&self) -> PathBuf {
        self.0.path().join("order")
    }
}
