//! The receiving side of mirrors, sources and migrations.

use crate::Publishing;
use crate::command::{Command, Outcome, SourceSeq, Storable, StreamId};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::Commands;
use crate::metadata::reconcile::into_result;
use crate::spans::PendingCommits;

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

impl<'a> Publishing<'a> {
    /// Replaces the [position](crate::Reads::source_position) of a source.
    #[crate::boxed]
    pub async fn set_source_position(
        self,
        stream: &'a StreamRef,
        source: StreamId,
        seq: SourceSeq,
    ) -> Result<(), Error> {
        let stream = stream.id();
        into_result(
            self.streams
                .propose_to_stream(stream, &Command::SetMark { stream, source, seq })
                .await?,
        )
    }
}
