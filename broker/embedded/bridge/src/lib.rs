//! Bridges to other MQTT brokers.
//!
//! A bridge is a client of two brokers: the local one, over an in-process connection, and the peer. It republishes each message
//! on the other side with the same packet ID, and acknowledges it only after the other side has. The two brokers' sessions
//! therefore hold all in-flight messages, and the bridge itself stores only which retained values both sides have.
//!
//! This crate owns the connections to peers and the topic mappings. It must not depend on disks, streams, or any frontend other
//! than MQTT.

mod bridge;
pub mod config;
mod connect;
mod dialect;
mod error;
mod events;
mod flow;
mod link;
mod monitor;
mod pipe;
mod relay;
mod retained;
mod status;
mod subscribe;
pub mod tls;
mod topics;
mod via;
mod wire;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use front_mqtt::Front;
use parking_lot::{Mutex, MutexGuard};
use send_sync::SendSync;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::bridge::{Bridge, PeerState};
use crate::config::BridgeConfig;
use crate::status::{State, Status};
use crate::topics::TopicMappings;

pub use crate::error::BridgeError;
pub use crate::monitor::register;
pub use crate::topics::is_filter;

/// Time limit for a bridge to disconnect from its peer.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// All bridges of this node.
#[derive(SendSync)]
pub struct Bridges {
    front: Arc<Front>,
    /// Prefix of the default client IDs at peers: the server's or the cluster's name.
    name: String,
    /// Random ID of this process.
    process_id: u64,
    running: Mutex<BTreeMap<String, RunningBridge>>,
}

struct RunningBridge {
    bridge: Arc<Bridge>,
    stop: watch::Sender<bool>,
    task: JoinHandle<PeerState>,
}

impl RunningBridge {
    /// Stops the bridge, and returns its [`PeerState`] (subscriptions and retained values at the peer) for a replacement bridge
    /// to reuse.
    async fn stop(mut self) -> PeerState {
        self.stop.send_replace(true);
        match tokio::time::timeout(STOP_TIMEOUT, &mut self.task).await {
            Ok(peer_state) => peer_state.unwrap_or_default(),
            Err(_) => {
                self.task.abort();
                PeerState::default()
            }
        }
    }
}

impl Bridges {
    /// Creates an empty set of bridges. `name` is the prefix of their client IDs.
    pub fn new(front: Arc<Front>, name: String) -> Arc<Self> {
        Arc::new(Self {
            front,
            name,
            process_id: rand::random(),
            running: Mutex::default(),
        })
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<String, RunningBridge>> {
        self.running.lock()
    }

    fn all(&self) -> Vec<Arc<Bridge>> {
        let running = self.running();
        running
            .values()
            .map(|running| Arc::clone(&running.bridge))
            .collect()
    }

    /// Reconciles the running bridges with `configs`. Unchanged bridges keep running, unless they have exhausted `max_attempts`.
    #[crate::boxed]
    pub async fn reconcile(&self, configs: &[BridgeConfig]) {
        let is_kept = |running: &RunningBridge| {
            let bridge = &running.bridge;
            configs.contains(&bridge.config) && bridge.status.current().state != State::GivenUp
        };
        let old: Vec<RunningBridge> = {
            let mut running = self.running();
            let names: Vec<String> = running
                .iter()
                .filter(|(_, running)| !is_kept(running))
                .map(|(name, _)| name.clone())
                .collect();
            names.iter().filter_map(|name| running.remove(name)).collect()
        };
        let mut previous = BTreeMap::new();
        let stopping = old.into_iter().map(|old| async {
            let bridge = Arc::clone(&old.bridge);
            (bridge, old.stop().await)
        });
        for (bridge, peer_state) in futures_util::future::join_all(stopping).await {
            let is_same = |config: &&BridgeConfig| {
                config.name == bridge.config.name && config.account == bridge.config.account
            };
            match configs.iter().find(is_same) {
                Some(_) => drop(previous.insert(bridge.config.name.clone(), (bridge, peer_state))),
                None => delete_session(bridge),
            }
        }
        for config in configs {
            if !self.running().contains_key(&config.name) {
                self.start(config, previous.remove(&config.name));
            }
        }
    }

    fn start(&self, config: &BridgeConfig, old: Option<(Arc<Bridge>, PeerState)>) {
        let default_id = || format!("{}.{}", self.name, config.name);
        let peer_client_id = config.client_id.clone().unwrap_or_else(default_id);
        let (status, peer_state) = match old {
            // The old state does not apply to a different broker or session.
            Some((old, _))
                if old.config.address != config.address || old.peer_client_id != peer_client_id =>
            {
                (Arc::clone(&old.status), PeerState::default())
            }
            Some((old, peer_state)) => (Arc::clone(&old.status), peer_state.reconfigured()),
            None => (Arc::<Status>::default(), PeerState::default()),
        };
        status.clear_refusals();
        let bridge = Arc::new(Bridge {
            front: Arc::clone(&self.front),
            config: config.clone(),
            topics: TopicMappings::new(&config.topics),
            local_client_id: format!("$bridge/{}", config.name),
            peer_client_id,
            process_id: self.process_id,
            status,
        });
        let (stop, stopping) = watch::channel(false);
        let running = Arc::clone(&bridge);
        let task = tokio::spawn(async move { running.run(peer_state, stopping).await });
        let running = RunningBridge { bridge, stop, task };
        self.running().insert(config.name.clone(), running);
    }

    /// Disconnects from all peers. New messages stay queued until the next start, or until another node takes over.
    pub async fn stop(&self) {
        let all = std::mem::take(&mut *self.running());
        let stopping = all.into_values().map(RunningBridge::stop);
        futures_util::future::join_all(stopping).await;
    }
}

/// Deletes a removed bridge's local session in the background, so that no more messages queue up for it.
fn delete_session(bridge: Arc<Bridge>) {
    tokio::spawn(async move {
        if bridge.is_owned_by_other_node().await {
            return;
        }
        if let Err(error) = connect::delete_session(&bridge).await {
            tracing::warn!(
                "failed to delete the session of bridge {}: {error}",
                bridge.config.name
            );
        }
    });
}
