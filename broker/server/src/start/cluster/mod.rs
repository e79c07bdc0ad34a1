//! The node's part in a cluster: listening for other nodes, finding them, and telling everybody who is there.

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

/// Groups that a node leads at most, where nobody says how many.
const MAX_GROUPS: usize = 8;

/// The node's part in a cluster.
pub(super) struct Clustered {
    pub(super) transport: Arc<Transport>,
    pub(super) live: Arc<Cluster>,
    tls: Option<Tls>,
    /// Where it listens for other nodes.
    pub(super) bound: SocketAddr,
    /// Where other nodes reach this one, as it says of itself.
    address: String,
    pub(super) number: Number,
    /// Where its data is, if it lost what it had, and is not part of the cluster again.
    rejoins: Option<PathBuf>,
    /// An operator has it go on alone.
    recovers: bool,
    pub(super) members: Arc<Members>,
    /// What the node says of itself.
    own: Hello,
    stop: watch::Sender<bool>,
    listening: Option<JoinHandle<()>>,
    /// Looks who is there.
    reaching: Option<JoinHandle<()>>,
    pub(super) tasks: Vec<JoinHandle<()>>,
}

impl Clustered {
    /// Listens for other nodes, which may open so many connections. `None`: the options name no cluster.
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

    /// A node that was alone becomes the first one of a cluster. Where there is another one that has begun already, it does
    /// not: what the two hold can not be put together.
    pub(super) async fn grow(&self, options: &Options) -> Result<(), StartError> {
        if !self.number.grows {
            return Ok(());
        }
        // Others that do the same see that this one has begun.
        self.transport.set_hello(Hello {
            initialised: true,
            ..self.own.clone()
        });
        for address in &options.cluster.peers {
            let answered = self.transport.hello(address, GREETING).await.ok();
            let other = answered.filter(|hello| {
                // Machines may have the same name, and nodes that were alone have the same number.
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

    /// Finds the other nodes, begins the cluster if that falls to this node, and tells clients where they may turn to.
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
            // A node that lost its folder begins no cluster, and does not help to: there is one that it belongs to.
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

    /// Tells the other nodes where clients reach this one.
    pub(super) fn tell_urls(&self, front: &Front) {
        self.live.set_urls(urls::of_clients(front));
    }

    /// Connections to and from other nodes are made with this from now on.
    pub(super) fn renew(&self, tls: &Tls) {
        if let Some(own) = &self.tls {
            own.renew(tls);
        }
    }

    /// Clients do not reach this node any more.
    pub(super) fn hide_urls(&self) {
        self.live.set_urls(ClientUrls::default());
    }

    /// Gives the links to the nodes that are there a moment to come up: as soon as clients are served here, others tell theirs of
    /// this node.
    pub(super) async fn await_links(&mut self) {
        let reaching = self.reaching.take();
        let linked = async {
            if let Some(reaching) = reaching {
                // It has an end of its own.
                let _ = reaching.await;
            }
            while !self.members.are_linked() {
                tokio::time::sleep(LINK_LOOK).await;
            }
        };
        // Later is as good.
        let _ = tokio::time::timeout(LINKING, linked).await;
    }

    /// Who is there, at the addresses of the configuration and where the members were last.
    pub(super) async fn present(&self, options: &ClusterOptions) -> Present {
        let addresses = self.members.addresses(options);
        mainstem_cluster::present(&self.transport, &addresses, &self.own, FINDING).await
    }

    /// Nodes that take part in the cluster already. From now on they are reached.
    async fn find_others(&self, options: &ClusterOptions) -> BTreeSet<NodeId> {
        if self.number.is_new || self.number.grows || self.recovers {
            return BTreeSet::new();
        }
        let present = self.present(options).await;
        self.members.see_first(present.nodes);
        present.members
    }

    /// What the streams have to know of it.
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

    /// Nothing comes in from other nodes any more, and nothing goes there.
    pub(super) async fn stop(&mut self) {
        self.live.set_peers(BTreeMap::new());
        self.transport.set_peers(BTreeMap::new());
        self.stop.send_replace(true);
        for task in self.tasks.drain(..) {
            task.abort();
        }
        if let Some(listening) = self.listening.take() {
            // It ends by itself when it has been told to stop.
            let _ = listening.await;
        }
    }
}

/// How long another node may take to say who it is, before one that was alone begins a cluster.
const GREETING: Duration = Duration::from_secs(1);

/// How long a node that starts again looks who is there.
const FINDING: Duration = Duration::from_millis(500);

pub(super) fn of_number(source: std::io::Error) -> StartError {
    StartError::File {
        what: "the node ID file".to_owned(),
        source,
    }
}

/// Takes the mark away when the node is part of its cluster again.
async fn rejoin(folder: PathBuf, streams: Arc<Streams>) {
    while !streams.is_known() {
        tokio::time::sleep(AGAIN).await;
    }
    match aside::rejoined(&folder) {
        Ok(()) => tracing::info!("this node rejoined its cluster with a new node ID"),
        Err(error) => tracing::warn!("{}: {error}", folder.display()),
    }
}

/// How long a start waits for links to the nodes that are there, and how often it looks.
const LINKING: Duration = Duration::from_millis(500);
const LINK_LOOK: Duration = Duration::from_millis(5);

/// Time between two tries to begin the cluster.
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
    // Streams are stopped by their owner, not when this task ends.
    drop(streams);
    discovery.keep_looking().await;
}

async fn listen_until(transport: Arc<Transport>, listener: TcpListener, stopped: watch::Receiver<bool>) {
    if let Err(error) = transport.listen(listener, stopped).await {
        tracing::error!("cluster listener failed: {error}");
    }
}

/// Reaches who is there, so that all is ready between them when clients come: nodes tell theirs of this one at once.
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
    // Says more exactly what is wrong with the files.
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

/// All addresses are those of both families, as for clients.
fn bind(listen: &str) -> Result<Listener, StartError> {
    let (host, port) = host_and_port(listen);
    Listener::bind(&ListenAddr { host, port }).map_err(|source| StartError::ListenForNodes {
        listen: listen.to_owned(),
        source,
    })
}

/// The advertised address, else the one that is bound. One that listens on all addresses names its host, and says (`true`) that
/// this is a guess: the others reach it by the address that they know. The name stays the same, whatever they use.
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
