//! Pins, which temporarily protect entries from cleaning.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// The pins of one group. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Pins(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    last_number: u64,
    /// The exclusive end index of each active pin, by pin number.
    active: BTreeMap<u64, u64>,
}

/// Protects a group's existing entries from cleaning until dropped. See [`crate::LogStore::pin`].
#[derive(Debug)]
#[must_use = "it ends when it is dropped"]
pub struct Pin {
    pins: Pins,
    number: u64,
}

impl Pins {
    /// Pins the entries below `end`.
    pub fn acquire(&self, end: u64) -> Pin {
        let mut inner = self.lock();
        inner.last_number += 1;
        let number = inner.last_number;
        inner.active.insert(number, end);
        Pin {
            pins: self.clone(),
            number,
        }
    }

    /// The index below which all entries are pinned, or 0 without pins.
    pub fn end(&self) -> u64 {
        self.lock().active.values().copied().max().unwrap_or(0)
    }

    /// The number of the newest pin, even if it has been dropped.
    pub(crate) fn newest_number(&self) -> u64 {
        self.lock().last_number
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let removed = self.pins.lock().active.remove(&self.number);
        debug_assert!(removed.is_some(), "a pin must stay active until it is dropped");
    }
}
