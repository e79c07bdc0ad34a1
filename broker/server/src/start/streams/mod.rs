//! Opens the store, and starts and stops the stream service and everything built on it.

mod capacity;
mod limit_keeper;
mod operator;
mod settings;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use front_jetstream::{ClientOnlyFront, JetStream};
use front_nats::Front;
use mainstem_config::memory_plan::{MemoryPlan, Part};
use mainstem_config::nats_server::default_store_dir;
use mainstem_config::options::{Options, Personality, StreamsOptions};
use mainstem_exchanges::Topologies;
use mainstem_monitoring::{HealthCheck, Unhealthy};
use mainstem_queues::{Backend, Inboxes, Queues};
use mainstem_routing::{Republisher, Router};
use mainstem_storage::{Storage, StorageError};
use mainstem_streams::{ClientOnlyNode, Service, ServiceParts, Streams};
use parking_lot::Mutex;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::Notify;

use self::limit_keeper::LimitKeeper;
use self::settings::{
    StorageLimits, account_limits, default_limits, format_bytes, front_config, log_banner, service_options,
};
use super::cluster::{ClusterNode, node_id_error};
use super::data_dir::{damage, identity, recover};
use super::fronts::Frontends;
use super::stream_events::EventDispatcher;
use super::{StartError, http, memory_plan};

/// Time limit for tasks to finish when a reload disables streams.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of tasks that a busy runtime thread runs between polls of timers and I/O.
const TASKS_PER_EVENT_POLL: u32 = 8;

/// The subdirectory of `store_dir` in which nats-server keeps its store.
const NATS_SUBDIRECTORY: &str = "jetstream";

/// Handles to the running streams and their store, for monitoring.
#[derive(Clone)]
pub(super) struct StreamHandles {
    pub(super) store: Arc<Storage>,
    pub(super) streams: Arc<Streams>,
    pub(super) router: Arc<Router>,
}

/// The currently running streams, if any. A reload may stop or replace them.
#[derive(Clone, Default)]
pub(super) struct CurrentStreams {
    handles: Arc<Mutex<Option<StreamHandles>>>,
    /// Notified when the streams are replaced, or their store fails.
    pub(super) changed: Arc<Notify>,
}

impl CurrentStreams {
    pub(super) fn set(&self, running: Option<&RunningStreams>) {
        *self.handles.lock() = running.map(|running| StreamHandles {
            store: Arc::clone(&running.store),
            streams: Arc::clone(&running.streams),
            router: Arc::clone(&running.router),
        });
        if let Some(running) = running {
            let changed = Arc::clone(&self.changed);
            running.store.on_failure(move || changed.notify_one());
        }
        self.changed.notify_one();
    }

    pub(super) fn get(&self) -> Option<StreamHandles> {
        self.handles.lock().clone()
    }

    /// Returns a health check that fails while the store is read-only.
    pub(super) fn health(&self) -> HealthCheck {
        let current = self.clone();
        Arc::new(move |_| {
            let damage = current.get().and_then(|handles| handles.store.read_only());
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
const MAX_DEFAULT_STORES: usize = 64;

/// The running stream service, its store, and the frontends attached to it.
pub(super) struct RunningStreams {
    republisher: Arc<Republisher>,
    keeper: Arc<LimitKeeper>,
    pub(super) store: Arc<Storage>,
    pub(super) streams: Arc<Streams>,
    pub(super) router: Arc<Router>,
    pub(super) jetstream: Arc<JetStream>,
    pub(super) queues: Arc<Queues>,
    mqtt: Arc<front_mqtt::Front>,
    stomp: Arc<front_stomp::Front>,
    clients: Arc<front_clients::Clients>,
    amqp: Arc<front_amqp::Front>,
    kafka: Arc<front_kafka::Front>,
    http: http::Fronts,
    management: Arc<mainstem_management::Service>,
    directory: Arc<mainstem_identity::Directory>,
    /// Set in operator mode, where the account JWTs replace the accounts' options.
    jwt_accounts: Option<Arc<mainstem_auth::Access>>,
    /// A dedicated runtime, so that streams neither delay nor are delayed by handshakes and monitoring.
    runtime: Option<Runtime>,
}

/// Opens the store and starts streams, if they are enabled. Must run before clients are served.
pub(super) async fn start(
    options: &Options,
    front: &Arc<Front>,
    frontends: &Frontends,
    cluster: Option<&ClusterNode>,
) -> Result<Option<RunningStreams>, StartError> {
    if !options.streams.enabled {
        return Ok(None);
    }
    let plan = memory_plan(options);
    let mut tier = options.tiered_storage.load()?;
    if let Some(tier) = &mut tier {
        tier.memory_bytes = plan.bytes(Part::Tier);
    }
    tracing::info!("Starting JetStream");
    let began = Instant::now();
    let OpenedStore { dir, bounds, store } = match cluster {
        Some(_) => open_in(options, store_dir(options)).await?,
        None => open_standalone(options).await?,
    };
    let has_peers = damage::has_peers(options);
    let store = match (store, has_peers) {
        (Err(StartError::Store { source, .. }), true) if damage::is_damage(&source) => {
            return Err(StartError::Damaged {
                what: source.to_string(),
                directory: dir,
            });
        }
        (store, _) => store?,
    };
    if let (Some(what), true) = (damage::store_damage(&store), has_peers) {
        return Err(StartError::Damaged {
            what: what.to_string(),
            directory: dir,
        });
    }
    if let Some(cluster) = cluster.filter(|_| damage::store_damage(&store).is_none()) {
        identity::record_start(&dir, cluster.identity.start_count).map_err(node_id_error)?;
    }
    let is_forced_recovery = cluster.is_some() && recover::is_requested(&dir);
    if is_forced_recovery {
        tracing::warn!("forced recovery: continuing as a single node; data held only by other nodes is lost");
    }
    let jetstream = JetStream::new(&front.jetstream_context, front_config(options, &dir, &bounds));
    let pools = plan.core.pools;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(pools.stream_threads(cluster.is_some()))
        .event_interval(TASKS_PER_EVENT_POLL)
        .thread_name("streams")
        .thread_stack_size(mainstem_core::profile::STACK_BYTES)
        .enable_all()
        .build()
        .map_err(StartError::Threads)?;
    // On an early return, the guard shuts the runtime down without blocking.
    let mut runtime_guard = RuntimeGuard(Some(runtime));
    let mut settings = service_options(&options.streams, &bounds);
    let is_operator_mode = options.auth.operator.is_some();
    if is_operator_mode {
        operator::set_initial_limits(&mut settings, &front.access.users());
    }
    settings.tier = tier;
    settings.raft.dirty_bytes = settings.raft.dirty_bytes.min(plan.dirty_bytes());
    settings.raft.memory_snapshot_bytes = settings
        .raft
        .memory_snapshot_bytes
        .min(plan.memory_garbage_bytes() as u64);
    settings.raft.memory_lag_bytes = plan.memory_lag_bytes() as u64;
    settings.reader_threads = pools.reader_threads();
    settings.standalone_groups = pools.stream_groups();
    if let Some(cluster) = cluster {
        settings.raft.node_id = cluster.transport.node_id();
        settings.raft.snapshot_send_bytes_per_s = options.cluster.snapshot_bytes_per_s;
        settings.raft.max_lag_bytes = options.cluster.max_lag_bytes;
    }
    let cluster_config = match cluster {
        Some(cluster) => Some(cluster.streams_config(&options.cluster, front).await),
        None => None,
    };
    let mqtt = &frontends.mqtt.front;
    let stomp = &frontends.stomp.front;
    let amqp = &frontends.amqp.front;
    let kafka = &frontends.kafka.front;
    let router = Router::new(
        &front.node,
        &front.clock,
        Arc::<JetStream>::clone(&jetstream),
        cluster.is_some(),
        Handle::current(),
    );
    let tickets = mainstem_mqtt_store::outcomes::TicketDispatcher::new(
        &front.node,
        &router,
        &front_mqtt::WorkerConnections,
    );
    let queues = Arc::new(Queues::new(&router, &front.node, Arc::clone(&front.access)));
    queues.set_default_consumer_timeout(options.amqp.consumer_timeout_ms);
    let topics = front_kafka::TopicRoutes::new(&router, &front.node, &front.access);
    let republisher = Republisher::new(&router, &front.access);
    let events = Arc::new(EventDispatcher {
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
    let starting = Streams::start(ServiceParts {
        log: Arc::clone(&store.log),
        state: Arc::clone(&store.state),
        options: settings,
        events,
        clock: Arc::clone(&front.clock),
        cluster: cluster_config,
    });
    let streams = match runtime_guard.handle().spawn(starting).await {
        Ok(Ok(streams)) => streams,
        Ok(Err(error)) if has_peers && (error.is_loss() || damage::store_damage(&store).is_some()) => {
            if error.is_rollback() {
                damage::mark_stale(&dir);
            }
            return Err(StartError::Damaged {
                what: error.to_string(),
                directory: dir,
            });
        }
        Ok(Err(error)) => return Err(start_error(error, &dir)),
        Err(panic) => return Err(StartError::Streams(panic.to_string())),
    };
    if is_forced_recovery {
        recover::complete(&dir).map_err(|source| StartError::File {
            what: "cannot remove the forced recovery marker".to_owned(),
            source,
        })?;
    }
    let directory = Arc::clone(&frontends.identity.directory);
    directory.attach(&streams).await;
    // The stored streams were announced before the directory had loaded its users and revocations. Their owners are
    // authorized again before any message is routed.
    topics.reauthorize();
    republisher.reauthorize();
    router.open(&streams);
    runtime_guard
        .handle()
        .spawn(Arc::clone(&republisher).run(Arc::clone(&streams)));
    jetstream.open(Arc::clone(&streams), &Handle::current());
    if is_operator_mode {
        operator::follow_accounts(&front.access, &jetstream, &streams);
    }
    streams.cluster().serve(Service::Mqtt, &tickets, |mqtt, request| {
        mqtt.on_peer_request(request)
    });
    streams.cluster().serve(Service::Kafka, kafka, |kafka, request| {
        kafka.handle_peer_request(request)
    });
    streams
        .cluster()
        .serve(Service::Queues, &queues, |queues, request| {
            queues.on_peer_request(request)
        });
    let mqtt_store = mainstem_mqtt_store::store::Store::new(
        Arc::clone(&mqtt.access),
        Arc::clone(&streams),
        tickets,
        Handle::current(),
    );
    mqtt.set_store(Some(mqtt_store));
    let topologies = Topologies::new(Arc::clone(&streams), Handle::current());
    queues.open(&streams, &topologies);
    streams
        .cluster()
        .serve(Service::Topology, &topologies, Topologies::handle_peer_request);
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
    frontends.clients.streams.store(Some(Arc::clone(&streams)));
    frontends.clients.router.store(Some(Arc::clone(&router)));
    kafka.set_streams(Some((Arc::clone(&streams), topics)));
    let store = Arc::new(store);
    let keeper = LimitKeeper::new(&streams, &store, &jetstream, bounds, plan.limit_bytes as u64);
    runtime_guard.handle().spawn(Arc::clone(&keeper).run());
    frontends
        .management
        .set_store(kafka.topics().map(|topics| mainstem_management::Store {
            sources: Arc::clone(&jetstream.sources),
            republisher: Arc::clone(&republisher),
            storage: Arc::clone(&store),
            streams: Arc::clone(&streams),
            router: Arc::clone(&router),
            queues: Arc::clone(&queues),
            topics,
            backend,
        }));
    let http = frontends.http_fronts();
    if options.personality == Personality::Mainstem {
        frontends
            .management
            .open_audit_log(dir.join(http::AUDIT_DIRECTORY));
    }
    http::attach(&http, &streams, front, kafka, &frontends.management);
    tracing::info!("Took {:.3} s to start JetStream", began.elapsed().as_secs_f64());
    Ok(Some(RunningStreams {
        store,
        keeper,
        management: Arc::clone(&frontends.management),
        directory,
        jwt_accounts: is_operator_mode.then(|| Arc::clone(&front.access)),
        streams,
        router,
        republisher,
        jetstream,
        queues,
        mqtt: Arc::clone(mqtt),
        stomp: Arc::clone(stomp),
        clients: Arc::clone(&frontends.clients),
        amqp: Arc::clone(amqp),
        kafka: Arc::clone(kafka),
        http,
        runtime: runtime_guard.0.take(),
    }))
}

/// The result of opening the store in a directory.
struct OpenedStore {
    dir: PathBuf,
    bounds: StorageLimits,
    store: Result<Storage, StartError>,
}

async fn open_in(options: &Options, dir: PathBuf) -> Result<OpenedStore, StartError> {
    let bounds = StorageLimits::resolve(options, &dir)?;
    log_banner(&options.streams, &dir, &bounds);
    let opening = (options.streams.clone(), dir.clone());
    let plan = memory_plan(options);
    let has_peers = damage::has_peers(options);
    // Open on a blocking thread, so that signals are still handled while a large store opens.
    #[allow(clippy::disallowed_methods, reason = "once, at the start")]
    let opened = tokio::task::spawn_blocking(move || open(&opening.0, &opening.1, &plan, has_peers)).await;
    let store = opened.map_err(|panic| StartError::Streams(panic.to_string()))?;
    Ok(OpenedStore { dir, bounds, store })
}

/// Opens a standalone node's store. In nats-server mode without `store_dir`, all processes default to the same directory, so a
/// process that finds it locked uses a numbered alternative.
async fn open_standalone(options: &Options) -> Result<OpenedStore, StartError> {
    let is_explicit = options.personality == Personality::Mainstem || options.data_dir != default_store_dir();
    let mut dir = store_dir(options);
    let mut number = 1;
    loop {
        identity::check_standalone(&dir).map_err(node_id_error)?;
        let opened = open_in(options, dir).await?;
        let is_locked = matches!(
            &opened.store,
            Err(StartError::Store {
                source: StorageError::Locked(_),
                ..
            })
        );
        if is_explicit || !is_locked || number == MAX_DEFAULT_STORES {
            return Ok(opened);
        }
        number += 1;
        dir = options
            .data_dir
            .with_file_name(format!("nats-{number}"))
            .join(NATS_SUBDIRECTORY);
        tracing::warn!(
            "{} is in use by another server, using {} instead: set --store_dir to use the same directory on \
             every start",
            opened.dir.display(),
            dir.display()
        );
    }
}

/// Whether startup has no existing store to open.
pub(super) fn has_no_existing_store(options: &Options) -> bool {
    !options.streams.enabled || !mainstem_storage::has_store(&store_dir(options))
}

/// Sets up a client-only node, which forwards stream operations to its peers. Returns `None` outside a cluster.
pub(super) fn start_client_only(
    options: &Options,
    cluster: Option<&ClusterNode>,
    front: &Arc<Front>,
    frontends: &Frontends,
) -> Option<Arc<ClientOnlyFront>> {
    let transport = &cluster?.transport;
    front.node.set_client_only();
    let client_only_front = ClientOnlyFront::new(&front.jetstream_context);
    let notified = Arc::clone(&client_only_front);
    let client_only = ClientOnlyNode::new(
        transport,
        options.cluster.peers.len(),
        Box::new(move |captured| notified.set_captured(captured)),
    );
    frontends
        .stomp
        .front
        .state
        .client_only_node
        .store(Some(Arc::clone(&client_only)));
    frontends
        .clients
        .client_only
        .store(Some(Arc::clone(&client_only)));
    frontends.management.serve_as_client_only(&client_only);
    frontends.identity.directory.attach_client_only(&client_only);
    client_only_front.open(client_only);
    Some(client_only_front)
}

/// Shuts a runtime down in the background when dropped, because dropping it in async code would panic.
struct RuntimeGuard(Option<Runtime>);

impl RuntimeGuard {
    fn handle(&self) -> Handle {
        self.0
            .as_ref()
            .map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }
}

impl Drop for RuntimeGuard {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl RunningStreams {
    /// Completes accepted requests, and durably saves the consumers' positions.
    pub(super) async fn stop(&self) {
        if let Some(access) = &self.jwt_accounts {
            access.prepare_accounts_with(|_| ());
        }
        self.jetstream.close();
        self.mqtt.set_store(None);
        self.stomp.set_store(None);
        self.clients.streams.store(None);
        self.clients.router.store(None);
        self.amqp.set_store(None);
        http::detach(&self.http);
        self.management.set_store(None);
        self.directory.detach();
        self.kafka.set_streams(None);
        self.store.fail_blocked_writes();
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
    pub(super) fn reload(&self, old: &StreamsOptions, new: &Options) {
        let options = &new.streams;
        let bytes = |options: &StreamsOptions| (options.max_memory_bytes, options.max_store_bytes);
        if bytes(old) != bytes(options) {
            match StorageLimits::resolve(new, &self.jetstream.config().store_dir) {
                Ok(bounds) => self.set_bounds(bounds),
                Err(error) => tracing::error!("cannot update stream storage limits: {error}"),
            }
            if let Some(warning) = memory_plan(new).warning() {
                tracing::warn!("{warning}");
            }
        }
        if self.jwt_accounts.is_some() {
            return;
        }
        self.streams
            .set_account_limits(default_limits(options), &account_limits(options));
        self.jetstream.tap_accounts();
    }

    /// Serves JetStream in accounts that were created since the last call.
    pub(super) fn tap_accounts(&self) {
        if self.jwt_accounts.is_none() {
            self.jetstream.tap_accounts();
        }
    }

    fn set_bounds(&self, bounds: StorageLimits) {
        let memory = bounds.memory_bytes;
        let store = bounds.store_bytes;
        self.keeper.set(bounds);
        tracing::info!(
            "Stream storage limits: {} in memory and {} on disk",
            format_bytes(memory),
            format_bytes(store)
        );
    }

    /// Stops streams while the broker keeps running, and closes the store so that it can be reopened.
    pub(super) async fn shut_down(mut self) {
        self.stop().await;
        self.republisher.close();
        self.router.close();
        self.jetstream.uninstall().await;
        if let Some(runtime) = self.runtime.take() {
            // Wait for the runtime's tasks, which hold the store open.
            #[allow(clippy::disallowed_methods, reason = "once, at the end")]
            let ended =
                tokio::task::spawn_blocking(move || runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT)).await;
            if let Err(panic) = ended {
                tracing::error!("streams did not shut down cleanly: {panic}");
            }
        }
    }
}

impl Drop for RunningStreams {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns the store's directory.
pub(super) fn store_dir(options: &Options) -> PathBuf {
    match options.personality {
        Personality::Mainstem => options.data_dir.clone(),
        Personality::NatsServer => options.data_dir.join(NATS_SUBDIRECTORY),
    }
}

fn open(
    options: &StreamsOptions,
    dir: &Path,
    plan: &MemoryPlan,
    has_peers: bool,
) -> Result<Storage, StartError> {
    let defaults = mainstem_storage::Options::for_dir(dir).with_write_buffers(plan.bytes(Part::WriteBuffers));
    let store_options = mainstem_storage::Options {
        blob_bytes: options.blob_threshold_bytes,
        tail_bytes: plan.bytes(Part::Tail),
        cache_bytes: plan.bytes(Part::LogCache),
        block_cache_bytes: plan.bytes(Part::LogBlocks),
        memory_garbage_bytes: plan.memory_garbage_bytes() as u64,
        state_cache_bytes: plan.bytes(Part::IndexCache),
        scrub_interval: std::time::Duration::from_millis(options.scrub_interval_ms),
        scrub_bytes_per_s: options.scrub_bytes_per_s,
        min_free_bytes: options.min_free_bytes.unwrap_or(defaults.min_free_bytes),
        garbage_ratio: f64::from(options.max_garbage_percent) / 100.0,
        check_group: mainstem_streams::check_group,
        repairable_end: if has_peers {
            mainstem_streams::committed_end
        } else {
            mainstem_streams::applied_end
        },
        background_jobs: plan.core.pools.storage_jobs(),
        ..defaults
    };
    let store = Storage::open(dir, store_options).map_err(|source| StartError::Store {
        advice: advice(&source, dir),
        source,
    })?;
    if let Some(full @ StorageError::Full { .. }) = store.read_only() {
        tracing::error!("{full}: the store is read-only and will be reopened when space is available");
    } else if let Some(damage) = store.read_only() {
        tracing::error!("{damage}");
        tracing::error!(
            "the store is read-only and rejects writes; {}",
            advice(&damage, dir)
        );
    }
    Ok(store)
}

/// Converts a failure of the stream service to start, adding advice for the operator.
fn start_error(error: mainstem_streams::StartError, dir: &Path) -> StartError {
    match error {
        mainstem_streams::StartError::Storage(source) => StartError::Store {
            advice: advice(&source, dir),
            source,
        },
        error if error.is_loss() => StartError::Streams(format!("{error}; {}", doctor_advice(dir))),
        error => StartError::Streams(error.to_string()),
    }
}

/// Returns advice for the operator on a storage error.
fn advice(error: &StorageError, dir: &Path) -> String {
    match error {
        StorageError::Locked(_) => "stop the other process, or use another data_dir".to_owned(),
        StorageError::Damaged { .. } | StorageError::Truncated { .. } | StorageError::ReadOnly(_) => {
            doctor_advice(dir)
        }
        StorageError::Full { .. } => "free disk space and restart".to_owned(),
        StorageError::TooManyOpenFiles(_) => "raise the open file limit and restart".to_owned(),
        _ => "check that the data directory is readable and writable".to_owned(),
    }
}

fn doctor_advice(dir: &Path) -> String {
    if crate::start::data_dir::peer_file::has_any(dir) {
        return "a node with peers recovers from them, and must not be restored from a backup".to_owned();
    }
    let dir = dir.display();
    format!(
        "run `mainstem doctor {dir}`; restore from a backup, or discard the lost data with `mainstem \
         doctor --accept-loss {dir}`"
    )
}
