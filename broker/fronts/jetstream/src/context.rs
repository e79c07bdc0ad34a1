//! The state that JetStream shares with the NATS frontend.

use std::sync::{Arc, OnceLock, Weak};
use std::time::SystemTime;

use arc_swap::ArcSwapOption;
use mainstem_auth::Access;
use mainstem_core::{Node, Run, Source};
use mainstem_streams::TrustedClock;
use send_sync::SendSync;

use super::JetStream;

/// The parts of the NATS frontend that JetStream needs. It outlives restarts of JetStream, and holds the current instance.
#[derive(SendSync)]
pub struct FrontContext {
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Arc<TrustedClock>,
    pub(crate) access: Arc<Access>,
    pub(crate) server_id: String,
    server_name: String,
    pub(crate) system_account: String,
    cluster: OnceLock<Cluster>,
    jetstream: ArcSwapOption<JetStream>,
}

struct Cluster {
    name: Box<str>,
    /// Weak, because the frontend owns the context.
    peers: Weak<dyn Peers>,
}

/// The NATS frontend's cluster functions that JetStream calls.
pub trait Peers: Send + Sync {
    /// The time of the last traffic from each node, by node ID.
    fn last_activity(&self) -> Vec<(String, SystemTime)>;

    /// Handles a message trace request from another node, on [`TRACE_CHANNEL`](super::TRACE_CHANNEL). It passes through
    /// JetStream, because a node has one receiver for all forwarding channels and JetStream owns it.
    fn handle_trace(self: Arc<Self>, source: Source, run: &Run<'_>);
}

impl FrontContext {
    /// Creates the context. The server ID, server name and system account cannot change while the process runs.
    pub fn new(
        node: &Arc<Node>,
        clock: &Arc<TrustedClock>,
        access: &Arc<Access>,
        server_id: &str,
        server_name: &str,
        system_account: &str,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            clock: Arc::clone(clock),
            access: Arc::clone(access),
            server_id: server_id.to_owned(),
            server_name: server_name.to_owned(),
            system_account: system_account.to_owned(),
            cluster: OnceLock::new(),
            jetstream: ArcSwapOption::empty(),
        })
    }

    /// Records the node's cluster. Only the first call has an effect, and it must precede [`JetStream::new`].
    pub fn set_cluster(&self, name: &str, peers: Weak<dyn Peers>) {
        let _ = self.cluster.set(Cluster {
            name: name.into(),
            peers,
        });
    }

    /// The cluster's name, or `None` on a standalone node.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.get().map(|cluster| &*cluster.name)
    }

    pub(crate) fn peers(&self) -> Option<Arc<dyn Peers>> {
        self.cluster.get()?.peers.upgrade()
    }

    /// The name that clients see.
    pub fn server_name(&self) -> String {
        self.server_name.clone()
    }

    pub(crate) fn set_jetstream(&self, jetstream: Arc<JetStream>) {
        self.jetstream.store(Some(jetstream));
    }

    pub(crate) fn forget_jetstream(&self) {
        self.jetstream.store(None);
    }

    /// The JetStream service, if enabled.
    #[inline]
    pub fn jetstream(&self) -> Option<Arc<JetStream>> {
        self.jetstream.load_full()
    }
}
