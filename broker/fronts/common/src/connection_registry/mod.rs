//! The client connections of any frontend, for administration: listing, counting and disconnecting them.

mod tasks;

use std::any::TypeId;
use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use mainstem_core::account::AccountId;
use mainstem_core::auth::Principal;
use mainstem_core::{Conn, Node, Traffic};

pub use self::tasks::{Registration, Registry};
use crate::{ConnectionPair, Local, Session};

/// Client-supplied names are truncated to this many characters.
const MAX_NAME_CHARS: usize = 256;

/// A session that can be inspected through the admin API.
pub trait InspectSession: Session {
    /// `None` until the client is authenticated.
    fn principal(&self) -> Option<&Principal>;

    fn profile(&self, conn: &Conn) -> ClientProfile<'_>;

    fn subscriptions(&self, conn: &Conn) -> impl Iterator<Item = SubscriptionInfo>;

    fn channels(&self) -> Vec<OpenChannel> {
        Vec::new()
    }

    /// The reason for a disconnect by an operator.
    fn kick_reason() -> Self::Close;

    /// The reason in a disconnect event: [nats-server's name](crate::events::reason), or else the text in the log. A kick and an
    /// expired token need no case.
    fn event_reason(reason: &Self::Close) -> Cow<'_, str>;

    /// The latest round-trip time, if the protocol measures it.
    fn rtt(&self) -> Option<Duration> {
        None
    }

    fn traffic(pair: &ConnectionPair<Self>) -> Traffic {
        pair.connection.traffic(&pair.conn)
    }
}

/// The last part of an AMQP 1.0 client's [software](ClientProfile::software), since it shares its listener with AMQP 0-9-1.
pub const AMQP10_SOFTWARE: &str = "(AMQP 1.0)";

#[derive(Default)]
pub struct ClientProfile<'a> {
    pub name: &'a str,
    /// A library or protocol, and its version.
    pub software: [&'a str; 2],
    pub subscriptions: usize,
    pub channels: usize,
    pub unacknowledged: usize,
}

#[derive(Clone, Default)]
pub struct SubscriptionInfo {
    pub target: String,
    pub is_queue: bool,
    pub id: String,
    pub group: Option<String>,
    pub channel: u16,
    pub acknowledges: bool,
    /// The limit on a queue consumer's unacknowledged messages; 0 for none.
    pub prefetch: u32,
    /// No other consumer may read the queue.
    pub is_exclusive: bool,
    /// The partitions of a Kafka topic.
    pub partitions: Vec<i32>,
}

/// An AMQP channel.
pub struct OpenChannel {
    pub number: u16,
    pub confirms: bool,
    pub is_transactional: bool,
    /// The prefetch count for new consumers; 0 means no limit.
    pub prefetch: u32,
    pub unacknowledged: usize,
    pub unconfirmed: usize,
}

/// A view of an authenticated connection. Building it does not allocate.
pub struct Client<'a> {
    /// Unique in this process.
    pub id: u64,
    pub principal: &'a Principal,
    pub profile: ClientProfile<'a>,
    pub peer: SocketAddr,
    pub is_tls: bool,
    pub is_websocket: bool,
    pub since: SystemTime,
    /// `None` for a connection that runs as a task.
    pub last_activity: Option<Instant>,
    pub pending_bytes: usize,
    pub traffic: Traffic,
    /// Lists the subscriptions, up to the given limit.
    pub subscriptions: &'a dyn Fn(usize) -> Vec<SubscriptionInfo>,
    pub channels: &'a dyn Fn() -> Vec<OpenChannel>,
}

/// The number of open connections, and the traffic of all connections since startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    pub connections: u64,
    pub traffic: Traffic,
    /// The core's counters for the same connections.
    pub core: Traffic,
}

impl Totals {
    pub fn add(&mut self, other: &Self) {
        self.connections += other.connections;
        self.traffic.add(&other.traffic);
        self.core.add(&other.core);
    }
}

type Visitor<'a> = &'a mut dyn FnMut(&Client<'_>);

/// Access to a frontend's connections, which run either on workers or as standalone tasks.
#[derive(Clone)]
pub enum ConnectionSource {
    /// Each function covers only the calling worker's connections.
    Workers {
        /// Identifies the frontend in the workers' [meters](mainstem_core::meter).
        frontend: TypeId,
        visit: fn(Option<&[u64]>, Visitor<'_>),
        totals: fn(Option<AccountId>) -> Totals,
        kick: fn(u64),
    },
    Tasks(Arc<Registry>),
}

impl<S: InspectSession> Local<S> {
    pub fn source() -> ConnectionSource {
        ConnectionSource::Workers {
            frontend: TypeId::of::<S>(),
            visit: |ids, visit| Self::current().iter().for_each(|local| local.visit(ids, visit)),
            totals: |account| {
                Self::current()
                    .map(|local| local.totals(account))
                    .unwrap_or_default()
            },
            kick: |id| {
                if let Some(pair) = Self::current().and_then(|local| local.pair(id)) {
                    pair.connection.close(S::kick_reason());
                }
            },
        }
    }

    fn visit(&self, ids: Option<&[u64]>, visit: Visitor<'_>) {
        let visit_pair = |pair: &ConnectionPair<S>| {
            let ConnectionPair { conn, connection } = pair;
            let session = connection.session.borrow();
            let facts = &connection.info;
            if let Some(principal) = session.principal().filter(|_| !connection.is_closing()) {
                visit(&Client {
                    id: conn.id(),
                    principal,
                    profile: session.profile(conn),
                    peer: facts.peer,
                    is_tls: facts.tls.is_some(),
                    is_websocket: facts.ws.is_some(),
                    since: facts.started_at,
                    last_activity: Some(connection.last_activity.get()),
                    pending_bytes: conn.pending_bytes(),
                    traffic: S::traffic(pair),
                    subscriptions: &|limit| session.subscriptions(conn).take(limit).collect(),
                    channels: &|| session.channels(),
                });
            }
        };
        let pairs = self.pairs.borrow();
        match ids {
            Some(ids) => ids.iter().filter_map(|id| pairs.get(id)).for_each(visit_pair),
            None => pairs.values().for_each(visit_pair),
        }
    }

    fn totals(&self, account: Option<AccountId>) -> Totals {
        let is_wanted = |id: AccountId| account.is_none_or(|wanted| wanted == id);
        let mut sum = Totals::default();
        self.closed_totals
            .borrow()
            .iter()
            .filter(|(id, _)| is_wanted(**id))
            .for_each(|(_, closed)| sum.add(closed));
        for ConnectionPair { conn, connection } in self.pairs.borrow().values() {
            // Skip unauthenticated clients: their traffic may yet be attributed to another account.
            let is_closing = connection.is_closing();
            if is_wanted(conn.account()) && (is_closing || connection.session.borrow().principal().is_some())
            {
                sum.add(&Totals {
                    connections: u64::from(!is_closing),
                    traffic: connection.traffic(conn),
                    core: conn.traffic(),
                });
            }
        }
        sum
    }
}

impl ConnectionSource {
    /// Calls `map` on all connections, or on those with these IDs, and collects the results. `map` runs on the workers, and must
    /// be quick.
    pub async fn collect<T: Send + 'static>(
        &self,
        node: &Node,
        ids: Option<Vec<u64>>,
        map: impl Fn(&Client<'_>) -> Option<T> + Send + Sync + 'static,
    ) -> Vec<T> {
        let source = self.clone();
        let collect = move || {
            let mut found = Vec::new();
            let add: Visitor<'_> = &mut |client| found.extend(map(client));
            match &source {
                Self::Workers { visit, .. } => visit(ids.as_deref(), add),
                Self::Tasks(registry) => registry.visit(ids.as_deref(), add),
            }
            found
        };
        match self {
            Self::Workers { .. } => node
                .query_workers(move |_| collect())
                .await
                .into_iter()
                .flatten()
                .collect(),
            Self::Tasks(_) => collect(),
        }
    }

    /// Closes the connection with this ID, if it belongs to this frontend.
    pub async fn kick(&self, node: &Node, id: u64) {
        match *self {
            Self::Workers { kick, .. } => drop(node.query_workers(move |_| kick(id)).await),
            Self::Tasks(ref registry) => registry.kick(id),
        }
    }
}

/// Truncates a client-supplied name.
pub fn truncate_name(name: &str) -> &str {
    name.char_indices()
        .nth(MAX_NAME_CHARS)
        .map_or(name, |(end, _)| &name[..end])
}
