//! Limits the concurrent attempts to store dead letters, each of which holds the letters of one partition in memory.
//!
//! An attempt on an unresponsive topic lasts until its timeout. The limits are therefore per topic and per account, so that such
//! attempts leave room for others.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const MAX_ATTEMPTS_PER_TOPIC: usize = 8;
const MAX_ATTEMPTS_PER_ACCOUNT: usize = 64;

#[derive(PartialEq, Eq, Hash)]
struct LimitKey {
    account: String,
    /// The dead-letter topic, or `None` for the whole account.
    topic: Option<String>,
}

/// A semaphore for each dead-letter topic and account that has an attempt running or waiting.
#[derive(Default)]
pub(crate) struct AttemptLimits(Mutex<HashMap<LimitKey, Weak<Semaphore>>>);

/// Counts one attempt against the limits until it is dropped.
pub(super) struct AttemptPermit {
    _topic: Option<OwnedSemaphorePermit>,
    _account: Option<OwnedSemaphorePermit>,
}

impl AttemptLimits {
    pub(super) async fn acquire(&self, account: &str, topic: &str) -> AttemptPermit {
        // The topic's permit comes first, so that the attempts that wait for one hold none of the account's.
        let of_topic = self.semaphore(account, Some(topic), MAX_ATTEMPTS_PER_TOPIC);
        let topic_permit = of_topic.acquire_owned().await.ok();
        let of_account = self.semaphore(account, None, MAX_ATTEMPTS_PER_ACCOUNT);
        AttemptPermit {
            _topic: topic_permit,
            _account: of_account.acquire_owned().await.ok(),
        }
    }

    fn semaphore(&self, account: &str, topic: Option<&str>, permits: usize) -> Arc<Semaphore> {
        let key = LimitKey {
            account: account.to_owned(),
            topic: topic.map(str::to_owned),
        };
        let mut semaphores = self.0.lock();
        if let Some(semaphore) = semaphores.get(&key).and_then(Weak::upgrade) {
            return semaphore;
        }
        semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(permits));
        semaphores.insert(key, Arc::downgrade(&semaphore));
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn attempts_on_one_topic_or_account_leave_room_for_others() {
        let limits = AttemptLimits::default();
        let try_acquire = |account: &str, topic: &str| limits.acquire(account, topic).now_or_never();
        let fill = |topic: usize| Vec::from_iter(std::iter::from_fn(|| try_acquire("a", &topic.to_string())));

        let mut held = fill(0);
        assert_eq!(held.len(), MAX_ATTEMPTS_PER_TOPIC);
        assert!(try_acquire("a", "other").is_some());

        held.extend((1..100).flat_map(fill));
        assert_eq!(held.len(), MAX_ATTEMPTS_PER_ACCOUNT);
        assert!(try_acquire("b", "0").is_some());

        drop(held);
        let _permit = try_acquire("a", "0").unwrap();
        assert_eq!(limits.0.lock().len(), 2);
    }
}
