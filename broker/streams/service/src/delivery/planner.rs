//! Turns a stream's due deadlines into commands. Planning reads the disk, so it runs on a reader thread.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::subject::is_valid_literal;
use mainstem_record::{Native, Record, headers};
use mainstem_storage::StorageError;

use crate::command::{Timed, TimedAction};
use crate::config::StreamConfig;
use crate::error::Error;
use crate::events::StreamEvents;
use crate::from_storage;
use crate::handle::StreamRef;
use crate::machine::{Commands, DueWork, GroupMachine, Position, View};
use crate::timed::{self, Pattern, SECOND_NS, ScheduleDirective};
use crate::unpack::{EntryRecord, find_record};

const MAX_PROPOSAL_BYTES: usize = 64 << 10;
/// Retry delay for a schedule that fails to fire.
const POSTPONE_NS: u64 = 10 * SECOND_NS;

#[derive(Default)]
pub(super) struct Proposal {
    pub(super) commands: Commands,
    pub(super) has_more: bool,
}

impl Proposal {
    fn is_full(&mut self) -> bool {
        let is_full = self.commands.bytes.len() >= MAX_PROPOSAL_BYTES;
        self.has_more |= is_full;
        is_full
    }
}

pub(super) struct Planner {
    pub(super) machine: Arc<GroupMachine>,
    pub(super) events: Arc<dyn StreamEvents>,
    pub(super) stream: StreamRef,
    pub(super) config: Arc<StreamConfig>,
    /// Wall-clock cutoff for this plan: deadlines at or before the cutoff are due.
    pub(super) due_by_ns: u64,
    pub(super) wall_ns: u64,
    /// Index and contents of the most recently read log entry, cached for the next read.
    pub(super) entry: Option<(u64, Bytes)>,
}

/// A log entry, and the ordinal of a record in it.
struct LoadedRecord(Bytes, usize);

impl LoadedRecord {
    /// Returns the record as a single message, or `None` if the record is a Kafka batch.
    fn native(&self) -> Option<Native<'_>> {
        match find_record(&self.0, self.1) {
            Ok(EntryRecord::Message(native)) => Some(native),
            _ => None,
        }
    }
}

impl Planner {
    /// Builds two proposals: one for expiries and one for schedule firings.
    pub(super) fn plan(mut self) -> Result<(Proposal, Proposal), StorageError> {
        let due = self
            .machine
            .lookup(|view| view.due(self.stream.id(), self.due_by_ns))?;
        Ok((self.plan_expiry(&due)?, self.plan_firings(&due)))
    }

    fn push(&self, proposal: &mut Proposal, seq: u64, action: TimedAction, message: Option<Native<'_>>) {
        proposal.commands.push(|out| {
            Timed {
                seq,
                action,
                record: message.map(Record::Native),
            }
            .encode(self.stream.id(), out)
        });
    }

    fn plan_expiry(&mut self, due: &DueWork) -> Result<Proposal, StorageError> {
        let id = self.stream.id();
        let marker_ttl_s = self.config.marker_ttl_s();
        let mut proposal = Proposal {
            has_more: due.has_more_expired,
            ..Proposal::default()
        };
        if let Some(seq) = due.first_unindexed_seq {
            // Check that the messages to index are readable: every replica will read them, and would wait forever if no replica
            // had an intact copy.
            let mut positions = self.machine.lookup(|view| view.backlog_positions(id, seq))?;
            positions.dedup_by_key(|position| position.index);
            for position in positions {
                self.load(|view| view.position(id, position.seq))?;
            }
            self.push(&mut proposal, seq, TimedAction::Index, None);
        }
        let headers = &timed::marker_headers(marker_ttl_s);
        for &seq in &due.expired {
            // Whether an expiry leaves the subject empty is known only when the command is applied, so a delete marker is
            // prepared for every message.
            let loaded = if marker_ttl_s > 0 {
                self.load(|view| view.position(id, seq))?
            } else {
                None
            };
            let message = loaded
                .as_ref()
                .and_then(LoadedRecord::native)
                .filter(|message| !timed::is_marker(message.headers));
            let marker = message.map(|message| Native {
                subject: message.subject,
                headers,
                ..Native::default()
            });
            self.push(&mut proposal, seq, TimedAction::Expire, marker);
            if proposal.is_full() {
                break;
            }
        }
        Ok(proposal)
    }

    fn plan_firings(&mut self, due: &DueWork) -> Proposal {
        let mut proposal = Proposal::default();
        let mut failure = None;
        for &(due_ns, seq) in &due.schedules {
            if let Err(error) = self.fire(&mut proposal, seq, due_ns) {
                failure = Some((seq, error));
                self.push(
                    &mut proposal,
                    seq,
                    TimedAction::Fire {
                        due_ns,
                        next_ns: self.wall_ns + POSTPONE_NS,
                        rolls_up: false,
                    },
                    None,
                );
            }
            if proposal.is_full() {
                break;
            }
        }
        for &(due_ns, seq) in &due.suspect_schedules {
            // The start of an interval is rounded to the nearest second, so a schedule may be due up to one second after the
            // computed repetition.
            let is_late =
                |next_ns: &u64| due_ns != timed::NEVER && due_ns.saturating_sub(*next_ns) > SECOND_NS;
            if let Some(next_ns) = self.next_repetition(seq).filter(is_late) {
                let action = TimedAction::Fire {
                    due_ns,
                    next_ns,
                    rolls_up: false,
                };
                self.push(&mut proposal, seq, action, None);
            }
        }
        if let Some((seq, error)) = failure {
            tracing::warn!(account = ?self.stream.account(), stream = ?self.stream.name(), seq, %error, "message schedule is postponed");
        }
        proposal
    }

    /// Returns the time at which the repeating schedule stored at `seq` would next fire if it started now.
    fn next_repetition(&mut self, seq: u64) -> Option<u64> {
        let id = self.stream.id();
        let loaded = self.load(|view| view.position(id, seq)).ok()??;
        let pattern = Pattern::from_headers(loaded.native()?.headers).ok()??;
        Some(pattern.next_repetition(self.wall_ns, self.wall_ns)?.0)
    }

    fn fire(&mut self, proposal: &mut Proposal, seq: u64, due_ns: u64) -> Result<(), Error> {
        let id = self.stream.id();
        let Some(loaded) = self.load(|view| view.position(id, seq)).map_err(from_storage)? else {
            self.push(
                proposal,
                seq,
                TimedAction::Fire {
                    due_ns,
                    next_ns: 0,
                    rolls_up: false,
                },
                None,
            );
            return Ok(());
        };
        let schedule = loaded.native().ok_or(Error::BadRequest)?;
        let header = |name: &str| headers::value(schedule.headers, name);
        // Validate the schedule again, since a restored archive may contain invalid schedules.
        let target = header(timed::TARGET_HEADER)
            .filter(|target| timed::is_valid_schedule_subject(target) && is_valid_literal(schedule.subject));
        let (Some(directive), Some(pattern), Some(target)) = (
            ScheduleDirective::decode(schedule.properties),
            Pattern::from_headers(schedule.headers)?,
            target,
        ) else {
            return Err(Error::BadRequest);
        };
        if !directive.owner.is_empty()
            && !self
                .events
                .may_fire_schedule(self.stream.account(), directive.owner, schedule.headers)
        {
            return Err(Error::api(
                403,
                10003,
                format!(
                    "its publisher {:?} is denied the target or the source",
                    directive.owner
                ),
            ));
        }
        let source = match header(timed::SOURCE_HEADER) {
            Some(subject) => self
                .load(|view| view.last_of_subject(id, subject))
                .map_err(from_storage)?,
            None => None,
        };
        let content = source.as_ref().and_then(LoadedRecord::native).unwrap_or(schedule);
        let (next_ns, next) = pattern.next_repetition(due_ns, self.wall_ns).unzip();
        let headers = &timed::fired_headers(
            &self.config,
            (schedule.subject, schedule.headers),
            content.headers,
            next.as_deref(),
        );
        let transform = self.config.subject_transform.as_ref();
        let transformed = transform.and_then(|transform| transform.apply(target));
        let message = Native {
            subject: transformed.as_deref().unwrap_or(target),
            headers,
            properties: b"",
            ..content
        };
        let action = TimedAction::Fire {
            due_ns,
            next_ns: next_ns.unwrap_or(0),
            rolls_up: header(timed::SCHEDULE_ROLLUP_HEADER).is_some(),
        };
        self.push(proposal, seq, action, Some(message));
        Ok(())
    }

    /// Locates and reads a message. Repeats the lookup if the message's log entry is removed during the read.
    fn load(
        &mut self,
        locate: impl Fn(&mut View) -> Result<Option<Position>, StorageError>,
    ) -> Result<Option<LoadedRecord>, StorageError> {
        let mut failed = None;
        while let Some(position) = self.machine.lookup(&locate)? {
            match self.read(&position) {
                Ok(loaded) => return Ok(Some(loaded)),
                Err(error) if failed == Some(position) => return Err(error),
                Err(_) => failed = Some(position),
            }
        }
        Ok(None)
    }

    fn read(&mut self, &Position { index, ordinal, .. }: &Position) -> Result<LoadedRecord, StorageError> {
        let entry = match self.entry.take() {
            Some((cached, entry)) if cached == index => entry,
            _ => self.machine.entry(index)?,
        };
        if matches!(find_record(&entry, ordinal as usize)?, EntryRecord::Omitted) {
            return Err(StorageError::Missing {
                group: self.machine.group().0,
                index,
            });
        }
        self.entry = Some((index, entry.clone()));
        Ok(LoadedRecord(entry, ordinal as usize))
    }
}
