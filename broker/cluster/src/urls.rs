//! The client URLs of the cluster's nodes.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

type Callback = Box<dyn Fn(ClientUrls) + Send + Sync>;

/// The `host:port` addresses at which clients can connect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientUrls {
    pub tcp: Vec<String>,
    pub websocket: Vec<String>,
    /// For leaf nodes.
    pub leaf: Vec<String>,
}

impl ClientUrls {
    /// Appends the URLs of `other`, skipping duplicates.
    fn add(&mut self, other: Self) {
        add(&mut self.tcp, other.tcp);
        add(&mut self.websocket, other.websocket);
        add(&mut self.leaf, other.leaf);
    }
}

fn add(all: &mut Vec<String>, more: Vec<String>) {
    for url in more {
        if !all.contains(&url) {
            all.push(url);
        }
    }
}

/// This node's URLs, and the callback for changes to the cluster's.
#[derive(Default)]
pub(crate) struct Urls {
    own: watch::Sender<Arc<ClientUrls>>,
    notifier: Mutex<Notifier>,
}

#[derive(Default)]
struct Notifier {
    last: ClientUrls,
    callback: Option<Callback>,
}

impl Urls {
    pub(crate) fn set_own(&self, urls: ClientUrls) {
        self.own.send_replace(Arc::new(urls));
    }

    /// Subscribes to this node's URLs.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<ClientUrls>> {
        self.own.subscribe()
    }

    /// Returns this node's URLs followed by those of `peers`, without duplicates.
    pub(crate) fn all(&self, peers: impl Iterator<Item = ClientUrls>) -> ClientUrls {
        let mut all = ClientUrls::clone(&self.own.borrow());
        peers.for_each(|urls| all.add(urls));
        all
    }

    pub(crate) fn set_callback(&self, callback: Callback) {
        self.notifier.lock().callback = Some(callback);
    }

    /// Runs the callback if the URLs have changed. `all` is evaluated under the lock, so that notifications are never out of
    /// order.
    pub(crate) fn notify_if_changed(&self, all: impl FnOnce() -> ClientUrls) {
        let mut notifier = self.notifier.lock();
        let all = all();
        if notifier.last != all {
            notifier.last.clone_from(&all);
            if let Some(callback) = &notifier.callback {
                callback(all);
            }
        }
    }
}
