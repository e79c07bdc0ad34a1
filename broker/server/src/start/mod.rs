//! Starts the broker, and runs it until a signal or a fatal error stops it.

mod announce;
mod bridges;
mod check;
mod cluster;
mod config_watcher;
pub mod data_dir;
mod error;
mod fixtures;
mod fronts;
mod http;
mod identity;
mod leaf;
mod local_node;
mod monitoring;
mod nats_auth;
mod node_name;
mod process;
mod reload;
mod service_state;
mod stop;
mod stream_events;
mod streams;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use front_common::port::Scope;
use front_jetstream::ClientOnlyFront;
use front_nats::leaf::LeafServing;
use front_nats::{Front, Local, Serving};
use mainstem_auth::Access;
use mainstem_bridge::Bridges;
use mainstem_config::options::{Options, Personality};
use mainstem_core::Node;
use mainstem_identity::PreparedIssuers;
use mainstem_net::tls::ServerConfig;
use mainstem_otlp::{Exporter, Plan};
use mainstem_streams::TrustedClock;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;

pub use self::check::check;
use self::config_watcher::ConfigWatcher;
use self::data_dir::{damage, rebuild};
pub use self::error::StartError;
pub use self::fixtures::fixture_warnings;
use self::fronts::Frontends;
use self::monitoring::readiness::Readiness;
pub use self::process::memory::plan as memory_plan;
use self::process::open_files::OpenFiles;
use self::process::signals::Signals;
use self::process::{files, systemd};
use crate::exit::Exit;
use crate::logging::LogHandle;

/// Rereads the configuration, given the current options.
pub type Reload = Box<dyn Fn(&Options) -> Result<Options, String> + Send>;

/// Monitoring has its own runtime, so that clients cannot starve health probes. One thread answers them while the other renders
/// a large response.
const MONITOR_THREADS: usize = 2;
/// Time limit at shutdown for notifying clients, such as consumers with pending pull requests.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);

/// Time limit for shutting down after clients are drained, so that a hung disk cannot keep the process alive.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the broker until it stops, and returns the exit code.
pub fn run(options: Options, log: LogHandle, reload: Reload, commit: &str) -> ExitCode {
    announce::starting(&options, commit);
    match run_broker(&options, &log, reload) {
        Ok(code) => code,
        Err(StartError::Damaged { directory, .. }) => damage::quarantine_and_restart(&directory, &log),
        Err(StartError::MustReopen(reason)) => damage::restart_to_reopen(&reason, &log),
        Err(error) => {
            crate::fatal!("{error}");
            match options.personality {
                Personality::NatsServer => Exit::General.into(),
                Personality::Mainstem => error.exit().into(),
            }
        }
    }
}

/// Runs the broker on its runtimes. Returns [`StartError::Damaged`] only once the node may be rebuilt.
fn run_broker(options: &Options, log: &LogHandle, reload: Reload) -> Result<ExitCode, StartError> {
    let services = runtime("services", memory_plan(options).core.pools.service_threads())?;
    let monitor = runtime("monitor", MONITOR_THREADS)?;
    let mut signals = services.block_on(async { Signals::listen() })?;
    let watchdog = ExitWatchdog::default();
    let outcome = services.block_on(serve(
        options.clone(),
        log.clone(),
        reload,
        monitor.handle(),
        &mut signals,
        &watchdog,
    ));
    monitor.shutdown_timeout(Duration::from_millis(200));
    // This also closes all connections to peers, even if the broker did not stop in time.
    services.shutdown_timeout(Duration::from_millis(200));
    if let Err(error @ StartError::Damaged { directory, .. }) = &outcome {
        tracing::error!("{error}");
        watchdog.cancel();
        let waiting = runtime("services", 1)?;
        let waited = waiting.block_on(async {
            tokio::select! {
                waited = rebuild::wait_for_quorums(options, directory) => waited,
                () = signals.next_stop() => {
                    tracing::info!("stopped while waiting to rebuild");
                    log.flush();
                    crate::exit::terminate_now(Exit::Ok);
                }
            }
        });
        waiting.shutdown_background();
        // A hung disk must not block the quarantine forever.
        ExitWatchdog::default().start(2 * SHUTDOWN_TIMEOUT, Exit::IoError, log);
        waited?;
    }
    outcome
}

fn runtime(name: &str, threads: usize) -> std::io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .thread_stack_size(mainstem_core::profile::STACK_BYTES)
        .enable_all()
        .build()
}

/// All components of a running broker.
struct Broker {
    options: Options,
    open_files: OpenFiles,
    serving: Serving,
    leaf: LeafServing,
    frontends: Frontends,
    bridges: Arc<Bridges>,
    fixtures: Option<mainstem_fixtures::Fixtures>,
    admin: mainstem_monitoring::MonitoringServer,
    system: front_nats::system::System,
    telemetry: Exporter,
    /// Publishes the monitoring port's TLS configuration on reload.
    admin_tls: Option<watch::Sender<Arc<ServerConfig>>>,
    stop_admin: watch::Sender<bool>,
    stop_workers: watch::Sender<bool>,
    workers: Vec<JoinHandle<()>>,
    files: files::Files,
    streams: Option<streams::RunningStreams>,
    /// Shares the running streams with monitoring.
    current_streams: streams::CurrentStreams,
    /// Set on a client-only cluster node, which stores no streams.
    client_only: Option<Arc<ClientOnlyFront>>,
    cluster: Option<cluster::ClusterNode>,
    readiness: Arc<Readiness>,
}

async fn serve(
    options: Options,
    log: LogHandle,
    reload: Reload,
    monitor: &Handle,
    signals: &mut Signals,
    watchdog: &ExitWatchdog,
) -> Result<ExitCode, StartError> {
    let config_watcher = ConfigWatcher::with_baseline(&options);
    // Opening a large store can take long, so a stop signal aborts startup.
    let mut broker = tokio::select! {
        broker = Broker::start(options, monitor) => broker?,
        () = signals.next_stop() => {
            tracing::info!("stopped while starting");
            log.flush();
            crate::exit::terminate_now(Exit::Ok);
        }
    };
    let restart = broker.wait_until_restart_needed();
    let ended = tokio::select! {
        code = broker.handle_signals(signals, config_watcher, &log, &reload) => Ok(code),
        restart = restart => Err(restart),
    };
    match ended {
        Ok(code) => {
            systemd::stopping(SHUTDOWN_TIMEOUT);
            watchdog.start(SHUTDOWN_TIMEOUT, Exit::Ok, &log);
            let handles = broker.current_streams.get();
            let is_full = handles.is_some_and(|handles| handles.store.log.is_full().is_some());
            broker.stop().await;
            if is_full {
                // A full disk may have prevented the store from closing. Its threads are then still running, so skip normal
                // exit.
                log.flush();
                crate::exit::terminate_now(Exit::Ok);
            }
            Ok(code)
        }
        Err(error) => {
            tracing::error!("the broker cannot continue: {error}");
            watchdog.start(2 * SHUTDOWN_TIMEOUT, Exit::IoError, &log);
            // Stop serving the damaged data. Anything that does not stop in time is ended by the restart.
            let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, broker.stop()).await;
            Err(error)
        }
    }
}

/// Exits the process after a time limit, even once dropped. This is safe at any moment, because acknowledged data is already on
/// disk.
#[derive(Default)]
struct ExitWatchdog {
    is_cancelled: Arc<AtomicBool>,
}

impl ExitWatchdog {
    fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    fn start(&self, limit: Duration, exit: Exit, log: &LogHandle) {
        let is_cancelled = Arc::clone(&self.is_cancelled);
        let log = log.clone();
        let end = move || {
            #[allow(clippy::disallowed_methods, reason = "it is a thread of its own")]
            thread::sleep(limit);
            if is_cancelled.load(Ordering::Relaxed) {
                return;
            }
            tracing::warn!("shutdown timed out after {} s: forcing exit", limit.as_secs());
            log.flush();
            crate::exit::terminate_now(exit);
        };
        if let Err(error) = thread::Builder::new().name("end".into()).spawn(end) {
            tracing::warn!("cannot start the shutdown watchdog: {error}");
        }
    }
}

impl Broker {
    async fn start(mut options: Options, monitor: &Handle) -> Result<Self, StartError> {
        check(&options)?;
        let open_files = OpenFiles::raise(&options);
        open_files.cap_connections(&mut options.nats);
        let issuers = PreparedIssuers::load(&options.auth.issuers).map_err(StartError::Issuer)?;
        let plan = memory_plan(&options);
        tracing::info!("{plan}");
        if let Some(warning) = plan.warning() {
            tracing::warn!("{warning}");
        }
        plan.lower_allowances();
        let node = Node::new(plan.core);
        node.accounts
            .set_header_rewriter(mainstem_routing::rewrite_headers);
        node.accounts.set_cluster_name(&options.cluster.name);
        if options.cluster.prefer_local_queue_members {
            node.prefer_local_queue_members();
        }
        if let Some(domain) = &options.streams.domain {
            node.domain.set(domain);
        }
        let compute_threads = node.limits.pools.compute_threads();
        mainstem_schema_registry::set_compute_threads(compute_threads);
        let access = Access::start(&options.auth, &node.accounts, compute_threads)?;
        let mut nats = options.nats.clone();
        nats.server_name = node_name::announced(&options);
        let node_info = node_name::for_telemetry(&options, &nats.server_name);
        let mut telemetry = Exporter::start(Plan::load(&options.telemetry)?, node_info, monitor);
        let front = Arc::new(Front::new(
            Arc::clone(&node),
            TrustedClock::system(),
            nats,
            Arc::clone(&access),
            options.auth.system_account.clone(),
        ));
        let resolver = nats_auth::load_resolver(&options, &front)?;
        let mut frontends = Frontends::new(&options, &front);
        let bridges = bridges::new(&options, &frontends.mqtt.front);
        frontends.management.set_bridges(Arc::<Bridges>::clone(&bridges));
        monitoring::share_leafz(&front, &frontends);
        announce::identity(&front, &options);
        let mut cluster = cluster::ClusterNode::start(&options, &front, open_files.max_peer_connections())?;
        if let Some(cluster) = &mut cluster {
            cluster.prepare(&options).await?;
        }
        let permits = open_files.permits();
        monitoring::limits::measure_connections(&front, &frontends, &permits);
        let scope = Scope::new(access.users().admits_anonymous());
        let bind = {
            let nats = options.nats.clone();
            let permits = Arc::clone(&permits);
            move || front_nats::bind(&nats, scope, &permits)
        };
        // With a new store, bind first: launchers wait for the port, and creating a store on a busy disk is slow, so early
        // clients just wait briefly. An existing store may take much longer to open, so bind afterwards and let clients pick
        // another node.
        let early = streams::has_no_existing_store(&options).then(&bind).transpose()?;
        let streams = streams::start(&options, &front, &frontends, cluster.as_ref()).await?;
        let client_only = match &streams {
            Some(_) => None,
            None => streams::start_client_only(&options, cluster.as_ref(), &front, &frontends),
        };
        frontends.identity.set_issuers(issuers, &options);
        if let Some(resolver) = resolver {
            frontends.identity.resolver = Some(nats_auth::start_resolver(resolver, &front)?);
        }
        let bound = early.map_or_else(bind, Ok)?;
        frontends.bind(&options, scope, &permits)?;
        let leaf = LeafServing::bind(&front, &options.leaf, &permits)?;
        let (stop_workers, stopping) = watch::channel(false);
        let workers = {
            let front = Arc::clone(&front);
            let install_frontends = frontends.installer();
            let install = move |worker: &_| {
                Local::install(worker, &front);
                front_nats::leaf::install(worker, &front);
                install_frontends(worker);
            };
            node.start(install, stopping)?
        };
        let (stop_admin, stopping) = watch::channel(false);
        let admin_tls = monitoring::tls(&options)?.map(watch::Sender::new);
        let tls = admin_tls.as_ref().map(watch::Sender::subscribe);
        let current_streams = streams::CurrentStreams::default();
        current_streams.set(streams.as_ref());
        let readiness = Arc::new(Readiness::default());
        let fronts = (&front, &frontends, &bridges);
        let (admin, system) = monitoring::start(
            &options,
            tls,
            fronts,
            (&current_streams, &readiness),
            &mut telemetry,
            stopping,
            monitor,
        )
        .await?;
        announce::admin(&options, &admin);
        if let Some(cluster) = &mut cluster {
            cluster.await_links().await;
            if let Some(resolver) = &frontends.identity.resolver {
                resolver.catch_up(cluster.await_all_links(&options)).await;
            }
        }
        if let Some(running) = &streams {
            service_state::restore_removal(&options, running, (&front, &frontends));
        }
        let serving = bound.serve(front);
        frontends.open();
        announce::listening(&options, &serving.front.listening());
        if let Some(cluster) = &mut cluster {
            let streams = streams.as_ref().map(|running| Arc::clone(&running.streams));
            cluster.run(&options.cluster, &serving.front, streams).await;
        }
        bridges::apply_config(&bridges, &options).await;

        let mut broker = Self {
            options,
            open_files,
            serving,
            leaf,
            frontends,
            bridges,
            fixtures: None,
            admin,
            system,
            telemetry,
            admin_tls,
            stop_admin,
            stop_workers,
            workers,
            files: files::Files::default(),
            streams,
            current_streams,
            client_only,
            cluster,
            readiness,
        };
        broker.open_leaf_nodes().await;
        broker.update_fixtures().await;
        broker.readiness.mark_serving(
            broker
                .streams
                .as_ref()
                .map(|running| Arc::clone(&running.streams)),
        );
        broker.describe_local_node();
        broker.files = files::write(&broker.options, &broker.listening())?;
        announce::warn_if_exposed(&broker);
        announce::console(&broker);
        announce::ready();
        Ok(broker)
    }

    /// Resolves when the process must restart: its store has to be reopened, or damage is detected and peers have copies of the
    /// lost data. A node without peers keeps serving reads instead.
    fn wait_until_restart_needed(&self) -> impl Future<Output = StartError> + use<> {
        let current_streams = self.current_streams.clone();
        let options = self.options.clone();
        let is_clustered = self.cluster.is_some();
        async move { damage::wait_for_restart_cause(&current_streams, &options, is_clustered).await }
    }
}
