//! The publish path: from an exchange and a routing key to the queues and subjects that store or receive a message.
//!
//! A frontend implements [`PublishHost`]. It finds a message's destinations with a [`Route`], registers the expected outcomes
//! in [`Pending`], and sends the message with [`to_subject`] and [`to_queues`]. [`Content`] adds the rules of AMQP messages.

mod content;
mod error;
mod pending;
pub mod replies;
mod route;
mod spans;
mod submit;

use std::cell::RefCell;
use std::sync::Arc;

use front_common::{Connection, Step};
use mainstem_core::auth::Principal;
use mainstem_core::{Conn, Node};
use mainstem_exchanges::Topology;
use mainstem_queues::Ticket;
use mainstem_record::Origin;
use mainstem_routing::Routes;
use mainstem_streams::{FrontId, PublishBatch, Published};

pub use self::content::{Content, EarlyOutcome, check_copy_limit};
pub use self::error::PublishError;
pub use self::pending::{Completion, Pending};
pub use self::route::{Route, RouteStatus};
pub use self::submit::{QueueMessage, count_separate_copies, skip_deleted_queues, to_queues, to_subject};
use crate::serve::Protocol;

/// A session that publishes to queues and subjects.
pub trait PublishHost: Protocol {
    const FRONT: FrontId;
    const ORIGIN: Origin;

    /// The worker's stream publishes, which the frontend submits at the end of each read.
    fn batch(state: &Self::WorkerState) -> &RefCell<PublishBatch>;
    /// Passes the outcomes of this frontend's publishes to their connections.
    fn published(node: &Node, outcomes: &mut dyn Iterator<Item = Published<'_>>);

    /// Returns the connection's routing tables and principal; `None` before the login.
    fn publisher(&mut self) -> Option<(&mut RouteCache, &Principal)>;
    /// The work that must finish before the next frame is handled.
    fn step(&mut self) -> &mut Option<Step<Self>>;
}

/// The routing tables of a connection's account, cached on first use.
#[derive(Default)]
pub struct RouteCache {
    pub topology: Option<Arc<Topology>>,
    routes: Option<Arc<Routes>>,
}

/// Calls `access` while the session is borrowed, so it must not trigger deliveries.
fn with_publisher<H: PublishHost, T>(
    connection: &Connection<H>,
    access: impl FnOnce(&mut RouteCache, &Principal) -> Result<T, PublishError>,
) -> Result<T, PublishError> {
    let mut session = connection.session.borrow_mut();
    let (cache, principal) = session.publisher().ok_or(PublishError::Unavailable)?;
    access(cache, principal)
}

/// The subject routes of the connection's account; `None` on a node without streams.
pub fn routes<H: PublishHost>(connection: &Connection<H>) -> Option<Arc<Routes>> {
    let mut session = connection.session.borrow_mut();
    let (cache, principal) = session.publisher()?;
    Routes::cached(&mut cache.routes, || {
        let store = connection.local.front.store()?;
        Some(store.queues.routes(&principal.account().name))
    })
}

/// The ticket under which the outcomes of the connection's operation `number` are reported.
pub fn ticket<H: PublishHost>(connection: &Connection<H>, conn: &Conn, number: u64) -> Ticket {
    Ticket {
        worker: connection.local.worker.index() as u16,
        conn: conn.id(),
        number,
        bound_queue: None,
    }
}

/// Counts a message for its connection, and for the exchange that routed it to `queues` queues, if there is one.
pub fn count_message<H: PublishHost>(connection: &Connection<H>, exchange: Option<&str>, queues: usize) {
    connection.count_traffic(|traffic| traffic.in_msgs += 1);
    if let Some(exchange) = exchange
        && let Some((_, principal)) = connection.session.borrow_mut().publisher()
    {
        principal.account().exchanges.count_routed(exchange, queues);
    }
}
