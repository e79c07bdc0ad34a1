//! The node: state shared by all workers, and their threads.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;

use send_sync::SendSync;

use crate::account::Accounts;
use crate::auth::Guards;
use crate::budget::Budget;
use crate::client_events::ClientEvents;
use crate::config::CoreLimits;
use crate::credit::Credits;
use crate::inbox::Inbox;
use crate::interest::MAX_WORKERS;
use crate::interest::destinations::is_worker;
use crate::limits::{Usage, UsageSources};
use crate::message::Batch;
use crate::output_budget::OutputBudget;
use crate::parked::{self, Lender};
use crate::peers::Peers;
use crate::worker::Worker;

/// Stack size of a worker thread. Matching recurses once per token, and a control line can hold 2,000 tokens.
const STACK_BYTES: usize = 2 * crate::profile::STACK_BYTES;

/// A closure to run on a worker's thread.
pub(crate) type Call = Box<dyn FnOnce(&Rc<Worker>) + Send>;

/// An item in a worker's inbox.
pub(crate) enum WorkerMessage {
    Batch(Arc<Batch>),
    Call(Call),
}

/// The routing state shared by all threads of the process.
#[derive(SendSync)]
pub struct Node {
    pub accounts: Accounts,
    pub limits: CoreLimits,
    pub guards: Guards,
    pub domain: crate::domain::Domain,
    pub budget: Arc<Budget>,
    output_budget: Arc<OutputBudget>,
    pub(crate) credits: Credits,
    pub usage_sources: UsageSources,
    pub client_events: Arc<ClientEvents>,
    /// Gets a permit when a [meter](crate::meter) counts something after it was read.
    pub traffic_began: Arc<tokio::sync::Notify>,
    workers: Box<[WorkerHandle]>,
    pub(crate) peers: Arc<Peers>,
    next_conn: AtomicU64,
}

/// The part of a worker that other threads can access.
#[derive(Default)]
struct WorkerHandle {
    inbox: Inbox<WorkerMessage>,
    connections: AtomicUsize,
    lender: Lender,
}

impl Node {
    /// Creates a node. Its workers do not run until [`start`](Self::start).
    pub fn new(mut limits: CoreLimits) -> Arc<Self> {
        let cores = limits.pools.cores();
        let count = if limits.workers == 0 {
            cores
        } else {
            limits.workers
        }
        .clamp(1, MAX_WORKERS);
        limits.workers = count;
        let peers = Arc::new(Peers::new(limits.peer_queue_bytes));
        Arc::new(Self {
            accounts: Accounts::new(Arc::clone(&peers)),
            budget: Budget::new(limits.request_budget_bytes),
            output_budget: OutputBudget::new(limits.output_budget_bytes),
            credits: Credits::new(&limits),
            limits,
            guards: Guards::default(),
            domain: crate::domain::Domain::default(),
            usage_sources: UsageSources::default(),
            client_events: Arc::default(),
            traffic_began: Arc::default(),
            workers: (0..count).map(|_| WorkerHandle::default()).collect(),
            peers,
            next_conn: AtomicU64::new(1),
        })
    }

    /// Returns the usage of the limits on connections and subscriptions.
    pub fn limit_usage(&self) -> Vec<Usage> {
        let mut all = self.usage_sources.measure();
        for account in self.accounts.all().iter() {
            all.extend(account.limit_usage());
        }
        all
    }

    pub fn output_budget(&self) -> &Arc<OutputBudget> {
        &self.output_budget
    }

    pub fn worker_count(&self) -> usize {
        self.workers.len()
    }

    /// Allocates a unique connection ID.
    pub fn next_conn_id(&self) -> u64 {
        self.next_conn.fetch_add(1, Ordering::Relaxed)
    }

    /// Picks the worker with the fewest connections, and counts a new one for it until [`Worker::detach`].
    pub fn assign_worker(&self) -> usize {
        let load = |handle: &WorkerHandle| handle.connections.load(Ordering::Relaxed);
        let least = self
            .workers
            .iter()
            .enumerate()
            .min_by_key(|(_, handle)| load(handle));
        let worker = least.map_or(0, |(index, _)| index);
        self.assign_to_worker(worker);
        worker
    }

    /// Counts a new connection for this worker until [`Worker::detach`].
    pub fn assign_to_worker(&self, worker: usize) {
        self.workers[worker].connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Undoes [`Node::assign`] for a connection that was never attached.
    pub fn unassign_worker(&self, worker: usize) {
        self.connection_removed(worker);
    }

    /// Returns the number of connections on all workers.
    pub fn connections(&self) -> usize {
        self.workers
            .iter()
            .map(|handle| handle.connections.load(Ordering::Relaxed))
            .sum()
    }

    pub(crate) fn connection_removed(&self, worker: usize) {
        self.workers[worker].connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Queues `call` to run on a worker's thread.
    pub fn call(&self, worker: usize, call: impl FnOnce(&Rc<Worker>) + Send + 'static) {
        self.send(worker, WorkerMessage::Call(Box::new(call)), 0);
    }

    /// Runs `query` on every worker, and collects the results.
    pub async fn query_workers<T: Send + 'static>(
        &self,
        query: impl Fn(&Rc<Worker>) -> T + Send + Sync + 'static,
    ) -> Vec<T> {
        let query = Arc::new(query);
        let mut receivers = Vec::with_capacity(self.workers.len());
        for worker in 0..self.workers.len() {
            let (sender, receiver) = tokio::sync::oneshot::channel();
            let query = Arc::clone(&query);
            self.call(worker, move |worker| {
                // The caller may have stopped waiting.
                let _ = sender.send(query(worker));
            });
            receivers.push(receiver);
        }
        let mut all = Vec::with_capacity(receivers.len());
        for result in receivers {
            if let Ok(result) = result.await {
                all.push(result);
            }
        }
        all
    }

    pub(crate) fn send(&self, worker: usize, message: WorkerMessage, bytes: usize) -> usize {
        self.workers[worker].inbox.send(message, bytes)
    }

    /// Sends a batch of size `bytes` to a worker or peer. Returns whether its queue is now over the limit.
    #[inline]
    pub(crate) fn send_to(&self, destination: usize, batch: &Arc<Batch>, bytes: usize) -> bool {
        if is_worker(destination) {
            let waiting = self.send(destination, WorkerMessage::Batch(Arc::clone(batch)), bytes);
            waiting > self.limits.worker_queue_bytes
        } else {
            self.peers.send(destination, batch, bytes)
        }
    }

    pub(crate) fn inbox(&self, worker: usize) -> &Inbox<WorkerMessage> {
        &self.workers[worker].inbox
    }

    pub(crate) fn lender(&self, worker: usize) -> &Lender {
        &self.workers[worker].lender
    }

    /// Returns the bytes in a worker's inbox.
    pub fn waiting_bytes(&self, worker: usize) -> usize {
        self.workers[worker].inbox.waiting_bytes()
    }

    /// Starts one thread per worker, which runs `setup` first and exits when `stop` becomes true.
    ///
    /// # Errors
    /// A thread or its runtime cannot be created.
    pub fn start(
        self: &Arc<Self>,
        setup: impl Fn(&Rc<Worker>) + Send + Sync + 'static,
        stop: tokio::sync::watch::Receiver<bool>,
    ) -> std::io::Result<Vec<JoinHandle<()>>> {
        let setup = Arc::new(setup);
        (0..self.workers.len())
            .map(|index| {
                let node = Arc::clone(self);
                let setup = Arc::clone(&setup);
                let stop = stop.clone();
                let runtime = self.worker_runtime(index)?;
                std::thread::Builder::new()
                    .name(format!("worker-{index}"))
                    .stack_size(STACK_BYTES)
                    .spawn(move || {
                        let _guard = AbortOnPanic;
                        let worker = Worker::new(index, node);
                        parked::set_own_worker(&worker);
                        let tasks = tokio::task::LocalSet::new();
                        tasks.block_on(&runtime, async move {
                            setup(&worker);
                            if index == 0 {
                                let node = Arc::clone(&worker.node);
                                tokio::task::spawn_local(async move { node.shed_slow_readers().await });
                            }
                            run(&worker, stop).await;
                        });
                    })
            })
            .collect()
    }

    /// Builds a worker's runtime, which [lends](crate::parked) the worker while it is parked.
    fn worker_runtime(self: &Arc<Self>, index: usize) -> std::io::Result<tokio::runtime::Runtime> {
        let (parking, unparking) = (Arc::clone(self), Arc::clone(self));
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            // SAFETY: The runtime polls no task between its two hooks.
            .on_thread_park(move || unsafe { parking.lender(index).lend() })
            .on_thread_unpark(move || unparking.lender(index).reclaim())
            .build()
    }
}

/// Aborts the process if a worker thread panics. A node without one of its workers would hang unnoticed, whereas a supervisor
/// restarts a dead one. A panic in a connection's own task ends only that connection.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("worker thread panicked; aborting");
            std::process::abort();
        }
    }
}

/// Inbox messages handled before the worker yields to poll its sockets.
const MESSAGES_PER_YIELD: usize = 16;

async fn run(worker: &Rc<Worker>, mut stop: tokio::sync::watch::Receiver<bool>) {
    let receive = async {
        loop {
            let inbox = &worker.node.workers[worker.index].inbox;
            let message = std::future::poll_fn(|cx| inbox.poll_recv(cx)).await;
            worker.receive(message, worker);
            for _ in 1..MESSAGES_PER_YIELD {
                match inbox.try_recv() {
                    Some(message) => worker.receive(message, worker),
                    None => break,
                }
            }
            worker.finish_batch();
            // A yield costs a system call. With an empty inbox, the wait for the next message polls the sockets anyway.
            if !inbox.has_reached(inbox.sent_count()) {
                tokio::task::yield_now().await;
            }
        }
    };
    tokio::select! {
        () = receive => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
}
