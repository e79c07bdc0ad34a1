//! Tells apart the streams that have had a remote origin's domain and name, such as those of a gateway and its replacement.
//!
//! The destination has a separate mark for each, so an origin that returns continues where it stopped. An origin is identified
//! by its creation time and by its first message. Both are only compared for equality, so clocks do not matter.

use mainstem_streams::command::{SourceSeq, StreamId};
use mainstem_streams::config::StreamSource;
use mainstem_streams::{Error, StreamRef, Streams};

use super::feed::FeedError;
use super::{position, pseudo_source, source_id};

/// The mark of a replacement origin after its source was added again. Unlike an unset mark, it lets `opt_start_seq` apply.
const REWOUND: SourceSeq = SourceSeq { seq: 0, stored_ns: 1 };

/// A record about a source's origins. The destination stores it like a mark, so that backups and moves include it.
#[derive(Clone, Copy)]
enum Row {
    /// The current origin's mark key in `seq`, and its creation time in `stored_ns`.
    Current,
    /// The position of the first message from the origin with this mark key.
    FirstMessage(StreamId),
    /// The mark key, in `seq`, of a previous origin with this creation time.
    KeyByCreation(u64),
    /// The mark key, in `seq`, of a previous origin with this first message.
    KeyByFirstMessage(SourceSeq),
    /// Names a clone of the origin with this mark key. It is never stored.
    CloneOf(StreamId),
}

/// The stream that a source currently copies from.
pub(super) struct Origin<'a> {
    streams: &'a Streams,
    destination: &'a StreamRef,
    source: &'a StreamSource,
    pub(super) mark_key: StreamId,
    /// The last copied position when this value was loaded.
    pub(super) mark: SourceSeq,
    pub(super) created_ns: Option<u64>,
    /// The creation time of a mirror's new origin, until the mirror stores one of its messages.
    pub(super) replacement_created_ns: Option<u64>,
    pub(super) first_message: Option<SourceSeq>,
}

impl<'a> Origin<'a> {
    pub(super) async fn load(
        streams: &'a Streams,
        destination: &'a StreamRef,
        source: &'a StreamSource,
    ) -> Result<Self, Error> {
        let mut origin = Self {
            streams,
            destination,
            source,
            mark_key: source_id(source),
            mark: SourceSeq::default(),
            created_ns: None,
            replacement_created_ns: None,
            first_message: None,
        };
        if let Some(current) = origin.read(Row::Current).await? {
            origin.mark_key = StreamId(current.seq);
            origin.created_ns = Some(current.stored_ns).filter(|ns| *ns > 0);
        }
        origin.mark = position(streams, destination, Some(origin.mark_key)).await?;
        origin.first_message = origin.read(Row::FirstMessage(origin.mark_key)).await?;
        Ok(origin)
    }

    /// The configured start sequence, or 0 if that was meant for an origin that has been replaced.
    pub(super) fn start_seq(&self) -> u64 {
        if self.is_replacement() && self.mark != REWOUND {
            0
        } else {
            self.source.opt_start_seq
        }
    }

    fn is_replacement(&self) -> bool {
        self.mark_key != source_id(self.source)
    }

    /// Moves the mark. Sequence 0 makes the source begin at its configured start.
    pub(super) async fn rewind(&self, mut mark: SourceSeq) -> Result<(), Error> {
        if self.first_message.is_some() {
            self.write(Row::FirstMessage(self.mark_key), SourceSeq::default())
                .await?;
        }
        if mark.seq == 0 && self.is_replacement() {
            mark = REWOUND;
        }
        let publishing = self.streams.publishing();
        publishing
            .set_source_position(self.destination, self.mark_key, mark)
            .await
    }

    /// Records the current origin's creation time, which also changes when the stream is migrated or restored.
    pub(super) async fn set_created(&mut self, created_ns: u64) -> Result<(), Error> {
        self.created_ns = Some(created_ns);
        self.write_key(Row::Current).await
    }

    /// Records that a mirror has continued after sequence `skipped_seq` of a new origin, if it has one.
    pub(super) async fn accept_replacement(&mut self, skipped_seq: u64) -> Result<(), Error> {
        let Some(created_ns) = self.replacement_created_ns.take() else {
            return Ok(());
        };
        tracing::warn!(
            account = &**self.destination.account(),
            stream = &**self.destination.name(),
            origin = &*self.source.name,
            api = self.source.external.as_ref().map(|external| &*external.api),
            "the origin was recreated or replaced; the mirror does not copy its messages up to sequence {skipped_seq}"
        );
        self.set_created(created_ns).await
    }

    /// Makes the stream with this creation time the current origin. The caller must load it again.
    pub(super) async fn replace(&mut self, created_ns: u64) -> Result<(), FeedError> {
        if self.mark.seq == 0 && !self.is_replacement() {
            return Ok(self.set_created(created_ns).await?);
        }
        self.switch(Row::KeyByCreation(created_ns), Some(created_ns))
            .await
    }

    /// Records the origin's first message, or checks that a delivered `message` agrees with it. If not, switches to that
    /// message's stream and fails. This finds a replacement whose creation time is unknown, or was cloned with a disk image.
    pub(super) async fn check_message(&mut self, message: SourceSeq) -> Result<(), FeedError> {
        let source = self.source;
        let starts_at_first =
            source.opt_start_seq <= 1 && source.opt_start_time_ns.is_none() && source.consumer.is_none();
        match self.first_message {
            Some(first) if message.seq <= first.seq && message != first => {
                self.switch(Row::KeyByFirstMessage(message), self.created_ns)
                    .await?;
                return Err(FeedError::Replaced);
            }
            None if self.mark.seq == 0 && starts_at_first => {
                self.write(Row::FirstMessage(self.mark_key), message).await?;
                self.first_message = Some(message);
            }
            _ => {}
        }
        Ok(())
    }

    /// Handles a stream that cannot have lost messages, but has never had the marked one. It is a clone that shares an unknown
    /// part of the origin's history, so this switches to it as a new origin and fails.
    pub(super) async fn switch_to_clone(&mut self) -> Result<(), FeedError> {
        // Without a first message, the mark may be from a migration or a rewind, whose timestamps are estimates.
        if self.first_message.is_none() {
            return Ok(());
        }
        self.switch(Row::CloneOf(self.mark_key), self.created_ns).await?;
        Err(FeedError::Replaced)
    }

    /// Reports that messages up to `skipped_seq` count as copied, although they could belong to an unrecognized replacement.
    pub(super) fn warn_unverified(&self, skipped_seq: u64) {
        tracing::warn!(
            account = &**self.destination.account(),
            stream = &**self.destination.name(),
            origin = &*self.source.name,
            api = self.source.external.as_ref().map(|external| &*external.api),
            "the origin no longer has the last copied message; if it was replaced by a clone or an unidentified stream, \
             its messages up to sequence {skipped_seq} are not copied"
        );
    }

    /// Switches to the origin that `identity` names. Only the last write takes effect, so a crash before it is harmless.
    async fn switch(&mut self, identity: Row, created_ns: Option<u64>) -> Result<(), FeedError> {
        if let Some(created_ns) = self.created_ns {
            self.write_key(Row::KeyByCreation(created_ns)).await?;
        }
        if let Some(first) = self.first_message {
            self.write_key(Row::KeyByFirstMessage(first)).await?;
        }
        let new_key = pseudo_source(&["remote.mark", &self.key(identity).0.to_string()]);
        let known = self.read(identity).await?;
        self.mark_key = known.map_or(new_key, |row| StreamId(row.seq));
        self.created_ns = created_ns;
        self.write_key(Row::Current).await?;
        tracing::warn!(
            account = &**self.destination.account(),
            stream = &**self.destination.name(),
            origin = &*self.source.name,
            api = self.source.external.as_ref().map(|external| &*external.api),
            "the origin was recreated or replaced; continuing at its first message that was not copied"
        );
        Ok(())
    }

    fn key(&self, row: Row) -> StreamId {
        let name = match row {
            Row::Current => "remote.current".to_owned(),
            Row::FirstMessage(key) => format!("remote.first.{}", key.0),
            Row::CloneOf(key) => format!("remote.clone.{}", key.0),
            Row::KeyByCreation(ns) => format!("remote.created.{ns}"),
            Row::KeyByFirstMessage(first) => format!("remote.message.{}.{}", first.seq, first.stored_ns),
        };
        pseudo_source(&[&name, &source_id(self.source).0.to_string()])
    }

    async fn read(&self, row: Row) -> Result<Option<SourceSeq>, Error> {
        let value = position(self.streams, self.destination, Some(self.key(row))).await?;
        Ok(Some(value).filter(|value| value.seq > 0))
    }

    async fn write_key(&self, row: Row) -> Result<(), Error> {
        let value = SourceSeq {
            seq: self.mark_key.0,
            stored_ns: self.created_ns.unwrap_or(0),
        };
        self.write(row, value).await
    }

    async fn write(&self, row: Row, value: SourceSeq) -> Result<(), Error> {
        let publishing = self.streams.publishing();
        publishing
            .set_source_position(self.destination, self.key(row), value)
            .await
    }
}
