//! Where clients reach the nodes of the cluster.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

type Callback = Box<dyn Fn(ClientUrls) + Send + Sync>;

/// `host:port` pairs by which clients reach nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientUrls {
    pub tcp: Vec<String>,
    pub websocket: Vec<String>,
}

impl ClientUrls {
    /// Adds those that are not there yet.
    fn add(&mut self, other: Self) {
        add(&mut self.tcp, other.tcp);
        add(&mut self.websocket, other.websocket);
    }
}

fn add(all: &mut Vec<String>, more: Vec<String>) {
    for url in more {
        if !all.contains(&url) {
            all.push(url);
        }
    }
}

/// This node's own, and who is told of changes.
#[derive(Default)]
pub(crate) struct Urls {
    own: watch::Sender<Arc<ClientUrls>>,
    told: Mutex<Told>,
}

#[derive(Default)]
struct Told {
    last: ClientUrls,
    callback: Option<Callback>,
}

impl Urls {
    pub(crate) fn set_own(&self, urls: ClientUrls) {
        self.own.send_replace(Arc::new(urls));
    }

    /// This node's own, now and whenever they change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<ClientUrls>> {
        self.own.subscribe()
    }

    /// This node's own, then those of `peers`, none twice.
    pub(crate) fn all(&self, peers: impl Iterator<Item = ClientUrls>) -> ClientUrls {
        let mut all = ClientUrls::clone(&self.own.borrow());
        peers.for_each(|urls| all.add(urls));
        all
    }

    pub(crate) fn set_callback(&self, callback: Callback) {
        self.told.lock().callback = Some(callback);
    }

    /// Tells of a change, if there is one; what all are is asked for when it is this caller's turn.
    pub(crate) fn tell(&self, all: impl FnOnce() -> ClientUrls) {
        let mut told = self.told.lock();
        let all = all();
        if told.last != all {
            told.last.clone_from(&all);
            if let Some(callback) = &told.callback {
                callback(all);
            }
        }
    }
}
