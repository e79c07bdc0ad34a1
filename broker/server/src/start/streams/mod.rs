//! Opens the store, and starts and stops the stream service and everything built on it.

mod settings;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use front_jetstream::{GuestFront, JetStream};
use front_nats::Front;
use mainstem_config::nats_server::default_store_dir;
use mainstem_config::options::{Options, Personality, StreamsOptions};
use mainstem_exchanges::Topologies;
use mainstem_monitoring::{HealthCheck, Unhealthy};
use mainstem_queues::{Backend, Inboxes, Queues};
use mainstem_routing::{Republisher, Router};
use mainstem_storage::{Storage, StorageError};
use mainstem_streams::{Guest, Parts, Service, Streams, SystemClock};
use parking_lot::Mutex;
use tokio::runtime::{Handle, Runtime};

use self::settings::{
    Bounds, account_limits, announce, default_limits, enabled, friendly, front_config, service_options,
    signed,
};
use super::cluster::{Clustered, of_number};
use super::data_dir::{damage, identity, recover};
use super::fronts::Others;
use super::outlet::Fronts;
use super::{StartError, http};

/// Time limit for tasks to finish when a reload disables streams.
const ENDING: Duration = Duration::from_secs(5);

/// Number of tasks that a busy runtime thread runs between polls of timers and I/O.
const TASKS_A_LOOK: u32 = 8;

/// The subdirectory of `store_dir` in which nats-server keeps its store.
const NATS_FOLDER: &str = "jetstream";

/// Handles to the running streams and their store, for monitoring.
#[derive(Clone)]
pub(super) struct Live {
    pub(super) store: Arc<Storage>,
    pub(super) streams: Arc<Streams>,
    pub(super) router: Arc<Router>,
}

/// The currently running streams, if any. A reload may stop or replace them.
#[derive(Clone, Default)]
pub(super) struct Shown(Arc<Mutex<Option<Live>>>);

impl Shown {
    pub(super) fn set(&self, running: Option<&Running>) {
        *self.0.lock() = running.map(|running| Live {
            store: Arc::clone(&running.store),
            streams: Arc::clone(&running.streams),
            router: Arc::clone(&running.router),
        });
    }

    pub(super) fn now(&self) -> Option<Live> {
        self.0.lock().clone()
    }

    /// Returns a health check that fails while the store is read-only.
    pub(super) fn health(&self) -> HealthCheck {
        let shown = self.clone();
        Arc::new(move |_| {
            let damage = shown.now().and_then(|live| live.store.read_only());
            Box::pin(async move {
                match damage {
                    None => Ok(()),
                    Some(damage) => Err(Unhealthy::unavailable(format!(
                        "JetStream is read-only: {damage}"
                    ))),
                }
            })
        })
    }
}

/// Maximum number of servers on a machine that use the default store directory and its numbered alternatives.
const MAX_UNNAMED: usize = 64;

/// The running stream service, its store, and the frontends attached to it.
pub(super) struct Running {
    republisher: Arc<Republisher>,
    pub(super) store: Arc<Storage>,
    pub(super) streams: Arc<Streams>,
    pub(super) router: Arc<Router>,
    pub(super) front: Arc<JetStream>,
    pub(super) queues: Arc<Queues>,
    mqtt: Arc<front_mqtt::Front>,
    stomp: Arc<front_stomp::Front>,
    clients: Arc<front_clients::Clients>,
    amqp: Arc<front_amqp::Front>,
    kafka: Arc<front_kafka::Front>,
    http: http::Fronts,
    management: Arc<mainstem_management::Service>,
    /// A dedicated runtime, so that streams neither delay nor are delayed by handshakes and monitoring.
    runtime: Option<Runtime>,
}

/// Opens the store and starts streams, if they are enabled. Must run before clients are served.
pub(super) async fn start(
    options: &Options,
    front: &Arc<Front>,
    others: &Others,
    cluster: Option<&Clustered>,
) -> Result<Option<Running>, StartError> {
    if !options.streams.enabled {
        return Ok(None);
    }
    tracing::info!("Starting JetStream");
    let began = Instant::now();
    let Opened {
        folder,
        bounds,
        store,
    } = match cluster {
        Some(_) => open_in(options, folder(options)).await?,
        None => open_alone(options).await?,
    };
    let has_peers = damage::has_peers(options);
    let store = match (store, has_peers) {
        (Err(StartError::Store { source, .. }), true) if damage::is_one(&source) => {
            return Err(StartError::Damaged {
                what: source.to_string(),
                folder,
            });
        }
        (store, _) => store?,
    };
    if let (Some(what), true) = (damage::of(&store), has_peers) {
        return Err(StartError::Damaged {
            what: what.to_string(),
            folder,
        });
    }
    if let Some(cluster) = cluster.filter(|_| damage::of(&store).is_none()) {
        identity::record_start(&folder, cluster.number.starts).map_err(of_number)?;
    }
    let recovers = cluster.is_some() && recover::is_ordered(&folder);
    if recovers {
        tracing::warn!("forced recovery: continuing as a single node; data held only by other nodes is lost");
    }
    let jetstream = JetStream::new(&front.jetstream_context, front_config(options, &folder, &bounds));
    let pools = options.limits.pools;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(pools.stream_threads(cluster.is_some()))
        .event_interval(TASKS_A_LOOK)
        .thread_name("streams")
        .enable_all()
        .build()
        .map_err(StartError::Threads)?;
    // On an early return, the guard shuts the runtime down without blocking.
    let mut running = Starting(Some(runtime));
    let mut settings = service_options(&options.streams, &bounds);
    settings.reader_threads = pools.reader_threads();
    settings.standalone_groups = pools.stream_groups();
    if let Some(cluster) = cluster {
        settings.raft.node_id = cluster.transport.node_id();
        settings.raft.snapshot_send_bytes_per_s = options.cluster.snapshot_bytes_per_s;
        settings.raft.max_lag_bytes = options.cluster.max_lag_bytes;
    }
    let of_cluster = match cluster {
        Some(cluster) => Some(cluster.for_streams(&options.cluster, front).await),
        None => None,
    };
    let (mqtt, stomp) = (&others.mqtt.front, &others.stomp.front);
    let (amqp, kafka) = (&others.amqp.front, &others.kafka.front);
    let router = Router::new(
        &front.node,
        Arc::<JetStream>::clone(&jetstream),
        cluster.is_some(),
        Handle::current(),
    );
    let tickets =
        mainstem_mqtt_store::outcomes::Tickets::new(&front.node, &router, &front_mqtt::WorkerConnections);
    let queues = Arc::new(Queues::new(&router, &front.node, Arc::clone(&front.access)));
    let topics = front_kafka::TopicRoutes::new(&router, &front.node, &front.access);
    let republisher = Republisher::new(&router, &front.access);
    let outlet = Arc::new(Fronts {
        republisher: Arc::clone(&republisher),
        topics: Arc::clone(&topics),
        node: Arc::clone(&front.node),
        router: Arc::clone(&router),
        jetstream: Arc::clone(&jetstream),
        mqtt: Arc::clone(&tickets),
        mqtt_shares: front_mqtt::SharedDeliveries::new(&front.node),
        kafka: Arc::clone(kafka),
        queues: Arc::clone(&queues),
        inboxes: Inboxes::new(&front.node),
    });
    let starting = Streams::start(Parts {
        log: Arc::clone(&store.log),
        state: Arc::clone(&store.state),
        options: settings,
        outlet,
        clock: Arc::new(SystemClock::new()),
        cluster: of_cluster,
    });
    let streams = match running.handle().spawn(starting).await {
        Ok(Ok(streams)) => streams,
        Ok(Err(error)) if has_peers && (error.is_loss() || damage::of(&store).is_some()) => {
            return Err(StartError::Damaged {
                what: error.to_string(),
                folder,
            });
        }
        Ok(Err(error)) => return Err(not_started(error, &folder)),
        Err(panic) => return Err(StartError::Streams(panic.to_string())),
    };
    if recovers {
        recover::done(&folder).map_err(|source| StartError::File {
            what: "cannot remove the forced recovery marker".to_owned(),
            source,
        })?;
    }
    router.open(&streams);
    running
        .handle()
        .spawn(Arc::clone(&republisher).run(Arc::clone(&streams)));
    jetstream.open(Arc::clone(&streams), &Handle::current());
    streams.serve(Service::Mqtt, &tickets, |mqtt, request| mqtt.asked(request));
    streams.serve(Service::Kafka, kafka, |kafka, request| kafka.asked(request));
    streams.serve(Service::Queues, &queues, |queues, request| queues.asked(request));
    let of_mqtt = mainstem_mqtt_store::store::Store::new(
        Arc::clone(&mqtt.access),
        Arc::clone(&streams),
        tickets,
        Handle::current(),
    );
    mqtt.set_store(Some(of_mqtt));
    let topologies = Topologies::new(Arc::clone(&streams), Handle::current());
    queues.open(&streams, &topologies);
    streams.serve(Service::Topology, &topologies, Topologies::answer);
    let backend = Backend {
        node: Arc::clone(&front.node),
        streams: Arc::clone(&streams),
        queues: Arc::clone(&queues),
        topologies,
        runtime: Handle::current(),
    }
    .start();
    amqp.set_store(Some(Arc::clone(&backend)));
    stomp.set_store(Some(Arc::clone(&backend)));
    others.clients.streams.store(Some(Arc::clone(&streams)));
    others.clients.router.store(Some(Arc::clone(&router)));
    kafka.set_streams(Some((Arc::clone(&streams), topics)));
    let store = Arc::new(store);
    others
        .management
        .set_store(kafka.store().map(|topics| mainstem_management::Store {
            sources: Arc::clone(&jetstream.sources),
            republisher: Arc::clone(&republisher),
            storage: Arc::clone(&store),
            streams: Arc::clone(&streams),
            router: Arc::clone(&router),
            queues: Arc::clone(&queues),
            topics,
            backend,
        }));
    let http = others.http_fronts();
    if options.personality == Personality::Mainstem {
        others
            .management
            .open_audit_log(folder.join(http::AUDIT_DIRECTORY));
    }
    http::attach(&http, &streams, front, kafka, &others.management);
    tracing::info!("Took {:.3} s to start JetStream", began.elapsed().as_secs_f64());
    Ok(Some(Running {
        store,
        management: Arc::clone(&others.management),
        streams,
        router,
        republisher,
        front: jetstream,
        queues,
        mqtt: Arc::clone(mqtt),
        stomp: Arc::clone(stomp),
        clients: Arc::clone(&others.clients),
        amqp: Arc::clone(amqp),
        kafka: Arc::clone(kafka),
        http,
        runtime: running.0.take(),
    }))
}

/// The result of opening the store in a directory.
struct Opened {
    folder: PathBuf,
    bounds: Bounds,
    store: Result<Storage, StartError>,
}

async fn open_in(options: &Options, folder: PathBuf) -> Result<Opened, StartError> {
    let bounds = Bounds::of(&options.streams, &folder)?;
    announce(&options.streams, &folder, &bounds);
    let opening = (options.streams.clone(), folder.clone());
    let jobs = options.limits.pools.storage_jobs();
    // Open on a blocking thread, so that signals are still handled while a large store opens.
    #[allow(clippy::disallowed_methods, reason = "once, at the start")]
    let opened = tokio::task::spawn_blocking(move || open(&opening.0, &opening.1, jobs)).await;
    let store = opened.map_err(|panic| StartError::Streams(panic.to_string()))?;
    Ok(Opened {
        folder,
        bounds,
        store,
    })
}

/// Opens a standalone node's store. In nats-server mode without `store_dir`, all processes default to the same directory, so a
/// process that finds it locked uses a numbered alternative.
async fn open_alone(options: &Options) -> Result<Opened, StartError> {
    let is_named = options.personality == Personality::Mainstem || options.data_dir != default_store_dir();
    let mut folder = folder(options);
    let mut number = 1;
    loop {
        identity::is_alone(&folder).map_err(of_number)?;
        let opened = open_in(options, folder).await?;
        let is_taken = matches!(
            &opened.store,
            Err(StartError::Store {
                source: StorageError::Locked(_),
                ..
            })
        );
        if is_named || !is_taken || number == MAX_UNNAMED {
            return Ok(opened);
        }
        number += 1;
        folder = options
            .data_dir
            .with_file_name(format!("nats-{number}"))
            .join(NATS_FOLDER);
        tracing::warn!(
            "{} is in use by another server, using {} instead: set --store_dir to use the same directory on \
             every start",
            opened.folder.display(),
            folder.display()
        );
    }
}

/// Whether startup has no existing store to open.
pub(super) fn is_new(options: &Options) -> bool {
    !options.streams.enabled || !mainstem_storage::has_store(&folder(options))
}

/// Sets up a client-only node, which forwards stream operations to its peers. Returns `None` outside a cluster.
pub(super) fn hand_over(
    options: &Options,
    cluster: Option<&Clustered>,
    front: &Arc<Front>,
    others: &Others,
) -> Option<Arc<GuestFront>> {
    let transport = &cluster?.transport;
    let of_front = GuestFront::new(&front.jetstream_context);
    let told = Arc::clone(&of_front);
    let guest = Guest::new(
        transport,
        options.cluster.peers.len(),
        Box::new(move |captured| told.captured(captured)),
    );
    others.stomp.front.state.guest.store(Some(Arc::clone(&guest)));
    others.clients.guest.store(Some(Arc::clone(&guest)));
    others.management.serve_as_guest(&guest);
    of_front.open(guest);
    Some(of_front)
}

/// Shuts a runtime down in the background when dropped, because dropping it in async code would panic.
struct Starting(Option<Runtime>);

impl Starting {
    fn handle(&self) -> Handle {
        self.0
            .as_ref()
            .map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Running {
    /// Completes accepted requests, and durably saves the consumers' positions.
    pub(super) async fn stop(&self) {
        self.front.close();
        self.mqtt.set_store(None);
        self.stomp.set_store(None);
        self.clients.streams.store(None);
        self.clients.router.store(None);
        self.amqp.set_store(None);
        http::detach(&self.http);
        self.management.set_store(None);
        self.kafka.set_streams(None);
        self.store.give_up_waiting();
        let streams = Arc::clone(&self.streams);
        let stopping = async move { streams.shutdown().await };
        let handle = self
            .runtime
            .as_ref()
            .map_or_else(Handle::current, |runtime| runtime.handle().clone());
        if let Err(panic) = handle.spawn(stopping).await {
            tracing::error!("streams did not stop cleanly: {panic}");
        }
    }

    /// Applies new storage limits, the set of accounts with streams, and their limits.
    pub(super) fn reload(&self, old: &StreamsOptions, options: &StreamsOptions) {
        let bytes = |options: &StreamsOptions| (options.max_memory_bytes, options.max_store_bytes);
        if bytes(old) != bytes(options) {
            match Bounds::of(options, &self.front.config().store_dir) {
                Ok(bounds) => self.set_bounds(&bounds),
                Err(error) => tracing::error!("cannot update stream storage limits: {error}"),
            }
        }
        for account in self.front.tap_accounts(&enabled(options)) {
            tracing::warn!(
                "streams are disabled for account {account}: stored data stays readable until a restart"
            );
        }
        self.streams
            .set_account_limits(default_limits(options), &account_limits(options));
    }

    fn set_bounds(&self, bounds: &Bounds) {
        let (memory, store) = (bounds.memory_bytes, bounds.store_bytes);
        self.streams.set_limits(signed(Some(memory)), signed(Some(store)));
        self.front.set_bounds(memory, store);
        tracing::info!(
            "Stream storage limits: {} in memory and {} on disk",
            friendly(memory),
            friendly(store)
        );
    }

    /// Stops streams while the broker keeps running, and closes the store so that it can be reopened.
    pub(super) async fn end(mut self) {
        self.stop().await;
        self.republisher.close();
        self.router.close();
        self.front.retire().await;
        if let Some(runtime) = self.runtime.take() {
            // Wait for the runtime's tasks, which hold the store open.
            #[allow(clippy::disallowed_methods, reason = "once, at the end")]
            let ended = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(ENDING)).await;
            if let Err(panic) = ended {
                tracing::error!("streams did not shut down cleanly: {panic}");
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns the store's directory.
pub(super) fn folder(options: &Options) -> PathBuf {
    match options.personality {
        Personality::Mainstem => options.data_dir.clone(),
        Personality::NatsServer => options.data_dir.join(NATS_FOLDER),
    }
}

fn open(options: &StreamsOptions, folder: &Path, background_jobs: usize) -> Result<Storage, StartError> {
    let of_disk = mainstem_storage::Options::on(folder);
    let store_options = mainstem_storage::Options {
        tail_bytes: options.tail_bytes,
        cache_bytes: options.log_cache_bytes,
        state_cache_bytes: options.index_cache_bytes,
        mark_bytes: options.min_free_bytes.unwrap_or(of_disk.mark_bytes),
        garbage: f64::from(options.max_garbage_percent) / 100.0,
        check_group: mainstem_streams::check_group,
        background_jobs,
        ..of_disk
    };
    let store = Storage::open(folder, store_options).map_err(|source| StartError::Store {
        advice: advice(&source, folder),
        source,
    })?;
    if let Some(full @ StorageError::Full { .. }) = store.read_only() {
        tracing::error!("{full}: the store is read-only and will be reopened when space is available");
    } else if let Some(damage) = store.read_only() {
        tracing::error!("{damage}");
        tracing::error!(
            "the store is read-only and rejects writes; {}",
            advice(&damage, folder)
        );
    }
    Ok(store)
}

/// Converts a failure of the stream service to start, adding advice for the operator.
fn not_started(error: mainstem_streams::StartError, folder: &Path) -> StartError {
    match error {
        mainstem_streams::StartError::Storage(source) => StartError::Store {
            advice: advice(&source, folder),
            source,
        },
        error if error.is_loss() => StartError::Streams(format!("{error}; {}", see_doctor(folder))),
        error => StartError::Streams(error.to_string()),
    }
}

/// Returns advice for the operator on a storage error.
fn advice(error: &StorageError, folder: &Path) -> String {
    match error {
        StorageError::Locked(_) => "stop the other process, or use another data_dir".to_owned(),
        StorageError::Damaged { .. } | StorageError::Truncated { .. } | StorageError::ReadOnly(_) => {
            see_doctor(folder)
        }
        StorageError::Full { .. } => "free disk space and restart".to_owned(),
        StorageError::NoFiles(_) => "raise the open file limit and restart".to_owned(),
        _ => "check that the data directory is readable and writable".to_owned(),
    }
}

fn see_doctor(folder: &Path) -> String {
    let folder = folder.display();
    format!(
        "run `mainstem doctor {folder}`; restore from a backup, or discard the lost data with `mainstem \
         doctor --accept-loss {folder}`"
    )
}
