//! Checks whether a record's schema ID is registered for its topic, without parsing any schema.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use crate::store::Store;
use crate::{Error, STREAM, SchemaId};

/// Subject name strategy: how a serializer derives the subject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strategy {
    /// `TOPIC-key` or `TOPIC-value`.
    #[default]
    Topic,
    /// The record's full name.
    Record,
    /// `TOPIC-RECORD`.
    TopicRecord,
}

/// The subjects that the keys or the values of a topic may use.
#[derive(Clone, Debug)]
pub enum ExpectedSubject {
    Subject(String),
    /// A prefix, followed by the record's name.
    RecordAfter(String),
}

impl ExpectedSubject {
    /// Derives the expected subject for a topic's keys or values; `part` is `key` or `value`.
    pub fn new(strategy: Strategy, topic: &str, part: &str) -> Self {
        match strategy {
            Strategy::Topic => Self::Subject(format!("{topic}-{part}")),
            Strategy::Record => Self::RecordAfter(String::new()),
            Strategy::TopicRecord => Self::RecordAfter(format!("{topic}-")),
        }
    }
}

/// Validates schema IDs against this node's copy of one account's registry.
#[derive(Clone)]
pub struct Validator(pub(crate) Arc<Store>);

impl Validator {
    /// Whether `id` is registered under an expected subject. Never blocks. A `false` is final only after
    /// [`catch_up`](Self::catch_up).
    pub fn accepts(&self, expected: &ExpectedSubject, id: SchemaId) -> bool {
        let state = self.0.state.load();
        state.schema("", id).is_some_and(|(id, stored)| match expected {
            ExpectedSubject::Subject(name) => state
                .subject(name)
                .live_versions()
                .rev()
                .any(|entry| entry.id == id),
            ExpectedSubject::RecordAfter(prefix) => state.uses(id, stored).any(|(name, entry)| {
                !entry.deleted && entry.record_at == Some(prefix.len() as u16) && name.starts_with(prefix)
            }),
        })
    }

    /// Refreshes the state if it is more than about a second old, so that deletions are noticed. Usually needs no round trip.
    pub async fn refresh(&self) -> Result<(), Error> {
        self.0.recent().await.map(drop)
    }

    /// Reads every write that was acknowledged before this call.
    pub async fn catch_up(&self) -> Result<(), Error> {
        self.0.current().await?;
        self.0.is_loaded.store(true, SeqCst);
        Ok(())
    }

    pub fn follow(self) -> Follower {
        if self.0.followers.fetch_add(1, SeqCst) == 0 {
            self.0.is_loaded.store(false, SeqCst);
        }
        Follower(self)
    }

    /// Whether the registry has followers. Always `false` if streams are disabled for the account.
    pub fn is_followed(&self) -> bool {
        self.0.followers.load(SeqCst) > 0
            && !matches!(self.0.streams(), Err(mainstem_streams::Error::AccountDisabled))
    }

    /// Whether there is nothing to load, or [`catch_up`](Self::catch_up) has succeeded since following began.
    pub fn is_loaded(&self) -> bool {
        self.0.is_loaded.load(SeqCst)
            || self
                .0
                .streams()
                .is_ok_and(|streams| streams.find(&self.0.account, STREAM).is_err())
    }
}

/// A validator for callers that cannot wait. While one exists, registry writes wait for all nodes through
/// [`enforce`](mainstem_streams::Cluster::enforce), as route changes do. Its owner must make the routing table call
/// [`Validator::catch_up`].
pub struct Follower(Validator);

impl Deref for Follower {
    type Target = Validator;

    fn deref(&self) -> &Validator {
        &self.0
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.0.0.followers.fetch_sub(1, SeqCst);
    }
}
