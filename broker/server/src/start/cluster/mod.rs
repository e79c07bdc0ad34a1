//! This node's cluster membership: the cluster listener, peer discovery, bootstrap, and advertising client addresses.

mod admission;
mod duplicate_names;
mod leaf_name;
mod members;
mod rename;
mod routes;
pub(super) mod urls;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use front_nats::{ConnectUrls, Front};
use mainstem_cluster::{ClientUrls, Cluster, Decision, Discovery, RunningPeers};
use mainstem_config::options::{ClusterOptions, ClusterTls, Options};
use mainstem_net::Listener;
use mainstem_net::config::ListenAddr;
use mainstem_streams::Streams;
use mainstem_transport::{Hello, NodeId, PeerConnectError, Tls, Transport};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::members::Members;
use self::routes::{host_and_port, snapshot_source};
use super::StartError;
use super::data_dir::admission_files::{self, SavedRules};
use super::data_dir::identity::{self, NodeIdentity};
use super::data_dir::quarantine;
use super::data_dir::{peer_file, recover};

/// Upper limit of the default number of Raft groups that a node leads.
const MAX_DEFAULT_GROUPS: usize = 8;

/// This node's cluster transport, identity and background tasks.
pub(super) struct ClusterNode {
    pub(super) transport: Arc<Transport>,
    pub(super) live_cluster: Arc<Cluster>,
    tls: Option<Tls>,
    has_secret: bool,
    /// The cluster listener's bound address.
    pub(super) bound_addr: SocketAddr,
    /// The address that this node advertises to its peers.
    address: String,
    pub(super) identity: NodeIdentity,
    /// The data directory, if the node lost its data and has not yet rejoined the cluster.
    rejoin_dir: Option<PathBuf>,
    /// Set if an operator has ordered a forced recovery as a single node.
    is_forced_recovery: bool,
    pub(super) members: Arc<Members>,
    /// This node's handshake message.
    own_hello: Hello,
    stop: watch::Sender<bool>,
    listener_task: Option<JoinHandle<()>>,
    /// The task that probes for running peers at startup.
    initial_probe: Option<JoinHandle<()>>,
    pub(super) tasks: Vec<JoinHandle<()>>,
}

impl ClusterNode {
    /// Starts the cluster listener, which accepts up to `max_connections`. Returns `None` if clustering is disabled.
    pub(super) fn start(
        options: &Options,
        front: &Arc<Front>,
        max_connections: usize,
    ) -> Result<Option<Self>, StartError> {
        let Some(listen) = &options.cluster.listen else {
            return Ok(None);
        };
        let node_identity = identity::load(options)?;
        let dir = super::streams::store_dir(options);
        let listener = bind(listen)?;
        let bound_addr = listener.local_addr();
        let (address, anywhere) = own_address(&options.cluster, bound_addr);
        let name = front.server_name();
        let transport_options = transport_options(&options.cluster)?;
        let tls = transport_options.tls.clone();
        let has_secret = transport_options.secret.is_some();
        let transport = Transport::new(mainstem_transport::Options {
            node_id: node_identity.node_id,
            name: name.clone(),
            max_connections,
            is_on_untrusted_network: !bound_addr.ip().to_canonical().is_loopback()
                && !options.cluster.is_insecure,
            ..transport_options
        });
        let rules = admission::initial_rules(&dir, node_identity, has_secret);
        transport.update_admission_rules(|current| *current = rules);
        let live_cluster = Cluster::new(
            Arc::clone(&front.node),
            Arc::clone(&transport),
            mainstem_cluster::Options {
                name: name.clone(),
                ..mainstem_cluster::Options::default()
            },
        );
        front.set_cluster(
            &options.cluster.name,
            snapshot_source(&options.cluster, &address, &live_cluster),
        );
        tracing::info!("Cluster name is {}", options.cluster.name);
        tracing::info!("Listening for route connections on {bound_addr}");
        let own = Hello {
            cluster: options.cluster.name.clone(),
            node_id: node_identity.node_id,
            name,
            address: address.clone(),
            anywhere,
            ..Hello::default()
        };
        let (stop, stopped) = watch::channel(false);
        let has_streams = options.streams.enabled;
        let saved_peers = if has_streams {
            peer_file::read(&dir)
        } else {
            BTreeMap::new()
        };
        let members = Members::new(&transport, &live_cluster, saved_peers, node_identity.is_renamed);
        let save_task =
            has_streams.then(|| tokio::spawn(peer_file::save_on_change(dir.clone(), members.subscribe())));
        transport.set_hello(own.clone());
        let initial_probe = probe_at_startup(
            Arc::clone(&transport),
            Arc::clone(&members),
            members.addresses(&options.cluster),
            own.clone(),
        );
        let listening = tokio::spawn(listen_until(
            Arc::clone(&transport),
            listener.into_socket(),
            stopped,
        ));
        Ok(Some(Self {
            transport,
            live_cluster,
            tls,
            has_secret,
            bound_addr,
            address,
            identity: node_identity,
            is_forced_recovery: options.streams.enabled && recover::is_requested(&dir),
            rejoin_dir: Some(dir).filter(|dir| options.streams.enabled && quarantine::is_rejoining(dir)),
            members,
            own_hello: own,
            stop,
            listener_task: Some(listening),
            initial_probe: Some(tokio::spawn(initial_probe)),
            tasks: save_task.into_iter().collect(),
        }))
    }

    /// Checks that this node may take part in the cluster at its peers' addresses, and records in the data directory that it does.
    pub(super) async fn prepare(&mut self, options: &Options) -> Result<(), StartError> {
        self.check_exposure(options).await?;
        self.convert_standalone(options).await?;
        self.rename(options).await?;
        self.check_peers(options).await?;
        if options.streams.enabled {
            let dir = super::streams::store_dir(options);
            if self.is_forced_recovery {
                // The new cluster ID must be on disk before the metadata has it.
                let recovered = SavedRules {
                    cluster_id: self.transport.cluster_id(),
                    ..SavedRules::read(&dir)
                };
                recovered.write(&dir).map_err(|source| StartError::File {
                    what: "cannot save the cluster ID".to_owned(),
                    source,
                })?;
            }
            let rules = self.transport.admission_rules();
            self.tasks.push(tokio::spawn(admission_files::save_on_change(
                dir,
                rules,
                self.has_secret,
            )));
        }
        Ok(())
    }

    /// Converts a standalone node into the first node of a cluster. Fails if a peer also has data, because the two data sets
    /// cannot be merged.
    async fn convert_standalone(&self, options: &Options) -> Result<(), StartError> {
        if !self.identity.was_standalone {
            return Ok(());
        }
        // Announce this node as initialized, so that a peer that is converting at the same time detects the conflict.
        self.transport.set_hello(Hello {
            initialised: true,
            ..self.own_hello.clone()
        });
        for address in &options.cluster.peers {
            let has_streams = match self.transport.request_hello(address, HELLO_TIMEOUT).await {
                Ok(other) => {
                    // Compare ID, address and name: hosts may share a name, and all standalone nodes have the same ID.
                    let own = &self.own_hello;
                    let is_own = (other.node_id, &other.address, &other.name)
                        == (own.node_id, &own.address, &own.name);
                    !is_own && (other.initialised || other.node_id == own.node_id)
                }
                Err(error) => matches!(error, PeerConnectError::OtherCluster(_)),
            };
            if has_streams {
                return Err(StartError::Streams(format!(
                    "the data directory belongs to a standalone node, and the node at {address} also has streams: only \
                     one node may bring existing data into a cluster. Keep this directory: without cluster \
                     settings, the node serves its streams as before. To join the cluster, use a different \
                     `data_dir`"
                )));
            }
        }
        tracing::info!(
            "converting this standalone node into the first node of cluster {}",
            options.cluster.name
        );
        identity::adopt_into_cluster(&super::streams::store_dir(options), &options.cluster.name)
            .map_err(node_id_error)
    }

    /// Starts peer discovery, bootstraps the cluster if this node is chosen to, and keeps clients informed of the other nodes'
    /// addresses.
    pub(super) async fn run(
        &mut self,
        options: &ClusterOptions,
        front: &Arc<Front>,
        streams: Option<Arc<Streams>>,
    ) {
        let shared_front = Arc::clone(front);
        let runtime = tokio::runtime::Handle::current();
        self.live_cluster.on_urls_changed(move |urls| {
            shared_front.set_connect_urls(ConnectUrls {
                tcp: urls.tcp,
                websocket: urls.websocket,
            });
            shared_front.set_leaf_urls(urls.leaf);
            let front = Arc::clone(&shared_front);
            runtime.spawn(async move {
                front.broadcast_info().await;
                front.broadcast_leaf_info().await;
            });
        });
        if options.name == ClusterOptions::default().name {
            self.tasks
                .push(leaf_name::follow(front, self.members.highest_id()));
        }
        self.advertise_urls(front);
        let initialised = match &streams {
            Some(streams) => streams.cluster().is_bootstrapped().await,
            None => false,
        };
        let own = Hello {
            // A node that lost its data already belongs to a cluster, so it must not bootstrap a new one or help to.
            initialised: initialised || self.rejoin_dir.is_some(),
            ..self.own_hello.clone()
        };
        if let (Some(dir), Some(streams)) = (self.rejoin_dir.take(), &streams) {
            tracing::warn!(
                "this node has no data and is waiting to join the cluster: it will resynchronize from its \
                 peers"
            );
            self.tasks
                .push(tokio::spawn(clear_marker_after_rejoin(dir, Arc::clone(streams))));
        }
        let mut discovery = Discovery::new(Arc::clone(&self.transport), options.peers.clone(), own);
        if let Some(founder) = &options.founder {
            discovery = discovery.require_founder(founder);
        }
        if let Some(streams) = &streams {
            streams
                .cluster()
                .set_configured_nodes(discovery.configured_nodes());
        }
        self.tasks
            .push(tokio::spawn(admission::require_secret_when_shared(
                Arc::clone(&self.transport),
                streams.as_ref().map(Arc::downgrade),
            )));
        let seen = discovery.discovered();
        self.tasks.push(tokio::spawn(forward_reachable_nodes(
            Arc::clone(&self.members),
            seen,
        )));
        self.tasks.push(tokio::spawn(discover(discovery, streams)));
        let names = duplicate_names::warn_about_duplicates(
            Arc::downgrade(&self.live_cluster),
            self.own_hello.node_id,
            self.own_hello.name.clone(),
        );
        self.tasks.push(tokio::spawn(names));
    }

    /// Advertises this node's client addresses to its peers.
    pub(super) fn advertise_urls(&self, front: &Front) {
        self.live_cluster.set_urls(urls::client_urls(front));
    }

    /// Uses `tls` for future connections to and from peers.
    pub(super) fn renew_tls(&self, tls: &Tls) {
        if let Some(own) = &self.tls {
            own.renew(tls);
        }
    }

    /// Stops advertising this node's client addresses.
    pub(super) fn withdraw_urls(&self) {
        self.live_cluster.set_urls(ClientUrls::default());
    }

    /// Cuts a removed node off: it has no links, and other nodes no longer discover it. It can still send requests.
    pub(super) fn isolate(&self) {
        self.members.close_links();
        self.stop.send_replace(true);
    }

    /// Waits briefly for the links to running peers, because peers advertise this node to their clients as soon as it starts
    /// serving.
    pub(super) async fn await_links(&mut self) {
        let initial_probe = self.initial_probe.take();
        let linked = async {
            if let Some(initial_probe) = initial_probe {
                // The probe has its own timeout.
                let _ = initial_probe.await;
            }
            self.until_linked().await;
        };
        // On timeout, continue: the links will come up later.
        let _ = tokio::time::timeout(LINK_TIMEOUT, linked).await;
    }

    /// Waits for the links to all running peers, including those that are too busy for [`await_links`](Self::await_links). The
    /// caller limits the time.
    pub(super) async fn await_all_links(&self, options: &Options) {
        let running = self.probe_patiently(options).await;
        self.members.set_initial_reachable(running.nodes);
        self.until_linked().await;
    }

    async fn until_linked(&self) {
        while !self.members.are_linked() {
            tokio::time::sleep(LINK_POLL_INTERVAL).await;
        }
    }

    /// Probes the configured addresses and the members' last known addresses for running nodes.
    pub(super) async fn probe_peers(&self, options: &ClusterOptions) -> RunningPeers {
        let addresses = self.members.addresses(options);
        mainstem_cluster::probe_peers(&self.transport, &addresses, &self.own_hello, PROBE_TIMEOUT).await
    }

    /// Returns the running nodes that are already cluster members, and connects to them.
    async fn find_running_members(&self, options: &ClusterOptions) -> BTreeSet<NodeId> {
        if self.identity.is_new || self.identity.was_standalone || self.is_forced_recovery {
            return BTreeSet::new();
        }
        let present = self.probe_peers(options).await;
        self.members.set_initial_reachable(present.nodes);
        present.members
    }

    /// Builds the stream service's cluster settings.
    pub(super) async fn streams_config(
        &self,
        options: &ClusterOptions,
        front: &Front,
    ) -> mainstem_streams::ClusterSetup {
        let others = self.find_running_members(options).await;
        let members = Arc::clone(&self.members);
        mainstem_streams::ClusterSetup {
            transport: Arc::clone(&self.transport),
            cluster: options.name.as_str().into(),
            name: front.server_name().into(),
            address: self.address.as_str().into(),
            is_new: self.identity.is_new,
            is_recovering_alone: self.is_forced_recovery,
            start: mainstem_streams::StartId {
                number: self.identity.start_count,
                nonce: rand::random(),
            },
            existing_members: others,
            tags: options.all_tags().map(Box::from).collect(),
            groups_per_node: match options.groups_per_node {
                0 => front.node.limits.pools.cores().min(MAX_DEFAULT_GROUPS),
                groups => groups,
            },
            members_changed: Arc::new(move |recorded| members.set_membership(recorded)),
        }
    }

    /// Stops all traffic to and from peers.
    pub(super) async fn stop(&mut self) {
        self.live_cluster.set_peers(BTreeMap::new());
        self.transport.set_peers(BTreeMap::new());
        self.stop.send_replace(true);
        for task in self.tasks.drain(..) {
            task.abort();
        }
        if let Some(listening) = self.listener_task.take() {
            // The listener task exits on the stop signal.
            let _ = listening.await;
        }
    }
}

/// Timeout for a peer's handshake, while a standalone node checks whether it may start a cluster.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout of the probe for running peers at startup.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn node_id_error(source: std::io::Error) -> StartError {
    StartError::File {
        what: "the node ID file".to_owned(),
        source,
    }
}

/// Removes the rejoin marker once the cluster has added this node again.
async fn clear_marker_after_rejoin(dir: PathBuf, streams: Arc<Streams>) {
    while !streams.cluster().is_member() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    match quarantine::clear_rejoin_marker(&dir) {
        Ok(()) => tracing::info!("this node rejoined its cluster with a new node ID"),
        Err(error) => tracing::warn!("{}: {error}", dir.display()),
    }
}

/// How long startup waits for the links to running peers.
const LINK_TIMEOUT: Duration = Duration::from_millis(500);
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Delay between bootstrap attempts, and between checks whether this node has rejoined.
const RETRY_DELAY: Duration = Duration::from_millis(200);

async fn discover(mut discovery: Discovery, streams: Option<Arc<Streams>>) {
    if let Some(streams) = &streams
        && discovery.decide().await == Decision::Bootstrap
    {
        tracing::info!("bootstrapping the cluster");
        while let Err(error) = streams.cluster().bootstrap(discovery.voters()).await {
            tracing::warn!("cluster bootstrap failed: {error}");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    // Release the streams now: their owner stops them, while this task keeps running.
    drop(streams);
    discovery.track_peers().await;
}

async fn listen_until(transport: Arc<Transport>, listener: TcpListener, stopped: watch::Receiver<bool>) {
    if let Err(error) = transport.listen(listener, stopped).await {
        tracing::error!("cluster listener failed: {error}");
    }
}

/// Finds the running peers early, so that links are up before clients arrive: peers advertise this node to their clients
/// immediately.
async fn probe_at_startup(
    transport: Arc<Transport>,
    members: Arc<Members>,
    addresses: Vec<String>,
    own: Hello,
) {
    let present = mainstem_cluster::probe_peers(&transport, &addresses, &own, PROBE_TIMEOUT).await;
    members.set_initial_reachable(present.nodes);
}

async fn forward_reachable_nodes(members: Arc<Members>, mut seen: watch::Receiver<BTreeMap<NodeId, String>>) {
    while seen.changed().await.is_ok() {
        let now = seen.borrow_and_update().clone();
        members.set_reachable(now);
    }
}

/// Returns the transport settings that do not depend on the node's identity.
pub(super) fn transport_options(options: &ClusterOptions) -> Result<mainstem_transport::Options, StartError> {
    Ok(mainstem_transport::Options {
        cluster: options.name.clone(),
        format_version: mainstem_streams::FORMAT_VERSION,
        tls: options.tls.as_ref().map(load_tls).transpose()?,
        required_login: options.login.clone(),
        own_login: options.own_login.clone(),
        secret: options.load_secret().map_err(|reason| StartError::File {
            what: "cluster.secret_file".to_owned(),
            source: std::io::Error::other(reason),
        })?,
        ..mainstem_transport::Options::default()
    })
}

pub(super) fn load_tls(files: &ClusterTls) -> Result<Tls, StartError> {
    // Called only for its more precise errors about the files.
    mainstem_net::tls::server_config(&files.settings())?;
    let read = |path: &Path| {
        std::fs::read(path)
            .map(|pem| pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem).to_vec())
            .map_err(|source| StartError::File {
                what: format!("cannot read {}", path.display()),
                source,
            })
    };
    let certificate = read(&files.cert_file)?;
    let key = read(&files.key_file)?;
    let authority = read(&files.ca_file)?;
    Tls::new(&certificate, &key, &authority).map_err(|error| StartError::File {
        what: "the certificate, key or CA of cluster.tls".to_owned(),
        source: std::io::Error::other(error),
    })
}

/// Binds the cluster listener. As for client ports, a wildcard address covers both IPv4 and IPv6.
fn bind(listen: &str) -> Result<Listener, StartError> {
    let (host, port) = host_and_port(listen);
    Listener::bind(&ListenAddr { host, port }).map_err(|source| StartError::ListenForNodes {
        listen: listen.to_owned(),
        source,
    })
}

/// Returns the advertised address, or else the bound one, and whether it is only a guess. For a wildcard listener the guess is
/// the host name, and peers then use the address at which they reached this node instead.
fn own_address(options: &ClusterOptions, bound: SocketAddr) -> (String, bool) {
    if let Some(advertise) = &options.advertise {
        return (advertise.clone(), false);
    }
    if !bound.ip().is_unspecified() {
        return (bound.to_string(), false);
    }
    let host = super::node_name::host();
    (format!("{host}:{}", bound.port()), true)
}
