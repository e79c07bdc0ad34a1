//! The source side of a stream move: reads a stream as commands for the target group.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use mainstem_record::EntryReader;
use mainstem_storage::StorageError;

#[cfg(doc)]
use super::StreamState;
use super::remove::MAX_MESSAGES_PER_COMMAND;
use super::view::View;
use super::writers::read_writers;
use super::{GroupMachine, Position};
use crate::command::{Command, MoveStep, MovedMessage, StreamId, record_at};
use crate::keys::msg_id::{self, MsgIdRow};
use crate::keys::{Kind, stream_prefix};
use crate::matching::Filters;

/// Message positions that are looked up under one hold of the state lock.
const POSITIONS_PER_LOOKUP: usize = 256;

/// Maximum ranges of deleted messages per command.
const MAX_RANGES_PER_COMMAND: usize = 1024;

/// Maximum message ID or writer rows scanned under one hold of the state lock.
const MAX_ROWS_PER_SCAN: usize = 4096;

/// Estimated encoding overhead per message ID.
const ID_OVERHEAD_BYTES: usize = 16;

/// Concatenated encoded commands, with their end offsets.
#[derive(Debug, Default)]
pub struct Commands {
    pub bytes: Vec<u8>,
    pub ends: Vec<u32>,
}

impl Commands {
    pub fn push(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        encode(&mut self.bytes);
        self.ends.push(self.bytes.len() as u32);
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }
}

/// Identifies a stream move on its source, and builds its commands.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingMove {
    pub stream: StreamId,
    pub move_id: u64,
}

/// Progress of copying message IDs: those of all messages below `seq` are sent, and they lie in buckets up to `bucket`.
#[derive(Clone, Copy, Debug, Default)]
pub struct MsgIdWatermark {
    bucket: u64,
    seq: u64,
}

impl OutgoingMove {
    /// The move whose commands form a backup. Real moves have IDs from 1 on.
    pub fn backup(stream: StreamId) -> Self {
        Self { stream, move_id: 0 }
    }

    /// The sequence from which messages are copied. A backup includes the remote ones, while a move copies only their rows.
    fn first_copied_seq(&self, view: &View) -> u64 {
        match view.stream(self.stream) {
            Some(stream) if self.move_id > 0 => stream.first_seq,
            _ => 0,
        }
    }

    pub fn step(&self, step: MoveStep) -> Command {
        Command::Moving {
            stream: self.stream,
            number: self.move_id,
            step,
        }
    }

    /// Encodes about `max_bytes` of messages starting at `from`, and returns them with the sequence to continue at. Empty at the
    /// end of the stream. Blocks on disk reads.
    pub fn messages(
        &self,
        machine: &GroupMachine,
        from: u64,
        max_bytes: usize,
    ) -> Result<(Commands, u64), StorageError> {
        self.readable_messages(machine, from, max_bytes, |_| false)
    }

    /// Like [`messages`](Self::messages), but skips each damaged message for whose sequence `omit` returns `true`. Fails with
    /// [`StorageError::NotCached`] if the first message needs a download.
    pub fn readable_messages(
        &self,
        machine: &GroupMachine,
        from: u64,
        max_bytes: usize,
        mut omit: impl FnMut(u64) -> bool,
    ) -> Result<(Commands, u64), StorageError> {
        let mut commands = Commands::default();
        let mut next = from;
        let mut entry: Option<(u64, Result<Bytes, StorageError>)> = None;
        while commands.bytes.len() < max_bytes {
            let positions = machine.lookup(|view| {
                let mut positions = Vec::new();
                view.next_matches(
                    self.stream,
                    &Filters::all(),
                    next.max(self.first_copied_seq(view)),
                    POSITIONS_PER_LOOKUP,
                    &mut positions,
                )
                .map(|()| positions)
            });
            let positions = match positions {
                Err(StorageError::NotCached) if !commands.is_empty() => break,
                positions => positions?,
            };
            if positions.is_empty() {
                break;
            }
            for position in &positions {
                if commands.bytes.len() >= max_bytes {
                    break;
                }
                // Already sent as part of a batch record.
                if position.seq < next {
                    continue;
                }
                let cached = entry.take().filter(|(index, _)| *index == position.index);
                let (_, read) =
                    entry.insert(cached.unwrap_or_else(|| (position.index, machine.entry(position.index))));
                let encoded = match read {
                    Ok(read) => self.encode_message(read, position, &mut commands),
                    Err(error) if error.is_damage() => {
                        if !omit(position.seq) {
                            return Err(error.clone());
                        }
                        next = position.seq + 1;
                        continue;
                    }
                    Err(error) if position.is_remote() => return Err(error.clone()),
                    Err(_) => None,
                };
                next = match encoded {
                    Some(next) => next,
                    None => self.skip_removed(machine, position)?,
                };
                if position.part > 0 || next > position.seq + 1 {
                    self.encode_batch_deletions(
                        machine,
                        position.seq - u64::from(position.part)..next,
                        &mut commands,
                    )?;
                }
            }
        }
        Ok((commands, next))
    }

    /// Encodes a message's record, and returns the sequence after it. `None` if the entry no longer contains it.
    fn encode_message(&self, entry: &Bytes, position: &Position, commands: &mut Commands) -> Option<u64> {
        let reader = EntryReader::new(entry).ok()?;
        let (_, record) = record_at(&reader, position.ordinal as usize).ok().flatten()?;
        let seq = position.seq - u64::from(position.part);
        let encoded = MovedMessage {
            move_id: self.move_id,
            seq,
            timestamp_ns: position.timestamp_ns,
            record,
        };
        commands.push(|out| encoded.encode(self.stream, out));
        Some(seq + u64::from(record.messages()))
    }

    /// Encodes the deletions within a batch record. The record is sent whole, including messages that were removed before the
    /// move began.
    fn encode_batch_deletions(
        &self,
        machine: &GroupMachine,
        seqs: Range<u64>,
        commands: &mut Commands,
    ) -> Result<(), StorageError> {
        let deleted = machine.lookup(|view| {
            let first_seq = self.first_copied_seq(view).clamp(seqs.start, seqs.end);
            let missing = view.missing_seqs(self.stream, first_seq..seqs.end)?;
            Ok(Vec::from_iter((seqs.start..first_seq).chain(missing)))
        })?;
        for chunk in deleted.chunks(MAX_MESSAGES_PER_COMMAND as usize) {
            let ranges = chunk.chunk_by(|one, next| one + 1 == *next);
            let ranges = ranges.map(|seqs| (seqs[0], seqs[seqs.len() - 1])).collect();
            commands.push(|out| self.step(MoveStep::Deleted { first_seq: 0, ranges }).encode(out));
        }
        Ok(())
    }

    /// Skips an unreadable message that was removed in the meantime. If it is still indexed, it is lost, which is an error.
    fn skip_removed(&self, machine: &GroupMachine, position: &Position) -> Result<u64, StorageError> {
        let is_removed = machine.lookup(|view| {
            let missing = view.missing_seqs(self.stream, std::iter::once(position.seq))?;
            Ok(!missing.is_empty() || position.seq < self.first_copied_seq(view))
        })?;
        if is_removed {
            return Ok(position.seq + 1);
        }
        Err(StorageError::Missing {
            group: machine.group().0,
            index: position.index,
        })
    }

    /// Encodes about `max_bytes` of the message IDs after `mark`. `from` is the scan cursor, and is `None` again after the last
    /// call.
    pub fn msg_ids(
        &self,
        view: &mut View,
        mark: MsgIdWatermark,
        from: &mut Option<Vec<u8>>,
        max_bytes: usize,
    ) -> Result<Commands, StorageError> {
        let group = view.cx.rows.group();
        let begin = match from.take() {
            Some(key) => key,
            None => msg_id::bucket_prefix(group, self.stream, mark.bucket),
        };
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut scanned = 0;
        let rows = &view.cx.rows;
        rows.scan_prefix_from(
            &begin,
            &stream_prefix(group, Kind::MsgId, self.stream),
            |key, value| {
                if bytes >= max_bytes || scanned >= MAX_ROWS_PER_SCAN {
                    *from = Some(key.to_vec());
                    return Ok(ControlFlow::Break(()));
                }
                scanned += 1;
                let seen = MsgIdRow::decode(value).map_err(|error| rows.damaged("message ID", error))?;
                if let Some((bucket, id)) = msg_id::bucket_and_id(key)
                    && seen.seq >= mark.seq
                {
                    bytes += id.len() + ID_OVERHEAD_BYTES;
                    let timestamp_ns = view.stream(self.stream).map_or(seen.timestamp_ns, |stream| {
                        stream.runs.removable_timestamp_ns(seen.seq, seen.timestamp_ns)
                    });
                    found.push((bucket, (Box::from(id), seen.seq, timestamp_ns)));
                }
                Ok(ControlFlow::Continue(()))
            },
        )?;
        let mut commands = Commands::default();
        for bucket_ids in found.chunk_by(|(one, _), (other, _)| one == other) {
            let bucket = bucket_ids.first().map_or(0, |(bucket, _)| *bucket);
            let ids = bucket_ids.iter().map(|(_, id)| id.clone()).collect();
            commands.push(|out| self.step(MoveStep::MsgIds { bucket, ids }).encode(out));
        }
        Ok(commands)
    }

    /// Builds the commands for the stream's deletions; each must be repeated until it is done. `since` is the
    /// [`interior_deletion_count`](StreamState::interior_deletion_count) when deletions were last sent, or `None` to send all.
    pub fn deletions(&self, view: &mut View, since: Option<u64>) -> Result<Vec<Command>, StorageError> {
        let Some(stream) = view.streams.get(&self.stream) else {
            return Ok(Vec::new());
        };
        let first_seq = stream.first_seq;
        let last_seq = stream.last_seq;
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        let mut add = |seq| match ranges.last_mut() {
            Some((_, last)) if *last + 1 == seq => *last = seq,
            _ => ranges.push((seq, seq)),
        };
        let count = since.and_then(|since| stream.interior_deletion_count().checked_sub(since));
        match count.and_then(|count| stream.recent_interior_deletions(count)) {
            Some(recent) => {
                let mut recent: Vec<u64> = recent.collect();
                recent.sort_unstable();
                recent.into_iter().for_each(add);
            }
            None if stream.num_deleted() > 0 => {
                stream
                    .deleted
                    .for_each(&view.cx.rows, self.stream, first_seq, last_seq, |seq| {
                        add(seq);
                        ControlFlow::Continue(())
                    })?;
            }
            None => {}
        }
        let step = |ranges: &[(u64, u64)]| {
            self.step(MoveStep::Deleted {
                first_seq,
                ranges: ranges.to_vec(),
            })
        };
        Ok(if ranges.is_empty() {
            vec![step(&[])]
        } else {
            ranges.chunks(MAX_RANGES_PER_COMMAND).map(step).collect()
        })
    }

    /// Builds a command for each consumer.
    pub fn consumers(&self, view: &View) -> Vec<Command> {
        let state = view.stream(self.stream).into_iter();
        let all = state.flat_map(|stream| stream.consumers());
        all.map(|consumer| {
            self.step(MoveStep::Consumer {
                consumer: consumer.id,
                row: consumer.row().encode().into(),
            })
        })
        .collect()
    }

    /// Builds commands for a page of writers starting at ID `from`, and returns the ID to continue at. The last page ends with
    /// the transaction state.
    pub fn writers(&self, view: &View, from: u64) -> Result<(Vec<Command>, Option<u64>), StorageError> {
        let Some(txn_state) = view
            .stream(self.stream)
            .and_then(|stream| stream.txn_state.as_ref())
        else {
            return Ok((Vec::new(), None));
        };
        let mut rows = read_writers(&view.cx.rows, self.stream, from, MAX_ROWS_PER_SCAN + 1)?;
        let next = rows.get(MAX_ROWS_PER_SCAN).map(|(writer, _)| *writer);
        rows.truncate(MAX_ROWS_PER_SCAN);
        let writers = rows.into_iter().map(|(writer, row)| MoveStep::Writer {
            writer,
            row: row.encode().into(),
        });
        let txn_state = next.is_none().then(|| MoveStep::TransactionState {
            row: txn_state.encode().into(),
        });
        Ok((
            writers.chain(txn_state).map(|step| self.step(step)).collect(),
            next,
        ))
    }

    /// Builds the final `Verify` step; `None` if the stream does not exist.
    pub fn verify_step(&self, view: &View) -> Option<Command> {
        let stream = view.stream(self.stream)?;
        Some(self.step(MoveStep::Verify {
            summary: stream.summary(),
            config: (*stream.config).clone(),
        }))
    }
}

impl View {
    /// Builds the `Prepare` step that starts a move; `None` if the stream does not exist.
    pub fn prepare_step(&mut self, outgoing: OutgoingMove) -> Result<Option<Command>, StorageError> {
        let copied_seq = outgoing.first_copied_seq(self);
        let Some((stream, cx)) = self.stream_and_context(outgoing.stream) else {
            return Ok(None);
        };
        let part = stream
            .position(&cx.rows, stream.first_seq)?
            .map_or(0, |position| position.part);
        let remote_seq = stream.first_object_seq(cx, copied_seq)?;
        Ok(Some(outgoing.step(MoveStep::Prepare {
            account: Box::from(&*stream.account),
            created_ns: stream.created_ns,
            first_seq: remote_seq.unwrap_or(stream.first_seq - u64::from(part)),
            config: (*stream.config).clone(),
        })))
    }

    /// Returns a watermark that covers all of the stream's current message IDs.
    pub fn msg_id_watermark(&self, stream: StreamId) -> MsgIdWatermark {
        let state = self.stream(stream);
        MsgIdWatermark {
            bucket: state
                .and_then(|state| state.msg_ids.buckets.back())
                .map_or(0, |(bucket, _)| self.last_ns.min(*bucket)),
            seq: state.map_or(0, |state| state.last_seq + 1),
        }
    }
}
