//! A tokio runtime that runs only when the simulation steps it. Dropping it ends all of a node's tasks, as a crash does.

use std::sync::Arc;

use crossbeam::channel::{Sender, bounded};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

/// How a node's blocking work, such as disk reads and checkpoints, is scheduled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scheduling {
    /// Blocking jobs run one at a time, between steps, so a seed repeats its history. Snapshot transfers and the log cleaner
    /// cannot run, because their threads wait for async tasks.
    Deterministic,
    /// The operating system schedules the blocking threads. Snapshot transfers and the log cleaner run too.
    Threaded,
}

pub struct Executor {
    /// Occupies the only blocking thread until it is dropped. It must be dropped before the runtime, which joins that thread.
    gate: Option<Sender<()>>,
    pub runtime: Runtime,
    idle: Arc<Notify>,
    scheduling: Scheduling,
}

impl Executor {
    pub fn new(scheduling: Scheduling) -> Self {
        let idle = Arc::new(Notify::new());
        let parked = Arc::clone(&idle);
        let mut builder = Builder::new_current_thread();
        builder.enable_time().on_thread_park(move || parked.notify_one());
        if scheduling == Scheduling::Deterministic {
            builder.max_blocking_threads(1);
        }
        let mut executor = Self {
            gate: None,
            runtime: builder.build().unwrap(),
            idle,
            scheduling,
        };
        executor.run_blocking_jobs();
        executor
    }

    /// Fires the timers that are due, and runs tasks until all of them wait.
    pub fn run_tasks(&self) {
        self.runtime.block_on(async {
            tokio::task::yield_now().await;
            self.idle.notified().await;
        });
    }

    /// Runs the queued blocking jobs to completion, unless the operating system schedules them.
    pub fn run_blocking_jobs(&mut self) {
        if self.scheduling == Scheduling::Threaded {
            return;
        }
        // The next gate queues behind the jobs, and replacing the previous gate lets them run.
        let (gate, signals) = bounded(0);
        self.runtime
            .spawn_blocking(move || while signals.recv().is_ok() {});
        self.gate.insert(gate).send(()).unwrap();
    }
}
