//! Writes by frontends of their own state to streams: each is awaited, and can be tied to a leadership term.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::Publishing;
use crate::command::{Command, Marker, Outcome, Publish, Storable, StreamId};
use crate::error::Error;
use crate::events::Stored;
use crate::handle::StreamRef;
use crate::proposer::ProposalQueue;
use crate::service::TRANSFER_RETRY_DELAY;

/// Maximum time that a request waits for its client's earlier publishes.
const PUBLISH_BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// Identifies one period of leadership of a stream's group. No two periods are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub group: u32,
    /// The Raft term, which is never 0 and rises with each leader of the group.
    pub term: u64,
}

/// An ordered sequence of writes to one stream. Once one is refused, all later ones are too.
#[derive(Clone, Debug)]
pub struct WriteChain {
    leadership: Leadership,
    is_broken: Arc<AtomicBool>,
    ignores_limits: bool,
}

impl WriteChain {
    /// Starts a chain whose writes are accepted only during this leadership.
    pub fn for_leadership(leadership: Leadership) -> Self {
        Self {
            leadership,
            is_broken: Arc::default(),
            ignores_limits: false,
        }
    }

    /// Exempts the chain from the account's and the node's storage limits, for writes that only replace a row.
    #[must_use]
    pub fn ignoring_limits(self) -> Self {
        Self {
            ignores_limits: true,
            ..self
        }
    }

    /// Whether both are handles to the same chain, and not merely to the same stream.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.is_broken, &other.is_broken)
    }
}

impl<'a> Publishing<'a> {
    /// Starts a write chain. Returns `None` unless this node leads the stream.
    pub fn start_chain(self, stream: &StreamRef) -> Option<WriteChain> {
        self.streams
            .cluster()
            .leadership_of(stream)
            .map(WriteChain::for_leadership)
    }

    /// Whether no write of the chain has been refused, and this node still leads the stream in the same term.
    pub fn is_chain_valid(self, chain: &WriteChain, stream: &StreamRef) -> bool {
        !chain.is_broken.load(Ordering::Relaxed)
            && self.streams.cluster().leadership_of(stream) == Some(chain.leadership)
    }

    /// Submits the next message of a chain. The returned future yields its outcome.
    ///
    /// # Errors
    /// As [`store`](Self::store). Also [`Error::NotAvailable`] if an earlier write of the chain was refused.
    pub fn store_next(
        self,
        chain: &WriteChain,
        stream: &StreamRef,
        message: &dyn Storable,
    ) -> impl Future<Output = Result<Stored, Error>> + Send + 'static + use<> {
        let mut command = Vec::new();
        stream.encode(message, &mut command);
        let refusal = if chain.ignores_limits {
            None
        } else {
            stream.limit_error(command.len())
        };
        let submitted = match refusal {
            Some(error) => Err(error),
            None => Ok(stream.with_proposals(|proposals| {
                proposals.submit_chained(command, chain.leadership.term, &chain.is_broken)
            })),
        };
        if submitted.is_err() {
            chain.is_broken.store(true, Ordering::Relaxed);
        }
        async move { outcome_to_stored(ProposalQueue::outcome(submitted?).await?) }
    }

    /// Stores a message from any node, and waits for the outcome. Client publishes use a [`PublishBatch`](crate::PublishBatch)
    /// instead, which is not awaited per message.
    ///
    /// # Errors
    /// The message was not stored, except that with [`Error::OutcomeUnknown`] it may have been.
    pub async fn store(self, stream: &StreamRef, message: &Publish<'_>) -> Result<Stored, Error> {
        let mut command = Vec::new();
        stream.encode(message, &mut command);
        if let Some(error) = stream.limit_error(command.len()) {
            return Err(error);
        }
        let end = command.len() as u32;
        let outcome = self.streams.submit(stream.id(), |proposals| {
            proposals.submit_as_publishes(command.clone(), vec![end])
        });
        outcome_to_stored(outcome.await?)
    }

    /// Begins or ends a transaction in a stream, from any node. Idempotent.
    ///
    /// # Errors
    /// [`Error::Writer`] if the transaction cannot begin. Otherwise as [`store`](Self::store).
    pub async fn write_marker(self, stream: StreamId, marker: Marker) -> Result<(), Error> {
        if self.streams.meta.with(|catalog| catalog.get(stream).is_none()) {
            // The caller treats "not found" as final, so the metadata must be current.
            self.streams.cluster().refresh().await?;
        }
        self.streams
            .repeat_until_done(stream, &Command::TransactionMarker { stream, marker })
            .await
            .map(drop)
    }

    /// Waits until the commands already submitted here for a stream have completed, for at most [`PUBLISH_BARRIER_TIMEOUT`].
    /// This lets a request see its client's earlier asynchronous publishes.
    #[crate::boxed]
    pub async fn await_prior_publishes(self, account: &'a str, stream: &str) {
        let Some(stream) = self.streams.registry.find(account, stream) else {
            return;
        };
        let barrier = async {
            // The barrier fails while publishes rejected by a former leader wait for the next one.
            while !matches!(stream.with_proposals(ProposalQueue::barrier).await, Ok(Ok(_)))
                && self.streams.peers.is_some()
            {
                tokio::time::sleep(TRANSFER_RETRY_DELAY).await;
            }
        };
        let _ = tokio::time::timeout(PUBLISH_BARRIER_TIMEOUT, barrier).await;
    }
}

fn outcome_to_stored(outcome: Outcome) -> Result<Stored, Error> {
    let (seq, duplicate) = match outcome {
        Outcome::Stored { seq } | Outcome::Counted { seq, .. } | Outcome::RollingUp { seq } => (seq, false),
        Outcome::Duplicate { seq } => (seq, true),
        Outcome::Refused(error) => return Err(error),
        Outcome::Done { .. } | Outcome::Partial { .. } | Outcome::Entry(_) | Outcome::Receipt(_) => {
            return Err(Error::OutcomeUnknown);
        }
    };
    Ok(Stored { seq, duplicate })
}
