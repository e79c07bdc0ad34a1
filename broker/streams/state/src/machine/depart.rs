//! Reading a stream, as commands for the group that it moves to.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use mainstem_record::EntryReader;
use mainstem_storage::StorageError;

#[cfg(doc)]
use super::StreamState;
use super::remove::STEP;
use super::view::View;
use super::writers::rows_from;
use super::{GroupMachine, Position};
use crate::command::{Command, Step, StreamId, TakeIn, record_in};
use crate::keys::msg_id::{self, Seen};
use crate::keys::{Kind, of_stream};
use crate::matching::Filters;

/// Messages that are looked up at once.
const LOOKED_UP: usize = 256;

/// Ranges of removed messages of one command.
const RANGES: usize = 1024;

/// Message ids that are looked at before others have their turn.
const IDS_LOOKED_AT: usize = 4096;

/// About what an id costs besides its bytes.
const ID_BYTES: usize = 16;

/// Encoded commands, one after the other, and where each ends.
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

/// A stream that leaves by a move.
#[derive(Clone, Copy, Debug)]
pub struct Leaving {
    pub stream: StreamId,
    pub number: u64,
}

/// Which message ids were said already: all of messages below `seq`, which stand in buckets up to `bucket`.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdMark {
    bucket: u64,
    seq: u64,
}

impl Leaving {
    pub fn step(&self, step: Step) -> Command {
        Command::Moving {
            stream: self.stream,
            number: self.number,
            step,
        }
    }

    /// Messages from `from` on, about `room` bytes of them; and where to go on. Empty: there are no more. Blocking: they are read.
    pub fn messages(
        &self,
        machine: &GroupMachine,
        from: u64,
        room: usize,
    ) -> Result<(Commands, u64), StorageError> {
        let (mut commands, mut next) = (Commands::default(), from);
        let mut entry: Option<(u64, Bytes)> = None;
        while commands.bytes.len() < room {
            let positions = machine.look(|view| {
                let mut positions = Vec::new();
                view.next_matches(self.stream, &Filters::all(), next, LOOKED_UP, &mut positions)
                    .map(|()| positions)
            })?;
            if positions.is_empty() {
                break;
            }
            for position in &positions {
                if commands.bytes.len() >= room {
                    break;
                }
                // It is in a record that covers several, and is said already.
                if position.seq < next {
                    continue;
                }
                let held = entry.take().filter(|(index, _)| *index == position.index);
                let read = match held {
                    Some((_, read)) => Ok(read),
                    None => machine.entry(position.index),
                };
                let taken = read.ok().map(|read| {
                    let taken = self.take_in(&read, position, &mut commands);
                    entry = Some((position.index, read));
                    taken
                });
                next = match taken.flatten() {
                    Some(next) => next,
                    None => self.skip_removed(machine, position)?,
                };
                if position.part > 0 || next > position.seq + 1 {
                    self.gone_of_batch(
                        machine,
                        position.seq - u64::from(position.part)..next,
                        &mut commands,
                    )?;
                }
            }
        }
        Ok((commands, next))
    }

    /// The sequence behind the message; `None`: the entry does not have it any more.
    fn take_in(&self, entry: &Bytes, position: &Position, commands: &mut Commands) -> Option<u64> {
        let reader = EntryReader::new(entry).ok()?;
        let (_, record) = record_in(&reader, position.ordinal as usize).ok().flatten()?;
        let seq = position.seq - u64::from(position.part);
        let taken = TakeIn {
            number: self.number,
            seq,
            timestamp_ns: position.timestamp_ns,
            record,
        };
        commands.push(|out| taken.encode(self.stream, out));
        Some(seq + u64::from(record.messages()))
    }

    /// A batch arrives whole, also with what was removed of it before the move began.
    fn gone_of_batch(
        &self,
        machine: &GroupMachine,
        seqs: Range<u64>,
        commands: &mut Commands,
    ) -> Result<(), StorageError> {
        let gone = machine.look(|view| view.not_there(self.stream, seqs.clone()))?;
        for some in gone.chunks(STEP as usize) {
            let ranges = some.chunk_by(|one, next| one + 1 == *next);
            let ranges = ranges.map(|seqs| (seqs[0], seqs[seqs.len() - 1])).collect();
            commands.push(|out| self.step(Step::Gone { first_seq: 0, ranges }).encode(out));
        }
        Ok(())
    }

    /// What can not be read was removed meanwhile, or is lost.
    fn skip_removed(&self, machine: &GroupMachine, position: &Position) -> Result<u64, StorageError> {
        let still = machine.look(|view| view.position(self.stream, position.seq))?;
        match still {
            None => Ok(position.seq + 1),
            Some(_) => Err(StorageError::Missing {
                group: machine.group().0,
                index: position.index,
            }),
        }
    }

    /// Message ids that `mark` does not have, about `room` bytes of them at a time, for as long as there are some.
    pub fn ids(
        &self,
        view: &mut View,
        mark: IdMark,
        from: &mut Option<Vec<u8>>,
        room: usize,
    ) -> Result<Commands, StorageError> {
        let group = view.cx.rows.group();
        let begin = match from.take() {
            Some(key) => key,
            None => msg_id::of_bucket(group, self.stream, mark.bucket),
        };
        let (mut found, mut bytes, mut looked_at) = (Vec::new(), 0, 0);
        let rows = &view.cx.rows;
        rows.scan_prefix_from(
            &begin,
            &of_stream(group, Kind::MsgId, self.stream),
            |key, value| {
                if bytes >= room || looked_at >= IDS_LOOKED_AT {
                    *from = Some(key.to_vec());
                    return Ok(ControlFlow::Break(()));
                }
                looked_at += 1;
                let seen = Seen::decode(value).map_err(|error| rows.damaged("message ID", error))?;
                if let Some((bucket, id)) = msg_id::bucket_and_id(key)
                    && seen.seq >= mark.seq
                {
                    bytes += id.len() + ID_BYTES;
                    found.push((bucket, (Box::from(id), seen.seq, seen.timestamp_ns)));
                }
                Ok(ControlFlow::Continue(()))
            },
        )?;
        let mut commands = Commands::default();
        for of_bucket in found.chunk_by(|(one, _), (other, _)| one == other) {
            let bucket = of_bucket.first().map_or(0, |(bucket, _)| *bucket);
            let ids = of_bucket.iter().map(|(_, id)| id.clone()).collect();
            commands.push(|out| self.step(Step::Ids { bucket, ids }).encode(out));
        }
        Ok(commands)
    }

    /// What of the stream's messages was removed: commands to be given until each is done. `since`: what
    /// [`removals_inside`](StreamState::removals_inside) was when all that was removed before was known; `None`: nothing is.
    pub fn gone(&self, view: &mut View, since: Option<u64>) -> Result<Vec<Command>, StorageError> {
        let Some(stream) = view.streams.get(&self.stream) else {
            return Ok(Vec::new());
        };
        let (first_seq, last_seq) = (stream.first_seq, stream.last_seq);
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        let mut add = |seq| match ranges.last_mut() {
            Some((_, last)) if *last + 1 == seq => *last = seq,
            _ => ranges.push((seq, seq)),
        };
        let count = since.and_then(|since| stream.removals_inside().checked_sub(since));
        match count.and_then(|count| stream.removed_inside(count)) {
            Some(recent) => {
                let mut recent: Vec<u64> = recent.collect();
                recent.sort_unstable();
                recent.into_iter().for_each(add);
            }
            None if stream.num_deleted() > 0 => {
                stream
                    .deleted
                    .each(&view.cx.rows, self.stream, first_seq, last_seq, |seq| {
                        add(seq);
                        ControlFlow::Continue(())
                    })?;
            }
            None => {}
        }
        let step = |ranges: &[(u64, u64)]| {
            self.step(Step::Gone {
                first_seq,
                ranges: ranges.to_vec(),
            })
        };
        Ok(match ranges.is_empty() {
            true => vec![step(&[])],
            false => ranges.chunks(RANGES).map(step).collect(),
        })
    }

    /// All consumers.
    pub fn consumers(&self, view: &View) -> Vec<Command> {
        let of_stream = view.stream(self.stream).into_iter();
        let all = of_stream.flat_map(|stream| stream.consumers());
        all.map(|consumer| {
            self.step(Step::Consumer {
                consumer: consumer.id,
                row: consumer.row().encode().into(),
            })
        })
        .collect()
    }

    /// Some writers from an id on, and the id to go on with. Behind the last one comes the ledger.
    pub fn writers(&self, view: &View, from: u64) -> Result<(Vec<Command>, Option<u64>), StorageError> {
        let Some(ledger) = view.stream(self.stream).and_then(|stream| stream.ledger.as_ref()) else {
            return Ok((Vec::new(), None));
        };
        let mut rows = rows_from(&view.cx.rows, self.stream, from, IDS_LOOKED_AT + 1)?;
        let next = rows.get(IDS_LOOKED_AT).map(|(writer, _)| *writer);
        rows.truncate(IDS_LOOKED_AT);
        let writers = rows.into_iter().map(|(writer, row)| Step::Writer {
            writer,
            row: row.encode().into(),
        });
        let ledger = next.is_none().then(|| Step::Ledger {
            row: ledger.encode().into(),
        });
        Ok((writers.chain(ledger).map(|step| self.step(step)).collect(), next))
    }

    /// What says that all was said; `None`: there is no such stream.
    pub fn settle(&self, view: &View) -> Option<Command> {
        let stream = view.stream(self.stream)?;
        Some(self.step(Step::Settle {
            summary: stream.summary(),
            config: (*stream.config).clone(),
        }))
    }
}

impl View {
    /// What begins the taking in of a stream; `None`: there is no such stream.
    pub fn arrival(&mut self, leaving: Leaving) -> Result<Option<Command>, StorageError> {
        let Some(first_seq) = self.stream(leaving.stream).map(|stream| stream.first_seq) else {
            return Ok(None);
        };
        let part = self
            .position(leaving.stream, first_seq)?
            .map_or(0, |position| position.part);
        Ok(self.stream(leaving.stream).map(|stream| {
            leaving.step(Step::Arrive {
                account: Box::from(&*stream.account),
                created_ns: stream.created_ns,
                first_seq: first_seq - u64::from(part),
                config: (*stream.config).clone(),
            })
        }))
    }

    /// All ids that there are now are below it.
    pub fn id_mark(&self, stream: StreamId) -> IdMark {
        let state = self.stream(stream);
        IdMark {
            bucket: state
                .and_then(|state| state.msg_ids.buckets.back())
                .map_or(0, |(bucket, _)| *bucket),
            seq: state.map_or(0, |state| state.last_seq + 1),
        }
    }
}
