//! The traits that queues, topics and sessions implement to register in a routing table.

use std::sync::Arc;

use bytes::Bytes;
pub use futures_util::future::BoxFuture;
use mainstem_core::account::Account;
use mainstem_streams::{DeadLetter, Error, StreamRef};

use crate::Message;

/// The stream, subject and headers with which one copy of a routed message is stored.
pub struct Target {
    pub stream: StreamRef,
    /// The subject that the copy is stored under.
    pub subject: Vec<u8>,
    /// Replaces the message's header block.
    pub headers: Option<Bytes>,
}

/// The destination of a route. Called on the publisher's thread, so it must not block.
pub trait Destination: Send + Sync + 'static {
    /// Appends the copies of a message. Called once per message, however many of its filters match.
    ///
    /// # Errors
    /// The message is refused.
    fn resolve(&self, message: &Message<'_>, targets: &mut Vec<Target>) -> Result<(), Error>;

    /// Whether a connected client would receive this request, and might answer it.
    fn has_responder(&self, _account: &Account, _request: &Message<'_>) -> bool {
        false
    }
}

/// An account's MQTT sessions. They share one stream, and one coarse route.
pub trait Sessions: Send + Sync + 'static {
    /// A conservative check: true for every subject that a session subscribes to with QoS 1 or 2, and possibly for others.
    fn may_match(&self, subject: &[u8]) -> bool;

    /// Whether no session can subscribe to the subject with QoS 1 or 2, even on a node that this one cannot reach.
    fn cannot_match(&self, subject: &[u8]) -> bool;

    /// The exact check against stored sessions. Reads from disk.
    fn matches<'a>(&'a self, subject: &'a [u8]) -> BoxFuture<'a, Result<bool, Error>>;

    /// Runs [`matches`](Self::matches) in the background, for a span. `then` gets true if the answer is unknown.
    fn check_later(self: Arc<Self>, subject: &[u8], then: Box<dyn FnOnce(bool) + Send>) {
        then(self.may_match(subject));
    }

    /// The copy for the sessions' stream; `None` if that stream does not exist.
    fn target(&self, subject: &[u8]) -> Option<Target>;
}

/// A source of routes that are stored as messages in a stream, rather than in its configuration.
pub trait RouteSource: Send + Sync + 'static {
    /// False while routes may be missing for a reason other than an expired lease, such as loading.
    fn is_loaded(&self) -> bool {
        true
    }

    /// Returns once all routes that were confirmed before the call apply on this node.
    fn catch_up(&self) -> BoxFuture<'_, Result<(), Error>>;
}

/// Dead-letters the copies that full queues refuse.
pub trait Overflow: Send + Sync + 'static {
    fn dead_letters_refusals(&self, queue: &StreamRef) -> bool;

    fn dead_letter(self: Arc<Self>, queue: StreamRef, letter: DeadLetter) -> BoxFuture<'static, ()>;
}
