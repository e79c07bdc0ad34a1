//! Loads the state from its rows, and checkpoints it.

use std::ops::ControlFlow;

use mainstem_core::config::allowances::SUBJECTS_PER_GROUP;
use mainstem_storage::{Batch, StorageError};

use super::Streams;
use super::consumer::ConsumerState;
use super::context::Context;
use super::matcher::Matcher;
use super::stream::StreamState;
use super::tier::Tier;
use super::view::View;
use crate::command::StreamId;
use crate::keys::move_state::MoveStateRow;
use crate::keys::stream::{StateRow, StreamRow};
use crate::keys::tier::{self, TierRow};
use crate::keys::transaction_state::{self, TransactionState};
use crate::keys::{self, InvalidRow, Kind, consumer, group, kind_prefix, move_state, stream};

/// Approximate memory of a cached subject.
const CACHED_SUBJECT_BYTES: usize = 256;

impl View {
    pub(super) fn open(mut cx: Context) -> Result<Self, StorageError> {
        let group_id = cx.rows.group();
        let read_time =
            |value: &[u8]| group::decode(value).map_err(|error| cx.rows.damaged("last timestamp", error));
        let (last_ns, rewinds, unconfirmed_step) = cx
            .rows
            .get(&group::key(group_id))?
            .map_or(Ok((0, Vec::new(), None)), |value| read_time(&value))?;
        let mut streams = Streams::default();
        cx.rows
            .scan_prefix(&kind_prefix(group_id, Kind::Stream), |key, value| {
                let stream = read_stream(&cx, key, value)?;
                streams.insert(stream.id, Box::new(stream));
                Ok(ControlFlow::Continue(()))
            })?;
        cx.rows
            .scan_prefix(&kind_prefix(group_id, Kind::Consumer), |key, value| {
                let (stream, consumer) = read_consumer(&cx, key, value)?;
                if let Some(stream) = streams.get_mut(&stream) {
                    stream.add_consumer(consumer);
                }
                Ok(ControlFlow::Continue(()))
            })?;
        for stream in streams.values_mut() {
            stream.update_usage(&mut cx);
            cx.has_counters |= stream.config.allow_msg_counter;
        }
        Ok(Self {
            streams,
            cx,
            last_ns,
            rewinds,
            unconfirmed_step,
            broken: None,
            paused: None,
            receipts: Default::default(),
            matcher: Matcher::default(),
            meter: Default::default(),
            commands_since_sweep: 0,
            search_hints: Default::default(),
        })
    }

    /// Adds all changes to a checkpoint batch.
    ///
    /// # Errors
    /// Fails if an entry was only partly applied, or a row cannot be read. The stored rows are then unchanged.
    pub(super) fn checkpoint(&mut self, batch: &mut Batch) -> Result<(), StorageError> {
        if let Some(error) = &self.broken {
            return Err(error.clone());
        }
        if let Err(error) = self.cx.live.save(&mut self.cx.rows) {
            self.broken = Some(error.clone());
            self.meter.watches.fire_all();
            return Err(error);
        }
        self.receipts.save(&mut self.cx.rows);
        // Add the buffered rows first, so that their range deletions do not erase what the streams write.
        self.cx.rows.checkpoint(batch);
        let group = self.cx.rows.group();
        for stream in self.streams.values() {
            stream.save(batch, group);
        }
        batch.put(
            group::key(group),
            group::encode(self.last_ns, &self.rewinds, self.unconfirmed_step),
        );
        Ok(())
    }

    /// Marks the state as clean after the last checkpoint's batch was written.
    pub(super) fn written(&mut self) {
        if self.broken.is_some() {
            return;
        }
        for stream in self.streams.values_mut() {
            stream.mark_clean();
        }
        self.cx.rows.written();
        self.cx.changed_bytes = 0;
        self.sweep();
    }

    /// Estimated size of the next checkpoint.
    pub(super) fn changed_bytes(&self) -> usize {
        self.cx.rows.changed_bytes() + self.cx.changed_bytes + self.cx.live.changed_bytes()
    }

    /// Evicts clean subjects and deletion bitmaps from caches that are over their limits.
    pub(super) fn sweep(&mut self) {
        self.commands_since_sweep = 0;
        for stream in self.streams.values_mut() {
            stream.deleted.evict();
        }
        let cached: usize = self
            .streams
            .values()
            .map(|stream| stream.subjects.cached_count())
            .sum();
        if cached * CACHED_SUBJECT_BYTES > SUBJECTS_PER_GROUP.limit() {
            for stream in self.streams.values_mut() {
                stream.subjects.evict_clean();
            }
        }
    }

    /// Deletes all rows of a deleted stream.
    pub(super) fn delete_rows(&mut self, id: StreamId) {
        let group_id = self.cx.rows.group();
        self.cx.jobs.forget(id);
        self.cx.indexed_subjects = Default::default();
        // Removing the messages has deleted their positions, or left them to the steps that release their log space.
        let is_position = |kind: &Kind| matches!(kind, Kind::Runs | Kind::Deleted);
        for kind in keys::STREAM_KINDS.into_iter().filter(|kind| !is_position(kind)) {
            self.cx
                .rows
                .delete_prefix(&keys::stream_prefix(group_id, kind, id));
        }
    }
}

fn read_stream(cx: &Context, key: &[u8], value: &[u8]) -> Result<StreamState, StorageError> {
    let damaged = |error| cx.rows.damaged("stream record", error);
    let id = stream::stream_of(key).ok_or_else(|| damaged(InvalidRow::Value))?;
    let row = StreamRow::decode(value).map_err(damaged)?;
    let state = cx
        .rows
        .get(&stream::state_key(cx.rows.group(), id))?
        .ok_or_else(|| damaged(InvalidRow::Value))?;
    let state = StateRow::decode(&state).map_err(damaged)?;
    let move_row = match cx.rows.get(&move_state::key(cx.rows.group(), id))? {
        Some(value) => MoveStateRow::decode(&value).map_err(damaged)?,
        None => MoveStateRow::default(),
    };
    let mut stream = StreamState::from_rows(id, row, state);
    (stream.move_state, stream.arrival_move_id) = (move_row.state, move_row.arrival_move_id);
    if let Some(value) = cx.rows.get(&transaction_state::key(cx.rows.group(), id))? {
        stream.txn_state = Some(Box::new(TransactionState::decode(&value).map_err(damaged)?));
    }
    if let Some(value) = cx.rows.get(&tier::state_key(cx.rows.group(), id))? {
        stream.tier = Some(Tier::new(TierRow::decode(&value).map_err(damaged)?));
    }
    Ok(stream)
}

fn read_consumer(cx: &Context, key: &[u8], value: &[u8]) -> Result<(StreamId, ConsumerState), StorageError> {
    let damaged = |error| cx.rows.damaged("consumer record", error);
    let (stream, id) = consumer::ids_of(key).ok_or_else(|| damaged(InvalidRow::Value))?;
    let row = consumer::ConsumerRow::decode(value).map_err(damaged)?;
    Ok((stream, ConsumerState::from_row(id, row)))
}
