//! A store on a simulated disk, for tests and cluster simulations. It uses no threads, clocks or files, and is deterministic for
//! a given seed.
//!
//! A [`crash`](Disk::crash) loses, tears or corrupts unsynced data. The contracts of [`crate::LogStore`] and
//! [`crate::StateStore`] hold as for the real store, and one test suite runs against both.

mod clean;
mod codec;
mod disk;
mod group;
mod log;
mod rows;

use std::sync::Arc;

pub use disk::{Disk, File};
pub use log::SimLog;
pub use rows::SimState;

use crate::log::StorageError;

/// A log and a state on a simulated disk.
pub struct SimStorage {
    pub log: Arc<SimLog>,
    pub state: Arc<SimState>,
}

impl SimStorage {
    /// Opens the store on a disk. Any store opened on it earlier must no longer be used.
    pub fn open(disk: &Disk) -> Result<SimStorage, StorageError> {
        Ok(SimStorage {
            log: Arc::new(SimLog::open(disk)?),
            state: Arc::new(SimState::open(disk)),
        })
    }
}
