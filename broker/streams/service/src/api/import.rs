//! The receiving side of mirrors, sources and migrations.

use crate::command::{Command, Outcome, SeqPair, SourceSeq, Storable, StreamId};
use crate::config::ConsumerConfig;
use crate::error::Error;
use crate::handle::StreamRef;
use crate::keys::consumer::ConsumerRow;
use crate::machine::{Commands, View};
use crate::metadata::reconcile::into_result;
use crate::spans::PendingCommits;
use crate::{Streams, from_storage};

/// Target size of one submission. Its commands share a log entry, and reading any of them loads the whole entry.
const SUBMISSION_BYTES: usize = 60 << 10;

/// Messages to store in one stream. Each must name its predecessor, as an `Import` or a `ForwardingLink` does, so that none
/// overtakes a message that was refused.
pub struct StoreBatch {
    stream: StreamRef,
    pieces: Vec<Commands>,
    last: Commands,
}

impl StoreBatch {
    pub fn new(stream: &StreamRef) -> Self {
        Self {
            stream: stream.clone(),
            pieces: Vec::new(),
            last: Commands::default(),
        }
    }

    pub fn push(&mut self, message: &impl Storable) {
        self.last.push(|out| message.encode_for(self.stream.id(), out));
        if self.last.bytes.len() >= SUBMISSION_BYTES {
            self.pieces.push(std::mem::take(&mut self.last));
        }
    }

    /// Submits the messages now, from any node. The future yields the refusals of single messages, in order.
    ///
    /// # Errors
    /// Only some of the messages may be stored.
    pub fn store(mut self) -> impl Future<Output = Result<Vec<Error>, Error>> + Send + use<> {
        self.pieces
            .extend(Some(self.last).filter(|last| !last.is_empty()));
        let stream = self.stream;
        let submit = |piece: Commands| {
            let commits = PendingCommits::find(&stream, &piece);
            let reply =
                stream.with_proposals(|proposals| proposals.submit_as_publishes(piece.bytes, piece.ends));
            (commits, reply)
        };
        let submitted = match stream.limit_error(self.pieces.iter().map(|piece| piece.bytes.len()).sum()) {
            Some(error) => {
                for piece in &self.pieces {
                    PendingCommits::find(&stream, piece).finish_all(Err(&error));
                }
                Err(error)
            }
            None => Ok(self.pieces.into_iter().map(submit).collect::<Vec<_>>()),
        };
        async move {
            let mut refusals = Vec::new();
            for (commits, reply) in submitted? {
                let outcomes = reply.await.unwrap_or(Err(Error::OutcomeUnknown));
                commits.finish_all(outcomes.as_deref());
                for outcome in outcomes? {
                    match outcome {
                        Outcome::Refused(Error::Moving | Error::StreamNotFound) => {
                            return Err(Error::NotAvailable);
                        }
                        Outcome::Refused(error) => refusals.push(error),
                        _ => {}
                    }
                }
            }
            Ok(refusals)
        }
    }
}

impl Streams {
    /// Returns the position of the last message copied from `source`, or without a source the stream's own last sequence. Needs
    /// a local replica.
    #[crate::boxed]
    pub async fn source_position(
        &self,
        stream: &StreamRef,
        source: Option<StreamId>,
    ) -> Result<SourceSeq, Error> {
        let (_, replica) = self.locate_after_barrier(stream.account(), stream.name()).await?;
        replica
            .lookup(|view: &mut View| {
                view.source_position(stream.id(), source)
                    .map_err(from_storage)?
                    .ok_or(Error::NotAvailable)
            })
            .await
    }

    /// Replaces the [position](Self::source_position) of a source.
    #[crate::boxed]
    pub async fn set_source_position(
        &self,
        stream: &StreamRef,
        source: StreamId,
        seq: SourceSeq,
    ) -> Result<(), Error> {
        let stream = stream.id();
        into_result(
            self.propose_to_stream(stream, &Command::SetMark { stream, source, seq })
                .await?,
        )
    }

    /// Creates or replaces a consumer of an importing stream, with everything up to `position` acknowledged.
    #[crate::boxed]
    pub async fn import_consumer(
        &self,
        stream: &StreamRef,
        config: ConsumerConfig,
        created_ns: u64,
        position: SeqPair,
    ) -> Result<(), Error> {
        let account = stream.account();
        let mut config = config;
        let _guard = self.stream_locks.lock(account, stream.name()).await;
        let (record, replica) = self.locate_arrived(account, stream.name()).await?;
        config
            .validate(&record.config, &self.consumer_limits(account), false)
            .inspect_err(|error| self.report_consumer_limit(account, error))?;
        if self.find_consumer(&replica, record.id, &config.name).is_none() {
            self.check_consumer_count(account, &replica, &record)?;
        }
        let now_ns = self.clock.wall_ns();
        let row = ConsumerRow {
            created_ns: created_ns.min(now_ns),
            delivered: position,
            ack_floor: position,
            reserved: position.stream,
            config,
            ..ConsumerRow::default()
        };
        let command = Command::ImportConsumer {
            stream: record.id,
            consumer: stream.new_consumer_id(now_ns / 1000),
            row: row.encode().into(),
        };
        into_result(self.propose_to_stream(record.id, &command).await?)
    }
}
