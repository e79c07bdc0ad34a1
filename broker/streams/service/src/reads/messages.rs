//! Direct gets: single messages, and batches that are read piece by piece.

use std::sync::Arc;

use crate::command::StreamId;
use crate::error::Error;
use crate::machine::{Position, Scan, SubjectSet, View};
use crate::matching::{Filters, has_wildcard};
use crate::meta::StreamRecord;
use crate::replica_manager::replica::{Loaded, OnDamage, Replica};
use crate::types::{GetBatch, GetMessage, StoredMessage};
use crate::{Reads, from_storage};

/// A batch get is read in pieces. Each ends at this many messages, or at `PIECE_BYTES` of stored size.
const PIECE_MESSAGES: usize = 256;
const PIECE_BYTES: usize = 512 << 10;

/// Subjects scanned before yielding, which takes about a millisecond.
const SUBJECTS_PER_STEP: usize = 2048;

/// Lookup attempts for a message that is removed between lookup and read.
pub(crate) const LOOKUP_ATTEMPTS: usize = 3;

impl<'a> Reads<'a> {
    #[crate::boxed]
    pub async fn get_message(
        self,
        account: &'a str,
        stream: &str,
        get: GetMessage,
    ) -> Result<StoredMessage, Error> {
        let (record, replica) = self.streams.locate_after_barrier(account, stream).await?;
        read_message(&record, &replica, &get).await
    }

    /// Reads a message from the local replica without a barrier. Call [`catch_up`](Self::catch_up) first.
    pub async fn get_message_local(
        self,
        account: &str,
        stream: &str,
        get: &GetMessage,
    ) -> Result<StoredMessage, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        read_message(&record, &replica, get).await
    }

    /// Starts a batch get, whose messages are read on demand.
    #[crate::boxed]
    pub async fn get_batch(self, account: &'a str, stream: &str, get: &GetBatch) -> Result<Batch, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        let begin = |view: &mut View| Batch::begin(Arc::clone(&replica), view, record.id, get);
        let (mut batch, scan) = replica.lookup(begin).await?;
        match scan {
            BatchScan::Pending(scan) => batch.pending = replica.readers.finish(scan).await?,
            BatchScan::Subjects(scan) => {
                let subjects = replica.readers.finish(scan).await?;
                batch.find_last_among(subjects, get).await?;
            }
        }
        if batch.needs_incremental_scan(get) && batch.up_to_seq > 0 {
            batch.find_last_incrementally(get.seq).await?;
        }
        Ok(batch)
    }

    /// Read barrier for a stream: afterwards the local replica has everything that any node acknowledged before the call.
    /// Concurrent calls share one round trip.
    ///
    /// # Errors
    /// [`Error::NotAvailable`] if the group has no quorum, or [`Error::StreamNotFound`].
    pub async fn catch_up(self, account: &str, stream: &str) -> Result<(), Error> {
        self.streams.locate_after_barrier(account, stream).await.map(drop)
    }
}

async fn read_message(
    record: &StreamRecord,
    replica: &Replica,
    get: &GetMessage,
) -> Result<StoredMessage, Error> {
    if let GetMessage::LastBySubject(subject) = get
        && has_wildcard(subject)
    {
        let filters = Filters::new([&**subject]);
        let scan = replica
            .lookup(|view| view.scan_last_seq(record.id, &filters).map_err(from_storage))
            .await?;
        let seq = replica.readers.finish(scan).await?.ok_or(Error::NoMessageFound)?;
        let found = replica
            .lookup(|view| view.position(record.id, seq).map_err(from_storage))
            .await?;
        // If the message was removed during the scan, search again: a selection follows removals.
        if let Some(position) = found
            && let Some(message) = replica.load_one(&position).await?
        {
            return Ok(message);
        }
    }
    for _ in 0..LOOKUP_ATTEMPTS {
        let found = replica.lookup(|view| find(view, record.id, get)).await?;
        let Some(position) = found else { break };
        if let Some(message) = replica.load_one(&position).await? {
            return Ok(message);
        }
    }
    Err(Error::NoMessageFound)
}

fn find(view: &mut View, id: StreamId, get: &GetMessage) -> Result<Option<Position>, Error> {
    let found = match get {
        GetMessage::Seq(seq) => view.position(id, *seq).map_err(from_storage)?,
        GetMessage::LastBySubject(subject) => view
            .last_stable(id, &Filters::new([&**subject]))
            .map_err(from_storage)?,
        GetMessage::NextBySubject { subject, seq } => view
            .next_match(id, &Filters::new([&**subject]), *seq)
            .map_err(from_storage)?,
        GetMessage::Since { subject, start_ns } => {
            let seq = view.seq_at_time(id, *start_ns).map_err(from_storage)?;
            view.next_match(id, &filters(subject.as_deref().into_iter()), seq)
                .map_err(from_storage)?
        }
    };
    Ok(found.filter(|position| position.seq <= view.stable_seq(id)))
}

fn filters<'a>(subjects: impl Iterator<Item = &'a str>) -> Filters {
    let subjects: Vec<&str> = subjects.filter(|subject| !subject.is_empty()).collect();
    Filters::new(subjects)
}

/// A batch get in progress. The stream can change between pieces: messages removed meanwhile are skipped, and new ones are not
/// included.
pub struct Batch {
    replica: Arc<Replica>,
    stream: StreamId,
    filters: Filters,
    /// Positions that were looked up but not read yet.
    located: std::vec::IntoIter<Position>,
    /// The next sequence to search from. The search stops at `end`, the stable sequence when the batch began.
    next: u64,
    end: u64,
    /// The first sequence that has not been read.
    first_unread_seq: u64,
    /// A message was skipped that the stream still has, but this replica's log lacks.
    pub(crate) has_gap: bool,
    on_damage: OnDamage,
    /// The sequences of the messages that were skipped as unreadable, in order.
    pub(crate) unreadable_seqs: Vec<u64>,
    /// The error that ended the last read early. The next one returns it.
    failure: Option<Error>,
    multi_last: bool,
    messages_left: usize,
    bytes_left: usize,
    /// Number of matching messages after the last one read.
    pending: u64,
    last_seq: u64,
    up_to_seq: u64,
}

/// The trailer of a batch get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchEnd {
    /// Number of matching messages that are not in the batch.
    pub pending: u64,
    /// Last sequence of the batch.
    pub last_seq: u64,
    /// The upper sequence bound of a `multi_last` request.
    pub up_to_seq: u64,
}

/// What a batch must find out before its first message.
enum BatchScan {
    Pending(Scan<u64>),
    /// The subjects of a `multi_last` request.
    Subjects(Scan<SubjectSet>),
}

impl Batch {
    fn begin(
        replica: Arc<Replica>,
        view: &mut View,
        stream: StreamId,
        get: &GetBatch,
    ) -> Result<(Self, BatchScan), Error> {
        let last_seq = view.stream(stream).ok_or(Error::StreamNotFound)?.stable_seq();
        let mut batch = Self {
            replica,
            stream,
            filters: filters(get.subjects.iter().map(|subject| &**subject)),
            located: Vec::new().into_iter(),
            next: last_seq + 1,
            end: last_seq,
            first_unread_seq: last_seq + 1,
            has_gap: false,
            on_damage: OnDamage::Fail,
            unreadable_seqs: Vec::new(),
            failure: None,
            multi_last: get.multi_last,
            messages_left: limit_or_unlimited(get.batch),
            bytes_left: limit_or_unlimited(get.max_bytes),
            pending: 0,
            last_seq: 0,
            up_to_seq: 0,
        };
        let scan = if get.multi_last {
            match batch.find_last_of_each(view, get, None)? {
                Some(scan) => BatchScan::Subjects(scan),
                None => BatchScan::Pending(Scan::Done(batch.pending)),
            }
        } else {
            batch.next = match get.start_ns {
                Some(start_ns) => view.seq_at_time(stream, start_ns).map_err(from_storage)?,
                None => get.seq.max(1),
            };
            batch.first_unread_seq = batch.next;
            let count = view.scan_count(stream, &batch.filters, batch.next);
            BatchScan::Pending(count.map_err(from_storage)?)
        };
        Ok((batch, scan))
    }

    /// Locates the messages of a `multi_last` request, or returns the long scan for its `subjects`.
    fn find_last_of_each(
        &mut self,
        view: &mut View,
        get: &GetBatch,
        subjects: Option<&SubjectSet>,
    ) -> Result<Option<Scan<SubjectSet>>, Error> {
        // Limit wildcard requests: every subject of the stream is compared with each requested filter.
        let max_subjects = limit_or_unlimited(get.max_subjects);
        if get.subjects.len() > max_subjects && !self.filters.are_literal() {
            return Err(Error::TooManySubjects);
        }
        self.up_to_seq = match (get.up_to_seq, get.up_to_ns) {
            (0, None) => self.end,
            (0, Some(up_to_ns)) => {
                let first_seq = view.stream(self.stream).map_or(1, |stream| stream.oldest_seq());
                match view.seq_at_time(self.stream, up_to_ns).map_err(from_storage)? {
                    seq if seq > first_seq => seq - 1,
                    // The stream had no messages at that time.
                    _ => return Ok(None),
                }
            }
            (seq, _) => seq.min(self.end),
        };
        view.check_last_per_subject(self.stream, self.up_to_seq)?;
        if self.needs_incremental_scan(get) || self.up_to_seq == 0 {
            return Ok(None);
        }
        let last = match subjects {
            Some(subjects) => view.last_of_each(self.stream, subjects, self.up_to_seq).map(Some),
            None => {
                match view.scan_subjects_up_to(self.stream, &self.filters, self.up_to_seq, max_subjects) {
                    Ok(None) => view.last_per_subject_limited(
                        self.stream,
                        &self.filters,
                        self.up_to_seq,
                        max_subjects,
                    ),
                    scan => return scan.map_err(from_storage),
                }
            }
        };
        let mut last = last
            .map_err(from_storage)?
            .filter(|last| last.len() <= max_subjects)
            .ok_or(Error::TooManySubjects)?;
        last.retain(|position| position.seq >= get.seq);
        self.pending = last.len() as u64;
        self.located = last.into_iter();
        Ok(None)
    }

    /// Completes a `multi_last` request whose `subjects` were scanned. Messages may have been replaced during the scan, so this
    /// adds the subjects of the newer ones, and then begins the batch again at the present.
    async fn find_last_among(&mut self, mut subjects: SubjectSet, get: &GetBatch) -> Result<(), Error> {
        let max_subjects = limit_or_unlimited(get.max_subjects);
        if subjects.len() > max_subjects {
            return Err(Error::TooManySubjects);
        }
        let replica = Arc::clone(&self.replica);
        let is_bounded = self.up_to_seq < self.end || (1..=self.end).contains(&get.up_to_seq);
        // Newer messages add no subject below a fixed bound.
        let mut from = if is_bounded { u64::MAX } else { self.end + 1 };
        while subjects.len() <= max_subjects.saturating_mul(2) {
            let step = |view: &mut View| {
                let is_current = view
                    .add_subjects_from(self.stream, &self.filters, &mut from, &mut subjects)
                    .map_err(from_storage)?;
                if is_current {
                    self.end = view
                        .stream(self.stream)
                        .ok_or(Error::StreamNotFound)?
                        .stable_seq();
                    self.next = self.end + 1;
                    self.first_unread_seq = self.next;
                    self.find_last_of_each(view, get, Some(&subjects))?;
                }
                Ok(is_current)
            };
            if replica.lookup(step).await? {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
        Err(Error::TooManySubjects)
    }

    /// Whether the request is for the last messages of an unbounded number of subjects. One scan for them would block the group.
    fn needs_incremental_scan(&self, get: &GetBatch) -> bool {
        get.multi_last && get.max_subjects == 0 && !self.filters.are_literal()
    }

    /// Finds the last message of every matching subject, yielding between steps.
    async fn find_last_incrementally(&mut self, from_seq: u64) -> Result<(), Error> {
        let stream = self.stream;
        let up_to = self.up_to_seq;
        let filters = &self.filters;
        let mut all = Vec::new();
        let mut next = None;
        loop {
            let query = |view: &mut View| {
                let cursor = (next.as_deref(), SUBJECTS_PER_STEP);
                view.last_per_subject_page(stream, filters, up_to, cursor)
                    .map_err(from_storage)
            };
            let (found, resume_at): (Vec<Position>, _) = self.replica.lookup(query).await?;
            all.extend(found.into_iter().filter(|position| position.seq >= from_seq));
            if resume_at.is_none() {
                break;
            }
            next = resume_at;
            tokio::task::yield_now().await;
        }
        all.sort_unstable();
        all.dedup_by_key(|position| position.seq);
        self.pending = all.len() as u64;
        self.located = all.into_iter();
        Ok(())
    }

    /// Sets what [`read`](Self::read) does at a damaged message. By default it fails.
    #[must_use]
    pub fn on_damage(self, on_damage: OnDamage) -> Self {
        Self { on_damage, ..self }
    }

    /// Returns the next messages, or none at the end of the batch. Not cancel safe: dropping the future loses messages.
    #[crate::boxed]
    pub async fn read(&mut self) -> Result<Vec<StoredMessage>, Error> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let mut messages = Vec::new();
        while messages.is_empty() && self.messages_left > 0 && self.bytes_left > 0 {
            let next_positions = self.next_positions().await?;
            if next_positions.is_empty() {
                break;
            }
            let mut rest = &next_positions[..];
            while !rest.is_empty() && self.bytes_left > 0 {
                let loaded = match self.replica.load_with(rest, self.on_damage).await {
                    Err(error @ Error::StoreBroken(_)) if !messages.is_empty() => {
                        self.failure = Some(error);
                        break;
                    }
                    loaded => loaded?,
                };
                let (now, later) = rest.split_at(loaded.len());
                for (position, message) in now.iter().zip(loaded) {
                    if self.bytes_left == 0 {
                        break;
                    }
                    if matches!(message, Loaded::Deleted) && !self.has_gap {
                        let stream = self.stream;
                        let seq = position.seq;
                        let removed = self
                            .replica
                            .lookup(|view| {
                                view.missing_seqs(stream, std::iter::once(seq))
                                    .map_err(from_storage)
                            })
                            .await?;
                        self.has_gap = removed.is_empty();
                    }
                    if matches!(message, Loaded::Unreadable) && self.on_damage == OnDamage::Skip {
                        self.unreadable_seqs.push(position.seq);
                    }
                    self.first_unread_seq = position.seq + 1;
                    self.pending = self.pending.saturating_sub(1);
                    messages.extend(message.into_message().map(|message| self.account_for(message)));
                }
                rest = later;
            }
        }
        Ok(messages)
    }

    /// Counts a message against the batch's limits, and fills in its `pending` and `last_seq`.
    fn account_for(&mut self, mut message: StoredMessage) -> StoredMessage {
        message.pending = self.pending;
        message.last_seq = self.last_seq;
        self.last_seq = message.seq;
        self.messages_left -= 1;
        let bytes = message.subject.len() + message.headers.len() + message.payload.len();
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        message
    }

    /// Returns the positions to read next, or none at the end.
    async fn next_positions(&mut self) -> Result<Vec<Position>, Error> {
        if self.next > self.end {
            self.next_located_piece().await
        } else {
            self.next_piece().await
        }
    }

    /// Takes the next positions from `located`, skipping removed messages.
    async fn next_located_piece(&mut self) -> Result<Vec<Position>, Error> {
        loop {
            let count = piece_len(
                self.located.as_slice(),
                self.messages_left.min(PIECE_MESSAGES),
                self.bytes_left,
            );
            let mut next_positions: Vec<_> = self.located.by_ref().take(count).collect();
            let stream = self.stream;
            let seqs = || next_positions.iter().map(|position| position.seq);
            let deleted = self
                .replica
                .lookup(|view| view.missing_seqs(stream, seqs()).map_err(from_storage))
                .await?;
            next_positions.retain(|position| deleted.binary_search(&position.seq).is_err());
            self.pending = self.pending.saturating_sub(deleted.len() as u64);
            if count == 0 || !next_positions.is_empty() {
                return Ok(next_positions);
            }
        }
    }

    async fn next_piece(&mut self) -> Result<Vec<Position>, Error> {
        let max = self.messages_left.min(PIECE_MESSAGES);
        let stream = self.stream;
        let next = self.next;
        let end = self.end;
        let mut found: Vec<Position> = Vec::new();
        self.replica
            .lookup(|view| {
                found.clear();
                view.next_matches(stream, &self.filters, next, max, &mut found)
                    .map_err(from_storage)
            })
            .await?;
        let is_last = found.len() < max && !found.first().is_some_and(Position::is_remote);
        let count = piece_len(&found, max, self.bytes_left)
            .min(found.partition_point(|position| position.seq <= end));
        self.next = match found.get(count) {
            Some(left_out) => left_out.seq,
            None if is_last => self.end + 1,
            None => found.last().map_or(self.end, |last| last.seq) + 1,
        };
        found.truncate(count);
        Ok(found)
    }

    /// Whether some messages that matched at the start are still unread, or were removed before being read.
    #[must_use]
    pub fn has_pending(&self) -> bool {
        self.pending > 0
    }

    /// Returns the trailer that follows the last message.
    #[crate::boxed]
    pub async fn end(&self) -> Result<BatchEnd, Error> {
        let mut pending = self.pending;
        let stream = self.stream;
        let from = self.first_unread_seq;
        if !self.multi_last {
            let count = |view: &mut View| {
                if view.stream(stream).is_some_and(|now| now.last_seq > self.end) {
                    view.scan_count(stream, &self.filters, from).map_err(from_storage)
                } else {
                    Ok(Scan::Done(pending))
                }
            };
            let scan = self.replica.lookup(count).await?;
            pending = self.replica.readers.finish(scan).await?;
        }
        Ok(BatchEnd {
            pending,
            last_seq: self.last_seq,
            up_to_seq: self.up_to_seq,
        })
    }
}

/// Returns how many of these messages fit in one piece.
fn piece_len(positions: &[Position], max: usize, max_bytes: usize) -> usize {
    let mut bytes = 0;
    let fits = |position: &&Position| {
        let fits = bytes < PIECE_BYTES.min(max_bytes);
        bytes += position.size as usize;
        fits
    };
    positions.iter().take(max).take_while(fits).count()
}

/// Converts a request's limit, in which 0 means unlimited.
fn limit_or_unlimited(wanted: usize) -> usize {
    match wanted {
        0 => usize::MAX,
        _ => wanted,
    }
}
