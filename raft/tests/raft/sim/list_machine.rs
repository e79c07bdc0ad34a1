//! A test state machine that stores a list of numbers.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_raft::{Machine, Reply};
use mainstem_storage::{Batch, GroupId, StateStore, StorageError};
use parking_lot::Mutex;

use super::Disk;

pub struct ListMachine {
    group: GroupId,
    disk: Disk,
    inner: Mutex<ListState>,
}

#[derive(Default)]
struct ListState {
    numbers: Vec<u64>,
    /// The count of numbers already written to rows.
    written: usize,
    /// The count covered by a checkpoint that `written` has not confirmed yet.
    pending_checkpoint: Option<usize>,
    last_index: u64,
    fail_checkpoints: bool,
}

impl ListMachine {
    pub fn open(group: GroupId, disk: &Disk) -> Arc<ListMachine> {
        Arc::new(ListMachine {
            group,
            disk: disk.clone(),
            inner: Mutex::new(ListState::read(group, disk)),
        })
    }

    /// Makes later checkpoints fail after filling the batch.
    pub fn fail_checkpoints(&self, fails: bool) {
        self.inner.lock().fail_checkpoints = fails;
    }

    pub fn numbers(&self) -> Vec<u64> {
        self.inner.lock().numbers.clone()
    }
}

impl ListState {
    fn read(group: GroupId, state: &dyn StateStore) -> ListState {
        let mut inner = ListState::default();
        let mut rows = state.rows(&[]..&[u8::MAX]);
        let prefix = key(group, 0);
        rows.seek(&prefix).unwrap();
        while let Some((key, value)) = rows.current() {
            if key[..5] != prefix[..5] {
                break;
            }
            assert_eq!(
                key[5..],
                (inner.numbers.len() as u64).to_be_bytes(),
                "a row is missing"
            );
            inner.numbers.push(u64::from_le_bytes(value.try_into().unwrap()));
            rows.next().unwrap();
        }
        inner.written = inner.numbers.len();
        inner
    }
}

fn key(group: GroupId, at: u64) -> Vec<u8> {
    let mut key = group.0.to_be_bytes().to_vec();
    key.push(1);
    key.extend(at.to_be_bytes());
    key
}

impl Machine for ListMachine {
    fn apply(&self, index: u64, data: &Bytes) -> Result<Reply, StorageError> {
        let mut inner = self.inner.lock();
        assert!(index > inner.last_index, "entry {index} is applied twice");
        inner.last_index = index;
        let number = u64::from_le_bytes(data[..8].try_into().unwrap());
        inner.numbers.push(number);
        Ok(Box::new((number, inner.numbers.len())))
    }

    fn checkpoint(&self, batch: &mut Batch) -> Result<(), StorageError> {
        let mut inner = self.inner.lock();
        assert_eq!(
            inner.pending_checkpoint, None,
            "a checkpoint before the last one was written"
        );
        for (at, number) in inner.numbers.iter().enumerate().skip(inner.written) {
            batch.put(key(self.group, at as u64), number.to_le_bytes().to_vec());
        }
        if inner.fail_checkpoints {
            return Err(StorageError::Io("a row can not be read".into()));
        }
        inner.pending_checkpoint = Some(inner.numbers.len());
        Ok(())
    }

    fn written(&self) {
        let mut inner = self.inner.lock();
        inner.written = inner.pending_checkpoint.take().expect("nothing was handed over");
    }

    fn dirty_bytes(&self) -> usize {
        let inner = self.inner.lock();
        (inner.numbers.len() - inner.written) * 21
    }

    fn restored(&self) -> Result<(), StorageError> {
        *self.inner.lock() = ListState::read(self.group, &self.disk);
        Ok(())
    }
}
