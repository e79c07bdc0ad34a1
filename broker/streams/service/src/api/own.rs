//! What a front keeps in streams for itself: it waits for each outcome, and knows for how long it leads.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::Streams;
use crate::command::{Outcome, Publish, Storable};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::outlet::Stored;
use crate::proposer::Door;

/// A time during which one node leads what holds a stream. No other one, before or after, is equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lead {
    pub group: u32,
    /// A later lead of the same group has a higher one; none has 0.
    pub term: u64,
}

/// Messages of one stream that are stored in the order in which they are handed over: once one is not, none behind it is.
#[derive(Clone, Debug)]
pub struct Chain {
    lead: Lead,
    is_broken: Arc<AtomicBool>,
}

impl Chain {
    /// One that begins now, and is stored during this lead only.
    pub fn during(lead: Lead) -> Self {
        Self {
            lead,
            is_broken: Arc::default(),
        }
    }

    /// The other one is the same, not just one of the same stream.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.is_broken, &other.is_broken)
    }
}

impl Streams {
    /// Begins a chain; `None`: another node leads the stream, or none.
    pub fn chain(&self, stream: &StreamRef) -> Option<Chain> {
        self.lead_of(stream).map(Chain::during)
    }

    /// Nothing of the chain was refused as yet, and the node leads the stream as it did.
    pub fn may_go_on(&self, chain: &Chain, stream: &StreamRef) -> bool {
        !chain.is_broken.load(Ordering::Relaxed) && self.lead_of(stream) == Some(chain.lead)
    }

    /// Hands over the next message of a chain. What became of it is told by what this returns.
    ///
    /// # Errors
    /// As [`store`](Streams::store); with [`Error::NotAvailable`] also what comes behind something that was refused.
    pub fn store_next(
        &self,
        chain: &Chain,
        stream: &StreamRef,
        message: &dyn Storable,
    ) -> impl Future<Output = Result<Stored, Error>> + Send + 'static + use<> {
        let mut command = Vec::new();
        stream.encode(message, &mut command);
        let submitted = match stream.is_over(command.len()) {
            Some(error) => Err(error),
            None => Ok(stream.enter(|door| door.submit_next(command, chain.lead.term, &chain.is_broken))),
        };
        if submitted.is_err() {
            chain.is_broken.store(true, Ordering::Relaxed);
        }
        async move { stored(Door::outcome(submitted?).await?) }
    }

    /// Stores a message, wherever the stream is led. What clients publish goes by a [`PublishBatch`](crate::PublishBatch) instead:
    /// nobody waits for each of those.
    ///
    /// # Errors
    /// It is not stored; [`Error::OutcomeUnknown`]: nobody knows.
    pub async fn store(&self, stream: &StreamRef, message: &Publish<'_>) -> Result<Stored, Error> {
        let mut command = Vec::new();
        stream.encode(message, &mut command);
        if let Some(error) = stream.is_over(command.len()) {
            return Err(error);
        }
        let end = command.len() as u32;
        let outcome = self.submit(stream.id(), |door| door.submit_stored(command.clone(), vec![end]));
        stored(outcome.await?)
    }

    /// `None`: another node leads the stream, or none.
    pub fn lead_of(&self, stream: &StreamRef) -> Option<Lead> {
        let lane = self.leading_lane(stream.group())?;
        let role = *lane.group.role().borrow();
        let (group, term) = (lane.number(), role.term);
        role.leads.then_some(Lead { group, term })
    }

    /// Signals that the set of streams which this node leads may have changed, by an election or a move.
    pub fn lead_changes(&self) -> tokio::sync::watch::Receiver<()> {
        self.leads_changed.subscribe()
    }

    /// The time that a message gets which is stored now, nanoseconds since the Unix epoch.
    pub fn wall_ns(&self) -> u64 {
        self.clock.wall_ns()
    }
}

fn stored(outcome: Outcome) -> Result<Stored, Error> {
    let (seq, duplicate) = match outcome {
        Outcome::Stored { seq } | Outcome::Counted { seq, .. } => (seq, false),
        Outcome::Duplicate { seq } => (seq, true),
        Outcome::Refused(error) => return Err(error),
        Outcome::Done { .. } | Outcome::Partly { .. } => return Err(Error::OutcomeUnknown),
    };
    Ok(Stored { seq, duplicate })
}
