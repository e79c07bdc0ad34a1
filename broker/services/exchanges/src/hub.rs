//! State shared by all topologies of a node: access to their streams, and requests to other nodes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::reserved;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::config::StreamConfig;
use mainstem_streams::error::Error;
use mainstem_streams::{Place, StreamRef, Streams};

use crate::lease::Granted;
use crate::owners::Authorizer;
use crate::question::Question;
use crate::row::PREFIX;

/// The name of each account's topology stream.
pub const STREAM: &str = reserved::EXCHANGES;

/// Per-account limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub exchanges: usize,
    /// A million bindings take about half a gigabyte of memory on each node.
    pub bindings: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            exchanges: 100_000,
            bindings: 2_000_000,
        }
    }
}

pub(crate) struct Hub {
    pub(crate) streams: Arc<Streams>,
    pub(crate) granted: Granted,
    pub(crate) observer: OnceLock<crate::TopicObserver>,
    pub(crate) authorizer: OnceLock<Arc<dyn Authorizer>>,
    max_exchanges: AtomicUsize,
    max_bindings: AtomicUsize,
}

/// The end of a topology stream, as reported by its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Height {
    /// The stream's ID, which detects a stream recreated under the same name.
    pub(crate) stream: u64,
    pub(crate) last_seq: u64,
    /// The leader's clock.
    pub(crate) now_ns: u64,
}

impl Hub {
    pub(crate) fn new(streams: Arc<Streams>) -> Self {
        let limits = Limits::default();
        Self {
            streams,
            granted: Granted::default(),
            observer: OnceLock::new(),
            authorizer: OnceLock::new(),
            max_exchanges: limits.exchanges.into(),
            max_bindings: limits.bindings.into(),
        }
    }

    pub(crate) fn limits(&self) -> Limits {
        Limits {
            exchanges: self.max_exchanges.load(Ordering::Relaxed),
            bindings: self.max_bindings.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn set_limits(&self, limits: Limits) {
        self.max_exchanges.store(limits.exchanges, Ordering::Relaxed);
        self.max_bindings.store(limits.bindings, Ordering::Relaxed);
    }

    /// Finds or creates the account's stream.
    pub(crate) async fn stream(&self, account: &str) -> Result<StreamRef, Error> {
        let config = StreamConfig {
            name: STREAM.into(),
            subjects: vec![format!("{PREFIX}>").into()],
            max_msgs_per_subject: 1,
            duplicate_window_ns: 0,
            allow_direct: true,
            ..StreamConfig::default()
        };
        match self.streams.provide(account, &config).await {
            // A disabled account's existing stream stays readable.
            Err(Error::AccountDisabled) => self.streams.find(account, STREAM).or(Err(Error::AccountDisabled)),
            provided => provided,
        }
    }

    /// Requests the stream's position from its leader, which grants this node a lease.
    pub(crate) async fn height(&self, account: &str) -> Result<Height, Error> {
        let node = self.streams.node_id();
        let stream = self.streams.look_up(account, STREAM).await?;
        if self.streams.place_when_led(&stream).await == Place::Here {
            return self.height_for(account, node).await;
        }
        let answer = self.ask_leader(account, Question::Confirm { node }).await?;
        Height::decode(&answer).map_err(|_| Error::NotAvailable)
    }

    /// On the leader: returns the stream's position and records a lease for `node`.
    pub(crate) async fn height_for(&self, account: &str, node: u64) -> Result<Height, Error> {
        let stream = self.streams.find(account, STREAM)?;
        let lead = self.streams.lead_of(&stream);
        self.streams.catch_up(account, STREAM).await?;
        let height = Height {
            stream: stream.id().0,
            last_seq: self.streams.tail(account, STREAM, 1)?.last_seq(),
            now_ns: self.streams.wall_ns(),
        };
        match lead {
            Some(lead) if self.streams.lead_of(&stream) == Some(lead) => {
                self.granted.note(account, lead, node);
                Ok(height)
            }
            _ => Err(Error::NotAvailable),
        }
    }

    /// Requests the remaining time of `node`'s lease from the leader.
    pub(crate) async fn left(&self, account: &str, node: u64) -> Result<Duration, Error> {
        let stream = self.streams.find(account, STREAM)?;
        if self.streams.place_of(&stream) == Place::Here {
            return self.left_here(account, node);
        }
        let answer = self.ask_leader(account, Question::Left { node }).await?;
        let left_ms = Reader::new(&answer).varint().map_err(|_| Error::NotAvailable)?;
        Ok(Duration::from_millis(left_ms))
    }

    pub(crate) fn left_here(&self, account: &str, node: u64) -> Result<Duration, Error> {
        let stream = self.streams.find(account, STREAM)?;
        let lead = self.streams.lead_of(&stream).ok_or(Error::NotAvailable)?;
        Ok(self.granted.left(account, lead, node))
    }

    /// Sends a request to the leader of the account's stream.
    pub(crate) async fn ask_leader(&self, account: &str, question: Question) -> Result<Bytes, Error> {
        let stream = self.streams.find(account, STREAM)?;
        let answer = self.streams.ask_leader(&stream, question.encode(account)).await?;
        answer.ok_or(Error::NotAvailable)
    }
}

impl Height {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = Vec::new();
        out.put_varint(self.stream);
        out.put_varint(self.last_seq);
        out.put_u64(self.now_ns);
        out.into()
    }

    fn decode(answer: &[u8]) -> Result<Self, Truncated> {
        let mut reader = Reader::new(answer);
        Ok(Self {
            stream: reader.varint()?,
            last_seq: reader.varint()?,
            now_ns: reader.u64()?,
        })
    }
}
