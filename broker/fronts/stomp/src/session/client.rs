//! A client that was let in, and what it has.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use front_queues::consumers::Readers;
use mainstem_core::auth::Connected;
use mainstem_queues::{QueueError, Wish};
use mainstem_routing::Routes;
use mainstem_streams::StreamRef;
use wire_stomp::Version;
use wire_stomp::selector::Selector;

use crate::consume::deliver::Reader;
use crate::publish::receipts::Receipts;
use crate::session::exchanges;
use crate::session::transactions::Transactions;

pub(crate) struct Client {
    pub(crate) principal: Connected,
    pub(crate) version: Version,
    /// Without a sign of life for so long it is taken for gone.
    pub(crate) patience: Option<Duration>,
    /// It wants a sign of life so often.
    pub(crate) beat: Option<Duration>,
    /// By their ids; those of 1.0 may have none, and go by their destinations.
    pub(crate) subscriptions: HashMap<Box<str>, Subscribed, foldhash::fast::RandomState>,
    /// Subscriptions to queues, by numbers of their own.
    pub(crate) readers: Readers<Reader>,
    /// Streams of queues that it has used.
    pub(crate) queues: HashMap<Wish, Result<StreamRef, QueueError>, foldhash::fast::RandomState>,
    pub(crate) exchanges: exchanges::Known,
    /// The queues that go with it.
    pub(crate) exclusive: HashSet<Box<str>>,
    pub(crate) routes: Option<Arc<Routes>>,
    pub(crate) receipts: Receipts,
    pub(crate) transactions: Transactions,
    /// It said goodbye, and waits for this receipt.
    pub(crate) leaves: Option<Option<Box<str>>>,
}

/// What a subscription is in the core.
pub(crate) enum Subscribed {
    Live {
        ids: Vec<Vec<u8>>,
        selector: Option<Selector>,
        takes_acks: bool,
    },
    /// With the number of its reader.
    Queue(u32),
    /// The same for a topic or an exchange: the queue is the subscription's own.
    Own(u32),
}

impl Client {
    pub(crate) fn new(principal: Connected, version: Version) -> Self {
        Self {
            principal,
            version,
            patience: None,
            beat: None,
            subscriptions: HashMap::default(),
            readers: Readers::default(),
            queues: HashMap::default(),
            exchanges: exchanges::Known::default(),
            routes: None,
            exclusive: HashSet::new(),
            receipts: Receipts::default(),
            transactions: Transactions::default(),
            leaves: None,
        }
    }

    /// Its next frames have to wait.
    pub(crate) fn is_busy(&self) -> bool {
        self.receipts.is_full() || self.leaves.is_some()
    }
}
