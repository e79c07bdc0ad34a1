//! Steps a process's wall clock: `faultfs/clock.c` is preloaded into it and adds the offset in a shared file.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use anyhow::Result;
use tempfile::NamedTempFile;

use super::preload_library;
use crate::server::Launch;

/// A fake wall clock for one or more processes. It shows the real time until a test sets an offset, which survives process
/// restarts. Monotonic clocks are unaffected.
#[derive(Debug)]
pub struct WallClock(NamedTempFile);

impl WallClock {
    /// A year in seconds.
    pub const YEAR: i64 = 365 * 24 * 60 * 60;

    /// # Errors
    /// The temporary file cannot be written.
    pub fn new() -> Result<Self> {
        let clock = Self(NamedTempFile::with_prefix("mainstem-clock-")?);
        clock.set_offset(0)?;
        Ok(clock)
    }

    /// Steps the clock to `seconds` ahead of the real time, or behind it if negative.
    ///
    /// # Errors
    /// The temporary file cannot be written.
    pub fn set_offset(&self, seconds: i64) -> Result<()> {
        // Processes have mapped the file, so it must not be truncated or replaced.
        Ok(self.0.as_file().write_all_at(&seconds.to_ne_bytes(), 0)?)
    }

    /// Makes the process of `launch` use this clock.
    ///
    /// # Errors
    /// The C compiler is missing or fails.
    pub fn attach(&self, launch: Launch) -> Result<Launch> {
        let variables = self.environment()?.into_iter();
        Ok(variables.fold(launch, |launch, (name, value)| launch.env(name, value)))
    }

    /// Returns the environment variables that make a process use this clock.
    ///
    /// # Errors
    /// The C compiler is missing or fails.
    pub fn environment(&self) -> Result<[(&'static str, PathBuf); 2]> {
        Ok([
            ("LD_PRELOAD", preload_library("clock")?),
            ("CLOCK_SKEW", self.0.path().to_owned()),
        ])
    }
}
