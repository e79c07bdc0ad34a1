//! Reports changes to the bindings of `amq.topic`, whose keys other protocols publish to.

use mainstem_streams::ROUTE_LEASE;
use tokio::time::{Instant, sleep_until};

use crate::row::{self, BindingTarget};
use crate::topology::Topology;
use crate::view::{Change, ViewWriter};

pub(crate) const TOPIC_EXCHANGE: &str = "amq.topic";
/// The number of `amq.topic` among the [predeclared](crate::exchange::PREDECLARED) exchanges.
pub(crate) const TOPIC_EXCHANGE_NUMBER: u64 = 3;

/// A change to the bindings of `amq.topic`. A suspended binding counts as unbound.
pub enum TopicChange {
    /// All bindings are about to be read again.
    Reset,
    Bound {
        key: Vec<u8>,
        to_exchange: bool,
    },
    Unbound {
        key: Vec<u8>,
    },
}

/// Receives an account's changes, in order, before they are confirmed.
pub type TopicObserver = Box<dyn Fn(&str, &[TopicChange]) + Send + Sync>;

impl TopicChange {
    fn of(change: &Change) -> Option<Self> {
        match change {
            Change::Bind { exchange, row } if &**exchange == TOPIC_EXCHANGE => {
                let binding = row::binding(row)?;
                Some(Self::Bound {
                    key: binding.key.into(),
                    to_exchange: matches!(binding.to, BindingTarget::Exchange(_)),
                })
            }
            Change::Unbind { exchange, row } if &**exchange == TOPIC_EXCHANGE => Some(Self::Unbound {
                key: row::binding(row)?.key.into(),
            }),
            _ => None,
        }
    }
}

impl Topology {
    /// Applies changes to the view and notifies the observers.
    pub(crate) async fn apply(&self, writer: &mut ViewWriter, changes: Vec<Change>) {
        if changes.iter().any(|change| matches!(change, Change::Bind { .. })) {
            // Publishers skip queues that this node does not know, so refresh the account's metadata before adding bindings. If
            // that fails, wait until this node's routing lease has expired.
            let expiry = Instant::now() + ROUTE_LEASE;
            if self
                .shared
                .streams
                .cluster()
                .refresh_account(&self.account)
                .await
                .is_err()
            {
                sleep_until(expiry).await;
            }
        }
        for change in &changes {
            if let (Change::Delete(name), Some(observer)) = (change, self.shared.deletion_observer.get()) {
                observer(&self.account, name);
            }
        }
        let topic_changes: Vec<_> = changes.iter().filter_map(TopicChange::of).collect();
        writer.apply(changes).await;
        self.notify_observer(&topic_changes);
    }

    pub(crate) fn notify_observer(&self, changes: &[TopicChange]) {
        if let Some(observer) = self.shared.observer.get().filter(|_| !changes.is_empty()) {
            observer(&self.account, changes);
        }
    }
}
