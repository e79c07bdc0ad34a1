//! This node's cluster membership: the cluster listener, peer discovery, bootstrap, and advertising client addresses.

mod members;
mod names;
mod rename;
mod routes;
mod urls;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use front_nats::{ConnectUrls, Front};
use mainstem_cluster::{ClientUrls, Cluster, Decision, Discovery, Present};
use mainstem_config::options::{ClusterOptions, ClusterTls, Options};
use mainstem_net::Listener;
use mainstem_net::config::ListenAddr;
use mainstem_streams::Streams;
use mainstem_transport::{Hello, NodeId, Tls, Transport};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::members::Members;
use self::routes::{host_and_port, look};
use super::StartError;
use super::data_dir::aside;
use super::data_dir::identity::{self, Number};
use super::data_dir::{recover, remembered};

/// Upper limit of the default number of Raft groups that a node leads.
const MAX_GROUPS: usize = 8;

/// This node's cluster transport, identity and background tasks.
pub(super) struct Clustered {
    pub(super) transport: Arc<Transport>,
    pub(super) live: Arc<Cluster>,
    tls: Option<Tls>,
    /// The cluster listener's bound address.
    pub(super) bound: SocketAddr,
    /// The address that this node advertises to its peers.
    address: String,
    pub(super) number: Number,
    /// The data directory, if the node lost its data and has not yet rejoined the cluster.
    rejoins: Option<PathBuf>,
    /// Set if an operator has ordered a forced recovery as a single node.
    recovers: bool,
    pub(super) members: Arc<Members>,
    /// This node's handshake message.
    own: Hello,
    stop: watch::Sender<bool>,
    listening: Option<JoinHandle<()>>,
    /// The task that probes for running peers at startup.
    reaching: Option<JoinHandle<()>>,
    pub(super) tasks: Vec<JoinHandle<()>>,
}

impl Clustered {
    /// Starts the cluster listener, which accepts up to `max_connections`. Returns `None` if clustering is disabled.
    pub(super) fn start(
        options: &Options,
        front: &Arc<Front>,
        max_connections: usize,
    ) -> Result<Option<Self>, StartError> {
        let Some(listen) = &options.cluster.listen else {
            return Ok(None);
        };
        let number = identity::of_options(options)?;
        let folder = super::streams::folder(options);
        let listener = bind(listen)?;
        let bound = listener.local_addr();
        let (address, anywhere) = own_address(&options.cluster, bound);
        let name = front.server_name();
        let tls = options.cluster.tls.as_ref().map(tls).transpose()?;
        let transport = Transport::new(mainstem_transport::Options {
            node_id: number.number,
            cluster: options.cluster.name.clone(),
            name: name.clone(),
            level: mainstem_streams::LEVEL,
            max_connections,
            tls: tls.clone(),
            login: options.cluster.login.clone(),
            shown: options.cluster.shown.clone(),
            ..mainstem_transport::Options::default()
        });
        let live = Cluster::new(
            Arc::clone(&front.node),
            Arc::clone(&transport),
            mainstem_cluster::Options {
                name: name.clone(),
                ..mainstem_cluster::Options::default()
            },
        );
        front.set_cluster(&options.cluster.name, look(&options.cluster, &address, &live));
        tracing::info!("Cluster name is {}", options.cluster.name);
        tracing::info!("Listening for route connections on {bound}");
        if !bound.ip().to_canonical().is_loopback() && tls.is_none() && options.cluster.login.is_none() {
            tracing::warn!(
                "the cluster port {bound} has no authentication: anyone who can reach it can read and write all data; \
                 set `cluster.tls`, or restrict access to the port"
            );
        }
        let own = Hello {
            cluster: options.cluster.name.clone(),
            node_id: number.number,
            name,
            address: address.clone(),
            anywhere,
            ..Hello::default()
        };
        let (stop, stopped) = watch::channel(false);
        let stores = options.streams.enabled;
        let remembered = if stores {
            remembered::read(&folder)
        } else {
            BTreeMap::new()
        };
        let members = Members::new(&transport, &live, remembered, number.is_renamed);
        let remembering =
            stores.then(|| tokio::spawn(remembered::keep(folder.clone(), members.to_remember())));
        transport.set_hello(own.clone());
        let reaching = reach(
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
            live,
            tls,
            bound,
            address,
            number,
            recovers: options.streams.enabled && recover::is_ordered(&folder),
            rejoins: Some(folder).filter(|folder| options.streams.enabled && aside::is_rejoining(folder)),
            members,
            own,
            stop,
            listening: Some(listening),
            reaching: Some(tokio::spawn(reaching)),
            tasks: remembering.into_iter().collect(),
        }))
    }

    /// Converts a standalone node into the first node of a cluster. Fails if a peer also has data, because the two data sets
    /// cannot be merged.
    pub(super) async fn grow(&self, options: &Options) -> Result<(), StartError> {
        if !self.number.grows {
            return Ok(());
        }
        // Announce this node as initialized, so that a peer that is converting at the same time detects the conflict.
        self.transport.set_hello(Hello {
            initialised: true,
            ..self.own.clone()
        });
        for address in &options.cluster.peers {
            let answered = self.transport.hello(address, GREETING).await.ok();
            let other = answered.filter(|hello| {
                // Compare ID, address and name: hosts may share a name, and all standalone nodes have the same ID.
                let own = &self.own;
                let is_own =
                    (hello.node_id, &hello.address, &hello.name) == (own.node_id, &own.address, &own.name);
                !is_own
            });
            if let Some(other) = other.filter(|other| other.initialised || other.node_id == self.own.node_id)
            {
                return Err(StartError::Streams(format!(
                    "the data directory belongs to a standalone node, and {} at {} also has streams: only \
                     one node may bring existing data into a cluster. Keep this directory: without cluster \
                     settings, the node serves its streams as before. To join the cluster, use a different \
                     `data_dir`",
                    other.name, other.address
                )));
            }
        }
        tracing::info!(
            "converting this standalone node into the first node of cluster {}",
            options.cluster.name
        );
        identity::keep(&super::streams::folder(options), &options.cluster.name).map_err(of_number)
    }

    /// Starts peer discovery, bootstraps the cluster if this node is chosen to, and keeps clients informed of the other nodes'
    /// addresses.
    pub(super) async fn run(
        &mut self,
        options: &ClusterOptions,
        front: &Arc<Front>,
        streams: Option<Arc<Streams>>,
    ) {
        let of_cluster = Arc::clone(front);
        let runtime = tokio::runtime::Handle::current();
        self.live.on_urls(move |urls| {
            of_cluster.set_connect_urls(ConnectUrls {
                tcp: urls.tcp,
                websocket: urls.websocket,
            });
            let front = Arc::clone(&of_cluster);
            runtime.spawn(async move { front.broadcast_info().await });
        });
        self.tell_urls(front);
        let initialised = match &streams {
            Some(streams) => streams.has_begun().await,
            None => false,
        };
        let own = Hello {
            // A node that lost its data already belongs to a cluster, so it must not bootstrap a new one or help to.
            initialised: initialised || self.rejoins.is_some(),
            ..self.own.clone()
        };
        if let (Some(folder), Some(streams)) = (self.rejoins.take(), &streams) {
            tracing::warn!(
                "this node has no data and is waiting to join the cluster: it will resynchronize from its \
                 peers"
            );
            self.tasks.push(tokio::spawn(rejoin(folder, Arc::clone(streams))));
        }
        let mut discovery = Discovery::new(Arc::clone(&self.transport), options.peers.clone(), own);
        if let Some(founder) = &options.founder {
            discovery = discovery.only_with(founder);
        }
        let seen = discovery.seen();
        self.tasks
            .push(tokio::spawn(follow_seen(Arc::clone(&self.members), seen)));
        self.tasks.push(tokio::spawn(discover(discovery, streams)));
        let names = names::watch(
            Arc::downgrade(&self.live),
            self.own.node_id,
            self.own.name.clone(),
        );
        self.tasks.push(tokio::spawn(names));
    }

    /// Advertises this node's client addresses to its peers.
    pub(super) fn tell_urls(&self, front: &Front) {
        self.live.set_urls(urls::of_clients(front));
    }

    /// Uses `tls` for future connections to and from peers.
    pub(super) fn renew(&self, tls: &Tls) {
        if let Some(own) = &self.tls {
            own.renew(tls);
        }
    }

    /// Stops advertising this node's client addresses.
    pub(super) fn hide_urls(&self) {
        self.live.set_urls(ClientUrls::default());
    }

    /// Waits briefly for the links to running peers, because peers advertise this node to their clients as soon as it starts
    /// serving.
    pub(super) async fn await_links(&mut self) {
        let reaching = self.reaching.take();
        let linked = async {
            if let Some(reaching) = reaching {
                // The probe has its own timeout.
                let _ = reaching.await;
            }
            while !self.members.are_linked() {
                tokio::time::sleep(LINK_LOOK).await;
            }
        };
        // On timeout, continue: the links will come up later.
        let _ = tokio::time::timeout(LINKING, linked).await;
    }

    /// Probes the configured addresses and the members' last known addresses for running nodes.
    pub(super) async fn present(&self, options: &ClusterOptions) -> Present {
        let addresses = self.members.addresses(options);
        mainstem_cluster::present(&self.transport, &addresses, &self.own, FINDING).await
    }

    /// Returns the running nodes that are already cluster members, and connects to them.
    async fn find_others(&self, options: &ClusterOptions) -> BTreeSet<NodeId> {
        if self.number.is_new || self.number.grows || self.recovers {
            return BTreeSet::new();
        }
        let present = self.present(options).await;
        self.members.see_first(present.nodes);
        present.members
    }

    /// Builds the stream service's cluster settings.
    pub(super) async fn for_streams(
        &self,
        options: &ClusterOptions,
        front: &Front,
    ) -> mainstem_streams::Cluster {
        let others = self.find_others(options).await;
        let members = Arc::clone(&self.members);
        mainstem_streams::Cluster {
            transport: Arc::clone(&self.transport),
            cluster: options.name.as_str().into(),
            name: front.server_name().into(),
            address: self.address.as_str().into(),
            is_new: self.number.is_new,
            recovers: self.recovers,
            start: mainstem_streams::Start {
                number: self.number.starts,
                word: rand::random(),
            },
            others,
            tags: options.all_tags().map(Box::from).collect(),
            groups_per_node: match options.groups_per_node {
                0 => front.node.limits.pools.cores().min(MAX_GROUPS),
                groups => groups,
            },
            members_changed: Arc::new(move |recorded| members.set_recorded(recorded)),
        }
    }

    /// Stops all traffic to and from peers.
    pub(super) async fn stop(&mut self) {
        self.live.set_peers(BTreeMap::new());
        self.transport.set_peers(BTreeMap::new());
        self.stop.send_replace(true);
        for task in self.tasks.drain(..) {
            task.abort();
        }
        if let Some(listening) = self.listening.take() {
            // The listener task exits on the stop signal.
            let _ = listening.await;
        }
    }
}

/// Timeout for a peer's handshake, while a standalone node checks whether it may start a cluster.
const GREETING: Duration = Duration::from_secs(1);

/// Timeout of the probe for running peers at startup.
const FINDING: Duration = Duration::from_millis(500);

pub(super) fn of_number(source: std::io::Error) -> StartError {
    StartError::File {
        what: "the node ID file".to_owned(),
        source,
    }
}

/// Removes the rejoin marker once the cluster has added this node again.
async fn rejoin(folder: PathBuf, streams: Arc<Streams>) {
    while !streams.is_known() {
        tokio::time::sleep(AGAIN).await;
    }
    match aside::rejoined(&folder) {
        Ok(()) => tracing::info!("this node rejoined its cluster with a new node ID"),
        Err(error) => tracing::warn!("{}: {error}", folder.display()),
    }
}

/// How long startup waits for the links to running peers.
const LINKING: Duration = Duration::from_millis(500);
const LINK_LOOK: Duration = Duration::from_millis(5);

/// Delay between bootstrap attempts, and between checks whether this node has rejoined.
const AGAIN: Duration = Duration::from_millis(200);

async fn discover(mut discovery: Discovery, streams: Option<Arc<Streams>>) {
    if let Some(streams) = &streams
        && discovery.decide().await == Decision::Begin
    {
        tracing::info!("bootstrapping the cluster");
        while let Err(error) = streams.begin_cluster(discovery.voters()).await {
            tracing::warn!("cluster bootstrap failed: {error}");
            tokio::time::sleep(AGAIN).await;
        }
    }
    // Release the streams now: their owner stops them, while this task keeps running.
    drop(streams);
    discovery.keep_looking().await;
}

async fn listen_until(transport: Arc<Transport>, listener: TcpListener, stopped: watch::Receiver<bool>) {
    if let Err(error) = transport.listen(listener, stopped).await {
        tracing::error!("cluster listener failed: {error}");
    }
}

/// Finds the running peers early, so that links are up before clients arrive: peers advertise this node to their clients
/// immediately.
async fn reach(transport: Arc<Transport>, members: Arc<Members>, addresses: Vec<String>, own: Hello) {
    let present = mainstem_cluster::present(&transport, &addresses, &own, FINDING).await;
    members.see_first(present.nodes);
}

async fn follow_seen(members: Arc<Members>, mut seen: watch::Receiver<BTreeMap<NodeId, String>>) {
    while seen.changed().await.is_ok() {
        let now = seen.borrow_and_update().clone();
        members.set_seen(now);
    }
}

pub(super) fn tls(files: &ClusterTls) -> Result<Tls, StartError> {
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
    let (certificate, key, authority) = (
        read(&files.cert_file)?,
        read(&files.key_file)?,
        read(&files.ca_file)?,
    );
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

/// Returns the advertised address, or else the bound one. For a wildcard listener, returns the host name and `true`, which marks
/// it as a guess: peers then use the address at which they reached this node. The returned address stays the same regardless.
fn own_address(options: &ClusterOptions, bound: SocketAddr) -> (String, bool) {
    if let Some(advertise) = &options.advertise {
        return (advertise.clone(), false);
    }
    if !bound.ip().is_unspecified() {
        return (bound.to_string(), false);
    }
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    (format!("{host}:{}", bound.port()), true)
}
