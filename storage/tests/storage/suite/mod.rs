//! The conformance suite that every store implementation must pass.

mod cleaning;
mod gate;
mod incremental;
mod install;
mod log;
mod rows;
mod truncation;

use std::any::Any;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use mainstem_storage::{Completion, Entry, GroupId, LogStore, StateStore, StorageError};

pub use cleaning::*;
pub use gate::*;
pub use incremental::*;
pub use install::*;
pub use log::*;
pub use rows::*;
pub use truncation::*;

/// An open store under test.
pub struct OpenStore {
    pub log: Arc<dyn LogStore>,
    pub state: Arc<dyn StateStore>,
    pub gate: Box<dyn WriteGate>,
    /// Keeps the store open until dropped.
    #[allow(dead_code, reason = "it is held")]
    pub _store: Box<dyn Any>,
}

/// Opens the same store repeatedly. The previous instance must be dropped first.
pub trait StoreFactory {
    fn open(&mut self) -> OpenStore;
}

pub const A: GroupId = GroupId(1);
pub const B: GroupId = GroupId(2);

/// Starts an operation and blocks until it completes.
pub fn wait(start: impl FnOnce(Completion)) -> Result<(), StorageError> {
    let (done, finished) = mpsc::sync_channel(1);
    start(Box::new(move |result| done.send(result).unwrap()));
    finished.recv().unwrap()
}

/// Generates entry data that identifies its group and index.
pub fn data(group: GroupId, index: u64, len: usize) -> Bytes {
    let text = format!("{}/{index}/", group.0);
    let len = len.max(text.len());
    Bytes::from(text.repeat(len.div_ceil(text.len()))).slice(..len)
}

/// Appends entries of `len` bytes up to, not including, `to`.
pub fn append(log: &dyn LogStore, group: GroupId, to: u64, len: usize) {
    let first = log.bounds(group).next;
    for index in first..to {
        let entry = Entry {
            index,
            data: data(group, index, len),
        };
        if index + 1 == to {
            wait(|done| log.append(group, vec![entry], done)).unwrap();
        } else {
            log.append(group, vec![entry], Box::new(|result| result.unwrap()));
        }
    }
}

/// Reads a range both entry by entry and in batches, and compares it with what [`append`] wrote.
pub fn check_entries(log: &dyn LogStore, group: GroupId, range: std::ops::Range<u64>, len: usize) {
    for index in range.clone() {
        assert_eq!(
            log.get(group, index).unwrap(),
            data(group, index, len),
            "{group:?} {index}"
        );
    }
    let mut next = range.start;
    while next < range.end {
        let entries = log.read(group, next..range.end, 10_000).unwrap();
        assert!(!entries.is_empty());
        for entry in entries {
            assert_eq!(
                entry,
                Entry {
                    index: next,
                    data: data(group, next, len)
                }
            );
            next += 1;
        }
    }
}
