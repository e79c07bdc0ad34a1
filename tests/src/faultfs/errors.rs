//! Disks that answer with errors: `faultfs/errors.c` is loaded into the process, and does what an order says.

use std::path::{Path, PathBuf};

use anyhow::Result;
use rustix::io::Errno;
use tempfile::TempDir;

use super::library;
use crate::binaries;

/// What files of a process answer, until it is dropped.
#[derive(Debug)]
pub struct Errors(TempDir);

impl Errors {
    /// # Errors
    /// No temporary folder could be made.
    pub fn new() -> Result<Self> {
        Ok(Self(TempDir::with_prefix("mainstem-errors-")?))
    }

    /// The broker under test, as a program that does as it is ordered.
    ///
    /// # Errors
    /// There is no C compiler, or it fails.
    pub fn program(&self) -> Result<PathBuf> {
        let program = self.0.path().join("mainstem");
        let (library, broker) = (library("errors")?, binaries::broker()?);
        let script = format!(
            "#!/bin/sh\nexport LD_PRELOAD='{}' ERRORS_ROOT=/ ERRORS_ORDER='{}'\nexec '{}' \"$@\"\n",
            library.display(),
            self.file().display(),
            broker.display()
        );
        // Another test's fork could inherit a file that this process writes, and running it would then fail with ETXTBSY.
        let source = program.with_extension("sh");
        std::fs::write(&source, script)?;
        let status = std::process::Command::new("install")
            .args([&source, &program])
            .status()?;
        anyhow::ensure!(status.success(), "cannot install {}", program.display());
        Ok(program)
    }

    /// From now on these deeds fail on files with `part` in their path: `r` reads, `w` writes, `s` syncs, `m` makes files,
    /// `o` opens them.
    ///
    /// # Errors
    /// The process can not be made to see it.
    pub fn order(&self, deeds: &str, error: Errno, part: &Path) -> Result<()> {
        let new = self.file().with_extension("new");
        std::fs::write(
            &new,
            format!("{deeds} {} {}", error.raw_os_error(), part.display()),
        )?;
        Ok(std::fs::rename(new, self.file())?)
    }

    /// All is well again.
    ///
    /// # Errors
    /// There was no order.
    pub fn end(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.file())?)
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("order")
    }
}
