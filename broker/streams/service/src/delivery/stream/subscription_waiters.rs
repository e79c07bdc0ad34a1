//! Push consumers whose deliver subject has no subscriber yet. A new subscription wakes them immediately; periodic interest
//! checks are only a fallback.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::delivery::input::{ConsumerKey, EngineInbox};
use crate::events::Target;

/// Waiting consumers by account and deliver subject. Bounded by the number of push consumers.
type Waiting = HashMap<Arc<str>, HashMap<Bytes, Vec<(ConsumerKey, EngineInbox)>>>;

#[derive(Default)]
pub(crate) struct SubscriptionWaiters {
    /// Number of waiting consumers. Lets new subscriptions skip the lock when there are none.
    count: AtomicUsize,
    waiting: Mutex<Waiting>,
}

/// Keeps a push consumer registered as waiting for a subscriber until the guard is dropped.
pub(in crate::delivery) struct WaitGuard {
    waiters: Arc<SubscriptionWaiters>,
    to: Target,
    key: ConsumerKey,
}

impl SubscriptionWaiters {
    pub(in crate::delivery) fn wait(
        self: &Arc<Self>,
        to: &Target,
        key: ConsumerKey,
        inbox: &EngineInbox,
    ) -> WaitGuard {
        let mut waiting = self.waiting();
        let subjects = waiting.entry(Arc::clone(&to.account)).or_default();
        let consumers = subjects.entry(to.subject.clone()).or_default();
        consumers.push((key, inbox.clone()));
        self.count.fetch_add(1, Ordering::SeqCst);
        WaitGuard {
            waiters: Arc::clone(self),
            to: to.clone(),
            key,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Wakes the consumers whose deliver subject is the filter of a new subscription.
    pub(crate) fn subscribed(&self, account: &str, filter: &[u8]) {
        let waiting = self.waiting();
        if let Some(consumers) = waiting.get(account).and_then(|subjects| subjects.get(filter)) {
            consumers.iter().for_each(wake);
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }
}

fn wake((key, inbox): &(ConsumerKey, EngineInbox)) {
    let key = *key;
    inbox.run(move |engine| engine.on_subscribed(key));
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.waiters.count.fetch_sub(1, Ordering::SeqCst);
        let mut waiting = self.waiters.waiting();
        let Some(subjects) = waiting.get_mut(&self.to.account) else {
            return;
        };
        if let Some(consumers) = subjects.get_mut(&self.to.subject) {
            if let Some(index) = consumers.iter().position(|(key, _)| *key == self.key) {
                consumers.swap_remove(index);
            }
            if consumers.is_empty() {
                subjects.remove(&self.to.subject);
            }
        }
        if subjects.is_empty() {
            waiting.remove(&self.to.account);
        }
    }
}

impl std::fmt::Debug for WaitGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wait")
            .field("to", &self.to)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ConsumerId, StreamId};

    #[test]
    fn subscription_wakes_only_matching_consumers() {
        let waiters = Arc::new(SubscriptionWaiters::default());
        let inbox = EngineInbox::default();
        let to = |subject: &'static str| Target {
            account: "A".into(),
            subject: Bytes::from_static(subject.as_bytes()),
        };
        let woken = |account: &str, filter: &str| {
            waiters.subscribed(account, filter.as_bytes());
            std::iter::from_fn(|| inbox.queue().pop()).count()
        };
        let first = waiters.wait(&to("d.one"), (StreamId(1), ConsumerId(1)), &inbox);
        let second = waiters.wait(&to("d.two"), (StreamId(1), ConsumerId(2)), &inbox);
        assert_eq!(woken("A", "d.one"), 1);
        assert_eq!(woken("A", "d.*"), 0);
        assert_eq!(
            (woken("A", "e.>"), woken("B", "d.one"), woken("A", "d")),
            (0, 0, 0)
        );
        drop(first);
        assert_eq!((woken("A", "d.one"), woken("A", "d.two")), (0, 1));
        drop(second);
        assert_eq!(woken("A", "d.two"), 0);
        assert!(waiters.waiting().is_empty());
    }
}
