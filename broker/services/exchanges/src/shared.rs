//! State shared by all topologies of a node: access to their streams, and requests to other nodes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::reserved;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::config::StreamConfig;
use mainstem_streams::error::Error;
use mainstem_streams::{LeaderLocation, StreamRef, Streams};

use crate::lease::GrantedLeases;
use crate::owners::Authorizer;
use crate::request::TopologyRequest;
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

pub(crate) struct SharedState {
    pub(crate) streams: Arc<Streams>,
    pub(crate) granted_leases: GrantedLeases,
    pub(crate) observer: OnceLock<crate::TopicObserver>,
    pub(crate) deletion_observer: OnceLock<crate::DeletionObserver>,
    pub(crate) authorizer: OnceLock<Arc<dyn Authorizer>>,
    max_exchanges: AtomicUsize,
    max_bindings: AtomicUsize,
}

/// The end of a topology stream, as reported by its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamPosition {
    /// The stream's ID, which detects a stream recreated under the same name.
    pub(crate) stream: u64,
    pub(crate) last_seq: u64,
    /// The leader's clock.
    pub(crate) now_ns: u64,
}

impl SharedState {
    pub(crate) fn new(streams: Arc<Streams>) -> Self {
        let limits = Limits::default();
        Self {
            streams,
            granted_leases: GrantedLeases::default(),
            observer: OnceLock::new(),
            deletion_observer: OnceLock::new(),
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
        match self.streams.get_or_create(account, &config).await {
            // A disabled account's existing stream stays readable.
            Err(Error::AccountDisabled) => self.streams.find(account, STREAM).or(Err(Error::AccountDisabled)),
            provided => provided,
        }
    }

    /// Requests the stream's position from its leader, which grants this node a lease.
    pub(crate) async fn request_lease(&self, account: &str) -> Result<StreamPosition, Error> {
        let node = self.streams.cluster().node_id();
        let stream = self.streams.look_up(account, STREAM).await?;
        if self.streams.cluster().await_leader_location(&stream).await == LeaderLocation::Local {
            return self.grant_lease(account, node).await;
        }
        let response = self
            .call_leader(account, TopologyRequest::RenewLease { node })
            .await?;
        StreamPosition::decode(&response).map_err(|_| Error::NotAvailable)
    }

    /// On the leader: returns the stream's position and records a lease for `node`.
    pub(crate) async fn grant_lease(&self, account: &str, node: u64) -> Result<StreamPosition, Error> {
        let stream = self.streams.find(account, STREAM)?;
        let lead = self.streams.cluster().leadership_of(&stream);
        self.streams.reads().catch_up(account, STREAM).await?;
        let position = StreamPosition {
            stream: stream.id().0,
            last_seq: self.streams.reads().tail(account, STREAM, 1)?.last_seq(),
            now_ns: self.streams.wall_ns(),
        };
        match lead {
            Some(lead) if self.streams.cluster().leadership_of(&stream) == Some(lead) => {
                self.granted_leases.record(account, lead, node);
                Ok(position)
            }
            _ => Err(Error::NotAvailable),
        }
    }

    /// Requests the remaining time of `node`'s lease from the leader.
    pub(crate) async fn lease_remaining(&self, account: &str, node: u64) -> Result<Duration, Error> {
        let stream = self.streams.find(account, STREAM)?;
        if self.streams.cluster().leader_location(&stream) == LeaderLocation::Local {
            return self.lease_remaining_on_leader(account, node);
        }
        let response = self
            .call_leader(account, TopologyRequest::LeaseRemaining { node })
            .await?;
        let left_ms = Reader::new(&response).varint().map_err(|_| Error::NotAvailable)?;
        Ok(Duration::from_millis(left_ms))
    }

    pub(crate) fn lease_remaining_on_leader(&self, account: &str, node: u64) -> Result<Duration, Error> {
        let stream = self.streams.find(account, STREAM)?;
        let lead = self
            .streams
            .cluster()
            .leadership_of(&stream)
            .ok_or(Error::NotAvailable)?;
        Ok(self.granted_leases.remaining(account, lead, node))
    }

    /// Sends a request to the leader of the account's stream.
    pub(crate) async fn call_leader(&self, account: &str, request: TopologyRequest) -> Result<Bytes, Error> {
        let stream = self.streams.find(account, STREAM)?;
        let response = self
            .streams
            .cluster()
            .call_leader(&stream, request.encode(account))
            .await?;
        response.ok_or(Error::NotAvailable)
    }
}

impl StreamPosition {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = Vec::new();
        out.put_varint(self.stream);
        out.put_varint(self.last_seq);
        out.put_u64(self.now_ns);
        out.into()
    }

    fn decode(response: &[u8]) -> Result<Self, Truncated> {
        let mut reader = Reader::new(response);
        Ok(Self {
            stream: reader.varint()?,
            last_seq: reader.varint()?,
            now_ns: reader.u64()?,
        })
    }
}
