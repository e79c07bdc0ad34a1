//! Keeps a feed running for each origin that this node leads, and deletes holding consumers that no feed needs.

use std::sync::Arc;
use std::time::Duration;

use foldhash::{HashMap, HashSet};
use mainstem_streams::command::StreamId;
use mainstem_streams::config::{ConsumerConfig, StreamConfig, StreamSource};
use mainstem_streams::{Error, LeaderLocation, StreamRef};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::cycles::CycleGuard;
use super::feed::{Feed, FeedError};
use super::{ACCOUNT_SEPARATOR, Destination, FeedKey, Service, external, rules};
use crate::supervisor::Supervisor;

/// Delay between two passes of the supervisor, because stream changes come in bursts.
const DEBOUNCE: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const SWEEP_DELAY: Duration = Duration::from_millis(250);

impl Service {
    pub(super) async fn run(self: Arc<Self>) {
        tokio::join!(self.supervise(), self.hold_cleanup_loop());
    }

    async fn supervise(self: &Arc<Self>) {
        let mut leads = self.streams.cluster().leadership_changes();
        let mut imports = self.sources.node.accounts.table_changes();
        let mut feeds = Supervisor::<FeedKey, Arc<Feed>>::default();
        let mut volatile = HashMap::default();
        let mut remote = Supervisor::default();
        loop {
            let led = std::mem::take(&mut volatile);
            let destinations: Vec<_> = self.sources.destinations.lock().values().cloned().collect();
            self.stop_obsolete_feeds(&mut feeds, &destinations);
            for destination in &destinations {
                let (stream, config) = destination;
                let is_volatile = !config.is_synced();
                let lead = self
                    .streams
                    .cluster()
                    .leadership_of(stream)
                    .filter(|_| is_volatile && self.streams.is_clustered());
                volatile.extend(lead.map(|lead| (stream.id(), lead)));
                for source in config.origins() {
                    if lead.is_some() && led.get(&stream.id()) != lead.as_ref() {
                        feeds.spawn(Arc::clone(self).restart_feed(stream.clone(), source.clone()));
                    }
                    let key = (stream.id(), rules::source_id(source));
                    if !feeds.contains(key)
                        && let Some(feed) = self.new_feed(destination, source)
                    {
                        feeds.start(key, Arc::clone(&feed), feed.run(Arc::clone(self)));
                    }
                }
            }
            self.sources.feeds.send_replace(feeds.states());
            self.update_remote_feeds(&mut remote, &destinations);
            sleep(DEBOUNCE).await;
            tokio::select! {
                () = self.sources.changed.notified() => {}
                _ = imports.changed() => {}
                _ = leads.changed() => self.sources.holds_changed.notify_one(),
                () = feeds.task_ended() => {}
            }
        }
    }

    fn stop_obsolete_feeds(&self, feeds: &mut Supervisor<FeedKey, Arc<Feed>>, destinations: &[Destination]) {
        let mut wanted = HashSet::<FeedKey>::default();
        for (stream, config) in destinations {
            wanted.extend(
                config
                    .origins()
                    .map(|source| (stream.id(), rules::source_id(source))),
            );
        }
        for feed in feeds.retain(|key, feed| wanted.contains(key) && self.is_current(feed)) {
            if let Err(fault @ FeedError::NotImported(_)) =
                self.find_origin(&feed.destination, &feed.config, &feed.source)
            {
                let account = &*feed.account.name;
                let stream = &*feed.config.name;
                tracing::warn!(
                    account,
                    stream,
                    origin = &*feed.source.name,
                    "mirror or source is stopped: {fault}"
                );
            }
        }
    }

    fn is_current(&self, feed: &Feed) -> bool {
        let streams = &self.streams;
        streams.cluster().leader_location(&feed.origin) == LeaderLocation::Local
            && streams.cluster().leadership_of(&feed.origin) == feed.leadership
            && feed.check_current(streams).is_ok()
            && self
                .find_origin(&feed.destination, &feed.config, &feed.source)
                .is_ok_and(|origin| origin.id() == feed.origin.id())
    }

    pub(super) fn find_origin(
        &self,
        destination: &StreamRef,
        config: &StreamConfig,
        source: &StreamSource,
    ) -> Result<StreamRef, FeedError> {
        let account = self.sources.node.accounts.get_or_create(destination.account());
        let account = external::origin_account(&self.sources.node, &account, config, source)?;
        Ok(self.streams.find(&account.name, &source.name)?)
    }

    pub(super) fn has_external_origins(&self) -> bool {
        let destinations = self.sources.destinations.lock();
        let mut origins = destinations.values().flat_map(|(_, config)| config.origins());
        origins.any(|source| source.external.is_some())
    }

    /// Creates the feed for one source of a destination. Returns `None` unless this node leads the origin.
    fn new_feed(&self, (stream, config): &Destination, source: &StreamSource) -> Option<Arc<Feed>> {
        let origin = self
            .find_origin(stream, config, source)
            .ok()
            .filter(|origin| self.streams.cluster().leader_location(origin) == LeaderLocation::Local)?;
        Some(Arc::new(Feed {
            account: self.sources.node.accounts.get_or_create(stream.account()),
            destination: stream.clone(),
            config: Arc::clone(config),
            source: source.clone(),
            origin_config: self.streams.config(origin.account(), &source.name)?,
            leadership: self.streams.cluster().leadership_of(&origin),
            origin,
            state: watch::Sender::default(),
            restart: Notify::new(),
            cycles: CycleGuard::default(),
        }))
    }

    /// Restarts the feed into an in-memory or asynchronously persisted stream after a leader change. Such a stream may have lost
    /// messages, which an idle feed would not notice.
    async fn restart_feed(self: Arc<Self>, stream: StreamRef, source: StreamSource) {
        let is_needed = || {
            let config = self
                .streams
                .by_id(stream.id())
                .and(self.streams.config(stream.account(), stream.name()));
            self.streams.cluster().leadership_of(&stream).is_some()
                && config.is_some_and(|config| config.origins().any(|now| *now == source))
        };
        while is_needed()
            && self
                .status(&stream, &source, true)
                .await
                .is_err_and(|error| error != Error::StreamNotFound)
        {
            sleep(RETRY_DELAY).await;
        }
    }

    async fn hold_cleanup_loop(&self) {
        loop {
            // A stopped feed may still have been creating its holding consumer.
            for delay in [SWEEP_DELAY, 4 * RETRY_DELAY] {
                tokio::select! {
                    () = sleep(delay) => {}
                    () = self.sources.holds_changed.notified(), if delay != SWEEP_DELAY => self.sources.holds_changed.notify_one(),
                }
                while self.delete_unused_holds().await.is_err() {
                    sleep(RETRY_DELAY).await;
                }
            }
            self.sources.holds_changed.notified().await;
        }
    }

    async fn delete_unused_holds(&self) -> Result<(), Error> {
        for (origin, hold) in self.streams.consumers().holds() {
            if self.is_hold_in_use(origin, &hold) {
                continue;
            }
            self.streams.cluster().refresh().await?;
            if let Some(origin) = self
                .streams
                .by_id(origin)
                .filter(|_| !self.is_hold_in_use(origin, &hold))
            {
                match self
                    .streams
                    .consumers()
                    .delete(origin.account(), origin.name(), &hold.name)
                    .await
                {
                    Err(error) if crate::is_transient(&error) => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn is_hold_in_use(&self, origin: StreamId, hold: &ConsumerConfig) -> bool {
        let Some((origin, holder)) = self.streams.by_id(origin).zip(hold.holder()) else {
            return false;
        };
        // A hold outlasts its import, so that nothing is lost if the import returns.
        let (account, stream) = holder
            .rsplit_once(ACCOUNT_SEPARATOR)
            .unwrap_or((&**origin.account(), holder));
        self.streams.config(account, stream).is_some_and(|config| {
            let owns_hold = |source: &StreamSource| {
                *source.name == **origin.name()
                    && source.consumer.is_none()
                    && rules::holder(account, &config, source) == holder
                    && *rules::hold_name(holder, &config, source) == *hold.name
            };
            !config.sealed && config.origins().any(owns_hold)
        })
    }
}
