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
const STUCK_TIMEOUT: Duration = Duration::from_secs(60);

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
pub(in crate::start) struct Readiness {
    stage: watch::Sender<Stage>,
    /// The reason that the node is out of service, at whichever stage.
    out_of_service: Mutex<Option<&'static str>>,
}

impl Readiness {
    /// Marks the start of serving. The node becomes ready once its replicas have caught up.
    pub(in crate::start) fn mark_serving(self: &Arc<Self>, streams: Option<Arc<Streams>>) {
        let Some(streams) = streams else {
            return self.advance(Stage::Starting, Stage::Ready);
        };
        self.advance(Stage::Starting, Stage::CatchingUp);
        streams.controller().release_clients_on_failure();
        let readiness = Arc::clone(self);
        tokio::spawn(async move {
            let mut stage = readiness.stage.subscribe();
            tokio::select! {
                () = streams.wait_until_caught_up() => {
                    tracing::info!("this node has caught up with all writes acknowledged before it started");
                    readiness.advance(Stage::CatchingUp, Stage::Ready);
                }
                // Cannot fail, because this task holds the sender.
                _ = stage.wait_for(|stage| *stage == Stage::Leaving) => {}
            }
        });
    }

    /// Marks the node as shutting down, so that clients are sent elsewhere.
    pub(in crate::start) fn mark_leaving(&self) {
        self.stage.send_replace(Stage::Leaving);
    }

    /// Marks the node as not ready for this reason, or ends that.
    pub(in crate::start) fn set_out_of_service(&self, reason: Option<&'static str>) {
        *self.out_of_service.lock() = reason;
    }

    fn advance(&self, from: Stage, to: Stage) {
        self.stage.send_if_modified(|stage| {
            let is_due = *stage == from;
            if is_due {
                *stage = to;
            }
            is_due
        });
    }

    pub(in crate::start) fn check(&self) -> Result<(), Unhealthy> {
        if let Some(reason) = *self.out_of_service.lock() {
            return Err(Unhealthy::unavailable(reason));
        }
        match *self.stage.borrow() {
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
struct RuntimeProbe {
    runtime: Handle,
    ping: Mutex<Option<(JoinHandle<()>, Instant)>>,
}

impl RuntimeProbe {
    fn check(&self, now: Instant) -> Result<(), Unhealthy> {
        let mut ping = self.ping.lock();
        ping.take_if(|(task, _)| task.is_finished());
        let (_, since) = ping.get_or_insert_with(|| (self.runtime.spawn(async {}), now));
        if now - *since < STUCK_TIMEOUT {
            Ok(())
        } else {
            Err(Unhealthy::unavailable("the service threads are not responding"))
        }
    }
}

/// Registers both probes. Must be called on the `services` runtime, which `/livez` monitors.
pub(in crate::start) fn register(registry: &mut Registry, readiness: &Arc<Readiness>, node: &Arc<Node>) {
    let readiness = Arc::clone(readiness);
    registry.route(
        "/readyz",
        handler(move |_| {
            let result = readiness.check();
            async move { result.map(|()| Reply::healthy()) }
        }),
    );
    let node = Arc::clone(node);
    let services = RuntimeProbe {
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
                node.query_workers(|_| ()).await;
                progress.map(|()| Reply::healthy())
            }
        }),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(readiness: &Readiness) -> u16 {
        readiness
            .check()
            .map_or_else(|result| result.status_code, |()| 200)
    }

    #[tokio::test]
    async fn without_streams_ready_from_serving_until_shutdown() {
        let readiness = Arc::new(Readiness::default());
        assert_eq!(status(&readiness), 503);
        readiness.mark_serving(None);
        assert_eq!(status(&readiness), 200);
        readiness.mark_leaving();
        assert_eq!(status(&readiness), 503);
    }

    #[tokio::test]
    async fn a_node_is_not_ready_while_it_is_out_of_service() {
        let readiness = Arc::new(Readiness::default());
        readiness.set_out_of_service(Some("maintenance"));
        readiness.mark_serving(None);
        assert_eq!(status(&readiness), 503);
        readiness.set_out_of_service(None);
        assert_eq!(status(&readiness), 200);
    }

    #[test]
    fn a_busy_runtime_is_alive_and_a_stuck_one_is_not() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let progress = RuntimeProbe {
            runtime: runtime.handle().clone(),
            ping: Mutex::default(),
        };
        let start = Instant::now();
        assert!(progress.check(start).is_ok() && progress.check(start + STUCK_TIMEOUT / 2).is_ok());
        assert!(progress.check(start + STUCK_TIMEOUT).is_err());
        runtime.block_on(runtime.spawn(async {})).unwrap();
        assert!(progress.check(start + STUCK_TIMEOUT).is_ok());
    }

    #[test]
    fn a_leaving_node_never_becomes_ready() {
        let readiness = Readiness::default();
        readiness.advance(Stage::Starting, Stage::CatchingUp);
        assert_eq!(status(&readiness), 503);
        readiness.mark_leaving();
        readiness.advance(Stage::CatchingUp, Stage::Ready);
        assert_eq!(status(&readiness), 503);
    }
}
