//! A process of a broker.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::address::Address;
use crate::compare::broker::{PATIENCE, STEP};
use crate::poll::nap;
use crate::protocol::Protocol;

/// It ends when this is dropped.
#[derive(Debug)]
pub struct Node {
    pub child: Child,
    pub address: Address,
    /// Where it keeps what it stores.
    _folder: Option<Folder>,
}

/// A folder that goes with everything in it.
#[derive(Debug)]
pub struct Folder(pub PathBuf);

impl Folder {
    /// # Errors
    /// It cannot be made.
    pub fn create() -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("mainstem-bench-{}-{number}", std::process::id()));
        fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // What is left is in the temporary folder, and named after us.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Node {
    pub fn new(child: Child, address: Address, folder: Option<Folder>) -> Self {
        Self {
            child,
            address,
            _folder: folder,
        }
    }

    /// # Errors
    /// It ended, or does not greet in time.
    pub fn await_greeting(&mut self, protocol: Protocol) -> Result<()> {
        let until = Instant::now() + PATIENCE;
        loop {
            if let Some(status) = self.child.try_wait()? {
                bail!("the process exited with {status}");
            }
            match protocol.greet(&self.address) {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() > until => return Err(error),
                Err(_) => nap(STEP),
            }
        }
    }

    /// Asks it to stop.
    ///
    /// # Errors
    /// It cannot be asked.
    pub fn terminate(&mut self) -> Result<()> {
        match i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            // One that was killed by the work has ended.
            Some(pid) if self.child.try_wait()?.is_none() => Ok(kill_process(pid, Signal::TERM)?),
            _ => Ok(()),
        }
    }

    /// Sees that it stops.
    ///
    /// # Errors
    /// It cannot be stopped.
    pub fn await_end(&mut self) -> Result<ExitStatus> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            nap(STEP);
        }
        self.child.kill()?;
        Ok(self.child.wait()?)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Both fail if it has ended, as it has after `await_end`.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
