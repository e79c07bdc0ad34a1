//! Forgets the topic levels that no session subscribes to any more, and removes the rows that announced them.
//!
//! Each node prunes its own table. An expired announcement is needed only while its topic level has a live subscriber, and a node
//! can rule that out only while it is connected to all other nodes.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstem_routing::RouteSource;
use mainstem_streams::Error;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::SessionRoute;
use super::levels::{ANNOUNCEMENT_TTL, Levels};
use crate::store::{SESSIONS, Store};

/// Interval between pruning passes. A topic level is removed when two passes in a row find it unused.
pub(super) const PASS_INTERVAL: Duration = Duration::from_secs(20);
/// The stored sessions are rescanned once their topic levels have grown by this number, and by a quarter, since the last scan.
const MIN_NEW_LEVELS: usize = 16;
/// The minimum interval between scans of the stored sessions, as a multiple of the last scan's duration.
const SCAN_PAUSE_FACTOR: u32 = 100;

#[derive(Default)]
struct Pruner {
    /// The topic levels that had no subscriber at the last pruning pass.
    unused: HashSet<Box<[u8]>>,
    /// The node's count of opened links at the last pruning pass. A new link's subscriptions may not have arrived yet.
    links_opened: u64,
    /// The number of topic levels and leaf link filters that stored sessions had after the last scan.
    stored_levels: Option<usize>,
    next_scan: Option<Instant>,
}

impl SessionRoute {
    /// Periodically removes unused topic levels, until the task is aborted.
    pub(super) async fn prune(self: Arc<Self>) {
        let mut pruner = Pruner::default();
        loop {
            let changed = self.levels_changed.notified();
            match pruner.next_work(&self) {
                Some(at) => drop(timeout_at(at, changed).await),
                None => changed.await,
            }
            sleep(PASS_INTERVAL).await;
            if let Err(error) = pruner.pass(&self).await {
                tracing::debug!(
                    account = self.account.name,
                    "failed to remove unused MQTT topic levels; will retry: {error}"
                );
            }
        }
    }

    /// Returns the topic levels announced in memory or in a stored row, each with its expiry time. Omits the catch-all levels.
    fn announced_levels(&self) -> Vec<(Box<[u8]>, Instant)> {
        let mut levels = self.levels.load().announced();
        let rows = self.announcement_rows.lock();
        levels.extend(rows.iter().map(|(key, row)| (key.clone(), row.expires)));
        levels.retain(|(key, _)| !Levels::ALL.iter().any(|catch_all| **catch_all == **key));
        levels
    }

    /// Removes a topic level's expired announcement from memory and from the session stream, unless it has been renewed.
    async fn forget_announcement(&self, store: &Store, key: &[u8]) -> Result<(), Error> {
        let now = Instant::now();
        let row = self.announcement_rows.lock().get(key).copied();
        if let Some(row) = row.filter(|row| row.expires <= now) {
            store.try_remove(&self.account.name, &SESSIONS, row.seq).await?;
            let mut rows = self.announcement_rows.lock();
            if rows.get(key).is_some_and(|current| current.seq == row.seq) {
                rows.remove(key);
            }
        }
        self.update_level(key, |level| {
            level.announced_until = level.announced_until.filter(|until| *until > now);
        });
        Ok(())
    }

    /// Rescans all stored sessions, as a restart would, and drops the topic levels that no session uses any more.
    async fn rescan_sessions(&self, store: &Store) -> Result<(), Error> {
        self.update_levels(Levels::unconfirm_stored);
        self.link_filters.lock().unconfirm();
        let mut rows = store.table(&self.account.name, &SESSIONS).scan(None);
        while let Some(row) = rows.next().await? {
            self.apply_subscriptions(&row);
        }
        // The scan misses a session that is rewritten during the last page, so catch up with the session stream too.
        let followed = timeout(PASS_INTERVAL, self.catch_up()).await;
        followed.map_err(|_| Error::NotAvailable)??;
        self.update_levels(Levels::remove_unconfirmed);
        self.link_filters.lock().remove_unconfirmed();
        Ok(())
    }

    /// The number of topic levels that stored sessions use, plus the number of filters announced over leaf links.
    fn stored_count(&self) -> usize {
        self.levels.load().stored_count() + self.link_filters.lock().announced_count()
    }
}

impl Pruner {
    /// When a pass can have something to do, unless the topic levels change.
    fn next_work(&self, route: &SessionRoute) -> Option<Instant> {
        if self.needs_scan(route) {
            return Some(Instant::now());
        }
        route
            .announced_levels()
            .into_iter()
            .map(|(_, expires)| expires)
            .min()
    }

    fn needs_scan(&self, route: &SessionRoute) -> bool {
        let count = route.stored_count();
        self.stored_levels
            .is_none_or(|before| count >= before + MIN_NEW_LEVELS.max(before / 4))
    }

    async fn pass(&mut self, route: &SessionRoute) -> Result<(), Error> {
        let store = route.store()?;
        if route.is_loading.load(Ordering::Acquire) {
            return Ok(());
        }
        let started = Instant::now();
        if self.needs_scan(route) && self.next_scan.is_none_or(|at| at <= started) {
            // The first pruning pass needs no rescan, because the sessions have only just been loaded.
            if self.stored_levels.is_some() {
                route.rescan_sessions(&store).await?;
            }
            self.stored_levels = Some(route.stored_count());
            self.next_scan = Some(started + started.elapsed() * SCAN_PAUSE_FACTOR);
        }
        self.forget_unused(route, &store).await
    }

    async fn forget_unused(&mut self, route: &SessionRoute, store: &Store) -> Result<(), Error> {
        let mut was_unused = std::mem::take(&mut self.unused);
        let links_opened = store.node.links_opened();
        if std::mem::replace(&mut self.links_opened, links_opened) != links_opened {
            was_unused.clear();
        }
        let now = Instant::now();
        for (key, expires) in route.announced_levels() {
            tokio::task::coop::consume_budget().await;
            if expires > now || route.account.interest.has_filter_under(&key) {
                continue;
            }
            if !is_linked_to_all(store) || store.node.links_opened() != links_opened {
                return Ok(());
            }
            if was_unused.contains(&key) {
                route.forget_announcement(store, &key).await?;
            } else {
                self.unused.insert(key);
            }
        }
        let mut announcements = route.announcements.lock();
        announcements.retain(|_, announcement| announcement.started.elapsed() < ANNOUNCEMENT_TTL);
        Ok(())
    }
}

fn is_linked_to_all(store: &Store) -> bool {
    let is_linked = |id: u64| id == store.streams.cluster().node_id() || store.node.is_connected(id);
    !store.streams.is_clustered() || store.streams.cluster().node_ids().into_iter().all(is_linked)
}
