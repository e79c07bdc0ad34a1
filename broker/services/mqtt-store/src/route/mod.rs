//! The route by which other protocols' acknowledged messages reach an account's sessions.

mod announce;
mod exact;
mod levels;
mod links;
mod prune;
mod readers;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use mainstem_core::account::Account;
use mainstem_routing::{BoxFuture, RouteSource, Router, Sessions, Target};
use mainstem_streams::command::StreamId;
use mainstem_streams::{Error, StoredMessage, StreamRef};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use wire_mqtt::QoS;

use self::announce::{Announcement, AnnouncementRow};
use self::levels::{Level, Levels};
use self::links::LinkFilters;
use crate::journal;
use crate::store::{MESSAGES, SESSIONS, Store};

const READ_BATCH_SIZE: usize = 1_024;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The session routes of all accounts.
pub(crate) struct SessionRoutes {
    pub(crate) router: Arc<Router>,
    store: watch::Sender<Weak<Store>>,
    accounts: Mutex<HashMap<Box<str>, Arc<SessionRoute>>>,
    /// The tasks that follow and prune each session stream. Dropping their `JoinSet` aborts them.
    followers: Mutex<HashMap<StreamId, JoinSet<()>>>,
}

pub struct SessionRoute {
    account: Arc<Account>,
    store: watch::Receiver<Weak<Store>>,
    messages: ArcSwapOption<StreamRef>,
    levels: ArcSwap<Levels>,
    levels_changed: Notify,
    link_filters: Mutex<LinkFilters>,
    /// While the stored sessions are being read, every subject may match. Changes only under the lock of `progress`.
    is_loading: AtomicBool,
    progress: watch::Sender<Progress>,
    announcements: Mutex<HashMap<Box<[u8]>, Arc<Announcement>>>,
    announcement_rows: Mutex<HashMap<Box<[u8]>, AnnouncementRow>>,
    exact: tokio::sync::Mutex<exact::Index>,
    reader_checks: Mutex<readers::ReaderChecks>,
}

#[derive(Default)]
struct Progress {
    /// Rows below this sequence are applied.
    next_seq: u64,
    /// Loading is complete once this sequence is applied.
    required_seq: u64,
}

impl SessionRoutes {
    pub(crate) fn new(router: &Arc<Router>) -> Self {
        Self {
            router: Arc::clone(router),
            store: watch::Sender::default(),
            accounts: Mutex::default(),
            followers: Mutex::default(),
        }
    }

    pub(crate) fn open(&self, store: &Arc<Store>) {
        self.store.send_replace(Arc::downgrade(store));
    }

    pub(crate) fn for_account(&self, account: &str) -> Arc<SessionRoute> {
        let new = || {
            let routes = self.router.routes(account);
            let route = Arc::new(SessionRoute {
                account: Arc::clone(routes.account()),
                store: self.store.subscribe(),
                messages: ArcSwapOption::empty(),
                levels: ArcSwap::default(),
                levels_changed: Notify::new(),
                link_filters: Mutex::new(LinkFilters::new(routes.account())),
                is_loading: AtomicBool::new(false),
                progress: watch::Sender::default(),
                announcements: Mutex::default(),
                announcement_rows: Mutex::default(),
                exact: tokio::sync::Mutex::default(),
                reader_checks: Mutex::default(),
            });
            routes.set_sessions(Arc::<SessionRoute>::clone(&route));
            route
        };
        Arc::clone(self.accounts.lock().entry(account.into()).or_insert_with(new))
    }

    pub(crate) fn stream_changed(&self, stream: &StreamRef, exists: bool) {
        if &**stream.name() == MESSAGES.name {
            let route = self.for_account(stream.account());
            route.filter_commit_spans(stream);
            // A new stream with the same name may be reported before the old one's removal.
            route.messages.rcu(|current| {
                if exists {
                    Some(Arc::new(stream.clone()))
                } else {
                    current.clone().filter(|current| current.id() != stream.id())
                }
            });
        } else if !exists {
            self.followers.lock().remove(&stream.id());
        } else if &**stream.name() == SESSIONS.name {
            self.followers.lock().entry(stream.id()).or_insert_with(|| {
                let route = self.for_account(stream.account());
                let mut task = JoinSet::new();
                route.progress.send_modify(|progress| {
                    *progress = Progress::default();
                    route.is_loading.store(true, Ordering::Release);
                });
                route.announcements.lock().clear();
                route.announcement_rows.lock().clear();
                self.router
                    .routes(stream.account())
                    .set_source(stream, Arc::<SessionRoute>::clone(&route));
                task.spawn_on(Arc::clone(&route).prune(), self.router.runtime());
                task.spawn_on(route.follow(), self.router.runtime());
                task
            });
        }
    }

    /// Releases the streams.
    pub(crate) fn close(&self) {
        self.followers.lock().clear();
        self.accounts.lock().clear();
    }
}

impl SessionRoute {
    fn store(&self) -> Result<Arc<Store>, Error> {
        self.store.borrow().upgrade().ok_or(Error::NotAvailable)
    }

    fn update_level(&self, key: &[u8], change: impl Fn(&mut Level)) {
        self.update_levels(|levels| levels.update(key, &change));
    }

    fn update_levels(&self, change: impl Fn(&mut Levels)) {
        self.levels.rcu(|levels| {
            let mut levels = Levels::clone(levels);
            change(&mut levels);
            levels
        });
        self.levels_changed.notify_one();
    }

    /// Routes the levels that a stored session subscribes to.
    fn apply_subscriptions(&self, row: &StoredMessage) {
        for filter in filters_of(row) {
            let levels = self.levels.load();
            let key = levels.key(&filter);
            if self.link_filters.lock().add(&filter, key) {
                self.levels_changed.notify_one();
            }
            let level = levels.get(key);
            if !level.is_stored || level.is_unconfirmed {
                self.update_level(key, |level| {
                    (level.is_stored, level.is_unconfirmed) = (true, false)
                });
            }
        }
    }

    /// The rows of up to `limit` stored sessions that subscribe to the subject with QoS 1 or 2.
    pub(crate) async fn find(&self, subject: &[u8], limit: usize) -> Result<Vec<StoredMessage>, Error> {
        let store = self.store()?;
        let mut index = self.exact.lock().await;
        match index
            .find(store.table(&self.account.name, &SESSIONS), subject, limit)
            .await
        {
            Err(Error::StreamNotFound) => Ok(Vec::new()),
            found => found,
        }
    }

    async fn follow(self: Arc<Self>) {
        *self.exact.lock().await = exact::Index::default();
        while self
            .store
            .clone()
            .wait_for(|store| store.strong_count() > 0)
            .await
            .is_ok()
        {
            let Err(error) = self.watch().await;
            tracing::trace!(
                account = self.account.name,
                "cannot follow MQTT sessions; will retry: {error}"
            );
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn watch(&self) -> Result<std::convert::Infallible, Error> {
        let end = self.extend_load_target().await?;
        let from = self.progress.borrow().next_seq;
        let clock = Arc::clone(self.store()?.streams.clock());
        let mut rows = SESSIONS
            .schema()
            .watch(&self.store()?.streams, &self.account.name, from)?;
        loop {
            for row in rows.next(READ_BATCH_SIZE).await? {
                self.apply_announcement(&row, row.seq > end, &clock);
                self.apply_subscriptions(&row);
            }
            self.progress.send_modify(|progress| {
                progress.next_seq = rows.position();
                self.is_loading
                    .fetch_and(progress.next_seq <= progress.required_seq, Ordering::Release);
            });
            tokio::task::yield_now().await;
        }
    }

    /// Returns the last committed sequence of the session stream, and makes loading continue at least that far.
    async fn extend_load_target(&self) -> Result<u64, Error> {
        let store = self.store()?;
        let end = store.last_seq_of(&self.account.name, &SESSIONS).await?;
        self.progress
            .send_modify(|progress| progress.required_seq = progress.required_seq.max(end));
        Ok(end)
    }
}

/// The subject filters that a stored session subscribes to with QoS 1 or 2.
fn filters_of(row: &StoredMessage) -> Vec<Vec<u8>> {
    journal::subscriptions_in(&row.payload)
        .into_iter()
        .filter(|(_, options)| options.qos != QoS::AtMostOnce)
        .filter_map(|(filter, options)| options.subjects(&filter))
        .flat_map(|subjects| subjects.filters)
        .collect()
}

impl RouteSource for SessionRoute {
    fn catch_up(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async {
            let end = self.extend_load_target().await?;
            let mut progress = self.progress.subscribe();
            let is_covered =
                |progress: &Progress| progress.next_seq > end || self.is_loading.load(Ordering::Acquire);
            progress
                .wait_for(is_covered)
                .await
                .map(drop)
                .map_err(|_| Error::NotAvailable)
        })
    }
}

impl Sessions for SessionRoute {
    fn may_match(&self, subject: &[u8]) -> bool {
        let has_subscriber = || self.account.has_interest(subject);
        self.is_loading.load(Ordering::Acquire) || self.levels.load().may_match(subject, has_subscriber)
    }

    fn cannot_match(&self, subject: &[u8]) -> bool {
        // An expired announcement counts until it is pruned, because its subscriber may be on an unreachable node. A connected
        // client whose session is no longer stored may have neither kind of route, so any live subscriber counts too.
        !self.is_loading.load(Ordering::Acquire)
            && !self.levels.load().may_match(subject, || true)
            && !self.account.has_interest(subject)
    }

    fn matches<'a>(&'a self, subject: &'a [u8]) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move { Ok(!self.find(subject, 1).await?.is_empty()) })
    }

    fn check_later(self: Arc<Self>, subject: &[u8], then: Box<dyn FnOnce(bool) + Send>) {
        self.queue_check(subject, then);
    }

    fn target(&self, subject: &[u8]) -> Option<Target> {
        let stream = self.messages.load().as_deref()?.clone();
        Some(Target {
            stream,
            subject: [MESSAGES.prefix.as_bytes(), subject].concat(),
            headers: None,
        })
    }
}
