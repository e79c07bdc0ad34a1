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
mod pen;
mod pipe;
mod relay;
mod retained;
mod status;
mod subscribe;
pub mod tls;
mod topics;
mod via;
mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use front_mqtt::Front;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::bridge::{Bridge, Memory};
use crate::config::BridgeConfig;
use crate::status::{State, Status};
use crate::topics::Topics;

pub use crate::error::BridgeError;
pub use crate::monitor::register;
pub use crate::topics::is_filter;

/// Time limit for a bridge to disconnect from its peer.
const PARTING: Duration = Duration::from_secs(3);

/// All bridges of this node.
pub struct Bridges {
    front: Arc<Front>,
    /// Prefix of the default client IDs at peers: the server's or the cluster's name.
    name: String,
    /// Random ID of this process.
    start: u64,
    running: Mutex<BTreeMap<String, Running>>,
}

struct Running {
    bridge: Arc<Bridge>,
    stop: watch::Sender<bool>,
    task: JoinHandle<Memory>,
}

impl Running {
    /// Stops the bridge, and returns its knowledge of the peer for a replacement bridge.
    async fn stop(mut self) -> Memory {
        self.stop.send_replace(true);
        match tokio::time::timeout(PARTING, &mut self.task).await {
            Ok(memory) => memory.unwrap_or_default(),
            Err(_) => {
                self.task.abort();
                Memory::default()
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
            start: rand::random(),
            running: Mutex::default(),
        })
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<String, Running>> {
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
    pub async fn set(&self, configs: &[BridgeConfig]) {
        let is_kept = |running: &Running| {
            let bridge = &running.bridge;
            configs.contains(&bridge.config) && bridge.status.now().state != State::GivenUp
        };
        let old: Vec<Running> = {
            let mut running = self.running();
            let names: Vec<String> = running
                .iter()
                .filter(|(_, running)| !is_kept(running))
                .map(|(name, _)| name.clone())
                .collect();
            names.iter().filter_map(|name| running.remove(name)).collect()
        };
        let mut known = BTreeMap::new();
        let stopping = old.into_iter().map(|old| async {
            let bridge = Arc::clone(&old.bridge);
            (bridge, old.stop().await)
        });
        for (bridge, memory) in futures_util::future::join_all(stopping).await {
            let is_same = |config: &&BridgeConfig| {
                config.name == bridge.config.name && config.account == bridge.config.account
            };
            match configs.iter().find(is_same) {
                Some(_) => drop(known.insert(bridge.config.name.clone(), (bridge, memory))),
                None => forget(bridge),
            }
        }
        for config in configs {
            if !self.running().contains_key(&config.name) {
                self.start(config, known.remove(&config.name));
            }
        }
    }

    fn start(&self, config: &BridgeConfig, old: Option<(Arc<Bridge>, Memory)>) {
        let usual_id = || format!("{}.{}", self.name, config.name);
        let peer_id = config.client_id.clone().unwrap_or_else(usual_id);
        let (status, memory) = match old {
            // The old state does not apply to a different broker or session.
            Some((old, _)) if old.config.address != config.address || old.peer_id != peer_id => {
                (Arc::clone(&old.status), Memory::default())
            }
            Some((old, memory)) => (Arc::clone(&old.status), memory.reconfigured()),
            None => (Arc::<Status>::default(), Memory::default()),
        };
        status.clear_refusals();
        let bridge = Arc::new(Bridge {
            front: Arc::clone(&self.front),
            config: config.clone(),
            topics: Topics::new(&config.topics),
            home_id: format!("$bridge/{}", config.name),
            peer_id,
            start: self.start,
            status,
        });
        let (stop, stopping) = watch::channel(false);
        let running = Arc::clone(&bridge);
        let task = tokio::spawn(async move { running.run(memory, stopping).await });
        let running = Running { bridge, stop, task };
        self.running().insert(config.name.clone(), running);
    }

    /// Disconnects from all peers. New messages stay queued until the next start, or until another node takes over.
    pub async fn stop(&self) {
        let all = std::mem::take(&mut *self.running());
        let stopping = all.into_values().map(Running::stop);
        futures_util::future::join_all(stopping).await;
    }
}

/// Deletes a removed bridge's local session in the background, so that no more messages queue up for it.
fn forget(bridge: Arc<Bridge>) {
    tokio::spawn(async move {
        if bridge.is_elsewhere().await {
            return;
        }
        if let Err(error) = connect::forget(&bridge).await {
            tracing::warn!(
                "failed to delete the session of bridge {}: {error}",
                bridge.config.name
            );
        }
    });
}
