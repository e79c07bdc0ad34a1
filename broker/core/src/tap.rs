//! Taps: internal subscribers through which streams and APIs capture messages.

use std::sync::Arc;

use crate::account::AccountId;
use crate::auth::Principal;
use crate::message::Run;

/// The publisher of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    pub account: AccountId,
    /// The publisher's node, or 0 for this one.
    pub node: u64,
    /// The connection's worker on that node; meaningless if `conn` is 0.
    pub worker: usize,
    /// The connection's ID on that node, or 0 for the broker itself.
    pub conn: u64,
}

impl Source {
    /// The broker itself, or a client of another account.
    pub(crate) fn broker(account: AccountId) -> Self {
        Self {
            account,
            node: 0,
            worker: 0,
            conn: 0,
        }
    }
}

/// Describes a run that an import has brought from another account. Its [`Source`] names no connection, but the run is not the
/// broker's own: its headers are untrusted, and it has only the permissions of `principal`.
pub struct ImportContext<'a> {
    /// The principal as which the run acts in the tap's account.
    pub principal: &'a Principal,
    /// The connection that sent a service request, if it can be paused for backpressure. It has no rights in the tap's account.
    pub requester: Option<Source>,
}

/// An internal subscriber that captures the messages matching its filters.
pub trait Tap: Send + Sync + 'static {
    /// Receives a run on the publisher's thread. Must not block. `import` is set if the run has entered the account through an
    /// import on this node.
    fn take(&self, source: Source, import: Option<&ImportContext<'_>>, run: &Run<'_>);

    /// Returns the collector that buffers this tap's messages on the publisher's thread, if any.
    fn collector(&self) -> Option<&Arc<dyn Collector>> {
        None
    }

    /// Whether the tap also captures messages published on other nodes, to which its filters are then propagated like
    /// subscriptions. The result must never change.
    fn is_shared(&self) -> bool {
        false
    }

    /// Returns the name under which a [`MessageTracer`](crate::MessageTracer) reports the tap. An unnamed tap does not count as
    /// a recipient in a dry run.
    fn name(&self) -> Option<&str> {
        None
    }

    /// Whether the run's requests may get an answer. Otherwise the tap does not prevent "no responders".
    fn responds(&self, _run: &Run<'_>) -> bool {
        true
    }

    /// Whether the tap publishes to the reply subjects of captured messages. If so, reply subjects that the publisher may not
    /// publish to are cleared before the tap gets the run.
    fn sends_replies(&self) -> bool {
        false
    }

    /// Whether a publish to this acknowledgement subject could settle a message of this cluster through the tap.
    fn settles(&self, _subject: &[u8]) -> bool {
        false
    }

    /// Whether the tap stores messages. A publisher that stores them itself skips such taps.
    fn stores(&self) -> bool {
        false
    }

    /// Whether the tap only watches. It then also gets what the broker publishes to subscribers alone, except consumers'
    /// deliveries, and does not make other taps flush their collector.
    fn is_observer(&self) -> bool {
        false
    }

    /// Whether the tap needs backpressure. Its publishers are not read from until this is false again.
    fn is_full(&self) -> bool {
        false
    }

    /// Whether the tap is so full that it loses the messages of another account's publisher, which cannot be paused.
    fn is_behind(&self) -> bool {
        self.is_full()
    }
}

/// Buffers the messages that taps capture until the end of the read batch, so that they are submitted together.
pub trait Collector: Send + Sync + 'static {
    /// Submits the messages captured on the calling thread. Called before a tap with another collector gets a message, and
    /// before the batch's responses are written to sockets.
    fn flush(&self);
}

/// Passes a run to taps outside a read batch, flushing their collectors at once.
pub(crate) fn deliver(
    taps: &[Arc<dyn Tap>],
    source: Source,
    import: Option<&ImportContext<'_>>,
    run: &Run<'_>,
) {
    for tap in taps {
        tap.take(source, import, run);
        if let Some(collector) = tap.collector() {
            collector.flush();
        }
    }
}

/// Identifies a registered tap, for removing it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TapId {
    pub(crate) filter: Box<[u8]>,
    pub(crate) number: u64,
}

/// A tap's entry in the interest trie.
#[derive(Clone)]
pub struct TapInterest {
    pub(crate) number: u64,
    pub(crate) tap: Arc<dyn Tap>,
}

/// Adds the taps that are not in `taps` yet, so that one matching through several filters gets a message once.
pub(crate) fn add_once(taps: &mut Vec<Arc<dyn Tap>>, found: &[TapInterest]) {
    for found in found {
        if !taps.iter().any(|existing| Arc::ptr_eq(existing, &found.tap)) {
            taps.push(Arc::clone(&found.tap));
        }
    }
}
