//! Counts the backlogs of all MQTT sessions, for sorting. A large count can exceed the timeout of calls between nodes, so it
//! runs in the background, and later requests use its result.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_mqtt_store::admin::Frontend;
use mainstem_mqtt_store::admin::backlogs::{self, Backlogs};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::calls::NodeCall;
use crate::{Result, Service};

/// How long a request waits for MQTT session backlogs to be counted. It is below the timeout of calls between nodes.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// If counting backlogs takes longer than this, the result is cached for `REUSE_FACTOR` times as long, to bound CPU use.
const SLOW_COUNT: Duration = Duration::from_millis(100);
const REUSE_FACTOR: u32 = 10;
/// How long a backlog count is kept after its reuse period, to answer requests while the next count runs.
const STALE_LIFETIME: Duration = Duration::from_secs(60);

type Counted = Result<Arc<Backlogs>>;

/// Each account's running or cached count of MQTT session backlogs.
#[derive(Clone, Default)]
pub(crate) struct BacklogCounts(Arc<Mutex<HashMap<String, Count>>>);

#[derive(Clone)]
struct Count {
    result: watch::Receiver<Option<Counted>>,
    previous: Option<Counted>,
    is_stale: bool,
}

impl BacklogCounts {
    fn current(&self, front: &Arc<dyn Frontend>, account: Arc<Account>) -> Count {
        let mut counts = self.0.lock();
        let old = counts.get(&account.name);
        if let Some(count) = old.filter(|count| !count.is_stale) {
            return count.clone();
        }
        let (sender, result) = watch::channel(None);
        let count = Count {
            result,
            previous: old.and_then(|count| count.result.borrow().clone()),
            is_stale: false,
        };
        counts.insert(account.name.clone(), count.clone());
        tokio::spawn(self.clone().run(Arc::clone(front), account, sender));
        count
    }

    async fn run(
        self,
        front: Arc<dyn Frontend>,
        account: Arc<Account>,
        sender: watch::Sender<Option<Counted>>,
    ) {
        let started = Instant::now();
        let counted = backlogs::count_all(&*front, &account).await;
        let took = started.elapsed();
        let is_reused = counted.is_ok() && took > SLOW_COUNT;
        if !is_reused {
            self.0.lock().remove(&account.name);
        }
        sender.send_replace(Some(counted.map(Arc::new).map_err(Into::into)));
        // Cache a slow backlog count for a while, then mark it stale, and finally drop it unless a newer count replaced it.
        if is_reused {
            sleep(took * REUSE_FACTOR).await;
            if let Some(count) = self.0.lock().get_mut(&account.name) {
                (count.is_stale, count.previous) = (true, None);
            }
            let own = sender.subscribe();
            drop(sender);
            sleep(STALE_LIFETIME).await;
            self.0.lock().retain(|_, count| !count.result.same_channel(&own));
        }
    }
}

/// Inter-node call that returns a node's MQTT session backlogs, or `None` while the first count is still running.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct CountBacklogs {
    pub(crate) account: String,
}

impl NodeCall for CountBacklogs {
    const NAME: &'static str = "sessions.backlogs";
    type Reply = Option<Backlogs>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let account = service.node.accounts.get_or_create(&self.account);
        let mut count = service.caches.backlog_counts.current(&service.mqtt, account);
        let waited = timeout(MAX_WAIT, count.result.wait_for(Option::is_some)).await;
        let counted = waited.ok().and_then(|result| result.ok()?.clone());
        Ok(counted.or(count.previous).transpose()?.map(Arc::unwrap_or_clone))
    }
}
