//! State shared by all of a frontend's connections, across workers.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use front_common::ConnectionCount;
use front_common::embedded::{self, Embedded};
use mainstem_auth::Access;
use mainstem_core::{Conn, Node};
use mainstem_net::Pipe;
use mainstem_queues::Backend;
use mainstem_streams::TrustedClock;

use crate::serve::Protocol;

/// The state of the AMQP or STOMP frontend, for the sessions of type `P`.
pub struct Front<P: Protocol>(Arc<Shared<P::Config, P::State>>);

impl<P: Protocol> Deref for Front<P> {
    type Target = Shared<P::Config, P::State>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// What all sessions on a frontend's ports share, even if they speak different versions of its protocol.
pub struct Shared<Config, State> {
    /// Random ID of this process, new with each start. Used in inbox names.
    pub process_id: u64,
    pub node: Arc<Node>,
    pub clock: Arc<TrustedClock>,
    pub open_connections: ConnectionCount,
    pub config: ArcSwap<Config>,
    pub access: Arc<Access>,
    pub counts: Counts,
    pub state: State,
    store: ArcSwapOption<Backend>,
}

/// Counters of infrequent events since startup.
#[derive(Debug, Default)]
pub struct Counts {
    pub connections: AtomicU64,
    pub refused: AtomicU64,
    pub slow_consumers: AtomicU64,
    pub stalls: AtomicU64,
    /// Connections that the broker closed because of an error.
    pub errors: AtomicU64,
}

#[inline]
pub fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl<P: Protocol> Front<P> {
    pub fn new(node: Arc<Node>, clock: Arc<TrustedClock>, config: P::Config, access: Arc<Access>) -> Self {
        Self(Arc::new(Shared {
            process_id: rand::random(),
            node,
            clock,
            open_connections: ConnectionCount::default(),
            config: ArcSwap::from_pointee(config),
            access,
            counts: Counts::default(),
            state: P::State::default(),
            store: ArcSwapOption::empty(),
        }))
    }

    /// The same frontend, for the sessions of another version of its protocol.
    pub fn for_version<V: Protocol<Config = P::Config, State = P::State>>(&self) -> Front<V> {
        Front(Arc::clone(&self.0))
    }

    /// Sets or clears the store. Without one, there are no queues.
    pub fn set_store(&self, store: Option<Arc<Backend>>) {
        self.store.store(store);
    }

    pub fn store(&self) -> Option<Arc<Backend>> {
        self.store.load_full()
    }

    /// Returns the ID that marks a connection as the owner of its exclusive queues.
    pub fn owner(&self, conn: &Conn) -> Box<str> {
        format!("{:016x}.{}", self.process_id, conn.id()).into()
    }

    /// Connects a client in this process.
    pub fn connect_embedded(self: &Arc<Self>, client: Arc<Embedded>) -> Pipe {
        embedded::connect::<P>(self, client)
    }
}

impl<P: Protocol> front_common::Front for Front<P> {
    fn node(&self) -> &Arc<Node> {
        &self.node
    }

    fn connection_count(&self) -> &ConnectionCount {
        &self.open_connections
    }

    fn write_deadline(&self) -> Duration {
        Duration::from_millis(P::write_deadline_ms(&self.config.load()))
    }

    fn on_publisher_stalled(&self) {
        count(&self.counts.stalls);
    }
}
