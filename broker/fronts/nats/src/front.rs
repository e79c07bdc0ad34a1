//! State shared by all NATS connections on all workers.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use arc_swap::ArcSwap;
use front_common::ConnectionCount;
pub use front_common::ports::ListenAddrs;
use front_jetstream::{API_LEVEL, FrontContext, JetStream, Peers};
use mainstem_auth::Access;
use mainstem_core::config::SYSTEM_ACCOUNT;
use mainstem_core::{Node, Run, Source};
use mainstem_streams::TrustedClock;
use parking_lot::Mutex;
use send_sync::SendSync;
pub use wire_nats::NATS_VERSION;

use crate::config::NatsConfig;
use crate::encoder;
use crate::info::Info;
use crate::message_trace;
use crate::monitor::snapshot::{ClusterSnapshot, ConnSnapshot};

/// Number of closed connections kept for monitoring, as in nats-server.
const MAX_CLOSED_CONNECTIONS: usize = 10_000;

/// Shared state of the NATS frontend.
#[derive(SendSync)]
pub struct Front {
    pub node: Arc<Node>,
    pub clock: Arc<TrustedClock>,
    pub(crate) open_connections: ConnectionCount,
    pub config: ArcSwap<NatsConfig>,
    /// The user database, shared by all frontends.
    pub access: Arc<Access>,
    /// Public NKey of this process, generated at each start.
    pub server_id: String,
    /// Its key pair, which signs auth callout requests.
    pub server_key: Arc<nkeys::KeyPair>,
    pub start: SystemTime,
    pub system_account: String,
    pub leaf: crate::leaf::LeafNodes,
    listening: ArcSwap<ListenAddrs>,
    pub jetstream_context: Arc<FrontContext>,
    cluster: OnceLock<ClusterSnapshotFn>,
    connect_urls: ArcSwap<ConnectUrls>,
    lame_duck: AtomicBool,
    out_of_service: AtomicBool,
    pub total_connections: AtomicU64,
    pub slow_consumers: AtomicU64,
    pub stale_connections: AtomicU64,
    pub stalls: AtomicU64,
    /// Number of message trace reports published.
    pub(crate) trace_reports: AtomicU64,
    /// Number of system events and responses sent.
    pub(crate) system_messages: AtomicU64,
    /// The time of the last reload, and the digest of its configuration.
    pub(crate) reloaded: Mutex<Option<(SystemTime, String)>>,
    closed: Mutex<VecDeque<ConnSnapshot>>,
}

/// Returns the current state of the cluster, for monitoring.
type ClusterSnapshotFn = Box<dyn Fn() -> ClusterSnapshot + Send + Sync>;

/// `host:port` of every node that clients may connect to, including this one.
#[derive(Clone, Debug, Default)]
pub struct ConnectUrls {
    pub tcp: Vec<String>,
    pub websocket: Vec<String>,
}

impl Front {
    pub fn new(
        node: Arc<Node>,
        clock: Arc<TrustedClock>,
        config: NatsConfig,
        access: Arc<Access>,
        system_account: Option<String>,
    ) -> Self {
        let server_key = Arc::new(nkeys::KeyPair::new_server());
        let server_id = server_key.public_key();
        let server_name = if config.server_name.is_empty() {
            &server_id
        } else {
            &config.server_name
        };
        let system_account = system_account.unwrap_or_else(|| SYSTEM_ACCOUNT.to_owned());
        let jetstream_context =
            FrontContext::new(&node, &clock, &access, &server_id, server_name, &system_account);
        Self {
            node,
            clock,
            open_connections: ConnectionCount::default(),
            config: {
                encoder::set_max_line(config.max_control_line_bytes);
                ArcSwap::from_pointee(config)
            },
            access,
            server_id,
            server_key,
            start: SystemTime::now(),
            system_account,
            leaf: crate::leaf::LeafNodes::default(),
            listening: ArcSwap::default(),
            jetstream_context,
            cluster: OnceLock::new(),
            connect_urls: ArcSwap::default(),
            lame_duck: AtomicBool::new(false),
            out_of_service: AtomicBool::new(false),
            total_connections: AtomicU64::new(0),
            slow_consumers: AtomicU64::new(0),
            stale_connections: AtomicU64::new(0),
            stalls: AtomicU64::new(0),
            trace_reports: AtomicU64::new(0),
            system_messages: AtomicU64::new(0),
            reloaded: Mutex::default(),
            closed: Mutex::default(),
        }
    }

    /// Records the bound listener addresses.
    pub fn set_listening(&self, listening: ListenAddrs) {
        self.listening.store(Arc::new(listening));
    }

    /// Records the cluster's name and the monitoring callback. Only the first call has an effect.
    pub fn set_cluster(
        self: &Arc<Self>,
        name: &str,
        snapshot: impl Fn() -> ClusterSnapshot + Send + Sync + 'static,
    ) {
        // A node cannot change clusters while it runs.
        let _ = self.cluster.set(Box::new(snapshot));
        self.jetstream_context
            .set_cluster(name, Arc::<Self>::downgrade(self));
    }

    /// The cluster's name, or `None` on a standalone node.
    pub fn cluster(&self) -> Option<&str> {
        self.jetstream_context.cluster()
    }

    /// The state of the peers, or `None` on a standalone node.
    pub fn cluster_snapshot(&self) -> Option<ClusterSnapshot> {
        self.cluster.get().map(|snapshot| snapshot())
    }

    /// Sets the `connect_urls` that INFO advertises from now on.
    pub fn set_connect_urls(&self, urls: ConnectUrls) {
        self.connect_urls.store(Arc::new(urls));
    }

    pub fn listening(&self) -> ListenAddrs {
        ListenAddrs::clone(&self.listening.load())
    }

    /// The JetStream service, if enabled.
    pub fn jetstream(&self) -> Option<Arc<JetStream>> {
        self.jetstream_context.jetstream()
    }

    /// The configured server name, or the server ID if none is set.
    pub fn server_name(&self) -> String {
        self.jetstream_context.server_name()
    }

    /// The `server` object of a response in the system account.
    pub fn server_json(&self) -> serde_json::Value {
        serde_json::json!(crate::system::ServerInfo::next(self))
    }

    pub fn is_lame_duck(&self) -> bool {
        self.lame_duck.load(Ordering::Relaxed) || self.is_out_of_service()
    }

    pub fn is_out_of_service(&self) -> bool {
        self.out_of_service.load(Ordering::Relaxed)
    }

    /// Refuses new clients from now on, or admits them again.
    pub fn set_out_of_service(&self, is_out: bool) {
        self.out_of_service.store(is_out, Ordering::Relaxed);
    }

    /// Whether clients of the account are served. Operators need the system account even on a node that is out of service.
    pub(crate) fn serves(&self, account: &str) -> bool {
        !self.is_out_of_service() || account == self.system_account
    }

    pub(crate) fn set_lame_duck(&self) {
        self.lame_duck.store(true, Ordering::Relaxed);
    }

    /// Builds the INFO fields that are the same for all clients.
    pub fn info(&self, websocket: bool) -> Info {
        let config = self.config.load();
        let listening = self.listening();
        let ws = config.websocket.as_ref().filter(|_| websocket);
        let bound = if websocket {
            listening.websocket
        } else {
            listening.client
        };
        let listen = ws.map_or(&config.listen, |ws| &ws.listen);
        let port = bound.map_or(listen.port, |addr| addr.port());
        let (host, port) =
            advertised(&config, websocket, port).unwrap_or_else(|| (listen.reported_host(bound), port));
        let tls = if websocket {
            ws.and_then(|ws| ws.tls.as_ref())
        } else {
            config.tls.as_ref()
        };
        let tls_optional = config.allow_non_tls && !websocket;
        let urls = self.connect_urls.load();
        let connect_urls = match (config.no_advertise, websocket) {
            (true, _) => Vec::new(),
            (false, true) => urls.websocket.clone(),
            (false, false) => urls.tcp.clone(),
        };
        Info {
            server_id: self.server_id.clone(),
            server_name: self.server_name(),
            version: NATS_VERSION.to_owned(),
            proto: 1,
            go: concat!("rust-mainstem-", env!("CARGO_PKG_VERSION")).to_owned(),
            host,
            port,
            headers: !config.no_header_support,
            auth_required: self.access.users().is_required(),
            tls_required: tls.is_some() && !tls_optional,
            tls_verify: tls.is_some_and(|tls| tls.verify || tls.verify_and_map) && !websocket,
            tls_available: tls.is_some() && (tls_optional || websocket),
            max_payload: config.max_payload_bytes,
            jetstream: self.jetstream().is_some(),
            cluster: self.cluster().unwrap_or_default().into(),
            domain: self
                .jetstream()
                .and_then(|jetstream| jetstream.config().domain.clone()),
            api_lvl: self.jetstream().map_or(0, |_| API_LEVEL),
            connect_urls,
            ldm: self.is_lame_duck(),
            ..Info::default()
        }
    }

    /// Remembers a closed connection for monitoring.
    pub(crate) fn record_closed(&self, snapshot: ConnSnapshot) {
        let mut closed = self.closed.lock();
        if closed.len() == MAX_CLOSED_CONNECTIONS {
            closed.pop_front();
        }
        closed.push_back(snapshot);
    }

    /// Recently closed connections of one account or of all, oldest first.
    pub fn closed(&self, account: Option<&str>) -> Vec<ConnSnapshot> {
        let is_wanted = |conn: &&ConnSnapshot| account.is_none() || conn.account.as_deref() == account;
        self.closed.lock().iter().filter(is_wanted).cloned().collect()
    }

    /// Records a reload for monitoring.
    pub fn record_reload(&self, config_digest: String) {
        *self.reloaded.lock() = Some((SystemTime::now(), config_digest));
    }
}

impl Peers for Front {
    fn last_activity(&self) -> Vec<(String, SystemTime)> {
        let routes = self
            .cluster_snapshot()
            .into_iter()
            .flat_map(|cluster| cluster.routes);
        routes
            .filter_map(|route| Some((route.remote_id, route.last_activity?)))
            .collect()
    }

    fn handle_trace(self: Arc<Self>, source: Source, run: &Run<'_>) {
        message_trace::on_hop_request(&self, source, run);
    }
}

/// Host and port of `client_advertise`, or of the WebSocket `advertise`, if set. The port defaults to the bound one.
fn advertised(config: &NatsConfig, websocket: bool, bound: u16) -> Option<(String, u16)> {
    let advertise = match &config.websocket {
        Some(ws) if websocket => ws.advertise.as_deref()?,
        _ => config.client_advertise.as_deref()?,
    };
    let (host, port) = match advertise.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
        _ => (advertise, bound),
    };
    Some((host.trim_matches(['[', ']']).to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_advertised_with_or_without_a_port() {
        let table = [
            ("n1:1", ("n1", 1)),
            ("n1", ("n1", 4222)),
            ("[fd00::1]:1", ("fd00::1", 1)),
            ("[fd00::1]", ("fd00::1", 4222)),
        ];
        for (advertise, (host, port)) in table {
            let config = NatsConfig {
                client_advertise: Some(advertise.to_owned()),
                ..NatsConfig::default()
            };
            assert_eq!(advertised(&config, false, 4222), Some((host.to_owned(), port)));
        }
    }
}
