//! An account's background work, on the nodes that lead its sessions and its messages. A tick reads only the session rows that
//! were written since the previous one, or are due. Ticks stop while there is nothing to do.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_streams::{Error, LeaderLocation};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::expiry::wait_for_lack_of_room;
use crate::index::Index;
use crate::liveness::Liveness;
use crate::rest::Rest;
use crate::retention::Retention;
use crate::store::{AccountStreams, MESSAGES, SESSIONS, Store};

const FIRST_TICK_DELAY: Duration = Duration::from_secs(1);
const MAX_TICK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of concurrent writes.
pub(super) const MAX_CONCURRENT_WRITES: usize = 128;

#[derive(Default)]
struct Maintenance {
    retention: Retention,
    empty_groups: HashSet<Box<str>>,
    liveness: Liveness,
    /// The generation of the trusted time to which the times in the session index belong.
    time_generation: u64,
    /// From this time on, a lack of room discards a session.
    discardable_at: Option<Instant>,
}

/// Runs until the account's streams are reopened or the store is dropped.
pub(super) async fn run(store: Weak<Store>, account_streams: Weak<AccountStreams>) {
    let mut maintenance = Maintenance::default();
    sleep(FIRST_TICK_DELAY).await;
    while let Some((strong, current)) = Store::upgrade(&store, &account_streams) {
        let mut rest = Rest::new(&strong);
        let ticked = Box::pin(maintenance.tick(&strong, &current, &mut rest)).await;
        retry_failure(&current.account.name, ticked, &mut rest);
        let interval = strong.tick_interval();
        drop((strong, current));
        sleep(interval).await;
        match maintenance.discardable_at.take() {
            Some(at) => tokio::select! {
                () = rest.wait() => {}
                () = wait_for_lack_of_room(&store, &account_streams, at) => {}
            },
            None => rest.wait().await,
        }
    }
}

fn retry_failure(account: &str, result: Result<(), Error>, rest: &mut Rest) {
    if let Err(error) = result {
        tracing::debug!(account, "MQTT session maintenance failed; will retry: {error}");
        rest.cancel();
    }
}

/// Waits for all tasks, and returns the first error.
pub(super) async fn join_tasks(mut tasks: JoinSet<Result<(), Error>>) -> Result<(), Error> {
    let mut result = Ok(());
    while let Some(joined) = tasks.join_next().await {
        result = result.and(joined.unwrap_or(Err(Error::NotAvailable)));
    }
    result
}

impl Store {
    /// The interval of heartbeats and maintenance. At least three fit into `mqtt.return_grace`.
    pub(super) fn tick_interval(&self) -> Duration {
        MAX_TICK_INTERVAL.min(Duration::from_millis(self.grace_ms.load(Ordering::Relaxed) / 3))
    }
}

impl Maintenance {
    async fn tick(
        &mut self,
        store: &Arc<Store>,
        account_streams: &Arc<AccountStreams>,
        rest: &mut Rest,
    ) -> Result<(), Error> {
        let account = &*account_streams.account.name;
        let index = &mut *account_streams.index.lock().await;
        let generation = store.streams.clock().generation();
        if std::mem::replace(&mut self.time_generation, generation) != generation {
            index.reload();
        }
        let leads_sessions =
            store.streams.cluster().leader_location(&account_streams.sessions) == LeaderLocation::Local;
        let leads_messages =
            store.streams.cluster().leader_location(&account_streams.messages) == LeaderLocation::Local;
        if leads_sessions || leads_messages {
            rest.watch(store, account, &SESSIONS);
        }
        if leads_sessions {
            let maintained = self.maintain_sessions(store, account_streams, index, rest).await;
            retry_failure(account, maintained, rest);
        } else {
            account_streams.offline_sessions.store(0, Ordering::Relaxed);
            self.liveness = Liveness::default();
        }
        if leads_messages {
            rest.watch(store, account, &MESSAGES);
            return self.maintain_messages(store, account_streams, index, rest).await;
        }
        self.retention = Retention::default();
        self.empty_groups.clear();
        if !leads_sessions {
            *index = Index::default();
        }
        Ok(())
    }

    async fn maintain_sessions(
        &mut self,
        store: &Arc<Store>,
        account_streams: &Arc<AccountStreams>,
        index: &mut Index,
        rest: &mut Rest,
    ) -> Result<(), Error> {
        let account = &*account_streams.account.name;
        index.refresh(store, account).await?;
        account_streams
            .offline_sessions
            .store(index.offline_count() as u64, Ordering::Relaxed);
        let is_idle = store
            .process_due_sessions(account_streams, index, &mut self.liveness)
            .await?;
        if !is_idle || index.has_gaps {
            rest.cancel();
        }
        if let Some(due_ms) = index.next_due_ms() {
            rest.limit(Duration::from_millis(
                due_ms.saturating_sub(store.streams.clock().wall_ms()),
            ));
        }
        self.discardable_at = store
            .time_until_discardable(index)
            .map(|wait| Instant::now() + wait);
        index.purge_journals(store.table(account, &SESSIONS)).await
    }

    async fn maintain_messages(
        &mut self,
        store: &Arc<Store>,
        account_streams: &Arc<AccountStreams>,
        index: &mut Index,
        rest: &mut Rest,
    ) -> Result<(), Error> {
        let account = &*account_streams.account.name;
        let end = store.last_seq_of(account, &MESSAGES).await?;
        // Read the shared subscription groups before the sessions: a delivery enters a session's record before it leaves its
        // group, so none is missed.
        let groups = store.list_groups(account).await?;
        index.refresh(store, account).await?;
        // In a cluster, another replica may still have an unreadable session.
        if index.has_gaps && store.streams.is_clustered() {
            tracing::warn!(
                account,
                "MQTT messages are not removed while a session record is unreadable"
            );
            // A concurrent write can hide the gap from one refresh. Such ticks must not add up to a removal.
            self.retention = Retention::default();
            self.empty_groups.clear();
            return Err(Error::NotAvailable);
        }
        store
            .remove_empty_groups(account, &groups, index, &mut self.empty_groups)
            .await?;
        let is_idle = self
            .retention
            .tick(store, account_streams, index, groups, end)
            .await?;
        if !is_idle || !self.empty_groups.is_empty() {
            rest.cancel();
        }
        Ok(())
    }
}
