//! A node's administration service, and the broker components that it uses.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use front_clients::Clients;
use front_common::connection_registry::ConnectionSource;
use mainstem_auth::{Access, Actor, Denied};
use mainstem_core::Node;
use mainstem_core::auth::Role;
use mainstem_identity::{Directory, Oidc};
use mainstem_mqtt_store::admin::{BridgeStatus, Frontend};
use mainstem_queues::{Backend, Queues};
use mainstem_routing::sources::Sources;
use mainstem_routing::{Republisher, Router};
use mainstem_storage::Storage;
use mainstem_streams::{ClientOnlyNode, Streams, TrustedClock};
use mainstem_topics::Topics;
use send_sync::SendSync;
use tokio::runtime::Handle;

use crate::access::audit::AuditLog;
use crate::access::logins::Logins;
use crate::cache::Caches;
use crate::large_replies::LargeReplies;
use crate::local_node::LocalNode;
use crate::message_ops::live::Captures;
use crate::model::Protocol;
use crate::{Kind, Result, calls};

pub struct ServiceParts {
    pub node_name: String,
    pub system_account: String,
    pub max_memory_bytes: u64,
    pub clock: Arc<TrustedClock>,
    pub clients: Arc<Clients>,
    pub directory: Arc<Directory>,
    pub oidc: Arc<Oidc>,
    pub mqtt: Arc<dyn Frontend>,
    pub connections: Vec<(Protocol, ConnectionSource)>,
}

/// The broker components that exist only while streams are enabled.
#[derive(SendSync)]
pub struct Store {
    pub storage: Arc<Storage>,
    pub streams: Arc<Streams>,
    pub router: Arc<Router>,
    pub sources: Arc<Sources>,
    pub republisher: Arc<Republisher>,
    pub queues: Arc<Queues>,
    pub topics: Arc<Topics>,
    pub backend: Arc<Backend>,
}

#[derive(SendSync)]
pub struct Service {
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Arc<TrustedClock>,
    pub(crate) access: Arc<Access>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) oidc: Arc<Oidc>,
    pub(crate) node_name: String,
    pub(crate) system_account: String,
    pub(crate) max_memory_bytes: u64,
    pub(crate) clients: Arc<Clients>,
    pub(crate) mqtt: Arc<dyn Frontend>,
    pub(crate) connection_sources: Vec<(Protocol, ConnectionSource)>,
    pub(crate) bridges: OnceLock<Arc<dyn BridgeStatus>>,
    pub(crate) leafz: OnceLock<crate::leafnodes::LeafzSource>,
    pub(crate) runtime: Handle,
    /// Random ID that distinguishes this process from the node's earlier ones, which used the same connection numbers.
    pub(crate) process_id: u32,
    pub(crate) started: jiff::Timestamp,
    pub(crate) caches: Caches,
    pub(crate) history: Arc<crate::history::Recorder>,
    pub(crate) captures: Captures,
    pub(crate) large_replies: LargeReplies,
    pub(crate) logins: Logins,
    pub(crate) audit: AuditLog,
    pub(crate) local_node: ArcSwapOption<LocalNode>,
    store: ArcSwapOption<Store>,
}

impl Service {
    /// Creates the service. Calls from other nodes and the recording of history run on the current runtime.
    pub fn new(parts: ServiceParts) -> Arc<Self> {
        let service = Arc::new(Self {
            node: Arc::clone(&parts.clients.node),
            clock: Arc::clone(&parts.clock),
            access: Arc::clone(&parts.clients.access),
            directory: parts.directory,
            oidc: parts.oidc,
            node_name: parts.node_name,
            system_account: parts.system_account,
            max_memory_bytes: parts.max_memory_bytes,
            clients: parts.clients,
            mqtt: parts.mqtt,
            connection_sources: parts.connections,
            bridges: OnceLock::new(),
            leafz: OnceLock::new(),
            runtime: Handle::current(),
            process_id: rand::random(),
            started: jiff::Timestamp::now(),
            caches: Caches::default(),
            history: Arc::new(crate::history::Recorder::new(parts.clock)),
            captures: Captures::default(),
            large_replies: LargeReplies::default(),
            logins: Logins::default(),
            audit: AuditLog::default(),
            local_node: ArcSwapOption::empty(),
            store: ArcSwapOption::empty(),
        });
        tokio::spawn(crate::history::record(Arc::downgrade(&service)));
        tokio::spawn(crate::routes::log_orphaned_routes(Arc::downgrade(&service)));
        tokio::spawn(crate::routes::forget_former_owners(Arc::downgrade(&service)));
        service
    }

    pub fn set_bridges(&self, bridges: Arc<dyn BridgeStatus>) {
        self.bridges.get_or_init(|| bridges);
    }

    pub fn set_store(self: &Arc<Self>, store: Option<Store>) {
        self.store.store(store.map(Arc::new));
        // Wakes the recorder, which then also waits for this store's changes.
        self.node.traffic_began.notify_one();
        if let Ok(store) = self.store() {
            store.streams.cluster().serve_call(self, calls::serve);
        }
    }

    /// Serves node calls on a client-only node, which has no streams but still reports its connections.
    pub fn serve_as_client_only(self: &Arc<Self>, client_only: &ClientOnlyNode) {
        client_only.serve_call(self, calls::serve);
    }

    /// Applies the permission of the system request on `subject`, which the CLI uses for the same `action`.
    pub(crate) fn require_system_request(&self, actor: &Actor, action: &str, subject: &str) -> Result<()> {
        actor.require(Role::Viewer)?;
        let system = actor.in_account(&self.node.accounts, &self.system_account);
        let principal = system.as_ref().unwrap_or(actor).principal();
        if actor.sees_all_accounts() && principal.may_publish(subject.as_bytes()) {
            return Ok(());
        }
        let reason = format!("{action} requires a user of the system account who may publish to {subject}");
        Err(Denied(reason).into())
    }

    pub(crate) fn store(&self) -> Result<Arc<Store>> {
        self.store
            .load_full()
            .ok_or_else(|| Kind::Unavailable.with("streams are disabled (streams.enabled)"))
    }
}
