//! The index of a stream's TTL and schedule deadlines. It is stored in rows; memory holds only scan cursors.

use std::ops::{ControlFlow, Range};

use mainstem_storage::StorageError;

use super::move_out::OutgoingMove;
use super::remove::MAX_MESSAGES_PER_COMMAND;
use super::rows::Rows;
use super::stream::StreamState;
use super::view::View;
use crate::command::{Command, MoveStep, StreamId};
use crate::keys::deadline::{self, BLOCK_SEQS, Block, Index};
use crate::keys::{Kind, stream_prefix};
use crate::timed::NEVER;

/// Lower bounds for deadline scans, which the leader raises as it scans. They differ between replicas, and never affect `apply`.
#[derive(Default)]
pub(super) struct Cursors {
    /// The first queue row of each [`Index`]. Scans start here, to avoid tombstones.
    queues: [(u64, u64); 3],
    /// The first message to which `max_age` applies, and its timestamp.
    aging_seq: u64,
    pub(super) aging_ns: u64,
    /// The next block of each [`Index`] that [`DueWork::suspect_schedules`] reports, and whether any remain.
    suspect_blocks: [u64; 3],
    has_suspects: bool,
}

/// A limited batch of a stream's due work.
#[derive(Default)]
pub struct DueWork {
    /// The first message whose deadlines are not indexed yet. Nothing else is due until all messages are indexed.
    pub first_unindexed_seq: Option<u64>,
    /// Sequences of expired messages, in ascending order.
    pub expired: Vec<u64>,
    pub has_more_expired: bool,
    /// Deadline and sequence of each due schedule, in ascending order.
    pub schedules: Vec<(u64, u64)>,
    /// Deadline and sequence of schedules that a clock that was ahead may have set. After a rewind, each is reported once to each
    /// leader.
    pub suspect_schedules: Vec<(u64, u64)>,
}

fn decode(rows: &Rows, row: &[u8]) -> Result<Block, StorageError> {
    Block::decode(row).map_err(|error| rows.damaged("message deadlines", error))
}

impl StreamState {
    fn block(&self, rows: &Rows, index: Index, number: u64) -> Result<Block, StorageError> {
        rows.get(&index.block_key(rows.group(), self.id, number))?
            .map_or_else(|| Ok(Block::default()), |row| decode(rows, &row))
    }

    /// A message's deadline in `index`, or 0 if it has none.
    fn deadline(&self, rows: &Rows, index: Index, seq: u64) -> Result<u64, StorageError> {
        Ok(self.block(rows, index, seq / BLOCK_SEQS)?.0[(seq % BLOCK_SEQS) as usize])
    }

    /// Sets a message's deadline in `index`; 0 removes it.
    pub(super) fn set_deadline(
        &mut self,
        rows: &mut Rows,
        index: Index,
        seq: u64,
        due_ns: u64,
    ) -> Result<(), StorageError> {
        let group = rows.group();
        let number = seq / BLOCK_SEQS;
        let mut block = self.block(rows, index, number)?;
        let before = block.earliest();
        if std::mem::replace(&mut block.0[(seq % BLOCK_SEQS) as usize], due_ns) == due_ns {
            return Ok(());
        }
        let key = index.block_key(group, self.id, number);
        let after = block.earliest();
        match after {
            Some(_) => rows.put(key, block.encode()),
            None => rows.delete(key),
        }
        if before == after {
            return Ok(());
        }
        if let Some(before_ns) = before {
            rows.delete(index.queue_key(group, self.id, (before_ns, number)));
        }
        if let Some(after_ns) = after {
            rows.put(
                index.queue_key(group, self.id, (after_ns, number)),
                deadline::queue_value(),
            );
            let cursor = &mut self.cursors().queues[index as usize];
            *cursor = (after_ns, number).min(*cursor);
        }
        Ok(())
    }

    pub(super) fn cursors(&mut self) -> &mut Cursors {
        self.deadline_cursors.get_or_insert_default()
    }

    /// The next firing time of a schedule, or 0 if the message is not a schedule.
    pub(super) fn firing_ns(&self, rows: &Rows, seq: u64) -> Result<u64, StorageError> {
        match self.deadline(rows, Index::NextFiring, seq)? {
            0 => self.deadline(rows, Index::FirstFiring, seq),
            due_ns => Ok(due_ns),
        }
    }

    pub(super) fn reschedule(&mut self, rows: &mut Rows, seq: u64, due_ns: u64) -> Result<(), StorageError> {
        self.set_deadline(rows, Index::FirstFiring, seq, 0)?;
        self.set_deadline(rows, Index::NextFiring, seq, due_ns)
    }

    #[inline]
    pub(super) fn remove_deadlines(&mut self, rows: &mut Rows, seq: u64) -> Result<(), StorageError> {
        if self.config.allow_msg_ttl {
            self.set_deadline(rows, Index::Expiry, seq, 0)?;
        }
        if self.config.allow_msg_schedules {
            self.reschedule(rows, seq, 0)?;
        }
        Ok(())
    }

    pub(super) fn clear_deadlines(&self, rows: &mut Rows) {
        if self.config.has_message_deadlines() {
            rows.delete_prefix(&stream_prefix(rows.group(), Kind::Deadline, self.id));
        }
    }

    /// The sequences whose deadlines the leader has yet to index.
    pub(super) fn unindexed_range(&self, rows: &Rows) -> Result<Option<Range<u64>>, StorageError> {
        let Some(row) = rows.get(&deadline::backlog_key(rows.group(), self.id))? else {
            return Ok(None);
        };
        let (from, end) =
            deadline::decode_backlog(&row).map_err(|error| rows.damaged("message deadlines", error))?;
        Ok(Some(from..end))
    }

    /// Marks the messages in `from..end` for indexing by the leader.
    pub(super) fn set_unindexed_range(&mut self, rows: &mut Rows, from: u64, end: u64) {
        let key = deadline::backlog_key(rows.group(), self.id);
        if from < end {
            rows.put(key, deadline::encode_backlog(from, end));
        } else {
            rows.delete(key);
        }
        self.deadline_cursors = None;
    }

    /// Lower bound on the next deadline. `None` if nothing can become due until the stream changes.
    pub fn next_deadline_ns(&self) -> Option<u64> {
        let config = &self.config;
        if !config.has_message_deadlines()
            || self.msgs == 0
            || config.sealed
            || !self.is_resident()
            || config.is_importing()
        {
            return None;
        }
        let Some(cursors) = self
            .deadline_cursors
            .as_ref()
            .filter(|cursors| !cursors.has_suspects)
        else {
            return Some(0);
        };
        let aged_ns = (config.max_age_ns > 0)
            .then(|| cursors.aging_ns.saturating_add(config.max_age_ns.unsigned_abs()));
        cursors
            .queues
            .iter()
            .map(|(due_ns, _)| *due_ns)
            .chain(aged_ns)
            .min()
            .filter(|due_ns| *due_ns != NEVER)
    }

    fn due_in(&mut self, rows: &Rows, index: Index, now_ns: u64) -> Result<Vec<(u64, u64)>, StorageError> {
        let cursor = self.cursors().queues[index as usize];
        let mut first = (NEVER, 0);
        let mut due = Vec::new();
        if cursor.0 > now_ns {
            return Ok(due);
        }
        let [from, to] = [cursor, first].map(|at| index.queue_key(rows.group(), self.id, at));
        rows.scan(&from, &to, |key, _| {
            let (earliest_ns, number) = deadline::parse_queue_key(key);
            first = first.min((earliest_ns, number));
            if earliest_ns > now_ns || due.len() as u64 >= MAX_MESSAGES_PER_COMMAND {
                return Ok(ControlFlow::Break(()));
            }
            due.extend(
                self.block(rows, index, number)?
                    .entries(number)
                    .filter(|(due_ns, _)| *due_ns <= now_ns),
            );
            Ok(ControlFlow::Continue(()))
        })?;
        self.cursors().queues[index as usize] = first;
        Ok(due)
    }

    /// The next batch of schedules that have not been reported as suspects.
    fn next_suspects(&mut self, rows: &Rows) -> Result<Vec<(u64, u64)>, StorageError> {
        let mut suspects = Vec::new();
        let mut blocks = self.cursors().suspect_blocks;
        for index in [Index::FirstFiring, Index::NextFiring] {
            let next = &mut blocks[index as usize];
            let [from, to] = [*next, u64::MAX].map(|number| index.block_key(rows.group(), self.id, number));
            rows.scan(&from, &to, |key, row| {
                if suspects.len() as u64 >= MAX_MESSAGES_PER_COMMAND {
                    return Ok(ControlFlow::Break(()));
                }
                let number = deadline::block_of(key);
                suspects.extend(decode(rows, row)?.entries(number));
                *next = number + 1;
                Ok(ControlFlow::Continue(()))
            })?;
        }
        self.cursors().suspect_blocks = blocks;
        Ok(suspects)
    }

    /// Messages that have reached `max_age`, except those that never expire, and whether there may be more.
    fn messages_past_max_age(&mut self, rows: &Rows, now_ns: u64) -> Result<(Vec<u64>, bool), StorageError> {
        let mut aged = Vec::new();
        let mut from = self.cursors().aging_seq;
        for _ in 0..MAX_MESSAGES_PER_COMMAND {
            let seq = self.next_live(rows, from)?.unwrap_or(self.last_seq + 1);
            let stored_ns = self
                .position(rows, seq)?
                .map_or(NEVER, |position| position.timestamp_ns);
            if aged.is_empty() {
                let cursors = self.cursors();
                (cursors.aging_seq, cursors.aging_ns) = (seq, stored_ns);
            }
            if stored_ns.saturating_add(self.config.max_age_ns.unsigned_abs()) > now_ns {
                return Ok((aged, false));
            }
            if self.deadline(rows, Index::Expiry, seq)? != NEVER {
                aged.push(seq);
            }
            from = seq + 1;
        }
        Ok((aged, true))
    }
}

impl View {
    /// The next firing time of a schedule, or 0 if the message is not a schedule.
    pub fn firing_ns(&self, id: StreamId, seq: u64) -> Result<u64, StorageError> {
        self.stream(id)
            .map_or(Ok(0), |stream| stream.firing_ns(&self.cx.rows, seq))
    }

    pub fn due(&mut self, id: StreamId, now_ns: u64) -> Result<DueWork, StorageError> {
        let is_rewound = !self.rewinds.is_empty();
        let Some((stream, cx)) = self
            .stream_and_context(id)
            .filter(|(stream, _)| stream.next_deadline_ns().is_some())
        else {
            return Ok(DueWork::default());
        };
        let mut due = DueWork {
            first_unindexed_seq: stream.unindexed_range(&cx.rows)?.map(|seqs| seqs.start),
            ..DueWork::default()
        };
        if due.first_unindexed_seq.is_some() {
            return Ok(DueWork {
                has_more_expired: true,
                ..due
            });
        }
        if stream.config.max_age_ns > 0 {
            (due.expired, due.has_more_expired) = stream.messages_past_max_age(&cx.rows, now_ns)?;
        }
        due.expired.extend(
            stream
                .due_in(&cx.rows, Index::Expiry, now_ns)?
                .into_iter()
                .map(|(_, seq)| seq),
        );
        due.expired.sort_unstable();
        due.expired.dedup();
        due.has_more_expired |= due.expired.len() as u64 >= MAX_MESSAGES_PER_COMMAND;
        for index in [Index::FirstFiring, Index::NextFiring] {
            if !stream.config.allow_msg_schedules {
                // Clear the cursor: a stream with schedule rows can be restored without `allow_msg_schedules`.
                stream.cursors().queues[index as usize] = (NEVER, 0);
            }
            due.schedules.extend(stream.due_in(&cx.rows, index, now_ns)?);
        }
        due.schedules.sort_unstable();
        if is_rewound && stream.config.allow_msg_schedules {
            due.suspect_schedules = stream.next_suspects(&cx.rows)?;
        }
        stream.cursors().has_suspects = due.suspect_schedules.len() as u64 >= MAX_MESSAGES_PER_COMMAND;
        Ok(due)
    }
}

impl OutgoingMove {
    /// Builds the move steps that carry the next firing times of the stream's schedules.
    pub(super) fn schedules(&self, view: &View) -> Result<Vec<Command>, StorageError> {
        let rows = &view.cx.rows;
        let mut commands = Vec::new();
        let [from, to] =
            [0, u64::MAX].map(|number| Index::NextFiring.block_key(rows.group(), self.stream, number));
        rows.scan(&from, &to, |key, row| {
            let firings = decode(rows, row)?.entries(deadline::block_of(key)).collect();
            commands.push(self.step(MoveStep::Schedules { firings }));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(commands)
    }
}
