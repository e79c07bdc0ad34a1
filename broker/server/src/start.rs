//! Starts the broker, answers signals, and stops it.

mod announce;
mod aside;
mod bridges;
mod changes;
mod check;
mod cluster;
mod damage;
mod files;
mod identity;
mod members;
mod memory;
mod names;
mod open_files;
mod outlet;
mod readiness;
pub mod recover;
mod reload;
mod remembered;
mod rename;
mod routes;
mod signals;
mod store_metrics;
mod streams;
mod systemd;
mod urls;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use front_nats::jetstream::GuestFront;
use front_nats::{CloseReason, Collector, Front, Local, Serving};
use mainstem_admin::Registry;
use mainstem_admin::process::BuildInfo;
use mainstem_bridge::Bridges;
use mainstem_core::Node;
use mainstem_core::auth::{Authenticator, HashPool};
use mainstem_net::tls::{ServerConfig, TlsError, server_config};
use mainstem_storage::StorageError;
use tokio::sync::watch;

use self::changes::Changes;
pub use self::check::check;
use self::open_files::OpenFiles;
use self::readiness::Readiness;
use self::signals::{Signals, Trapped};
use crate::exit::Exit;
use crate::logging::LogHandle;
use crate::options::{Options, Personality};

/// Reads the configuration again; the current options are given.
pub type Reload = Box<dyn Fn(&Options) -> Result<Options, String> + Send>;

/// Fewest threads that check password hashes; half as many as there are cores, if that is more.
const HASH_THREADS: usize = 2;
/// Threads for handshakes, monitoring and signals.
const SERVICE_THREADS: usize = 2;
/// How long it may take, when the broker stops, to tell those who wait for a stream's messages.
const TELLING: Duration = Duration::from_secs(1);

/// How long it may take to stop once nobody is served any more: a disk that does not answer holds nobody up.
const STOPPING: Duration = Duration::from_secs(5);

/// Why the broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Front(#[from] front_nats::StartError),
    #[error(transparent)]
    Ports(#[from] front_mqtt::StartError),
    #[error(transparent)]
    Admin(#[from] mainstem_admin::AdminError),
    #[error("cannot listen for other nodes on {listen}: {source}")]
    ListenForNodes { listen: String, source: io::Error },
    #[error("{what}: {source}")]
    File { what: String, source: io::Error },
    #[error("cannot start threads: {0}")]
    Threads(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] mainstem_net::tls::TlsError),
    #[error("{source}; {advice}")]
    Store { source: StorageError, advice: String },
    #[error("streams do not start: {0}")]
    Streams(String),
    /// A node of a cluster has lost something of what it held, and must not take part with the rest.
    #[error("{folder} is damaged: {what}", folder = .folder.display())]
    Damaged { what: String, folder: PathBuf },
    /// The store is whole, and has to be opened again.
    #[error("the store has to be opened again: {0}")]
    Held(String),
}

impl StartError {
    pub fn exit(&self) -> Exit {
        match self {
            Self::Front(front_nats::StartError::Listen { source, .. })
            | Self::Ports(front_mqtt::StartError::Listen { source, .. })
            | Self::ListenForNodes { source, .. } => Exit::of_bind(source),
            Self::Front(_) | Self::Ports(_) | Self::Tls(_) => Exit::Config,
            Self::Admin(_) => Exit::Unavailable,
            Self::File { .. } => Exit::CannotCreate,
            Self::Threads(_) => Exit::OsError,
            Self::Store {
                source: StorageError::Locked(_),
                ..
            } => Exit::Unavailable,
            Self::Store { .. } | Self::Streams(_) | Self::Damaged { .. } | Self::Held(_) => Exit::IoError,
        }
    }
}

/// Runs until the process is told to stop.
pub fn run(options: Options, log: LogHandle, reload: Reload) -> ExitCode {
    announce::starting(&options);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(SERVICE_THREADS)
        .thread_name("services")
        .enable_all()
        .build();
    let outcome = match runtime {
        Ok(runtime) => {
            let outcome = runtime.block_on(serve(options.clone(), log.clone(), reload));
            runtime.shutdown_timeout(Duration::from_millis(200));
            outcome
        }
        Err(error) => Err(StartError::Threads(error)),
    };
    match outcome {
        Ok(code) => code,
        Err(StartError::Damaged { what, folder }) => damage::begin_anew(&what, &folder, &log),
        Err(StartError::Held(why)) => damage::open_again(&why, &log),
        Err(error) => {
            crate::fatal!("{error}");
            match options.personality {
                Personality::NatsServer => Exit::General.into(),
                Personality::Mainstem => error.exit().into(),
            }
        }
    }
}

/// What each protocol's connections share.
type AllFronts<'a> = (
    &'a Arc<Front>,
    &'a Arc<front_mqtt::Front>,
    &'a Arc<front_stomp::Front>,
    &'a Arc<front_amqp::Front>,
    &'a Arc<front_kafka::Front>,
);

/// All that runs.
struct Broker {
    options: Options,
    open_files: OpenFiles,
    serving: Serving,
    /// `None`: MQTT is not spoken.
    mqtt: Option<front_mqtt::Serving>,
    mqtt_front: Arc<front_mqtt::Front>,
    /// `None`: STOMP is not spoken.
    stomp: Option<front_stomp::Serving>,
    stomp_front: Arc<front_stomp::Front>,
    /// `None`: AMQP is not spoken.
    amqp: Option<front_amqp::Serving>,
    amqp_front: Arc<front_amqp::Front>,
    /// `None`: Kafka is not spoken.
    kafka: Option<front_kafka::Serving>,
    kafka_front: Arc<front_kafka::Front>,
    bridges: Arc<Bridges>,
    admin: mainstem_admin::Serving,
    /// What monitoring shows over TLS.
    admin_tls: Option<watch::Sender<Arc<ServerConfig>>>,
    stop_admin: watch::Sender<bool>,
    stop_workers: watch::Sender<bool>,
    workers: Vec<JoinHandle<()>>,
    files: files::Files,
    streams: Option<streams::Running>,
    /// The same, for monitoring.
    shown: streams::Shown,
    /// In a cluster, where there are no streams here.
    guest: Option<Arc<GuestFront>>,
    cluster: Option<cluster::Clustered>,
    readiness: Arc<Readiness>,
}

async fn serve(options: Options, log: LogHandle, reload: Reload) -> Result<ExitCode, StartError> {
    let mut signals = Signals::listen()?;
    let changes = Changes::since(&options);
    // A large store may take its time; who does not want to wait for it says so.
    let mut broker = tokio::select! {
        broker = Broker::start(options) => broker?,
        () = signals.another_stop() => {
            tracing::info!("stopped while starting");
            log.flush();
            crate::exit::at_once(Exit::Ok);
        }
    };
    let damage = broker.damage();
    let ended = tokio::select! {
        code = broker.answer_signals(&mut signals, changes, &log, &reload) => Ok(code),
        damage = damage => Err(damage),
    };
    match ended {
        Ok(code) => {
            systemd::stopping(STOPPING);
            end_within(STOPPING, Exit::Ok, &log);
            let live = broker.shown.now();
            let is_full = live.is_some_and(|live| live.store.log.is_full().is_some());
            broker.stop().await;
            if is_full {
                // A store that the disk did not let close still has threads at work.
                log.flush();
                crate::exit::at_once(Exit::Ok);
            }
            Ok(code)
        }
        Err(found) => {
            tracing::error!("the broker can not go on as it is: {found}");
            end_within(2 * STOPPING, Exit::IoError, &log);
            // What it holds must not be served; what can not be ended is left to the new process.
            let _ = tokio::time::timeout(STOPPING, broker.stop()).await;
            Err(found)
        }
    }
}

/// Ends the process when that much time is over, if it is still there. What was acknowledged is on disk at any moment.
fn end_within(limit: Duration, exit: Exit, log: &LogHandle) {
    let log = log.clone();
    let end = move || {
        #[allow(clippy::disallowed_methods, reason = "it is a thread of its own")]
        thread::sleep(limit);
        tracing::warn!(
            "stopping takes longer than {} s: the process ends as it is",
            limit.as_secs()
        );
        log.flush();
        crate::exit::at_once(exit);
    };
    if let Err(error) = thread::Builder::new().name("end".into()).spawn(end) {
        tracing::warn!("stopping may take long: {error}");
    }
}

impl Broker {
    async fn start(mut options: Options) -> Result<Self, StartError> {
        check(&options)?;
        let open_files = OpenFiles::raise(&options);
        open_files.bound(&mut options.nats);
        let node = Node::new(options.limits.clone());
        let auth = Authenticator::new(&options.auth, &node.accounts);
        let auth = Arc::new(ArcSwap::from_pointee(auth));
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let hash_pool = HashPool::start(HASH_THREADS.max(cores / 2))?;
        let front = Arc::new(Front::new(
            Arc::clone(&node),
            options.nats.clone(),
            Arc::clone(&auth),
            hash_pool,
            options.auth.system_account.clone(),
        ));
        let mqtt = Arc::new(front_mqtt::Front::new(
            Arc::clone(&node),
            options.mqtt.clone(),
            Arc::clone(&auth),
            front.hash_pool.clone(),
        ));
        let stomp = Arc::new(front_stomp::Front::new(
            Arc::clone(&node),
            options.stomp.clone(),
            Arc::clone(&auth),
            front.hash_pool.clone(),
        ));
        let amqp = Arc::new(front_amqp::Front::new(
            Arc::clone(&node),
            options.amqp.clone(),
            Arc::clone(&auth),
            front.hash_pool.clone(),
        ));
        let kafka_front = Arc::new(front_kafka::Front::new(
            options.kafka.clone(),
            Arc::clone(&auth),
            front.hash_pool.clone(),
        ));
        let bridges = bridges::new(&options, &mqtt);
        announce::identity(&front, &options);
        let mut cluster = cluster::Clustered::start(&options, &front, open_files.of_nodes())?;
        if let Some(cluster) = &mut cluster {
            cluster.grow(&options).await?;
            cluster.rename(&options).await?;
        }
        let places = open_files.places();
        let bind = {
            let (nats, places) = (options.nats.clone(), Arc::clone(&places));
            move || front_nats::bind(&nats, &places)
        };
        // A busy disk takes its time to make a store, and launchers wait for the port: it is there at once, and who connects is
        // answered a moment later. While one that exists is opened, which may take longer, clients find another node.
        let early = streams::is_new(&options).then(&bind).transpose()?;
        let streams = streams::start(
            &options,
            (&front, &mqtt, &stomp, &amqp, &kafka_front),
            cluster.as_ref(),
        )
        .await?;
        let guest = match &streams {
            Some(_) => None,
            None => streams::hand_over(cluster.as_ref(), &front),
        };
        let bound = early.map_or_else(bind, Ok)?;
        let is_public = !auth.load().is_required() || options.auth.no_auth_user.is_some();
        let bound_mqtt = front_mqtt::bind(&options.mqtt, is_public, &places)?;
        let bound_stomp = front_stomp::bind(&options.stomp, is_public, &places)?;
        let bound_amqp = front_amqp::bind(&options.amqp, is_public, &places)?;
        let bound_kafka = match &streams {
            Some(_) => front_kafka::bind(&options.kafka, is_public, &places)?,
            // There would be no topics.
            None => None,
        };
        let (stop_workers, stopping) = watch::channel(false);
        let workers = {
            let (front, mqtt) = (Arc::clone(&front), Arc::clone(&mqtt));
            let (stomp, amqp) = (Arc::clone(&stomp), Arc::clone(&amqp));
            let install = move |worker: &_| {
                Local::install(worker, &front);
                front_mqtt::Local::install(worker, &mqtt);
                front_stomp::Local::install(worker, &stomp);
                front_amqp::Local::install(worker, &amqp);
            };
            node.start(install, stopping)?
        };
        let (stop_admin, stopping) = watch::channel(false);
        let admin_tls = admin_tls(&options)?.map(watch::Sender::new);
        let tls = admin_tls.as_ref().map(watch::Sender::subscribe);
        let shown = streams::Shown::default();
        shown.set(streams.as_ref());
        let readiness = Arc::new(Readiness::default());
        let fronts = (&front, &mqtt, &stomp, &amqp, &kafka_front);
        let admin = start_admin(&options, tls, (fronts, &bridges), (&shown, &readiness), stopping).await?;
        announce::admin(&options, &admin);
        if let Some(cluster) = &mut cluster {
            cluster.await_links().await;
        }
        let serving = bound.serve(front);
        let mqtt_front = Arc::clone(&mqtt);
        let mqtt = bound_mqtt.map(|bound| front_mqtt::Serving::start(bound, mqtt));
        announce::mqtt(mqtt.as_ref());
        let stomp_front = Arc::clone(&stomp);
        let stomp = bound_stomp.map(|bound| front_stomp::Serving::start(bound, stomp));
        announce::stomp(stomp.as_ref());
        let amqp_front = Arc::clone(&amqp);
        let amqp = bound_amqp.map(|bound| front_amqp::Serving::start(bound, amqp));
        announce::amqp(amqp.as_ref());
        let kafka = bound_kafka.map(|bound| front_kafka::Serving::start(bound, Arc::clone(&kafka_front)));
        announce::kafka(kafka.as_ref());
        announce::listening(&options, &serving.front.listening());
        if let Some(cluster) = &mut cluster {
            let streams = streams.as_ref().map(|running| Arc::clone(&running.streams));
            cluster.run(&options.cluster, &serving.front, streams).await;
        }
        bridges::set(&bridges, &options).await;
        readiness.serve(streams.as_ref().map(|running| Arc::clone(&running.streams)));
        let listening = files::Listening {
            front: serving.front.listening(),
            mqtt: mqtt_listening(mqtt.as_ref()),
            stomp: stomp_listening(stomp.as_ref()),
            amqp: amqp_listening(amqp.as_ref()),
            kafka: kafka_front.listening().client,
            monitoring: admin.addr,
            cluster: cluster.as_ref().map(|cluster| cluster.bound),
        };
        let files = files::write(&options, &listening)?;
        announce::ready();
        Ok(Self {
            options,
            open_files,
            serving,
            mqtt,
            mqtt_front,
            stomp,
            stomp_front,
            amqp,
            amqp_front,
            kafka,
            kafka_front,
            bridges,
            admin,
            admin_tls,
            stop_admin,
            stop_workers,
            workers,
            files,
            streams,
            shown,
            guest,
            cluster,
            readiness,
        })
    }

    /// Returns when the process has to begin anew: its store has to be opened again, or damage is met, on a node that has peers
    /// which have what it lost. One that is alone goes on reading.
    fn damage(&self) -> impl Future<Output = StartError> + use<> {
        let (shown, options) = (self.shown.clone(), self.options.clone());
        let is_clustered = self.cluster.is_some();
        async move { damage::met(&shown, &options, is_clustered).await }
    }

    async fn answer_signals(
        &mut self,
        signals: &mut Signals,
        mut changes: Changes,
        log: &LogHandle,
        reload: &Reload,
    ) -> ExitCode {
        loop {
            let trapped = tokio::select! {
                trapped = signals.next() => trapped,
                () = changes.next(&self.options, reload) => Trapped::Reload,
            };
            match trapped {
                Trapped::Interrupt | Trapped::Terminate
                    if self.options.personality == Personality::Mainstem =>
                {
                    tokio::select! {
                        () = self.drain() => {}
                        () = signals.another_stop() => tracing::info!("stopping at once"),
                    }
                    return ExitCode::SUCCESS;
                }
                Trapped::Interrupt => {
                    tracing::info!("Trapped \"interrupt\" signal");
                    return ExitCode::SUCCESS;
                }
                Trapped::Terminate => {
                    tracing::info!("Trapped \"terminated\" signal");
                    return ExitCode::SUCCESS;
                }
                Trapped::LameDuck => {
                    tokio::select! {
                        () = self.lame_duck() => {}
                        () = interrupted(signals, log) => {}
                    }
                    return ExitCode::SUCCESS;
                }
                Trapped::ReopenLog => reopen(log),
                Trapped::Reload => self.reload(log, reload).await,
            }
        }
    }

    /// Leaves groups and clients the time to go on elsewhere, one after the other.
    async fn drain(&mut self) {
        let began = Instant::now();
        let timeout = Duration::from_millis(self.options.drain_timeout_ms);
        systemd::stopping(timeout);
        self.bridges.stop().await;
        self.leave_groups(timeout / 2).await;
        self.hide();
        self.end_others().await;
        let rest = timeout.saturating_sub(began.elapsed());
        tracing::info!("draining connections for at most {} ms", rest.as_millis());
        self.serving.drain(rest).await;
    }

    /// The same, as nats-server does it.
    async fn lame_duck(&mut self) {
        let began = Instant::now();
        let config = self.serving.front.config.load_full();
        let whole = Duration::from_millis(config.lame_duck_duration_ms);
        systemd::stopping(whole);
        let grace = Duration::from_millis(config.lame_duck_grace_ms);
        self.bridges.stop().await;
        self.leave_groups(whole / 2).await;
        tracing::info!("Entering lame duck mode, stop accepting new clients");
        self.hide();
        self.end_others().await;
        let rest = whole.saturating_sub(began.elapsed());
        self.serving.lame_duck(rest, grace).await;
    }

    /// Clients of the others are told to go, and come back elsewhere by themselves: they have no word for "soon".
    async fn end_others(&mut self) {
        if let Some(mqtt) = &mut self.mqtt {
            mqtt.drain(TELLING).await;
        }
        if let Some(stomp) = &mut self.stomp {
            stomp.drain(TELLING).await;
        }
        if let Some(amqp) = &mut self.amqp {
            amqp.drain(TELLING).await;
        }
        if let Some(kafka) = &mut self.kafka {
            kafka.drain(TELLING).await;
        }
    }

    /// Those that streams tell what became of what.
    fn fronts(&self) -> AllFronts<'_> {
        (
            &self.serving.front,
            &self.mqtt_front,
            &self.stomp_front,
            &self.amqp_front,
            &self.kafka_front,
        )
    }

    /// Clients of the whole cluster are not sent here any more.
    fn hide(&self) {
        self.readiness.leave();
        if let Some(cluster) = &self.cluster {
            cluster.hide_urls();
        }
    }

    /// Waits until all groups have a quorum without this node.
    async fn leave_groups(&self, at_most: Duration) {
        let Some(streams) = &self.streams else { return };
        let left = tokio::time::timeout(at_most, streams.streams.can_do_without()).await;
        if left.is_err() {
            tracing::warn!("groups have no quorum while this node is away");
        }
    }

    async fn stop(mut self) {
        tracing::info!("Initiating Shutdown...");
        self.bridges.stop().await;
        self.serving.stop_accepting().await;
        self.end_others().await;
        if let Some(streams) = &self.streams {
            // Whoever waits longer than that is told nothing, and sees the connection end.
            let _ = tokio::time::timeout(TELLING, streams.streams.end_requests()).await;
        }
        self.serving.close_all(&CloseReason::ServerShutdown).await;
        self.readiness.leave();
        self.stop_admin.send_replace(true);
        if let Some(streams) = &self.streams {
            streams.stop().await;
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.stop().await;
        }
        self.stop_workers.send_replace(true);
        while self.workers.iter().any(|worker| !worker.is_finished()) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        self.admin.stopped().await;
        self.files.remove();
        tracing::info!("Server Exiting..");
    }
}

fn mqtt_listening(mqtt: Option<&front_mqtt::Serving>) -> front_mqtt::Listening {
    mqtt.map(|mqtt| mqtt.front.listening()).unwrap_or_default()
}

fn stomp_listening(stomp: Option<&front_stomp::Serving>) -> front_stomp::Listening {
    stomp.map(|stomp| stomp.front.listening()).unwrap_or_default()
}

fn amqp_listening(amqp: Option<&front_amqp::Serving>) -> front_amqp::Listening {
    amqp.map(|amqp| amqp.front.listening()).unwrap_or_default()
}

/// What monitoring has to have for TLS; `None`: it does without.
fn admin_tls(options: &Options) -> Result<Option<Arc<ServerConfig>>, TlsError> {
    let Some(tls) = options.nats.tls.as_ref().filter(|_| options.admin.tls) else {
        return Ok(None);
    };
    let mut tls = tls.clone();
    if options.personality == Personality::NatsServer {
        // As there: who asks for metrics and health has no certificate.
        (tls.verify, tls.verify_and_map) = (false, false);
    }
    server_config(&tls).map(Some)
}

/// Answers signals of a lame duck, until one ends it. SIGTERM does not: launchers send it right behind SIGUSR2.
async fn interrupted(signals: &mut Signals, log: &LogHandle) {
    loop {
        match signals.next().await {
            Trapped::Interrupt => return tracing::info!("Trapped \"interrupt\" signal"),
            Trapped::Terminate => {
                tracing::info!("Trapped \"terminated\" signal, which changes nothing in lame duck mode");
            }
            Trapped::LameDuck => {}
            Trapped::ReopenLog => reopen(log),
            Trapped::Reload => tracing::warn!("the configuration is not read again in lame duck mode"),
        }
    }
}

fn reopen(log: &LogHandle) {
    match log.reopen() {
        Ok(_) => tracing::info!("File log re-opened"),
        Err(error) => tracing::error!("cannot open the log again: {error}"),
    }
}

async fn start_admin(
    options: &Options,
    tls: Option<watch::Receiver<Arc<ServerConfig>>>,
    ((front, mqtt, stomp, amqp, kafka), bridges): (AllFronts<'_>, &Arc<Bridges>),
    (streams, readiness): (&streams::Shown, &Arc<Readiness>),
    mut stopping: watch::Receiver<bool>,
) -> Result<mainstem_admin::Serving, StartError> {
    let monitoring = announce::monitoring_address(options);
    let digest = options.config_digest.clone().unwrap_or_default();
    let source: Arc<dyn front_nats::monitor::MonitorSource> =
        Arc::new(Collector::new(Arc::clone(front), monitoring, digest));
    let mut registry = Registry::new();
    registry.metrics(Arc::new(BuildInfo {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        revision: String::new(),
    }));
    front_nats::monitor::register(&mut registry, &source);
    front_nats::jetstream::register(&mut registry, front);
    let operator = front_mqtt::Operator {
        node_name: front.server_name(),
        system_account: front.system_account.clone(),
    };
    front_mqtt::register(&mut registry, mqtt, operator.clone());
    front_stomp::register(&mut registry, stomp);
    front_amqp::register(&mut registry, amqp, operator.clone());
    front_kafka::register(&mut registry, kafka, &front.node, operator);
    mainstem_bridge::register(&mut registry, bridges);
    registry.metrics(Arc::new(streams.clone()));
    registry.health("JETSTREAM", streams.health());
    front_nats::system::serve(front, &source, &registry);
    readiness::register(&mut registry, readiness, &front.node);
    let stopped = async move {
        // An error means that the broker is gone.
        let _ = stopping.wait_for(|stop| *stop).await;
    };
    Ok(mainstem_admin::serve(&options.admin, tls, registry, stopped).await?)
}
