//! A stream's replicated state.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use foldhash::HashMap;
use mainstem_storage::{Batch, StorageError};

use super::concerned::Scope;
use super::consumer::ConsumerState;
use super::context::{Change, Context};
use super::deadlines::Cursors;
use super::deleted::Deleted;
use super::interest::Interest;
use super::msg_ids::MsgIds;
use super::rows::Rows;
use super::runs::Runs;
use super::subjects::Subjects;
use super::tier::Tier;
use super::{MAX_SEQ, Position};
use crate::command::{ConsumerId, StreamId};
use crate::config::StreamConfig;
use crate::keys::move_state::{self, MoveState, MoveStateRow};
use crate::keys::stream::{self, StateRow, StreamRow};
use crate::keys::transaction_state::{self, TransactionState};
use crate::matching::Filters;

/// Maximum cached filter sets that are known to match every message of the stream.
const MAX_COVERING_FILTERS: usize = 8;

/// Estimated checkpoint size of a change in move state.
const MOVE_STATE_CHECKPOINT_BYTES: usize = 48;

/// A stream's configuration, indexes and consumers.
pub struct StreamState {
    pub id: StreamId,
    pub account: Arc<str>,
    pub config: Arc<StreamConfig>,
    /// Nanoseconds since the Unix epoch.
    pub created_ns: u64,
    /// The number of local messages. See [`total_msgs`](Self::total_msgs).
    pub msgs: u64,
    /// Their accounted size as in nats-server, including an overhead per message.
    pub bytes: u64,
    /// Sequence of the first local message, or the next sequence if the stream is empty. Readers start at
    /// [`oldest_seq`](Self::oldest_seq).
    pub(super) first_seq: u64,
    pub last_seq: u64,
    /// Timestamp of the last message stored, even if it was removed since; 0 if there was none.
    pub last_ns: u64,
    pub num_subjects: u64,
    /// Boxed, because a B-tree node has space for eleven values, and a queue has only one consumer.
    pub(super) consumers: BTreeMap<ConsumerId, Box<ConsumerState>>,
    consumer_names: HashMap<Arc<str>, ConsumerId>,
    /// Number of internal consumers (holds) that keep messages in the stream until a mirror or source has copied them.
    pub hold_count: usize,
    /// The number of consumers that belong to share groups.
    share_count: usize,
    /// Index of the consumers' filters.
    pub(super) interest: Interest,
    /// The subject of all messages, if they are known to share one.
    pub(super) sole_subject: Option<Bytes>,
    pub(super) last_msg_id: Box<[u8]>,
    /// Filter sets that were found to match all of the stream's messages.
    covering_filters: Vec<Filters>,
    /// Filter sets whose coverage is being scanned, and that match every subject added since the scan began.
    pub(super) covering_candidates: Vec<Weak<Filters>>,
    pub(super) runs: Runs,
    pub(super) subjects: Subjects,
    pub(super) deleted: Deleted,
    pub(super) msg_ids: MsgIds,
    pub(super) deadline_cursors: Option<Box<Cursors>>,
    /// `None` until writers or compaction use the stream.
    pub txn_state: Option<Box<TransactionState>>,
    /// `None` until the first upload to tiered storage.
    pub(super) tier: Option<Box<Tier>>,
    /// Changes since the consumer engine last took them.
    pub(super) change: Change,
    pub(super) counts: super::meter::Counts,
    /// The bytes currently charged to the account, and the index of its usage counter.
    charged: (u64, Option<usize>),
    /// Whether the last `Expire` left expired messages behind.
    pub has_more_expired: bool,
    /// The state of this copy in a move between groups.
    pub move_state: MoveState,
    /// ID of the move that brought the stream here; 0 if it was created here.
    pub arrival_move_id: u64,
    /// Whether the move state needs a checkpoint.
    pub(super) move_state_changed: bool,
    /// Whether the configuration needs a checkpoint.
    pub(super) config_changed: bool,
    /// Whether the counters or indexes need a checkpoint.
    pub(super) state_changed: bool,
}

impl StreamState {
    pub(super) fn new(id: StreamId, account: &str, config: StreamConfig, created_ns: u64) -> Self {
        let first_seq = config.first_seq.clamp(1, MAX_SEQ);
        let state = StateRow {
            first_seq,
            last_seq: first_seq - 1,
            ..StateRow::default()
        };
        let row = StreamRow {
            account: account.into(),
            created_ns,
            config,
        };
        Self {
            config_changed: true,
            state_changed: true,
            ..Self::from_rows(id, row, state)
        }
    }

    pub(super) fn from_rows(id: StreamId, row: StreamRow, state: StateRow) -> Self {
        Self {
            id,
            account: row.account.into(),
            config: Arc::new(row.config),
            created_ns: row.created_ns,
            msgs: state.msgs,
            bytes: state.bytes,
            first_seq: state.first_seq,
            last_seq: state.last_seq,
            last_ns: state.last_ns,
            num_subjects: state.num_subjects,
            consumers: BTreeMap::new(),
            consumer_names: HashMap::default(),
            hold_count: 0,
            share_count: 0,
            interest: Interest::default(),
            sole_subject: state.sole_subject,
            last_msg_id: state.last_msg_id,
            covering_filters: Vec::new(),
            covering_candidates: Vec::new(),
            runs: Runs::new(state.tail, state.corrections),
            subjects: Subjects::default(),
            deleted: Deleted::default(),
            msg_ids: MsgIds {
                buckets: state.msg_ids,
            },
            deadline_cursors: None,
            txn_state: None,
            tier: None,
            change: Change::default(),
            counts: Default::default(),
            charged: (0, None),
            has_more_expired: false,
            move_state: MoveState::Resident,
            arrival_move_id: 0,
            move_state_changed: false,
            config_changed: false,
            state_changed: false,
        }
    }

    /// Whether all of the stream's messages are known to match, without a scan.
    pub(super) fn is_covered(&self, filters: &Filters) -> bool {
        filters.is_all() || self.covering_filters.contains(filters)
    }

    /// Records that `filters` match all messages. This is common, since a consumer of a whole stream often names the stream's
    /// subject.
    pub(super) fn record_covering(&mut self, filters: &Filters) {
        self.covering_filters.truncate(MAX_COVERING_FILTERS - 1);
        self.covering_filters.insert(0, filters.clone());
    }

    /// Drops the cached match-everything filter sets that do not match a new subject.
    pub(super) fn on_new_subject(&mut self, subject: &[u8]) {
        self.covering_filters.retain(|filters| filters.matches(subject));
        self.covering_candidates.retain(|candidate| {
            candidate
                .upgrade()
                .is_some_and(|filters| filters.matches(subject))
        });
    }

    /// Adds the stream's changes to a checkpoint batch. They stay dirty until [`mark_clean`](StreamState::mark_clean).
    pub(super) fn save(&self, batch: &mut Batch, group: u32) {
        if self.config_changed {
            let row = StreamRow {
                account: (*self.account).into(),
                created_ns: self.created_ns,
                config: (*self.config).clone(),
            };
            batch.put(stream::key(group, self.id), row.encode());
        }
        if self.move_state_changed {
            let row = MoveStateRow {
                state: self.move_state,
                arrival_move_id: self.arrival_move_id,
            };
            batch.put(move_state::key(group, self.id), row.encode());
        }
        if self.state_changed {
            self.subjects.save(batch, group, self.id);
            self.deleted.save(batch, group, self.id);
            let row = StateRow {
                msgs: self.msgs,
                bytes: self.bytes,
                first_seq: self.first_seq,
                last_seq: self.last_seq,
                last_ns: self.last_ns,
                num_subjects: self.num_subjects,
                sole_subject: self.sole_subject.clone(),
                last_msg_id: self.last_msg_id.clone(),
                msg_ids: self.msg_ids.buckets.clone(),
                tail: self.runs.tail.clone(),
                corrections: self.runs.corrections.clone(),
            };
            batch.put(stream::state_key(group, self.id), row.encode());
            if let Some(txn_state) = &self.txn_state {
                batch.put(transaction_state::key(group, self.id), txn_state.encode());
            }
            if let Some(tier) = &self.tier {
                batch.put(crate::keys::tier::state_key(group, self.id), tier.row.encode());
            }
        }
        for consumer in self.consumers.values() {
            consumer.save(batch, group, self.id);
        }
    }

    /// Marks the stream as clean after the checkpoint was written.
    pub(super) fn mark_clean(&mut self) {
        if self.state_changed {
            self.subjects.mark_clean();
            self.deleted.mark_clean();
        }
        for consumer in self.consumers.values_mut() {
            consumer.changed = false;
        }
        self.move_state_changed = false;
        self.config_changed = false;
        self.state_changed = false;
    }

    /// Whether this group serves the stream: it is neither arriving nor frozen.
    #[inline]
    pub fn is_resident(&self) -> bool {
        self.move_state == MoveState::Resident
    }

    /// Whether this copy has all of the stream's data.
    #[inline]
    pub fn is_complete(&self) -> bool {
        !matches!(self.move_state, MoveState::Arriving(_))
    }

    /// Changes the move state, and updates the account's usage.
    pub(super) fn set_move_state(&mut self, cx: &mut Context, move_state: MoveState) {
        self.move_state = move_state;
        self.move_state_changed = true;
        cx.changed_bytes += MOVE_STATE_CHECKPOINT_BYTES;
        self.update_usage(cx);
        self.record_change(cx, |change| change.configured = true);
    }

    /// Updates the account's usage with the stream's size. During a move, only a resident copy counts.
    pub(super) fn update_usage(&mut self, cx: &mut Context) {
        let used = if self.is_resident() { self.bytes } else { 0 };
        let (charged, index) = &mut self.charged;
        if used != *charged {
            let index =
                *index.get_or_insert_with(|| cx.usage.counter_index(&self.account, self.config.storage));
            cx.usage.add(index, used as i64 - *charged as i64);
            *charged = used;
        }
    }

    /// Records that messages were stored or removed. The engine is notified only if the stream has consumers or expiry.
    pub(super) fn record_message_change(
        &mut self,
        cx: &mut Context,
        scope: Scope<'_>,
        update: impl FnOnce(&mut Change),
    ) {
        self.update_usage(cx);
        if !self.consumers.is_empty() || self.config.max_age_ns > 0 || self.config.has_message_deadlines() {
            self.record_scoped_change(cx, scope, update);
        }
    }

    /// Records a change for the consumer engine that may concern every consumer.
    pub(super) fn record_change(&mut self, cx: &mut Context, update: impl FnOnce(&mut Change)) {
        self.record_scoped_change(cx, Scope::Stream, update);
    }

    pub(super) fn record_scoped_change(
        &mut self,
        cx: &mut Context,
        scope: Scope<'_>,
        update: impl FnOnce(&mut Change),
    ) {
        if self.change == Change::default() {
            cx.changed.push(self.id);
        }
        update(&mut self.change);
        self.change.concerned.add(scope, self.consumers.len());
    }

    /// Returns the consumers that a change names, or whose filters match a message that it stored or removed. `None` stands for all.
    pub fn concerned_consumers(&self, change: &Change) -> Option<std::collections::BTreeSet<ConsumerId>> {
        change.concerned.resolve(&self.interest)
    }

    /// Number of deleted sequences between the first local message and the last.
    pub fn num_deleted(&self) -> u64 {
        self.span() - self.msgs
    }

    /// Number of sequences from the first to the last, inclusive.
    fn span(&self) -> u64 {
        (self.last_seq + 1).saturating_sub(self.first_seq)
    }

    /// The stream's consumers, ordered by ID.
    #[inline]
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &ConsumerState> + DoubleEndedIterator {
        self.consumers.values().map(Box::as_ref)
    }

    #[inline]
    pub fn consumer(&self, id: ConsumerId) -> Option<&ConsumerState> {
        self.consumers.get(&id).map(Box::as_ref)
    }

    /// The consumers that clients can see: all but those of share groups.
    pub fn visible_consumers(&self) -> impl Iterator<Item = &ConsumerState> {
        self.consumers().filter(|consumer| !consumer.config.is_share())
    }

    pub fn visible_consumer_count(&self) -> usize {
        self.consumers.len() - self.share_count
    }

    #[inline]
    pub fn consumer_named(&self, name: &str) -> Option<&ConsumerState> {
        self.consumer(*self.consumer_names.get(name)?)
    }

    pub(super) fn add_consumer(&mut self, consumer: ConsumerState) {
        self.consumer_names
            .insert(Arc::clone(&consumer.name), consumer.id);
        self.interest.add(consumer.id, &consumer.filters);
        self.share_count += usize::from(consumer.config.is_share());
        self.hold_count += usize::from(consumer.config.holder().is_some());
        self.consumers.insert(consumer.id, Box::new(consumer));
    }

    pub(super) fn remove_consumer(&mut self, id: ConsumerId) -> Option<ConsumerState> {
        let consumer = self.consumers.remove(&id)?;
        self.consumer_names.remove(&consumer.name);
        self.share_count -= usize::from(consumer.config.is_share());
        self.hold_count -= usize::from(consumer.config.holder().is_some());
        self.interest.remove(id, &consumer.filters);
        Some(*consumer)
    }

    /// The first live sequence at or after `seq`.
    pub(super) fn next_live(&self, rows: &Rows, seq: u64) -> Result<Option<u64>, StorageError> {
        self.first_live_in(rows, seq, self.last_seq)
    }

    /// The first message in `from..=to`. The cost does not depend on how many of the following messages are deleted.
    pub(super) fn first_live_in(&self, rows: &Rows, from: u64, to: u64) -> Result<Option<u64>, StorageError> {
        let to = to.min(self.last_seq);
        let mut seq = from.max(self.first_seq);
        if seq <= to && self.msgs < self.span() {
            seq = self.deleted.next_live_through(rows, self.id, seq, to)?;
        }
        Ok((seq <= to && self.msgs > 0).then_some(seq))
    }

    /// Caches the deletions around `seq`, so that a pass over consecutive messages does not read their row for each.
    pub(super) fn load_deletions_near(&mut self, rows: &Rows, seq: u64) -> Result<(), StorageError> {
        if self.msgs < self.span() && (self.first_seq..=self.last_seq).contains(&seq) {
            self.deleted.load_nearby(rows, self.id, seq)?;
        }
        Ok(())
    }

    pub(super) fn is_live(&self, rows: &Rows, seq: u64) -> Result<bool, StorageError> {
        Ok(self.first_live_in(rows, seq, seq)?.is_some())
    }

    /// The position of a message; `None` if it does not exist.
    pub(super) fn position(&mut self, rows: &Rows, seq: u64) -> Result<Option<Position>, StorageError> {
        if self.is_live(rows, seq)? {
            self.runs.position(rows, self.id, seq)
        } else {
            Ok(None)
        }
    }

    /// The exact number of messages at or after `seq`.
    pub(super) fn count_from(&self, rows: &Rows, seq: u64) -> Result<u64, StorageError> {
        if seq <= self.first_seq {
            return Ok(self.msgs);
        }
        if seq > self.last_seq {
            return Ok(0);
        }
        let removed = if self.msgs < self.span() {
            self.deleted.count(rows, self.id, seq, self.last_seq)?
        } else {
            0
        };
        Ok(self.last_seq - seq + 1 - removed)
    }
}
