//! The replicated state machine of a data group: its streams, their message indexes, and consumer progress.
//!
//! Messages are stored only in the log; the state machine holds their positions. Changes stay in memory until a checkpoint, and
//! other rows are read on demand. Applying an entry uses no clock and no node-local state. It reads the log when it needs the
//! subject of an old message.

mod apply;
mod cached_read;
mod concerned;
mod consumer;
mod consumers;
mod context;
mod count;
mod counter;
mod damage;
mod deadlines;
mod deleted;
mod erasure;
mod group;
mod import;
mod interest;
mod job_steps;
mod jobs;
mod length;
mod live_bytes;
mod liveness;
mod losses;
mod marks;
mod matcher;
mod message;
mod meter;
mod move_in;
mod move_out;
mod move_state;
mod msg_ids;
mod open;
mod outbox;
mod postings;
mod prefetch;
mod publish;
mod receipts;
mod reclaim;
mod records;
mod remove;
mod repair;
mod rows;
mod runs;
mod scan;
mod selections;
mod seq_set;
mod stream;
mod subject_map;
mod subjects;
#[cfg(test)]
mod tests;
mod tier;
mod time;
mod timed;
mod trace;
mod transaction_state;
mod usage;
mod view;
mod wildcard_condition;
mod writers;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mainstem_raft::{Machine, Reply, payload};
use mainstem_storage::{Batch, GroupId, LogStore, StateStore, StorageError};
use parking_lot::{Mutex, MutexGuard};

pub use crate::keys::move_state::MoveState;
pub use cached_read::{CacheMiss, MissHistory};
pub use consumer::{Activity, ConsumerState};
pub use context::Change;
pub use damage::{LiveSpan, LiveSpans};
pub use deadlines::DueWork;
pub use length::Padding;
pub use length::{MAX_READY_BYTES_KEY, MAX_READY_KEY, PADDED_FROM_KEY};
pub use losses::Loss;
pub use marks::is_ahead;
pub use message::Message;
pub use meter::{Level, Turnover};
pub use move_out::{Commands, MsgIdWatermark, OutgoingMove};
pub use records::RecordSpan;
pub use scan::{Scan, SubjectSet};
pub use selections::SelectionKey;
pub use seq_set::SeqSet;
pub use stream::StreamState;
pub use tier::{
    Block, BlockCache, BlockLoss, BlockRef, BlockRequest, ObjectBuilder, TierPlan, TierRowsPage, TierUsage,
    is_remote_index,
};
pub use time::MAX_LEAD_NS;
pub use trace::Trace;
pub use usage::UsageDelta;
pub use view::View;
pub use writers::WriterInfo;

use crate::command::StreamId;
use crate::config::MAX_SEQ;
use context::Context;

/// A message's location in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub seq: u64,
    /// Index of the log entry.
    pub index: u64,
    /// Position of the record within the entry.
    pub ordinal: u32,
    /// Position of the message within a batch record.
    pub part: u32,
    /// Accounted size in bytes.
    pub size: u32,
    /// Nanoseconds since the Unix epoch.
    pub timestamp_ns: u64,
}

type Streams = HashMap<StreamId, Box<StreamState>, foldhash::fast::RandomState>;

/// A data group's state machine.
pub struct GroupMachine {
    group: GroupId,
    log: Arc<dyn LogStore>,
    store: Arc<dyn StateStore>,
    state: Mutex<View>,
    /// A copy of the state's count that needs no lock.
    erasure_count: AtomicU64,
    /// Called without the lock held, after an entry that changed something or failed to apply.
    on_change: Box<dyn Fn() + Send + Sync>,
}

impl GroupMachine {
    /// Opens the state machine from its stored rows. `on_change` is called whenever there are [changes](View::take_changes) or
    /// [usage deltas](View::take_usage_deltas) to take, so after every entry that stores a message, and while there are jobs to
    /// [advance](View::next_to_advance). It runs on the apply thread and must not block.
    pub fn open(
        group: GroupId,
        log: Arc<dyn LogStore>,
        state: Arc<dyn StateStore>,
        on_change: impl Fn() + Send + Sync + 'static,
    ) -> Result<Arc<Self>, StorageError> {
        let cx = Context::open(group, Arc::clone(&log), Arc::clone(&state))?;
        Ok(Arc::new(Self {
            group,
            log,
            store: state,
            erasure_count: AtomicU64::new(cx.erasure_count),
            state: Mutex::new(View::open(cx)?),
            on_change: Box::new(on_change),
        }))
    }

    /// Sets the cache in which lookups find the blocks of remote messages.
    pub fn set_block_cache(&self, blocks: Arc<BlockCache>) {
        self.lock().cx.blocks = blocks;
    }

    #[inline]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Runs `query` with the state locked. Any disk reads happen under the lock.
    pub fn with<R>(&self, query: impl FnOnce(&mut View) -> R) -> R {
        query(&mut self.lock())
    }

    /// Like [`with`](Self::with), for a query that reads no rows. Gives up if the state stays locked for `timeout`.
    pub fn try_with<R>(&self, timeout: Duration, query: impl FnOnce(&mut View) -> R) -> Option<R> {
        Some(query(&mut *self.state.try_lock_for(timeout)?))
    }

    /// Reads the payload of a log entry or a downloaded block, for [`Message::read`].
    #[inline]
    pub fn entry(&self, index: u64) -> Result<Bytes, StorageError> {
        if is_remote_index(index) {
            return self.lock().cx.blocks.entry(index);
        }
        Ok(payload(&self.log.get(self.group, index)?))
    }

    /// Reads a message as slices of its log entry, without taking the state lock.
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
        // The state is safe to access after a panic, because a panic in apply leaves it marked as broken.
        let view = self.state.lock();
        view.cx.rows.read_mode.set_cache_only(false);
        view
    }
}

impl Machine for GroupMachine {
    fn apply(&self, index: u64, data: &Bytes) -> Result<Reply, StorageError> {
        let (applied, is_changed) = {
            let mut view = self.lock();
            let applied = view.apply(index, data);
            self.erasure_count.store(view.cx.erasure_count, Ordering::Relaxed);
            (applied, view.is_changed() || !view.cx.jobs.is_empty())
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
        let cx = Context::open(self.group, Arc::clone(&self.log), Arc::clone(&self.store))?;
        let mut view = View::open(cx)?;
        let mut state = self.lock();
        view.cx.usage.inherit_reported(&state.cx.usage);
        view.cx.blocks = Arc::clone(&state.cx.blocks);
        self.erasure_count.store(view.cx.erasure_count, Ordering::Relaxed);
        *state = view;
        drop(state);
        (self.on_change)();
        Ok(())
    }
}
