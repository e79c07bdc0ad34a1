//! The `/readyz` and `/livez` probes: whether clients should be sent to this node, and whether the process is still responsive.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_core::Node;
use mainstem_monitoring::{Registry, Reply, Unhealthy, handler};
use mainstem_streams::Streams;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A runtime that has not started a task for this long is stuck, not busy.
const STUCK: Duration = Duration::from_secs(60);

/// The broker's lifecycle stage. Once ready, it stays ready until shutdown: a lost quorum affects all nodes, and taking them out
/// of service would leave clients with none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Starting,
    CatchingUp,
    Ready,
    Leaving,
}

#[derive(Debug, Default)]
pub(in crate::start) struct Readiness(watch::Sender<Stage>);

impl Readiness {
    /// Marks the start of serving. The node becomes ready once its replicas have caught up.
    pub(in crate::start) fn serve(self: &Arc<Self>, streams: Option<Arc<Streams>>) {
        let Some(streams) = streams else {
            return self.pass(Stage::Starting, Stage::Ready);
        };
        self.pass(Stage::Starting, Stage::CatchingUp);
        let readiness = Arc::clone(self);
        tokio::spawn(async move {
            let mut stage = readiness.0.subscribe();
            tokio::select! {
                () = streams.until_current() => {
                    tracing::info!("this node has caught up with all writes acknowledged before it started");
                    readiness.pass(Stage::CatchingUp, Stage::Ready);
                }
                // Cannot fail, because this task holds the sender.
                _ = stage.wait_for(|stage| *stage == Stage::Leaving) => {}
            }
        });
    }

    /// Marks the node as shutting down, so that clients are sent elsewhere.
    pub(in crate::start) fn leave(&self) {
        self.0.send_replace(Stage::Leaving);
    }

    fn pass(&self, from: Stage, to: Stage) {
        self.0.send_if_modified(|stage| {
            let is_due = *stage == from;
            if is_due {
                *stage = to;
            }
            is_due
        });
    }

    fn look(&self) -> Result<(), Unhealthy> {
        match *self.0.borrow() {
            Stage::Starting => Err(Unhealthy::unavailable("not accepting clients yet")),
            Stage::CatchingUp => Err(Unhealthy::unavailable(
                "replicas are catching up with writes acknowledged before this node started",
            )),
            Stage::Ready => Ok(()),
            Stage::Leaving => Err(Unhealthy::unavailable("this node is shutting down")),
        }
    }
}

/// Checks that a runtime makes progress, without blocking on it: each check inspects the task that an earlier check spawned.
struct Progress {
    runtime: Handle,
    ping: Mutex<Option<(JoinHandle<()>, Instant)>>,
}

impl Progress {
    fn check(&self, now: Instant) -> Result<(), Unhealthy> {
        let mut ping = self.ping.lock();
        ping.take_if(|(task, _)| task.is_finished());
        let (_, since) = ping.get_or_insert_with(|| (self.runtime.spawn(async {}), now));
        match now - *since < STUCK {
            true => Ok(()),
            false => Err(Unhealthy::unavailable("the service threads are not responding")),
        }
    }
}

/// Registers both probes. Must be called on the `services` runtime, which `/livez` monitors.
pub(in crate::start) fn register(registry: &mut Registry, readiness: &Arc<Readiness>, node: &Arc<Node>) {
    let readiness = Arc::clone(readiness);
    registry.route(
        "/readyz",
        handler(move |_| {
            let found = readiness.look();
            async move { found.map(|()| Reply::well()) }
        }),
    );
    let node = Arc::clone(node);
    let services = Progress {
        runtime: Handle::current(),
        ping: Mutex::default(),
    };
    registry.route(
        "/livez",
        handler(move |_| {
            let node = Arc::clone(&node);
            let progress = services.check(Instant::now());
            async move {
                // A stuck worker blocks this call, so the probe fails by timing out.
                node.ask_all(|_| ()).await;
                progress.map(|()| Reply::well())
            }
        }),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(readiness: &Readiness) -> u16 {
        readiness.look().map_or_else(|found| found.status_code, |()| 200)
    }

    #[tokio::test]
    async fn a_broker_without_streams_is_ready_once_it_serves_and_until_it_leaves() {
        let readiness = Arc::new(Readiness::default());
        assert_eq!(status(&readiness), 503);
        readiness.serve(None);
        assert_eq!(status(&readiness), 200);
        readiness.leave();
        assert_eq!(status(&readiness), 503);
    }

    #[test]
    fn a_busy_runtime_is_alive_and_a_stuck_one_is_not() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let progress = Progress {
            runtime: runtime.handle().clone(),
            ping: Mutex::default(),
        };
        let start = Instant::now();
        assert!(progress.check(start).is_ok() && progress.check(start + STUCK / 2).is_ok());
        assert!(progress.check(start + STUCK).is_err());
        runtime.block_on(runtime.spawn(async {})).unwrap();
        assert!(progress.check(start + STUCK).is_ok());
    }

    #[test]
    fn one_that_leaves_does_not_come_back() {
        let readiness = Readiness::default();
        readiness.pass(Stage::Starting, Stage::CatchingUp);
        assert_eq!(status(&readiness), 503);
        readiness.leave();
        readiness.pass(Stage::CatchingUp, Stage::Ready);
        assert_eq!(status(&readiness), 503);
    }
}
