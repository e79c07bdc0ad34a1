//! State of an authenticated client.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use front_queues::consumers::Readers;
use front_queues::publish::RouteCache;
use mainstem_core::auth::Connected;
use mainstem_queues::{QueueDeclaration, QueueError};
use mainstem_selector::Selector;
use mainstem_streams::StreamRef;
use wire_stomp::Version;

use crate::consume::deliver::Reader;
use crate::publish::receipts::Receipts;
use crate::session::exchanges;
use crate::session::transactions::Transactions;

pub(crate) struct Client {
    pub(crate) principal: Connected,
    pub(crate) version: Version,
    /// The connection is closed if nothing is received for this long.
    pub(crate) heartbeat_timeout: Option<Duration>,
    /// Interval of the heartbeats sent to the client.
    pub(crate) heartbeat_interval: Option<Duration>,
    /// Keyed by subscription ID or, for STOMP 1.0 subscriptions without one, by destination.
    pub(crate) subscriptions: HashMap<Box<str>, Subscribed, foldhash::fast::RandomState>,
    /// Readers of queue subscriptions, keyed by reader number.
    pub(crate) readers: Readers<Reader>,
    /// Cache of queue lookups.
    pub(crate) queues: HashMap<QueueDeclaration, Result<StreamRef, QueueError>, foldhash::fast::RandomState>,
    pub(crate) lookups: exchanges::Lookups,
    /// Names of the exclusive queues, which are deleted when the connection closes.
    pub(crate) exclusive_queues: HashSet<Box<str>>,
    pub(crate) routes: RouteCache,
    pub(crate) receipts: Receipts,
    pub(crate) transactions: Transactions,
    /// Set after DISCONNECT, with its receipt ID if it has one.
    pub(crate) pending_disconnect: Option<Option<Box<str>>>,
}

/// The implementation behind a STOMP subscription.
pub(crate) enum Subscribed {
    Live {
        ids: Vec<Vec<u8>>,
        selector: Option<Selector>,
        takes_acks: bool,
    },
    /// A subscription to a named queue, with its reader's number.
    Queue(u32),
    /// A subscription to a topic or exchange through a dedicated queue, with its reader's number.
    Dedicated(u32),
}

impl Client {
    pub(crate) fn new(principal: Connected, version: Version) -> Self {
        Self {
            principal,
            version,
            heartbeat_timeout: None,
            heartbeat_interval: None,
            subscriptions: HashMap::default(),
            readers: Readers::default(),
            queues: HashMap::default(),
            lookups: exchanges::Lookups::default(),
            routes: RouteCache::default(),
            exclusive_queues: HashSet::new(),
            receipts: Receipts::default(),
            transactions: Transactions::default(),
            pending_disconnect: None,
        }
    }

    /// Whether frame processing must pause.
    pub(crate) fn is_busy(&self) -> bool {
        self.receipts.is_full() || self.pending_disconnect.is_some()
    }
}
