//! Operator requests that list or change MQTT sessions and retained messages.
//!
//! Each function covers only the state that this node is responsible for. The administration service merges the results of all
//! nodes.

pub mod backlogs;
pub mod client_info;
pub mod clients;
pub mod directory;
pub mod inspect;
pub mod kick;
pub mod retained;
pub mod scan;

use std::pin::Pin;
use std::sync::Arc;

use mainstem_core::account::{Account, AccountId};
use tokio::sync::watch;

use self::client_info::ClientEntry;
use self::clients::{ClientQuery, Cursor};
use crate::store::Store;

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// This node's MQTT frontend, as operators see it. A name is a client ID, or the digest of a long one.
pub trait Frontend: Send + Sync {
    /// Returns the MQTT store; `None` while streams are disabled.
    fn store(&self) -> Option<Arc<Store>>;

    /// Up to `limit` connected clients, starting at the connection `from`, and the cursor of the next one.
    fn connected_page<'a>(
        &'a self,
        query: &'a ClientQuery,
        from: u64,
        limit: usize,
    ) -> BoxFuture<'a, (Vec<ClientEntry>, Option<Cursor>)>;

    /// The names of an account's connected clients.
    fn connected_names(&self, account: AccountId) -> BoxFuture<'_, Vec<String>>;

    /// The connected clients among `names`.
    fn describe(
        &self,
        account: AccountId,
        names: &[String],
        subscriptions: bool,
    ) -> BoxFuture<'_, Vec<ClientEntry>>;

    /// The number of a session's unacknowledged messages; `None` if this node cannot count them now.
    fn count_unacked<'a>(&'a self, account: &'a str, client_id: &'a str) -> BoxFuture<'a, Option<u64>>;

    /// Disconnects a client, and returns the number of closed connections. With `forget`, its session ends too.
    fn disconnect<'a>(&'a self, account: AccountId, client_id: &'a str, forget: bool)
    -> BoxFuture<'a, usize>;

    /// Starts a packet trace, or renews it and returns false. Fails if too many are running.
    fn trace<'a>(
        &'a self,
        node_name: &'a str,
        request: TraceRequest,
    ) -> BoxFuture<'a, Result<bool, &'static str>>;
}

/// A request to trace a client.
pub struct TraceRequest {
    pub client_id: Box<str>,
    /// Restricts the trace to one account.
    pub account: Option<AccountId>,
    pub with_payload: bool,
    /// Signals configuration reloads. A reload ends the trace; the requester's next periodic renewal restarts it, if still
    /// permitted.
    pub reloads: watch::Receiver<()>,
    /// The requester's account, and the subject that it listens on.
    pub destination: (Arc<Account>, Box<[u8]>),
}

/// This node's bridges, as operators see them.
pub trait BridgeStatus: Send + Sync {
    /// The bridges that this node runs for a local topic.
    fn outbound(&self, account: &str, topic: &str) -> Vec<OutboundBridge>;

    /// The entries of `/bridgez`, as a JSON array.
    fn report(&self) -> BoxFuture<'_, String>;
}

/// A bridge that forwards a topic to its peer.
pub struct OutboundBridge {
    pub name: String,
    /// The client ID of its session on this broker.
    pub session: String,
    pub address: String,
    pub remote_topic: String,
    pub is_connected: bool,
    /// Messages forwarded since startup, on all topics.
    pub sent: u64,
}
