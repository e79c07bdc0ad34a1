//! A read-only view of the rows at one moment.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{ReadOptions, Snapshot};

use super::{RocksState, with_key_range};
use crate::log::StorageError;
use crate::state::{Batch, Rows, StateStore};

self_cell::self_cell!(
    pub(super) struct StateSnapshot {
        owner: Arc<RocksState>,
        #[covariant]
        dependent: Snapshot,
    }
);

impl StateSnapshot {
    pub(super) fn for_state(state: Arc<RocksState>) -> Self {
        Self::new(state, |state| state.db.snapshot())
    }
}

impl StateStore for StateSnapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value = self.borrow_dependent().get(key);
        Ok(value
            .map_err(|error| self.borrow_owner().error(&error))?
            .map(Bytes::from))
    }

    fn write(&self, _: Batch) -> Result<(), StorageError> {
        Err(StorageError::ReadOnly("it is a snapshot".into()))
    }

    fn rows(&self, keys: Range<&[u8]>) -> Box<dyn Rows + '_> {
        let mut read_options = ReadOptions::default();
        read_options.set_snapshot(self.borrow_dependent());
        self.borrow_owner().iterate(with_key_range(read_options, keys))
    }

    fn flush(&self) -> Result<(), StorageError> {
        Ok(())
    }
}
