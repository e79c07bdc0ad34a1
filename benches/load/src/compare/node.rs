//! One broker process.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, ExitStatus};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::address::Address;
use crate::compare::broker::{POLL_INTERVAL, START_STOP_TIMEOUT};
use crate::poll::sleep;
use crate::protocol::Protocol;

/// A broker process, killed on drop.
#[derive(Debug)]
pub struct Node {
    pub child: Child,
    pub address: Address,
    /// The node's data directory, removed on drop.
    _data_dir: Option<TempDataDir>,
}

/// A temporary directory, removed with its contents on drop.
#[derive(Debug)]
pub struct TempDataDir(pub PathBuf);

impl TempDataDir {
    /// # Errors
    /// The directory cannot be created.
    pub fn create() -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("mainstem-bench-{}-{number}", std::process::id()));
        fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for TempDataDir {
    fn drop(&mut self) {
        // Ignore failures: leftovers are in the system's temporary directory, under a recognizable name.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Node {
    pub fn new(child: Child, address: Address, data_dir: Option<TempDataDir>) -> Self {
        Self {
            child,
            address,
            _data_dir: data_dir,
        }
    }

    /// # Errors
    /// The process exited, or does not accept a client in time.
    pub fn await_handshake(&mut self, protocol: Protocol) -> Result<()> {
        let until = Instant::now() + START_STOP_TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait()? {
                bail!("the process exited with {status}");
            }
            match protocol.probe(&self.address) {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() > until => return Err(error),
                Err(_) => sleep(POLL_INTERVAL),
            }
        }
    }

    /// Sends SIGTERM.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn terminate(&mut self) -> Result<()> {
        match i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            // The benchmark may already have killed this node.
            Some(pid) if self.child.try_wait()?.is_none() => Ok(kill_process(pid, Signal::TERM)?),
            _ => Ok(()),
        }
    }

    /// Waits for the process to exit, and kills it after a timeout.
    ///
    /// # Errors
    /// The process cannot be stopped.
    pub fn await_exit(&mut self) -> Result<ExitStatus> {
        let until = Instant::now() + START_STOP_TIMEOUT;
        while Instant::now() < until {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            sleep(POLL_INTERVAL);
        }
        self.child.kill()?;
        Ok(self.child.wait()?)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Errors are ignored: the process has usually exited already, in `await_exit`.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
