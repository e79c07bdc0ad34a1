//! The system account's events and services, and the requests with which any account asks about itself. Monitoring responses
//! come from the same code as HTTP monitoring.
//!
//! Deliberate differences from nats-server:
//! - There is no response for endpoints that monitoring lacks.
//! - Events hold no JWT, and a failed login is not also a disconnect from the global account.
//! - `SERVER.CONNS` events are coalesced, cover the global account, and have no second, older subject.
//! - Other accounts than the system account do not see the names of inboxes.

mod accounts;
mod control;
mod envelope;
mod events;
mod heartbeat;
mod options;
mod queues;
mod relay;
mod request;
mod respond;
mod statsz;
mod taps;
mod user_info;

use std::sync::Arc;
use std::time::Duration;

use front_common::connection_registry::ConnectionSource;
use mainstem_core::Injection;
use mainstem_core::account::Account;
use mainstem_monitoring::{Handler, Registry};
use tokio::sync::{mpsc, oneshot};

pub use self::envelope::ServerInfo;
use self::events::EventQueue;
use self::queues::RequestQueues;
use crate::front::Front;
use crate::monitor::MonitorSource;

/// Time limit for handing the last events to the other nodes.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(250);
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A request to reload the configuration, to be answered with the outcome.
pub type ReloadRequest = oneshot::Sender<Result<(), String>>;

/// What the services and the event tasks share.
struct Context {
    front: Arc<Front>,
    /// The system account.
    account: Arc<Account>,
    source: Arc<dyn MonitorSource>,
    /// Monitoring handlers by path.
    handlers: Vec<(&'static str, Handler)>,
    /// The connections of each protocol, by its name.
    connections: Vec<(&'static str, ConnectionSource)>,
    reloads: mpsc::Sender<ReloadRequest>,
}

impl Context {
    fn handler(&self, path: &str) -> Option<&Handler> {
        let found = self.handlers.iter().find(|(served, _)| *served == path);
        found.map(|(_, handler)| handler)
    }

    /// Publishes an event in the system account.
    fn publish(&self, subject: &str, payload: &str) {
        let mut injection = Injection::new(&self.account).deliver_to_taps();
        injection.push(
            subject.as_bytes(),
            subject.as_bytes(),
            b"",
            b"",
            payload.as_bytes(),
        );
        self.front.node.inject(injection);
    }
}

/// The running events and services.
pub struct System {
    front: Arc<Front>,
    events: EventQueue,
    reloads: mpsc::Receiver<ReloadRequest>,
}

impl System {
    /// Starts serving, with the endpoints registered so far. Spawns tasks on the current runtime.
    pub fn start(
        front: &Arc<Front>,
        source: &Arc<dyn MonitorSource>,
        registry: &Registry,
        connections: Vec<(&'static str, ConnectionSource)>,
    ) -> Self {
        let (reload_sender, reloads) = mpsc::channel(1);
        let context = Arc::new(Context {
            front: Arc::clone(front),
            account: front.node.accounts.get_or_create(&front.system_account),
            source: Arc::clone(source),
            handlers: request::monitoring_paths()
                .filter_map(|path| Some((path, registry.handler(path)?)))
                .collect(),
            connections,
            reloads: reload_sender,
        });
        taps::install(&context, &RequestQueues::start(&context));
        Self {
            front: Arc::clone(front),
            events: EventQueue::start(&context, heartbeat::start(&context)),
            reloads,
        }
    }

    /// Waits for a `RELOAD` request. Cancel safe.
    pub async fn next_reload(&mut self) -> Option<ReloadRequest> {
        self.reloads.recv().await
    }

    pub fn announce_lame_duck(&self) {
        self.events.announce("LAMEDUCK");
    }

    pub async fn announce_shutdown(&self) {
        self.events.announce("SHUTDOWN");
        // On a timeout, this node's subscribers may be closed before they get the event.
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.events.flush()).await;
    }

    /// Waits briefly until the other nodes have the events so far. Returns at once if nobody has ever listened.
    pub async fn flush(&self) {
        let flushed = async {
            let is_pending = || {
                let cluster = self.front.cluster_snapshot().unwrap_or_default();
                cluster.connected().any(|route| route.pending_bytes > 0)
            };
            if self.events.flush().await {
                while is_pending() {
                    tokio::time::sleep(FLUSH_POLL_INTERVAL).await;
                }
            }
        };
        // A peer that is slow must not delay the shutdown.
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await;
    }
}
