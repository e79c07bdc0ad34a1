//! The state of an open connection.

use std::collections::BTreeMap;
use std::time::Duration;

use front_queues::amqp::presence::ExclusiveQueues;
use front_queues::consumers::Readers;
use front_queues::publish::RouteCache;
use mainstem_core::auth::{Connected, Principal};

use crate::connection::blocked::Blocked;
use crate::consume::deliver::Reader;
use crate::consume::get::PendingGet;
use crate::publish::pending::PendingOperations;
use crate::session::channel::Channel;

pub(crate) struct Client {
    pub(crate) principal: Connected,
    /// The virtual host name that the client used for its account.
    pub(crate) vhost: Box<str>,
    pub(crate) max_frame_bytes: usize,
    pub(crate) max_channels: u16,
    /// Whether the client supports `consumer_cancel_notify`.
    pub(crate) supports_cancel: bool,
    /// Whether the client supports `connection.blocked`.
    pub(crate) supports_blocked: bool,
    pub(crate) channels: BTreeMap<u16, Channel>,
    /// The readers of all channels, by connection-wide number.
    pub(crate) readers: Readers<Reader>,
    /// Publishes and transactions that wait for their outcomes.
    pub(crate) pending: PendingOperations,
    /// The channels to close because a publish without confirms was given up.
    pub(crate) failed_channels: BTreeMap<u16, mainstem_streams::Error>,
    pub(crate) blocked: Option<Box<Blocked>>,
    /// The storage for the publishes since the connection last refreshed the usage of the limits, which may not include them yet.
    pub(crate) uncounted_bytes: usize,
    pub(crate) pending_get: Option<PendingGet>,
    pub(crate) routes: RouteCache,
    pub(crate) exclusive_queues: ExclusiveQueues,
}

/// The parameters negotiated before `connection.open`.
#[derive(Clone)]
pub(crate) struct NegotiatedParams {
    pub(crate) principal: Principal,
    pub(crate) supports_cancel: bool,
    pub(crate) supports_blocked: bool,
    pub(crate) max_channels: u16,
    pub(crate) max_frame_bytes: usize,
    pub(crate) heartbeat: Option<Duration>,
}

impl Client {
    pub(crate) fn new(principal: Connected, tuned: &NegotiatedParams, vhost: &str) -> Self {
        Self {
            principal,
            vhost: vhost.into(),
            max_frame_bytes: tuned.max_frame_bytes,
            max_channels: tuned.max_channels,
            supports_cancel: tuned.supports_cancel,
            supports_blocked: tuned.supports_blocked,
            channels: BTreeMap::new(),
            readers: Readers::default(),
            pending: PendingOperations::default(),
            failed_channels: BTreeMap::new(),
            blocked: None,
            uncounted_bytes: 0,
            pending_get: None,
            routes: RouteCache::default(),
            exclusive_queues: ExclusiveQueues::default(),
        }
    }

    /// Whether the connection's next frames must wait.
    pub(crate) fn is_busy(&self) -> bool {
        self.pending_get.is_some() || self.pending.should_pause()
    }
}
