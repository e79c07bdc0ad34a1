//! Hands accepted connections to workers, and closes them at shutdown.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mainstem_core::limits::Limit;
use mainstem_net::{Accepted, Greeter, Listener, SharedSecurity};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::connection::Connection;
use crate::local::{ConnectionPair, Local};
use crate::session::{Front, Session};

/// Interval between checks for remaining connections.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The running accept loops of a port.
pub(crate) struct AcceptLoops {
    accepting: watch::Sender<bool>,
    listeners: Vec<JoinHandle<io::Result<()>>>,
}

impl Default for AcceptLoops {
    fn default() -> Self {
        Self {
            accepting: watch::Sender::new(true),
            listeners: Vec::new(),
        }
    }
}

impl AcceptLoops {
    /// Starts accepting connections. `sink` receives each one and must not block.
    pub(crate) fn add<G: Greeter>(
        &mut self,
        listener: Listener,
        security: &SharedSecurity,
        greeter: G,
        sink: impl Fn(Accepted<G::State>) + Send + Sync + 'static,
    ) {
        let mut accepting = self.accepting.subscribe();
        let security = Arc::clone(security);
        let sink = move |accepted: Accepted<G::State>| {
            // A listener without a permit does not accept, so the connections that then wait cannot be counted.
            if accepted
                .permit
                .as_ref()
                .is_some_and(|permit| permit.semaphore().available_permits() == 0)
            {
                Limit::ClientSockets
                    .report("further connections wait until one closes; raise the open file limit");
            }
            sink(accepted);
        };
        self.listeners.push(tokio::spawn(async move {
            let stopped = async move {
                // An error means that the frontend was dropped, so stop in that case too.
                let _ = accepting.wait_for(|accepting| !accepting).await;
            };
            listener.run(security, Arc::new(greeter), sink, stopped).await
        }));
    }

    /// Stops accepting and waits for the listeners to close.
    pub(crate) async fn stop(&mut self) {
        self.accepting.send_replace(false);
        for listener in self.listeners.drain(..) {
            // A listener that panicked has stopped too.
            let _ = listener.await;
        }
    }
}

/// Assigns a connection permanently to the worker with the fewest connections.
pub fn hand_over<S: Session>(front: &Arc<S::Front>, accepted: Accepted<S::Greeting>) {
    on_worker::<S>(front, move |local| Connection::start(local, accepted));
}

/// Counts a new connection, and calls `start` on its worker.
pub(crate) fn on_worker<S: Session>(
    front: &Arc<S::Front>,
    start: impl FnOnce(&Rc<Local<S>>) + Send + 'static,
) {
    front.connection_count().increment();
    let node = front.node();
    let front = Arc::clone(front);
    node.call(node.assign_worker(), move |worker| match Local::<S>::current() {
        Some(local) => start(&local),
        None => {
            worker.node().unassign_worker(worker.index());
            front.connection_count().decrement();
        }
    });
}

/// A frontend's connections on this worker, except those that are closing.
pub fn open_pairs<S: Session>() -> impl Iterator<Item = ConnectionPair<S>> {
    let pairs = Local::<S>::current().map(|local| local.pairs());
    let pairs = pairs.unwrap_or_default().into_iter();
    pairs.filter(|pair| !pair.connection.is_closing())
}

/// Closes all connections of a frontend.
pub async fn close_all<S: Session>(front: &S::Front, reason: &S::Close)
where
    S::Close: Sync,
{
    let reason = reason.clone();
    let close = move |_: &_| open_pairs::<S>().for_each(|pair| pair.connection.close(reason.clone()));
    front.node().query_workers(close).await;
    // A second round trip to the workers lets the woken connection tasks run.
    front.node().query_workers(|_| ()).await;
}

/// Closes up to `count` connections of a frontend, and returns how many were closed.
pub async fn close_some<S: Session>(front: &S::Front, count: usize, reason: &S::Close) -> usize
where
    S::Close: Sync,
{
    let left = AtomicUsize::new(count);
    let reason = reason.clone();
    let close = move |_: &_| {
        let mut closed = 0;
        for pair in open_pairs::<S>() {
            let taken = left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
            if taken.is_err() {
                break;
            }
            pair.connection.close(reason.clone());
            closed += 1;
        }
        closed
    };
    front.node().query_workers(close).await.into_iter().sum()
}

/// Waits until all connections are closed, or until `timeout` elapses.
pub async fn wait_until_closed(front: &impl Front, timeout: Duration) {
    let deadline = Instant::now() + timeout;
    while front.connection_count().count() > 0 && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
