//! The replicated state of a data group: streams, what they hold, and how far their consumers have come.
//!
//! A message stands in the log and nowhere else; here is where it stands. What changes is kept in RAM until a
//! checkpoint, and little else is: rows are read when they are needed. Applying an entry reads no clock and nothing of this
//! node; where it needs to know the subject of an old message, it reads the log.

mod ahead;
mod apply;
mod arrive;
mod consumer;
mod consumers;
mod context;
mod counter;
mod deadlines;
mod deleted;
mod depart;
mod glance;
mod group;
mod held;
mod import;
mod interest;
mod ledger;
mod length;
mod live;
mod liveness;
mod marks;
mod matcher;
mod mend;
mod message;
mod msg_ids;
mod open;
mod outbox;
mod passage;
mod postings;
mod publish;
mod records;
mod remove;
mod rows;
mod runs;
mod stream;
mod subject_map;
mod subjects;
#[cfg(test)]
mod tests;
mod timed;
mod view;
mod writers;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_raft::{Machine, Reply, payload};
use mainstem_storage::{Batch, GroupId, LogStore, StateStore, StorageError};
use parking_lot::{Mutex, MutexGuard};

pub use crate::keys::passage::Passage;
pub use consumer::{Activity, ConsumerState};
pub use context::Change;
pub use deadlines::Due;
pub use depart::{Commands, IdMark, Leaving};
pub use glance::{Missed, Misses};
pub use held::Grown;
pub use length::Padding;
pub use length::{MAX_READY_BYTES_KEY, MAX_READY_KEY, PADDED_FROM_KEY};
pub use message::Message;
pub use records::Span;
pub use stream::StreamState;
pub use view::View;
pub use writers::WriterInfo;

use crate::command::StreamId;
use crate::config::MAX_SEQ;
use context::Context;

/// Where a message is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub seq: u64,
    /// The entry.
    pub index: u64,
    /// The record's place in the entry.
    pub ordinal: u32,
    /// The message's place in the record.
    pub part: u32,
    /// What is accounted for it.
    pub size: u32,
    /// Nanoseconds since the Unix epoch.
    pub timestamp_ns: u64,
}

type Streams = HashMap<StreamId, Box<StreamState>, foldhash::fast::RandomState>;

/// A data group's machine.
pub struct GroupMachine {
    group: GroupId,
    log: Arc<dyn LogStore>,
    store: Arc<dyn StateStore>,
    state: Mutex<View>,
    /// Called after entries that changed something, and where none is applied any more, with the machine's lock free.
    on_change: Box<dyn Fn() + Send + Sync>,
}

impl GroupMachine {
    /// Opens the machine with the rows that are there. `on_change` is called when there is something to
    /// [take](View::take_changes) or to [count](View::take_grown), so after every entry that stores a message; from the thread that
    /// applies: it must not block.
    pub fn open(
        group: GroupId,
        log: Arc<dyn LogStore>,
        state: Arc<dyn StateStore>,
        on_change: impl Fn() + Send + Sync + 'static,
    ) -> Result<Arc<Self>, StorageError> {
        let cx = Context::new(group, Arc::clone(&log), Arc::clone(&state));
        Ok(Arc::new(Self {
            group,
            log,
            store: state,
            state: Mutex::new(View::open(cx)?),
            on_change: Box::new(on_change),
        }))
    }

    #[inline]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Looks at the state, which stands still meanwhile.
    pub fn with<R>(&self, look: impl FnOnce(&mut View) -> R) -> R {
        look(&mut self.lock())
    }

    /// An entry's data, for [`Message::read`].
    #[inline]
    pub fn entry(&self, index: u64) -> Result<Bytes, StorageError> {
        Ok(payload(&self.log.get(self.group, index)?))
    }

    /// A message: slices of its entry. Not under the machine's lock.
    #[inline]
    pub fn load(&self, position: &Position) -> Result<Message, StorageError> {
        let entry = self.entry(position.index)?;
        Message::read(&entry, position).ok_or(StorageError::Missing {
            group: self.group.0,
            index: position.index,
        })
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, View> {
        // A panic leaves a state that is marked as broken, so it is safe to look at.
        let view = self.state.lock();
        view.cx.rows.patience.set(false);
        view
    }
}

impl Machine for GroupMachine {
    fn apply(&self, index: u64, data: &Bytes) -> Result<Reply, StorageError> {
        let (applied, is_changed) = {
            let mut view = self.lock();
            let applied = view.apply(index, data);
            (applied, view.is_changed())
        };
        if is_changed || applied.is_err() {
            (self.on_change)();
        }
        Ok(Box::new(applied?))
    }

    fn checkpoint(&self, batch: &mut Batch) -> Result<(), StorageError> {
        self.lock().checkpoint(batch)
    }

    fn written(&self) {
        self.lock().written();
    }

    fn dirty_bytes(&self) -> usize {
        self.lock().changed_bytes()
    }

    fn restored(&self) -> Result<(), StorageError> {
        let cx = Context::new(self.group, Arc::clone(&self.log), Arc::clone(&self.store));
        let mut view = View::open(cx)?;
        let mut state = self.lock();
        view.cx.held.replace(&state.cx.held);
        *state = view;
        drop(state);
        (self.on_change)();
        Ok(())
    }
}
