//! Direct gets: single messages, and batches that are read piece by piece.

use std::sync::Arc;

use crate::command::StreamId;
use crate::error::Error;
use crate::machine::{Position, StreamState, View};
use crate::matching::Filters;
use crate::meta::Placed;
use crate::replicas::lane::{Lane, Loaded};
use crate::types::{GetBatch, GetMessage, StoredMessage};
use crate::{Streams, from_storage};

/// A piece of a batch ends at this many messages, or once it has this many accounted bytes.
const PIECE: usize = 256;
const PIECE_BYTES: usize = 512 << 10;

/// Subjects scanned before yielding, which takes about a millisecond.
const SUBJECTS_A_LOOK: usize = 2048;

/// Lookup attempts for a message that is removed between lookup and read.
pub(crate) const LOOKS: usize = 3;

impl Streams {
    #[crate::boxed]
    pub async fn get_message(
        &self,
        account: &str,
        stream: &str,
        get: GetMessage,
    ) -> Result<StoredMessage, Error> {
        let (placed, lane) = self.caught_up(account, stream).await?;
        read_message(&placed, &lane, &get).await
    }

    /// Reads a message from the local replica without a barrier. Call [`catch_up`](Streams::catch_up) first.
    pub async fn get_message_here(
        &self,
        account: &str,
        stream: &str,
        get: &GetMessage,
    ) -> Result<StoredMessage, Error> {
        let (placed, lane) = self.locate_whole(account, stream)?;
        read_message(&placed, &lane, get).await
    }

    /// Like [`locate`](Self::locate), but fails unless the local replica has the complete stream, which it may lack during a
    /// move.
    pub(crate) fn locate_whole(
        &self,
        account: &str,
        stream: &str,
    ) -> Result<(Arc<Placed>, Arc<Lane>), Error> {
        let (placed, lane) = self.locate(account, stream)?;
        let is_whole = |view: &mut View| view.stream(placed.id).is_some_and(StreamState::is_whole);
        match self.peers.is_none() || lane.machine.with(is_whole) {
            true => Ok((placed, lane)),
            false => Err(Error::NotAvailable),
        }
    }

    /// Starts a batch get, whose messages are read on demand.
    #[crate::boxed]
    pub async fn get_batch(&self, account: &str, stream: &str, get: &GetBatch) -> Result<Batch, Error> {
        let (placed, lane) = self.locate_whole(account, stream)?;
        let begin = |view: &mut View| Batch::begin(Arc::clone(&lane), view, placed.id, get);
        let mut batch = lane.look(begin).await?;
        if batch.takes_steps(get) && batch.up_to_seq > 0 {
            batch.find_last_of_all(get.seq).await?;
        }
        Ok(batch)
    }
}

async fn read_message(placed: &Placed, lane: &Lane, get: &GetMessage) -> Result<StoredMessage, Error> {
    for _ in 0..LOOKS {
        let found = lane.look(|view| find(view, placed.id, get)).await?;
        let Some(position) = found else { break };
        if let Some(message) = lane.load_one(&position).await? {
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
    lane: Arc<Lane>,
    stream: StreamId,
    filters: Filters,
    /// Positions that were looked up but not read yet.
    known: std::vec::IntoIter<Position>,
    /// The next sequence to search from. The search stops at `end`, the stable sequence when the batch began.
    next: u64,
    end: u64,
    /// The first sequence that has not been read.
    unread: u64,
    /// A message was skipped that the stream still has, but this replica's log lacks.
    pub(crate) has_gap: bool,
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

impl Batch {
    fn begin(lane: Arc<Lane>, view: &mut View, stream: StreamId, get: &GetBatch) -> Result<Self, Error> {
        let last_seq = view.stream(stream).ok_or(Error::StreamNotFound)?.stable_seq();
        let mut batch = Self {
            lane,
            stream,
            filters: filters(get.subjects.iter().map(|subject| &**subject)),
            known: Vec::new().into_iter(),
            next: last_seq + 1,
            end: last_seq,
            unread: last_seq + 1,
            has_gap: false,
            multi_last: get.multi_last,
            messages_left: limit(get.batch),
            bytes_left: limit(get.max_bytes),
            pending: 0,
            last_seq: 0,
            up_to_seq: 0,
        };
        match get.multi_last {
            true => batch.find_last_of_each(view, get)?,
            false => {
                batch.next = match get.start_ns {
                    Some(start_ns) => view.seq_at_time(stream, start_ns).map_err(from_storage)?,
                    None => get.seq.max(1),
                };
                batch.unread = batch.next;
                batch.pending = view
                    .count_from(stream, &batch.filters, batch.next)
                    .map_err(from_storage)?;
            }
        }
        Ok(batch)
    }

    fn find_last_of_each(&mut self, view: &mut View, get: &GetBatch) -> Result<(), Error> {
        // With wildcards, every subject of the stream is compared with all of them.
        let max_subjects = limit(get.max_subjects);
        if get.subjects.len() > max_subjects && !self.filters.are_literal() {
            return Err(Error::TooManySubjects);
        }
        self.up_to_seq = match (get.up_to_seq, get.up_to_ns) {
            (0, None) => self.end,
            (0, Some(up_to_ns)) => {
                let first_seq = view.stream(self.stream).map_or(1, |stream| stream.first_seq);
                match view.seq_at_time(self.stream, up_to_ns).map_err(from_storage)? {
                    seq if seq > first_seq => seq - 1,
                    // The stream had no messages at that time.
                    _ => return Ok(()),
                }
            }
            (seq, _) => seq.min(self.end),
        };
        if self.takes_steps(get) || self.up_to_seq == 0 {
            return Ok(());
        }
        let mut last = view
            .last_of_few_subjects(self.stream, &self.filters, self.up_to_seq, max_subjects)
            .map_err(from_storage)?
            .ok_or(Error::TooManySubjects)?;
        last.retain(|position| position.seq >= get.seq);
        self.pending = last.len() as u64;
        self.known = last.into_iter();
        Ok(())
    }

    /// Whether the request is for the last messages of an unbounded number of subjects. One scan for them would block the group.
    fn takes_steps(&self, get: &GetBatch) -> bool {
        get.multi_last && get.max_subjects == 0 && !self.filters.are_literal()
    }

    /// Finds the last message of every matching subject, yielding between steps.
    async fn find_last_of_all(&mut self, from_seq: u64) -> Result<(), Error> {
        let (stream, up_to, filters) = (self.stream, self.up_to_seq, &self.filters);
        let (mut all, mut next) = (Vec::new(), None);
        loop {
            let look = |view: &mut View| {
                let place = (next.as_deref(), SUBJECTS_A_LOOK);
                view.last_of_some_subjects(stream, filters, up_to, place)
                    .map_err(from_storage)
            };
            let (some, then): (Vec<Position>, _) = self.lane.look(look).await?;
            all.extend(some.into_iter().filter(|position| position.seq >= from_seq));
            if then.is_none() {
                break;
            }
            next = then;
            tokio::task::yield_now().await;
        }
        all.sort_unstable();
        all.dedup_by_key(|position| position.seq);
        self.pending = all.len() as u64;
        self.known = all.into_iter();
        Ok(())
    }

    /// Returns the next messages, or none at the end of the batch. Not cancel safe: dropping the future loses messages.
    #[crate::boxed]
    pub async fn read(&mut self) -> Result<Vec<StoredMessage>, Error> {
        let mut messages = Vec::new();
        while messages.is_empty() && self.messages_left > 0 && self.bytes_left > 0 {
            let piece = self.piece().await?;
            if piece.is_empty() {
                break;
            }
            let mut rest = &piece[..];
            while !rest.is_empty() && self.bytes_left > 0 {
                let loaded = self.lane.load(rest).await?;
                let (now, later) = rest.split_at(loaded.len());
                for (position, message) in now.iter().zip(loaded) {
                    if self.bytes_left == 0 {
                        break;
                    }
                    if matches!(message, Loaded::Gone) && !self.has_gap {
                        let (stream, seq) = (self.stream, position.seq);
                        let removed = self
                            .lane
                            .look(|view| view.not_there(stream, std::iter::once(seq)).map_err(from_storage))
                            .await?;
                        self.has_gap = removed.is_empty();
                    }
                    self.unread = position.seq + 1;
                    self.pending = self.pending.saturating_sub(1);
                    messages.extend(message.found().map(|message| self.count(message)));
                }
                rest = later;
            }
        }
        Ok(messages)
    }

    /// Counts a message against the batch's limits, and fills in its `pending` and `last_seq`.
    fn count(&mut self, mut message: StoredMessage) -> StoredMessage {
        message.pending = self.pending;
        message.last_seq = self.last_seq;
        self.last_seq = message.seq;
        self.messages_left -= 1;
        let bytes = message.subject.len() + message.headers.len() + message.payload.len();
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        message
    }

    /// Returns the positions to read next, or none at the end.
    async fn piece(&mut self) -> Result<Vec<Position>, Error> {
        match self.next > self.end {
            true => self.known_piece().await,
            false => self.next_piece().await,
        }
    }

    /// Takes the next positions from `known`, skipping removed messages.
    async fn known_piece(&mut self) -> Result<Vec<Position>, Error> {
        loop {
            let count = fitting(self.known.as_slice(), self.messages_left.min(PIECE));
            let mut piece: Vec<_> = self.known.by_ref().take(count).collect();
            let (stream, seqs) = (self.stream, || piece.iter().map(|position| position.seq));
            let gone = self
                .lane
                .look(|view| view.not_there(stream, seqs()).map_err(from_storage))
                .await?;
            piece.retain(|position| gone.binary_search(&position.seq).is_err());
            self.pending = self.pending.saturating_sub(gone.len() as u64);
            if count == 0 || !piece.is_empty() {
                return Ok(piece);
            }
        }
    }

    async fn next_piece(&mut self) -> Result<Vec<Position>, Error> {
        let most = self.messages_left.min(PIECE);
        let (stream, next, end) = (self.stream, self.next, self.end);
        let mut found: Vec<Position> = Vec::new();
        self.lane
            .look(|view| {
                found.clear();
                view.next_matches(stream, &self.filters, next, most, &mut found)
                    .map_err(from_storage)
            })
            .await?;
        let is_last = found.len() < most;
        let count = fitting(&found, most).min(found.partition_point(|position| position.seq <= end));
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
    pub fn lacks_some(&self) -> bool {
        self.pending > 0
    }

    /// Returns the trailer that follows the last message.
    #[crate::boxed]
    pub async fn end(&self) -> Result<BatchEnd, Error> {
        let mut pending = self.pending;
        let (stream, from) = (self.stream, self.unread);
        if !self.multi_last {
            let count = |view: &mut View| match view.stream(stream).is_some_and(|now| now.last_seq > self.end)
            {
                true => view.count_from(stream, &self.filters, from).map_err(from_storage),
                false => Ok(pending),
            };
            pending = self.lane.look(count).await?;
        }
        Ok(BatchEnd {
            pending,
            last_seq: self.last_seq,
            up_to_seq: self.up_to_seq,
        })
    }
}

/// Returns how many of these messages fit in one piece.
fn fitting(positions: &[Position], most: usize) -> usize {
    let mut bytes = 0;
    let is_room = |position: &&Position| {
        let is_room = bytes < PIECE_BYTES;
        bytes += position.size as usize;
        is_room
    };
    positions.iter().take(most).take_while(is_room).count()
}

/// Converts a request's limit, in which 0 means unlimited.
fn limit(wanted: usize) -> usize {
    match wanted {
        0 => usize::MAX,
        _ => wanted,
    }
}
