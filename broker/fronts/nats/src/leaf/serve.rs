//! The lifecycle of leaf nodes: binding the port, dialing the remotes, reloading, and stopping.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use front_common::accept::{close_all, hand_over, open_pairs, wait_until_closed};
use front_common::port::{Port, Scope};
use front_common::ports::{BoundPorts, ListenerSecurity};
use mainstem_core::Worker;
use mainstem_net::Security;
use tokio::sync::Semaphore;

use super::accept::{self, LinkGreeter};
use super::config::{LeafConfig, RemoteConfig};
use super::end::End;
use super::link;
use super::remote::Remote;
use super::session::{LinkFront, Local, Session};
use super::status::LinkSnapshot;
use super::url::split_authority;
use crate::error::CloseReason;
use crate::front::Front;
use crate::serve::StartError;

/// Time that links get to send their buffered messages at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The leaf port and the remotes of a node.
pub struct LeafServing {
    front: Arc<Front>,
    ports: BoundPorts,
}

/// A new configuration with its certificates loaded.
pub struct PreparedLeafConfig {
    config: LeafConfig,
    security: ListenerSecurity,
}

/// Prepares the calling worker thread to serve leaf links.
pub fn install(worker: &Rc<Worker>, front: &Arc<Front>) {
    Local::install(worker, &Arc::new(LinkFront(Arc::clone(front))));
}

impl PreparedLeafConfig {
    /// # Errors
    /// The certificate of the leaf port is unusable.
    pub fn load(config: &LeafConfig) -> Result<Self, StartError> {
        let tls = config.tls.as_ref().filter(|_| config.listen.is_some());
        let security = tls.map(|tls| Security::with_tls(tls, false)).transpose()?;
        Ok(Self {
            config: config.clone(),
            security: ListenerSecurity {
                clients: security.unwrap_or_default(),
                websocket: None,
            },
        })
    }
}

/// Where a leaf port without a configured host listens. The `no_auth_user` cannot link, and the port may have its own users.
fn scope(front: &Front) -> Scope {
    Scope::new(front.leaf.config.load().users.is_empty() && !front.access.users().is_required())
}

impl LeafServing {
    /// Binds the leaf port, if there is one. `permits` limits connections, and is shared with other listeners.
    ///
    /// # Errors
    /// The address cannot be bound, or the certificate is unusable.
    pub fn bind(
        front: &Arc<Front>,
        config: &LeafConfig,
        permits: &Arc<Semaphore>,
    ) -> Result<Self, StartError> {
        let PreparedLeafConfig { config, security } = PreparedLeafConfig::load(config)?;
        let listen = config.listen.clone();
        front.leaf.config.store(Arc::new(config));
        let port = listen.map(|addr| Port::bind(&addr, None, scope(front), permits));
        let ports = BoundPorts::new("The leaf port", port.transpose()?, None, security);
        *front.leaf.listening.lock() = ports.listening().client;
        Ok(Self {
            front: Arc::clone(front),
            ports,
        })
    }

    /// Starts accepting and dialing. Call it on the runtime that runs handshakes, after the workers have started.
    pub async fn open(&mut self) {
        if let Some(addr) = self.front.leaf.listening() {
            tracing::info!("Listening for leafnode connections on {addr}");
        }
        self.accept();
        self.update().await;
    }

    fn accept(&mut self) {
        if let Some(port) = &mut self.ports.client {
            *self.front.leaf.listening.lock() = Some(port.addr());
            let greeter = LinkGreeter(Arc::clone(&self.front));
            let front = Arc::new(LinkFront(Arc::clone(&self.front)));
            port.open(&greeter, &move |accepted| hand_over::<Session>(&front, accepted));
        }
    }

    /// Applies a new configuration, after the users have been reloaded. Links whose settings are unchanged stay.
    pub async fn reload(&mut self, prepared: PreparedLeafConfig) {
        self.ports.set_security(prepared.security);
        self.front.leaf.config.store(Arc::new(prepared.config));
        self.ports.move_to(scope(&self.front)).await;
        self.accept();
        self.update().await;
    }

    /// Brings remotes and links in line with the configuration, and with whether the node is in service.
    pub async fn update(&self) {
        self.update_remotes();
        self.front.recheck_leaf_links().await;
    }

    fn update_remotes(&self) {
        let front = &self.front;
        let config = front.leaf.config.load();
        let mut before = front.leaf.remotes.lock().clone();
        let mut remotes = Vec::new();
        for (index, wanted) in config.remotes.iter().enumerate() {
            let key = remote_key(front.cluster().is_some(), &config.remotes[..index], wanted);
            let is_same = |remote: &Arc<Remote>| {
                remote.config == *wanted && remote.key == key && !remote.has_new_secrets()
            };
            remotes.push(match before.iter().position(is_same) {
                Some(at) => before.swap_remove(at),
                None => Remote::new(wanted.clone(), key),
            });
        }
        before.iter().for_each(|remote| remote.stop());
        for remote in &remotes {
            if front.is_out_of_service() {
                remote.stop();
            } else {
                remote.start(front);
                remote.wake.notify_waiters();
            }
        }
        *front.leaf.remotes.lock() = remotes;
    }

    /// Stops accepting links. In a cluster, also closes inbound links, so that those leaves reconnect to other nodes. All other
    /// links stay open for the remaining clients.
    pub async fn drain(&mut self) {
        self.ports.stop().await;
        if self.front.cluster().is_some() {
            let close = |_: &_| {
                let accepted =
                    open_pairs::<Session>().filter(|pair| pair.connection.session.borrow().dial.is_none());
                accepted.for_each(|pair| pair.connection.close(CloseReason::ServerShutdown.into()));
            };
            self.front.node.query_workers(close).await;
        }
    }

    pub async fn stop(&mut self) {
        self.ports.stop().await;
        self.front
            .leaf
            .remotes
            .lock()
            .iter()
            .for_each(|remote| remote.stop());
        let front = LinkFront(Arc::clone(&self.front));
        close_all::<Session>(&front, &CloseReason::ServerShutdown.into()).await;
        wait_until_closed(&front, CLOSE_TIMEOUT).await;
    }
}

/// Returns a key that identifies a remote's hub on all nodes of a cluster. Each node may dial a different node of the hub, so an
/// unnamed remote is identified by its position among its account's remotes.
fn remote_key(is_clustered: bool, earlier: &[RemoteConfig], remote: &RemoteConfig) -> String {
    if is_clustered && remote.name.is_empty() {
        let siblings = earlier.iter().filter(|other| other.account == remote.account);
        format!("#{}", siblings.count())
    } else {
        remote.display_name()
    }
}

impl Front {
    /// The established links of this node, oldest first.
    pub async fn leaf_links(&self, with_subjects: bool) -> Vec<LinkSnapshot> {
        let collect = move |_: &_| -> Vec<_> {
            let pairs = Local::current().map(|local| local.pairs()).unwrap_or_default();
            pairs
                .iter()
                .filter_map(|pair| link::snapshot(pair, with_subjects))
                .collect()
        };
        let mut links = self.node.query_workers(collect).await.concat();
        links.sort_by_key(|link| link.id);
        links
    }

    /// Applies the current users and limits to all links.
    pub async fn recheck_leaf_links(&self) {
        let recheck = |worker: &Rc<Worker>| {
            for pair in open_pairs::<Session>() {
                if let Err(reason) = link::recheck(&pair.connection, &pair.conn) {
                    pair.connection.close(reason);
                }
            }
            worker.finish_batch();
        };
        self.node.query_workers(recheck).await;
    }

    /// Closes a link. Returns whether there is one with this ID.
    pub async fn kick_leaf(&self, id: u64) -> bool {
        let kick = move |_: &_| link::close(id, End::from(CloseReason::Kicked));
        self.node.query_workers(kick).await.contains(&true)
    }

    /// The host and port at which leaves reach this node, or `None` if it has no leaf port or `no_advertise` is set.
    pub fn advertised_leaf_address(&self) -> Option<(String, u16)> {
        let config = self.leaf.config.load();
        let bound = self.leaf.listening().filter(|_| !config.no_advertise)?;
        match &config.advertise {
            Some(advertise) => split_authority(advertise, bound.port()).ok(),
            None => Some((config.listen.as_ref()?.reported_host(Some(bound)), bound.port())),
        }
    }

    /// Sets the leaf ports of the cluster's nodes that INFO advertises from now on.
    pub fn set_leaf_urls(&self, urls: Vec<String>) {
        self.leaf.urls.store(Arc::new(urls));
    }

    /// Tells the servers that have dialed this node the cluster's current addresses.
    pub async fn broadcast_leaf_info(&self) {
        let send = |worker: &Rc<Worker>| {
            for pair in open_pairs::<Session>() {
                let session = pair.connection.session.borrow();
                let is_accepted = session.linked().is_some() && session.dial.is_none();
                drop(session);
                if is_accepted {
                    let front = super::session::front(&pair.connection);
                    let info = accept::info(front, pair.conn.id(), pair.connection.info.ws.is_some());
                    worker.enqueue(&pair.conn, |out| info.encode(out));
                }
            }
            worker.finish_batch();
        };
        self.node.query_workers(send).await;
    }
}
