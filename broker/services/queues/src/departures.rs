//! Queues that may be about to go with a consumer or a connection of this node.
//!
//! They go a moment after the client was answered. Whoever declares one again meanwhile waits for that: else it would get the queue that
//! is going, and lose it with all that it has sent there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

/// How long departures are waited for, and time between two looks.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(5);

/// An account, a queue, and a number. Each departure stands once with its queue, and once without.
type Key = (Box<str>, Option<Box<str>>, u64);

#[derive(Default)]
pub struct Departures {
    next: AtomicU64,
    under_way: Mutex<BTreeSet<Key>>,
}

/// It is over when it is dropped.
pub struct Departure {
    of: Arc<Departures>,
    keys: [Key; 2],
}

impl Departures {
    pub fn begin(self: &Arc<Self>, account: &str, queue: &str) -> Departure {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let keys = [Some(queue.into()), None].map(|queue| (account.into(), queue, number));
        self.lock().extend(keys.clone());
        Departure {
            of: Arc::clone(self),
            keys,
        }
    }

    /// Waits for those of a queue that have begun; `None`: of all queues of the account.
    pub async fn wait(&self, account: &str, queue: Option<&str>) {
        let key = |number| -> Key { (account.into(), queue.map(Into::into), number) };
        let begun = key(0)..key(self.next.load(Ordering::Relaxed));
        let until = Instant::now() + PATIENCE;
        while self.lock().range(begun.clone()).next().is_some() && Instant::now() < until {
            sleep(PAUSE).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<Key>> {
        self.under_way.lock()
    }
}

impl Drop for Departure {
    fn drop(&mut self) {
        let mut under_way = self.of.lock();
        for key in &self.keys {
            under_way.remove(key);
        }
    }
}
