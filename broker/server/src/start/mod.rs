//! Starts the broker, and runs it until a signal or a fatal error stops it.

mod announce;
mod bridges;
mod changes;
mod check;
mod cluster;
pub mod data_dir;
mod error;
mod fixtures;
mod fronts;
mod http;
mod monitoring;
mod outlet;
mod process;
mod reload;
mod stop;
mod streams;

use std::process::ExitCode;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use front_jetstream::GuestFront;
use front_nats::{Front, Local, Serving};
use mainstem_bridge::Bridges;
use mainstem_config::options::{Options, Personality};
use mainstem_core::Node;
use mainstem_core::auth::Access;
use mainstem_net::tls::ServerConfig;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;

use self::changes::Changes;
pub use self::check::check;
use self::data_dir::damage;
pub use self::error::StartError;
use self::fronts::Others;
use self::monitoring::readiness::Readiness;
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
const TELLING: Duration = Duration::from_secs(1);

/// Time limit for shutting down after clients are drained, so that a hung disk cannot keep the process alive.
const STOPPING: Duration = Duration::from_secs(5);

/// Runs the broker until it stops, and returns the exit code.
pub fn run(options: Options, log: LogHandle, reload: Reload) -> ExitCode {
    announce::starting(&options);
    let runtimes = runtime("services", options.limits.pools.service_threads())
        .and_then(|services| Ok((services, runtime("monitor", MONITOR_THREADS)?)));
    let outcome = match runtimes {
        Ok((services, monitor)) => {
            let outcome = services.block_on(serve(options.clone(), log.clone(), reload, monitor.handle()));
            monitor.shutdown_timeout(Duration::from_millis(200));
            services.shutdown_timeout(Duration::from_millis(200));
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

fn runtime(name: &str, threads: usize) -> std::io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .enable_all()
        .build()
}

/// All components of a running broker.
struct Broker {
    options: Options,
    open_files: OpenFiles,
    serving: Serving,
    others: Others,
    bridges: Arc<Bridges>,
    fixtures: Option<mainstem_fixtures::Fixtures>,
    admin: mainstem_monitoring::Serving,
    /// Publishes the monitoring port's TLS configuration on reload.
    admin_tls: Option<watch::Sender<Arc<ServerConfig>>>,
    stop_admin: watch::Sender<bool>,
    stop_workers: watch::Sender<bool>,
    workers: Vec<JoinHandle<()>>,
    files: files::Files,
    streams: Option<streams::Running>,
    /// Shares the running streams with monitoring.
    shown: streams::Shown,
    /// Set on a client-only cluster node, which stores no streams.
    guest: Option<Arc<GuestFront>>,
    cluster: Option<cluster::Clustered>,
    readiness: Arc<Readiness>,
}

async fn serve(
    options: Options,
    log: LogHandle,
    reload: Reload,
    monitor: &Handle,
) -> Result<ExitCode, StartError> {
    let mut signals = Signals::listen()?;
    let changes = Changes::since(&options);
    // Opening a large store can take long, so a stop signal aborts startup.
    let mut broker = tokio::select! {
        broker = Broker::start(options, monitor) => broker?,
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
                // A full disk may have prevented the store from closing. Its threads are then still running, so skip normal
                // exit.
                log.flush();
                crate::exit::at_once(Exit::Ok);
            }
            Ok(code)
        }
        Err(found) => {
            tracing::error!("the broker cannot continue: {found}");
            end_within(2 * STOPPING, Exit::IoError, &log);
            // Stop serving the damaged data. Anything that does not stop in time is ended by the restart.
            let _ = tokio::time::timeout(STOPPING, broker.stop()).await;
            Err(found)
        }
    }
}

/// Starts a watchdog that exits the process after `limit`. This is safe at any moment, because acknowledged data is already on
/// disk.
fn end_within(limit: Duration, exit: Exit, log: &LogHandle) {
    let log = log.clone();
    let end = move || {
        #[allow(clippy::disallowed_methods, reason = "it is a thread of its own")]
        thread::sleep(limit);
        tracing::warn!("shutdown timed out after {} s: forcing exit", limit.as_secs());
        log.flush();
        crate::exit::at_once(exit);
    };
    if let Err(error) = thread::Builder::new().name("end".into()).spawn(end) {
        tracing::warn!("cannot start the shutdown watchdog: {error}");
    }
}

impl Broker {
    async fn start(mut options: Options, monitor: &Handle) -> Result<Self, StartError> {
        check(&options)?;
        let open_files = OpenFiles::raise(&options);
        open_files.bound(&mut options.nats);
        let node = Node::new(options.limits.clone());
        let compute_threads = options.limits.pools.compute_threads();
        mainstem_schema_registry::set_compute_threads(compute_threads);
        let access = Access::start(&options.auth, &node.accounts, compute_threads)?;
        let front = Arc::new(Front::new(
            Arc::clone(&node),
            options.nats.clone(),
            Arc::clone(&access),
            options.auth.system_account.clone(),
        ));
        let mut others = Others::new(&options, &front);
        let bridges = bridges::new(&options, &others.mqtt.front);
        others.management.set_bridges(Arc::<Bridges>::clone(&bridges));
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
        // With a new store, bind first: launchers wait for the port, and creating a store on a busy disk is slow, so early
        // clients just wait briefly. An existing store may take much longer to open, so bind afterwards and let clients pick
        // another node.
        let early = streams::is_new(&options).then(&bind).transpose()?;
        let streams = streams::start(&options, &front, &others, cluster.as_ref()).await?;
        let guest = match &streams {
            Some(_) => None,
            None => streams::hand_over(&options, cluster.as_ref(), &front, &others),
        };
        let bound = early.map_or_else(bind, Ok)?;
        let is_public = access.users().admits_anonymous();
        others.bind(&options, is_public, &places)?;
        let (stop_workers, stopping) = watch::channel(false);
        let workers = {
            let (front, install_others) = (Arc::clone(&front), others.installer());
            let install = move |worker: &_| {
                Local::install(worker, &front);
                install_others(worker);
            };
            node.start(install, stopping)?
        };
        let (stop_admin, stopping) = watch::channel(false);
        let admin_tls = monitoring::tls(&options)?.map(watch::Sender::new);
        let tls = admin_tls.as_ref().map(watch::Sender::subscribe);
        let shown = streams::Shown::default();
        shown.set(streams.as_ref());
        let readiness = Arc::new(Readiness::default());
        let fronts = (&front, &others, &bridges);
        let admin = monitoring::start(&options, tls, fronts, (&shown, &readiness), stopping, monitor).await?;
        announce::admin(&options, &admin);
        if let Some(cluster) = &mut cluster {
            cluster.await_links().await;
        }
        let serving = bound.serve(front);
        others.open();
        announce::listening(&options, &serving.front.listening());
        if let Some(cluster) = &mut cluster {
            let streams = streams.as_ref().map(|running| Arc::clone(&running.streams));
            cluster.run(&options.cluster, &serving.front, streams).await;
        }
        bridges::set(&bridges, &options).await;

        let mut broker = Self {
            options,
            open_files,
            serving,
            others,
            bridges,
            fixtures: None,
            admin,
            admin_tls,
            stop_admin,
            stop_workers,
            workers,
            files: files::Files::default(),
            streams,
            shown,
            guest,
            cluster,
            readiness,
        };
        broker.update_fixtures().await;
        broker.readiness.serve(
            broker
                .streams
                .as_ref()
                .map(|running| Arc::clone(&running.streams)),
        );
        broker.files = files::write(&broker.options, &broker.listening())?;
        announce::exposure(&broker);
        announce::console(&broker);
        announce::ready();
        Ok(broker)
    }

    /// Resolves when the process must restart: its store has to be reopened, or damage is detected and peers have copies of the
    /// lost data. A node without peers keeps serving reads instead.
    fn damage(&self) -> impl Future<Output = StartError> + use<> {
        let (shown, options) = (self.shown.clone(), self.options.clone());
        let is_clustered = self.cluster.is_some();
        async move { damage::met(&shown, &options, is_clustered).await }
    }
}
