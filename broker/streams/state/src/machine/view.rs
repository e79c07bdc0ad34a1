//! The state machine's read interface. Lookups by sequence or time include remote messages; the subject index has only local ones.

use std::collections::HashMap;
use std::ops::{ControlFlow, RangeInclusive};

use mainstem_storage::StorageError;

use super::consumer::Activity;
use super::context::{Change, Context};
use super::liveness::SearchHint;
use super::matcher::Matcher;
use super::rows::Rows;
use super::selections::Rule;
use super::stream::StreamState;
use super::usage::UsageDelta;
use super::{Position, Streams, SubjectSet, postings};
use crate::command::{ConsumerId, StreamId};
use crate::keys::group::Rewind;
use crate::keys::subject::SubjectRow;
use crate::matching::Filters;

/// Matches among at most this many trailing messages are counted by scanning them. Small in tests.
const LINEAR_COUNT_DISTANCE: u64 = if cfg!(test) { 4 } else { 256 };

/// A group's state between two entries.
pub struct View {
    pub(super) streams: Streams,
    pub(super) cx: Context,
    /// Timestamp of the last entry.
    pub(super) last_ns: u64,
    /// The rewinds that can still be undone, oldest first.
    pub(super) rewinds: Vec<Rewind>,
    /// The timestamps that must be corrected if a step of the leader's clock is accepted.
    pub(super) unconfirmed_step: Option<crate::command::UnconfirmedStep>,
    /// The error that stopped the state machine, if any.
    pub(super) broken: Option<StorageError>,
    /// The outcomes so far of an entry whose next command waits for the repair of an older entry.
    pub(super) paused: Option<Vec<crate::command::Outcome>>,
    pub(super) receipts: super::receipts::Receipts,
    pub(super) matcher: Matcher,
    pub(super) meter: super::meter::Meter,
    pub(super) commands_since_sweep: usize,
    /// Per-stream search hints for log cleaning.
    pub(super) search_hints: HashMap<StreamId, SearchHint>,
}

/// A subject and its message count.
pub(super) type SubjectCount = (Box<[u8]>, u64);

impl View {
    /// All streams, in unspecified order.
    #[inline]
    pub fn streams(&self) -> impl ExactSizeIterator<Item = &StreamState> {
        self.streams.values().map(|stream| &**stream)
    }

    #[inline]
    pub fn stream(&self, id: StreamId) -> Option<&StreamState> {
        self.streams.get(&id).map(|stream| &**stream)
    }

    /// Stores the times of a consumer's last delivery and ack.
    #[inline]
    pub fn set_activity(&mut self, stream: StreamId, consumer: ConsumerId, activity: Activity) {
        let stream = self.streams.get_mut(&stream);
        if let Some(consumer) = stream.and_then(|stream| stream.consumers.get_mut(&consumer)) {
            consumer.activity = activity;
        }
    }

    /// Timestamp of the last entry, in nanoseconds since the Unix epoch. Only a rewind lowers it.
    pub fn last_timestamp_ns(&self) -> u64 {
        self.last_ns
    }

    /// The error that stopped the state machine, if any.
    #[inline]
    pub fn broken(&self) -> Option<&StorageError> {
        self.broken.as_ref()
    }

    /// Takes the changes that concern consumers or expiry since the last call, and maps each stream's through `visit`. A deleted
    /// stream is passed as `None`.
    pub fn take_changes<T>(
        &mut self,
        mut visit: impl FnMut(StreamId, Option<(&StreamState, Change)>) -> T,
    ) -> Vec<T> {
        let changed = std::mem::take(&mut self.cx.changed);
        let changed = changed.into_iter().map(|id| {
            let stream = self.streams.get_mut(&id).map(|stream| {
                let change = std::mem::take(&mut stream.change);
                (&**stream, change)
            });
            visit(id, stream)
        });
        changed.collect()
    }

    pub(super) fn is_changed(&self) -> bool {
        !self.cx.changed.is_empty() || !self.cx.losses.is_empty() || self.cx.usage.is_changed()
    }

    /// Takes the changes in account usage since the last call.
    #[inline]
    pub fn take_usage_deltas(&mut self) -> Vec<UsageDelta> {
        self.cx.usage.take()
    }

    /// Releases all usage before the state is dropped. Returns deltas that cancel everything that
    /// [`take_usage_deltas`](View::take_usage_deltas) reported.
    #[inline]
    pub fn release_usage(&mut self) -> Vec<UsageDelta> {
        let usage = std::mem::take(&mut self.cx.usage);
        self.cx.usage.inherit_reported(&usage);
        self.cx.usage.take()
    }

    /// Borrows a stream together with the shared context.
    pub(super) fn stream_and_context(&mut self, id: StreamId) -> Option<(&mut StreamState, &mut Context)> {
        let stream = self.streams.get_mut(&id)?;
        Some((stream, &mut self.cx))
    }

    /// The position of a message; `None` if it does not exist.
    #[inline]
    pub fn position(&mut self, id: StreamId, seq: u64) -> Result<Option<Position>, StorageError> {
        match self.stream_and_context(id) {
            Some((stream, cx)) if seq < stream.first_seq => stream.remote_position(cx, seq),
            Some((stream, cx)) => stream.position(&cx.rows, seq),
            None => Ok(None),
        }
    }

    /// Returns those of `seqs` that have no message.
    pub fn missing_seqs(
        &mut self,
        id: StreamId,
        seqs: impl Iterator<Item = u64>,
    ) -> Result<Vec<u64>, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(Vec::new());
        };
        let mut missing = Vec::new();
        for seq in seqs {
            let is_inside = (stream.first_seq..=stream.last_seq).contains(&seq);
            if is_inside && stream.num_deleted() > 0 {
                // Cache the block, since neighboring sequences are likely to be checked next.
                stream.deleted.load_range(&cx.rows, id, seq, seq)?;
            }
            if !stream.is_retained(&cx.rows, seq)? {
                missing.push(seq);
            }
        }
        Ok(missing)
    }

    /// Whether the message `seq` exists and matches.
    #[inline]
    pub fn is_match(&mut self, id: StreamId, filters: &Filters, seq: u64) -> Result<bool, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(false);
        };
        match stream.position(&cx.rows, seq)? {
            Some(position) => Ok(filters.is_all() || filters.matches(&stream.subject_at(cx, &position)?)),
            None => Ok(false),
        }
    }

    /// The first matching message at or after `from`, for one-off lookups. Sequential readers should use
    /// [`next_matches`](View::next_matches), which has its own cache.
    #[inline]
    pub fn next_match(
        &mut self,
        id: StreamId,
        filters: &Filters,
        from: u64,
    ) -> Result<Option<Position>, StorageError> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(None);
        };
        if let Some(remote) = stream.next_remote_matches(&self.cx, filters, from, 1)?.pop() {
            return Ok(Some(remote));
        }
        match self.matcher.next_once(&mut self.cx, stream, filters, from)? {
            Some(seq) => stream.runs.position(&self.cx.rows, id, seq),
            None => Ok(None),
        }
    }

    /// Appends up to `limit` matching messages at or after `from` to `into`. Fewer than that are the stream's last ones, unless
    /// they are [remote](Position::is_remote).
    pub fn next_matches(
        &mut self,
        id: StreamId,
        filters: &Filters,
        from: u64,
        limit: usize,
        into: &mut Vec<Position>,
    ) -> Result<(), StorageError> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(());
        };
        let cx = &mut self.cx;
        let remote = stream.next_remote_matches(cx, filters, from, limit)?;
        if !remote.is_empty() {
            into.extend(remote);
            return Ok(());
        }
        if stream.is_covered(filters) {
            return stream.next_positions(cx, from, limit, into);
        }
        let end = into.len() + limit;
        let mut from = from;
        while into.len() < end
            && let Some(seq) = self.matcher.next(cx, stream, filters, from)?
        {
            let position = stream.runs.position(&cx.rows, id, seq)?;
            into.push(position.ok_or_else(|| cx.missing_from_index(id, seq))?);
            from = seq + 1;
        }
        if into.len() < end {
            stream.record_unmatched(filters, from..stream.last_seq + 1);
        }
        Ok(())
    }

    /// The last message of a subject.
    #[inline]
    pub fn last_of_subject(
        &mut self,
        id: StreamId,
        subject: &[u8],
    ) -> Result<Option<Position>, StorageError> {
        let Some(stream) = self.streams.get(&id) else {
            return Ok(None);
        };
        let row = stream.subjects.get(&self.cx.rows, id, subject)?;
        Ok(row.map(|row| stream.runs.corrected(row.last)))
    }

    /// The last message that matches.
    pub fn last_match(&mut self, id: StreamId, filters: &Filters) -> Result<Option<Position>, StorageError> {
        match self.stream_and_context(id) {
            Some((stream, cx)) => stream.last_match(cx, filters),
            None => Ok(None),
        }
    }

    /// The bytes that a queue's messages count toward its byte limit.
    #[inline]
    pub fn queue_body_bytes(&mut self, id: StreamId) -> Result<u64, StorageError> {
        self.stream_and_context(id)
            .map_or(Ok(0), |(stream, cx)| stream.weight(&cx.rows))
    }

    /// The number of matching messages at or after `from`. It is exact, unless a filter meets remote messages of several subjects.
    pub fn count_from(&mut self, id: StreamId, filters: &Filters, from: u64) -> Result<u64, StorageError> {
        if let Some(count) = self.count_if_cheap(id, filters, from)? {
            return Ok(count);
        }
        if let Some(stream) = self.stream(id) {
            stream.defer_long_scan(&self.cx.rows, filters, Rule::All)?;
        }
        Ok(self.count_remote(id, filters, from)? + self.count_by_subject(id, filters, from)?)
    }

    pub(super) fn count_remote(
        &self,
        id: StreamId,
        filters: &Filters,
        from: u64,
    ) -> Result<u64, StorageError> {
        self.stream(id)
            .map_or(Ok(0), |stream| stream.count_remote(&self.cx, filters, from))
    }

    /// Counts by visiting every matching subject.
    pub(super) fn count_by_subject(
        &mut self,
        id: StreamId,
        filters: &Filters,
        from: u64,
    ) -> Result<u64, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(0);
        };
        let rows = &cx.rows;
        let mut count = 0;
        let mut subjects = 0;
        stream.subjects.scan(rows, id, filters, |subject, row| {
            let prefix = postings::block_prefix(rows, id, subject);
            count += postings::count_postings(rows, &prefix, row, from)?;
            subjects += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        if subjects == stream.num_subjects {
            stream.record_covering(filters);
        }
        Ok(count)
    }

    /// Like [`count_from`](View::count_from), but returns `None` if that would scan all matching subjects or many messages.
    pub fn count_if_cheap(
        &mut self,
        id: StreamId,
        filters: &Filters,
        from: u64,
    ) -> Result<Option<u64>, StorageError> {
        let remote = self.count_remote(id, filters, from)?;
        Ok(self
            .count_local_if_cheap(id, filters, from)?
            .map(|local| remote + local))
    }

    fn count_local_if_cheap(
        &mut self,
        id: StreamId,
        filters: &Filters,
        from: u64,
    ) -> Result<Option<u64>, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(Some(0));
        };
        let from = from.max(stream.first_seq);
        if from > stream.last_seq {
            return Ok(Some(0));
        }
        if stream.is_covered(filters) {
            return stream.count_from(&cx.rows, from).map(Some);
        }
        if let Some(subject) = filters.literal() {
            let Some(row) = stream.subjects.get(&cx.rows, id, subject)? else {
                return Ok(Some(0));
            };
            let prefix = postings::block_prefix(&cx.rows, id, subject);
            return postings::count_postings(&cx.rows, &prefix, &row, from).map(Some);
        }
        if let Some(seqs) = stream.subjects.selections.get(filters, Rule::All) {
            return Ok(Some(seqs.count_from(from)));
        }
        if stream.last_seq - from >= LINEAR_COUNT_DISTANCE {
            if stream.is_covered_by_prefix(&cx.rows, filters)? {
                stream.record_covering(filters);
                return stream.count_from(&cx.rows, from).map(Some);
            }
            return Ok(None);
        }
        let mut count = 0;
        let mut seq = from;
        while let Some(live) = stream.next_live(&cx.rows, seq)? {
            let Some(position) = stream.runs.position(&cx.rows, id, live)? else {
                return Err(cx.missing_from_index(id, live));
            };
            let subject = stream.subject_at(cx, &position)?;
            count += u64::from(filters.matches(&subject));
            seq = live + 1;
        }
        Ok(Some(count))
    }

    /// The matching subjects with their message counts, sorted; `None` if there are more than `limit`.
    pub fn subjects(
        &mut self,
        id: StreamId,
        filters: &Filters,
        limit: usize,
    ) -> Result<Option<Vec<SubjectCount>>, StorageError> {
        let Some(stream) = self.streams.get(&id) else {
            return Ok(Some(Vec::new()));
        };
        let mut found = Vec::new();
        stream.subjects.scan(&self.cx.rows, id, filters, |subject, row| {
            found.push((subject.into(), row.count));
            Ok(if found.len() > limit {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        })?;
        found.sort_unstable();
        Ok(Some(found).filter(|found| found.len() <= limit))
    }

    /// The last message of each matching subject, in sequence order. A nonzero `up_to` ignores later messages.
    #[inline]
    pub fn last_per_subject(
        &mut self,
        id: StreamId,
        filters: &Filters,
        up_to: u64,
    ) -> Result<Vec<Position>, StorageError> {
        let last = self.last_per_subject_limited(id, filters, up_to, usize::MAX)?;
        Ok(last.unwrap_or_default())
    }

    /// Like [`last_per_subject`](View::last_per_subject), but returns `None` if more than `limit` subjects match.
    pub fn last_per_subject_limited(
        &mut self,
        id: StreamId,
        filters: &Filters,
        up_to: u64,
        limit: usize,
    ) -> Result<Option<Vec<Position>>, StorageError> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(Some(Vec::new()));
        };
        let rows = &self.cx.rows;
        let mut last = LastPerSubject::new(up_to);
        stream.subjects.scan(rows, id, filters, |subject, row| {
            last.add(rows, id, subject, row)?;
            Ok(if last.len() > limit {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        })?;
        if last.len() > limit {
            return Ok(None);
        }
        let mut last = last.positions(rows, stream)?;
        last.sort_unstable();
        Ok(Some(last))
    }

    /// Like [`last_per_subject`](View::last_per_subject), for the given subjects.
    pub fn last_of_each(
        &mut self,
        id: StreamId,
        subjects: &SubjectSet,
        up_to: u64,
    ) -> Result<Vec<Position>, StorageError> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(Vec::new());
        };
        let rows = &self.cx.rows;
        let mut last = LastPerSubject::new(up_to);
        for subject in subjects {
            if let Some(row) = stream.subjects.get(rows, id, subject)? {
                last.add(rows, id, subject, &row)?;
            }
        }
        let mut last = last.positions(rows, stream)?;
        last.sort_unstable();
        Ok(last)
    }

    /// One page of [`last_per_subject`](View::last_per_subject), so that the lock can be released in between. Reads up to
    /// `max_rows` subjects starting at `from` (`None` at first), and also returns the next `from`. The positions are unordered,
    /// and may repeat across pages.
    pub fn last_per_subject_page(
        &mut self,
        id: StreamId,
        filters: &Filters,
        up_to: u64,
        (from, max_rows): (Option<&[u8]>, usize),
    ) -> Result<(Vec<Position>, Option<Vec<u8>>), StorageError> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok((Vec::new(), None));
        };
        let rows = &self.cx.rows;
        let mut last = LastPerSubject::new(up_to);
        let next = stream
            .subjects
            .scan_page(rows, id, filters, (from, max_rows), |subject, row| {
                last.add(rows, id, subject, row)
            })?;
        Ok((last.positions(rows, stream)?, next))
    }

    /// Appends one page of matching subjects with their first and last sequences. Pages work as in
    /// [`last_per_subject_page`](View::last_per_subject_page).
    pub fn subjects_page(
        &self,
        id: StreamId,
        filters: &Filters,
        step: (Option<&[u8]>, usize),
        found: &mut Vec<(Box<[u8]>, RangeInclusive<u64>)>,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let Some(stream) = self.streams.get(&id) else {
            return Ok(None);
        };
        stream
            .subjects
            .scan_page(&self.cx.rows, id, filters, step, |subject, row| {
                found.push((subject.into(), row.first..=row.last.seq));
                Ok(())
            })
    }

    /// Sequence of the first message stored at or after `at_ns`, or the next sequence if there is none.
    pub fn seq_at_time(&mut self, id: StreamId, at_ns: u64) -> Result<u64, StorageError> {
        let local = self.local_seq_at_time(id, at_ns)?;
        match self.stream(id) {
            Some(stream) if local == stream.first_seq => {
                Ok(stream.remote_seq_at_time(&self.cx, at_ns)?.unwrap_or(local))
            }
            _ => Ok(local),
        }
    }

    /// Like [`seq_at_time`](View::seq_at_time), but ignores remote messages, and so never needs a download.
    pub fn local_seq_at_time(&mut self, id: StreamId, at_ns: u64) -> Result<u64, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(1);
        };
        let low = stream.first_stamped_from(&cx.rows, at_ns)?;
        let end = stream.last_seq + 1;
        Ok(stream.next_live(&cx.rows, low)?.unwrap_or(end))
    }

    /// Timestamp of the first message, in nanoseconds since the Unix epoch; `None` if the stream is empty.
    pub fn first_timestamp_ns(&mut self, id: StreamId) -> Result<Option<u64>, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(None);
        };
        let local = stream.position(&cx.rows, stream.first_seq)?;
        Ok(stream
            .remote_first_ns()
            .or(local.map(|position| position.timestamp_ns)))
    }

    /// Up to `limit` deleted sequences between the first and the last.
    pub fn deleted_seqs(&mut self, id: StreamId, limit: usize) -> Result<Vec<u64>, StorageError> {
        let mut deleted_seqs = Vec::new();
        let Some(stream) = self.streams.get(&id).filter(|stream| stream.num_deleted() > 0) else {
            return Ok(deleted_seqs);
        };
        let first = stream.first_seq;
        let last = stream.last_seq;
        stream.deleted.for_each(&self.cx.rows, id, first, last, |seq| {
            if deleted_seqs.len() >= limit {
                return ControlFlow::Break(());
            }
            deleted_seqs.push(seq);
            ControlFlow::Continue(())
        })?;
        Ok(deleted_seqs)
    }
}

/// Collects each subject's last message at or below a sequence.
struct LastPerSubject {
    up_to: u64,
    last: Vec<Position>,
    /// Sequences for subjects that also have messages above `up_to`. Their positions must still be looked up.
    earlier: Vec<u64>,
}

impl LastPerSubject {
    /// An `up_to` of 0 means no bound.
    fn new(up_to: u64) -> Self {
        Self {
            up_to: if up_to == 0 { u64::MAX } else { up_to },
            last: Vec::new(),
            earlier: Vec::new(),
        }
    }

    fn len(&self) -> usize {
        self.last.len() + self.earlier.len()
    }

    fn add(
        &mut self,
        rows: &Rows,
        id: StreamId,
        subject: &[u8],
        row: &SubjectRow,
    ) -> Result<(), StorageError> {
        if row.last.seq <= self.up_to {
            self.last.push(row.last);
        } else if row.first <= self.up_to {
            let prefix = postings::block_prefix(rows, id, subject);
            let earlier = postings::last_posting_to(rows, &prefix, row, self.up_to)?;
            self.earlier.extend(earlier);
        }
        Ok(())
    }

    fn positions(self, rows: &Rows, stream: &mut StreamState) -> Result<Vec<Position>, StorageError> {
        let mut last = self.last;
        for position in &mut last {
            *position = stream.runs.corrected(*position);
        }
        for seq in self.earlier {
            last.extend(stream.runs.position(rows, stream.id, seq)?);
        }
        Ok(last)
    }
}

impl StreamState {
    /// Appends the positions of up to `limit` consecutive live messages, one run at a time.
    fn next_positions(
        &mut self,
        cx: &Context,
        from: u64,
        limit: usize,
        into: &mut Vec<Position>,
    ) -> Result<(), StorageError> {
        let end = into.len() + limit;
        let mut seq = from;
        while into.len() < end {
            let Some(live) = self.next_live(&cx.rows, seq)? else {
                break;
            };
            let Some(run) = self.runs.run_from(&cx.rows, self.id, live)? else {
                return Err(cx.missing_from_index(self.id, live));
            };
            let has_no_gaps = self.num_deleted() == 0;
            seq = live;
            while seq <= run.last_seq() && into.len() < end {
                if !has_no_gaps && !self.is_live(&cx.rows, seq)? {
                    break;
                }
                into.push(Position::in_run(&run, seq));
                seq += 1;
            }
        }
        Ok(())
    }
}
