//! What cleaning leaves alone for a while.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// The pins of one group. Clones are the same ones.
#[derive(Clone, Debug, Default)]
pub struct Pins(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    taken: u64,
    /// By number, the index below which all is kept.
    held: BTreeMap<u64, u64>,
}

/// Keeps what was readable of a group when it was taken, until it is dropped ([`crate::LogStore::pin`]).
#[derive(Debug)]
#[must_use = "it ends when it is dropped"]
pub struct Pin {
    pins: Pins,
    number: u64,
}

impl Pins {
    /// Pins the entries below an index.
    pub fn take(&self, end: u64) -> Pin {
        let mut inner = self.lock();
        inner.taken += 1;
        let number = inner.taken;
        inner.held.insert(number, end);
        Pin {
            pins: self.clone(),
            number,
        }
    }

    /// The index below which everything is pinned; 0: nothing is.
    pub fn end(&self) -> u64 {
        self.lock().held.values().copied().max().unwrap_or(0)
    }

    /// The number of the newest pin, also if it does not hold any more.
    pub(crate) fn newest(&self) -> u64 {
        self.lock().taken
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.pins.lock().held.remove(&self.number);
    }
}
