//! Taps: who takes the messages of a subject besides its subscriptions, such as a stream or an API.

use std::sync::Arc;

use crate::account::AccountId;
use crate::message::Run;

/// Who published a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    pub account: AccountId,
    /// The node it was published at; 0: this one.
    pub node: u64,
    /// The connection's worker, at that node; of no meaning where `conn` is 0.
    pub worker: usize,
    /// The connection, at that node; 0: the broker itself.
    pub conn: u64,
}

/// Takes the messages of the subjects that its filters match.
pub trait Tap: Send + Sync + 'static {
    /// Takes a run, on the publisher's thread: it must not block.
    fn take(&self, source: Source, run: &Run<'_>);

    /// What it takes stays with this at first, on the publisher's thread.
    fn collector(&self) -> Option<&Arc<dyn Collector>> {
        None
    }

    /// It takes what is published at other nodes too: its filters are made known to them like subscriptions. What it says
    /// must never change.
    fn is_shared(&self) -> bool {
        false
    }

    /// What a [`Witness`](crate::Witness) is to call it; `None`: it does nothing where a message is only rehearsed.
    fn name(&self) -> Option<&str> {
        None
    }

    /// Whether the run's requests may get an answer. Otherwise the tap does not prevent "no responders".
    fn responds(&self, _run: &Run<'_>) -> bool {
        true
    }

    /// Whether the broker itself publishes to the reply subjects. Those that the publisher is denied are then removed.
    fn sends_replies(&self) -> bool {
        false
    }

    /// It stores what it takes: a publisher that has it stored by itself leaves it out.
    fn stores(&self) -> bool {
        false
    }

    /// More should not come now: whoever publishes is not read from until this is false again.
    fn is_full(&self) -> bool {
        false
    }
}

/// Keeps what taps take until the end of the read batch: what came in together is handed on together.
pub trait Collector: Send + Sync + 'static {
    /// Hands on what was taken on the calling thread. Called before a tap takes something that does not belong to this, and
    /// before the answers of the batch are written to sockets.
    fn hand_on(&self);
}

/// Gives a run to taps outside of a read batch: nothing stays behind.
pub(crate) fn give(taps: &[Arc<dyn Tap>], source: Source, run: &Run<'_>) {
    for tap in taps {
        tap.take(source, run);
        if let Some(collector) = tap.collector() {
            collector.hand_on();
        }
    }
}

/// Names a tap at its filter, to take it away again.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TapId {
    pub(crate) filter: Box<[u8]>,
    pub(crate) number: u64,
}

/// A tap as the interest keeps it.
#[derive(Clone)]
pub struct TapInterest {
    pub(crate) number: u64,
    pub(crate) tap: Arc<dyn Tap>,
}

/// Adds a tap unless it is there: one that matches through several filters takes a message once.
pub(crate) fn add_once(taps: &mut Vec<Arc<dyn Tap>>, found: &[TapInterest]) {
    for found in found {
        if !taps.iter().any(|have| Arc::ptr_eq(have, &found.tap)) {
            taps.push(Arc::clone(&found.tap));
        }
    }
}
