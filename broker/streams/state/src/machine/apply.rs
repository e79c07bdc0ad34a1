//! Applies log entries to the state machine.

use bytes::Bytes;
use mainstem_record::EntryReader;
use mainstem_storage::StorageError;

use super::MAX_SEQ;
use super::context::Context;
use super::publish::LogSlot;
use super::stream::StreamState;
use super::view::View;
use crate::command::{Command, Decoded, Outcome, StreamId, TimedAction};
use crate::config::{Storage, StreamConfig};
use crate::error::Error;
use crate::matching::Filters;

/// Number of commands between checks of the subject cache's size.
const COMMANDS_PER_SWEEP: usize = 100_000;

/// Estimated checkpoint size of a stream's configuration.
const CONFIG_CHECKPOINT_BYTES: usize = 512;

const NOTHING_REMOVED: Outcome = Outcome::Done { removed: 0 };

impl View {
    /// Applies an entry and returns one outcome per command. After an error, the state is broken and rejects all further
    /// entries, unless the entry is only [paused](View::paused).
    pub(super) fn apply(&mut self, index: u64, data: &Bytes) -> Result<Vec<Outcome>, StorageError> {
        if let Some(error) = &self.broken {
            return Err(error.clone());
        }
        // Mark the state as broken in advance, since a panic would leave the entry half applied.
        self.broken = Some(StorageError::Io(format!(
            "applying entry {index} did not complete"
        )));
        match self.apply_all(index, data) {
            Ok(outcomes) => {
                self.broken = None;
                Ok(outcomes)
            }
            Err(error) => {
                self.broken = self.paused.is_none().then(|| error.clone());
                self.meter.watches.fire_all();
                Err(error)
            }
        }
    }

    fn apply_all(&mut self, index: u64, data: &Bytes) -> Result<Vec<Outcome>, StorageError> {
        let entry = EntryReader::new(data).map_err(|error| self.cx.bad_entry_error(index, &error))?;
        // A paused entry continues at the command that found damage, with the time and budgets that it already had.
        let resumed = self.paused.take();
        if resumed.is_none() {
            // Keep time monotonic within the group, even across leaders.
            self.pass_time_of(index, &entry)?;
            self.cx.proposed_ns = entry.timestamp_ns();
            self.cx.jobs.begin_entry(entry.is_stepped());
            self.cx.searches.begin_entry(&entry);
            self.prefetch(&entry);
        }
        let mut outcomes = resumed.unwrap_or_else(|| Vec::with_capacity(entry.count()));
        while outcomes.len() < entry.count() {
            let ordinal = outcomes.len();
            let command = entry.command(ordinal).unwrap_or_default();
            let decoded = Decoded::decode(command).map_err(|error| self.cx.bad_entry_error(index, &error))?;
            let slot = LogSlot {
                index,
                ordinal: ordinal as u32,
                timestamp_ns: self.last_ns,
            };
            let outcome = match decoded {
                Decoded::Publish(stream, publish) => {
                    self.with_resident(stream, |stream, cx| stream.publish(cx, slot, &publish))?
                }
                Decoded::Share(stream, share) => {
                    let publish = share.resolve(ordinal, |at| entry.command(at));
                    let publish = publish.map_err(|error| self.cx.bad_entry_error(index, &error))?;
                    self.with_resident(stream, |stream, cx| stream.publish(cx, slot, &publish))?
                }
                Decoded::Write(stream, write) => {
                    self.with_resident(stream, |stream, cx| stream.write(cx, slot, &write))?
                }
                Decoded::MovedMessage(stream, moved) => {
                    let timestamp_ns = moved.timestamp_ns;
                    self.apply_moved_message(LogSlot { timestamp_ns, ..slot }, stream, &moved)?
                }
                Decoded::Group(stream, group) => {
                    self.publish_group(&entry, slot, (stream, group), &mut outcomes)?;
                    continue;
                }
                Decoded::Import(stream, import) => {
                    self.with_resident(stream, |stream, cx| stream.import(cx, slot, &import))?
                }
                Decoded::Timed(stream, timed) => {
                    if timed.action == TimedAction::Index
                        && let Err(error) = self.check_backlog(stream, timed.seq)
                    {
                        self.paused = error.is_damage().then_some(outcomes);
                        return Err(error);
                    }
                    self.with_resident(stream, |stream, cx| stream.apply_timed(cx, slot, &timed))?
                }
                Decoded::Tag(tag) => {
                    self.apply_tag(&entry, *tag, &mut outcomes)?;
                    continue;
                }
                Decoded::Other(command) => self.command(index, *command)?,
            };
            outcomes.push(outcome);
        }
        debug_assert_eq!(
            outcomes.len(),
            entry.count(),
            "each command must have one outcome"
        );
        self.close_receipt(&entry, &outcomes)?;
        if self.cx.searches.has_undecided {
            debug_assert!(
                self.cx.jobs.is_stepped,
                "only a stepped entry may leave a condition undecided"
            );
            outcomes.push(Outcome::Entry(data[..].into()));
        }
        self.commands_since_sweep += entry.count();
        if self.commands_since_sweep > COMMANDS_PER_SWEEP {
            self.sweep();
        }
        Ok(outcomes)
    }

    /// Applies a command to a stream that this group serves. Refuses the command if the stream is missing or moving.
    #[inline]
    pub(super) fn with_resident(
        &mut self,
        id: StreamId,
        apply: impl FnOnce(&mut StreamState, &mut Context) -> Result<Outcome, StorageError>,
    ) -> Result<Outcome, StorageError> {
        match self.resident(id) {
            Ok((stream, cx)) => apply(stream, cx),
            Err(refused) => Ok(refused),
        }
    }

    fn command(&mut self, index: u64, command: Command) -> Result<Outcome, StorageError> {
        let now_ns = self.last_ns;
        match command {
            Command::CreateStream {
                stream,
                account,
                config,
            } => {
                if !self.cx.release_earlier_copy(stream)? && !self.streams.contains_key(&stream) {
                    return Ok(Outcome::Partial { removed: 0 });
                }
                self.create_stream(stream, &account, config);
                Ok(NOTHING_REMOVED)
            }
            Command::UpdateStream { stream, config } => {
                self.with_resident(stream, |stream, cx| stream.apply_update(cx, config))
            }
            Command::DeleteStream { stream } => self.delete_stream(stream),
            Command::AdvanceJobs { stream } => self.advance_jobs(stream),
            Command::CheckJobs { stream } => Ok(self.check_jobs(stream)),
            Command::LastMatch(_) => Ok(NOTHING_REMOVED),
            Command::SetTime(change) => self.set_time(index, change).map(|()| NOTHING_REMOVED),
            Command::Purge {
                stream,
                filter,
                below_seq,
                keep,
            } => self.with_resident(stream, |stream, cx| {
                stream.apply_purge(cx, &filter, below_seq, keep)
            }),
            Command::DeleteMessage { stream, seq } => {
                self.with_resident(stream, |stream, cx| stream.apply_delete(cx, seq))
            }
            Command::EraseMessage { stream, seq } => self.erase_message(stream, seq),
            Command::DiscardMessages { stream, ranges } => self.with_resident(stream, |stream, cx| {
                let removal = stream.receive_deletions(cx, 0, &ranges)?;
                stream.recount_remote(cx)?;
                Ok(removal.outcome())
            }),
            Command::Expire { stream, before_ns } => {
                self.with_resident(stream, |stream, cx| Ok(stream.expire(cx, before_ns)?.outcome()))
            }
            Command::CreateConsumer {
                stream,
                consumer,
                start_seq,
                config,
            } => self.with_resident(stream, |stream, cx| {
                Ok(stream.create_consumer(cx, consumer, start_seq, config, now_ns))
            }),
            Command::UpdateConsumer {
                stream,
                consumer,
                config,
            } => self.with_resident(stream, |stream, cx| stream.update_consumer(cx, consumer, config)),
            Command::DeleteConsumer { stream, consumer } => {
                self.with_resident(stream, |stream, cx| stream.delete_consumer(cx, consumer))
            }
            Command::ImportConsumer {
                stream,
                consumer,
                row,
            } => self.with_resident(
                stream,
                |stream, cx| Ok(stream.import_consumer(cx, consumer, &row)),
            ),
            Command::Republished { stream, seq } => {
                self.with_resident(stream, |stream, cx| stream.trim_outbox(cx, 0, seq))
            }
            Command::SetMark { stream, source, seq } => self.with_resident(stream, |stream, cx| {
                stream.set_mark(cx, source, seq);
                Ok(NOTHING_REMOVED)
            }),
            Command::ResetConsumer {
                stream,
                consumer,
                start_seq,
            } => self.with_resident(stream, |stream, cx| {
                stream.reset_consumer(cx, consumer, start_seq)
            }),
            Command::Progress(progress) => {
                self.with_resident(progress.stream, |stream, cx| stream.apply_progress(cx, &progress))
            }
            Command::TransactionMarker { stream, marker } => {
                self.with_resident(stream, |stream, cx| stream.apply_marker(cx, &marker, now_ns))
            }
            Command::Compact { stream, ranges, note } => {
                self.with_resident(stream, |stream, cx| stream.compact(cx, ranges, note))
            }
            Command::Tier { stream, step } => {
                self.with_resident(stream, |stream, cx| stream.apply_tier_step(cx, step, now_ns))
            }
            Command::Moving {
                stream,
                number: move_id,
                step,
            } => self.apply_move_step(stream, move_id, step),
        }
    }

    fn create_stream(&mut self, id: StreamId, account: &str, config: StreamConfig) {
        if self.streams.contains_key(&id) {
            return;
        }
        self.meter.watches.record(id);
        let mut stream = StreamState::new(id, account, config, self.last_ns);
        stream.record_change(&mut self.cx, |change| change.configured = true);
        self.cx.has_counters |= stream.config.allow_msg_counter;
        self.streams.insert(id, Box::new(stream));
        self.cx.changed_bytes += CONFIG_CHECKPOINT_BYTES;
    }

    pub(super) fn delete_stream(&mut self, id: StreamId) -> Result<Outcome, StorageError> {
        self.meter.watches.record(id);
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(Outcome::Refused(Error::StreamNotFound));
        };
        let removed = stream.remove_all(cx, stream.last_seq)?;
        stream.record_change(cx, |change| change.configured = true);
        self.streams.remove(&id);
        self.matcher.remove_stream(id);
        self.search_hints.remove(&id);
        self.meter.forget(id);
        self.cx.searches.remove_stream(id);
        self.delete_rows(id);
        Ok(Outcome::Done { removed })
    }
}

impl StreamState {
    fn apply_update(&mut self, cx: &mut Context, config: StreamConfig) -> Result<Outcome, StorageError> {
        let before = self.msgs;
        let old = std::mem::replace(&mut self.config, config.into());
        if !cx.jobs.is_stepped && !self.enforce_limits(cx)?.is_complete {
            // The limits are enforced over several commands. The new configuration takes effect only with the last of them.
            self.config = old;
            return Ok(Outcome::Partial {
                removed: before - self.msgs,
            });
        }
        self.config_changed = true;
        self.reconfigure_deadlines(cx, &old);
        cx.changed_bytes += CONFIG_CHECKPOINT_BYTES;
        self.record_change(cx, |change| change.configured = true);
        if old.republish.is_some() && self.config.republish.is_none() {
            self.clear_outbox(cx);
        }
        self.enforce_update(cx, &old)?;
        Ok(Outcome::Done {
            removed: before - self.msgs,
        })
    }

    fn apply_purge(
        &mut self,
        cx: &mut Context,
        filter: &str,
        below_seq: u64,
        keep: u64,
    ) -> Result<Outcome, StorageError> {
        if self.config.sealed {
            return Ok(Outcome::Refused(Error::StreamSealed));
        }
        if self.config.deny_purge {
            return Ok(Outcome::Refused(Error::PurgeFailed(
                "stream purge not permitted".into(),
            )));
        }
        if below_seq > MAX_SEQ {
            return Ok(Outcome::Refused(Error::BadRequest));
        }
        let filters = match filter {
            "" => Filters::all(),
            filter => Filters::new([filter]),
        };
        if self.has_objects() && (keep > 0 || !filters.is_all()) {
            return Ok(Outcome::Refused(Error::PurgeFailed(
                "a stream with messages in tiered storage can be purged only as a whole or up to a sequence"
                    .into(),
            )));
        }
        let remote = self.remove_remote_below(cx, if below_seq == 0 { u64::MAX } else { below_seq })?;
        let mut removal = self.purge(cx, &filters, below_seq, keep)?;
        removal.removed += remote;
        self.skip_removed(cx)?;
        Ok(removal.outcome())
    }

    pub(super) fn apply_delete(&mut self, cx: &mut Context, seq: u64) -> Result<Outcome, StorageError> {
        if self.config.sealed {
            return Ok(Outcome::Refused(Error::StreamSealed));
        }
        if self.config.deny_delete {
            return Ok(Outcome::Refused(Error::DeleteFailed(
                "message delete not permitted".into(),
            )));
        }
        if self.is_exported(seq) {
            return Ok(Outcome::Refused(Error::DeleteFailed(
                "the message is in tiered storage, whose objects are deleted only as a whole".into(),
            )));
        }
        // As in nats-server, file storage reports on which side of the stored range the sequence lies, and memory storage does
        // not.
        let outside = match self.config.storage {
            Storage::Memory => None,
            Storage::File if seq > self.last_seq => Some("stream store EOF"),
            Storage::File if seq < self.first_seq.max(1) => Some("no message found"),
            Storage::File => None,
        };
        if let Some(reason) = outside {
            return Ok(Outcome::Refused(Error::DeleteFailed(reason.into())));
        }
        if self.remove(cx, seq)? {
            Ok(Outcome::Done { removed: 1 })
        } else {
            Ok(Outcome::Refused(Error::SequenceNotFound { seq }))
        }
    }
}
