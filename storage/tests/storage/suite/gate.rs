use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use mainstem_storage::sim::SimLog;
use mainstem_storage::{Clock, Env};

/// Lets a test pause and single-step the log's writes.
pub trait WriteGate {
    /// Blocks writes, so that nothing more becomes durable.
    fn hold(&self);
    /// Waits until a write is blocked. Does nothing for the simulated store.
    fn wait_blocked(&self);
    /// Lets the next write proceed. The simulated store completes all pending writes.
    fn step(&self);
    /// Unblocks all writes.
    fn release(&self);
}

impl WriteGate for Arc<SimLog> {
    fn hold(&self) {
        SimLog::pause_syncs(self);
    }

    fn wait_blocked(&self) {}

    fn step(&self) {
        SimLog::step(self);
    }

    fn release(&self) {
        SimLog::resume_syncs(self);
    }
}

/// Blocks the RocksDB store's writer through the injected clock, which it reads before and after each synced write.
#[derive(Default)]
pub struct WriterGate(Arc<GateClock>);

#[derive(Default)]
struct GateClock {
    inner: Mutex<Inner>,
    changed: Condvar,
}

#[derive(Default)]
struct Inner {
    clock_reads: u64,
    is_held: bool,
    permits: u64,
    is_waiting: bool,
    on_write: Option<Box<dyn FnMut() + Send>>,
}

impl WriterGate {
    pub fn env(&self) -> Env {
        Env {
            clock: self.0.clone(),
            ..Env::default()
        }
    }

    /// Sets a callback that runs on the writer thread before and after each write.
    #[allow(dead_code, reason = "not every test does")]
    pub fn on_write(&self, call: impl FnMut() + Send + 'static) {
        self.0.lock().on_write = Some(Box::new(call));
    }
}

impl Drop for WriterGate {
    fn drop(&mut self) {
        // Release even if the test panics, because closing the store joins the writer.
        self.release();
    }
}

impl GateClock {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap()
    }
}

impl WriteGate for WriterGate {
    fn hold(&self) {
        self.0.lock().is_held = true;
    }

    fn wait_blocked(&self) {
        let inner = self.0.lock();
        drop(
            self.0
                .changed
                .wait_while(inner, |inner| !inner.is_waiting)
                .unwrap(),
        );
    }

    fn step(&self) {
        let mut inner = self.0.lock();
        inner.permits += 1;
        // Clear the flag now, so that `wait_blocked` waits for the next write.
        inner.is_waiting = false;
        self.0.changed.notify_all();
    }

    fn release(&self) {
        self.0.lock().is_held = false;
        self.0.changed.notify_all();
    }
}

impl Clock for GateClock {
    fn now_ns(&self) -> u64 {
        if thread::current().name() == Some("log-writer") {
            let mut inner = self.lock();
            inner.clock_reads += 1;
            if let Some(call) = &mut inner.on_write {
                call();
            }
            if inner.clock_reads % 2 == 1 && inner.is_held && inner.permits == 0 {
                inner.is_waiting = true;
                self.changed.notify_all();
                let held = |inner: &mut Inner| inner.is_held && inner.permits == 0;
                inner = self.changed.wait_while(inner, held).unwrap();
                inner.is_waiting = false;
                inner.permits = inner.permits.saturating_sub(1);
            }
        }
        Env::default().clock.now_ns()
    }
}
