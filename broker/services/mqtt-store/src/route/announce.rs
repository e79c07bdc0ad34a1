//! Makes all nodes route a subscription's first topic level before its SUBACK is sent.
//!
//! In a cluster, the node writes an empty row for the level into the session stream, and waits until the others have read it.
//! That also covers sessions that are never stored. Later subscriptions to the level do not wait.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mainstem_streams::command::Conditions;
use mainstem_streams::{Error, StoredMessage, TrustedClock};
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::SessionRoute;
use super::levels::{ANNOUNCEMENT_TTL, CATCH_ALL, Levels};
use super::prune::PASS_INTERVAL;
use crate::store::{SESSIONS, Store};

/// Subject prefix of announcements, which have one more token than a session's subject.
const PREFIX: &[u8] = b"$MQTT.sess.level.";
const CATCH_ALL_SUBJECT: &[u8] = b"$MQTT.sess.levels.any";
/// How long this node reuses an announcement for new subscriptions. Far less than [`ANNOUNCEMENT_TTL`], so that their sessions
/// are stored before it expires. It is also less than the two passes after which a node whose clock is wrong may forget it.
const ANNOUNCEMENT_REUSE_PERIOD: Duration = Duration::from_secs(PASS_INTERVAL.as_secs() * 3 / 2);
/// A starting node treats an older row as expired. The margin covers any clock skew.
const MAX_ROW_AGE_MS: u64 = 24 * 3_600_000;
/// A SUBSCRIBE with more filters than this announces the catch-all levels instead of each filter's first level.
const MAX_FILTERS: usize = 256;
/// While a node is unreachable, announcing each new topic level would wait for that node's lease. Beyond this many
/// announcements, the catch-all level is announced instead.
const MAX_SLOW_LEVELS: usize = 32;
const MAX_ATTEMPTS: usize = 3;

/// This node's latest announcement of a level.
pub struct Announcement {
    key: Box<[u8]>,
    pub(super) started: Instant,
    done: OnceCell<()>,
}

/// The stored row of a level's latest announcement.
#[derive(Clone, Copy)]
pub(super) struct AnnouncementRow {
    pub(super) seq: u64,
    pub(super) expires: Instant,
}

impl SessionRoute {
    /// The announcements that a SUBSCRIBE must [wait for](Self::announce). `None` stands for a filter that needs no route.
    pub fn begin_announcements(
        &self,
        store: &Store,
        mut filters: impl Iterator<Item = Option<Vec<u8>>>,
    ) -> Vec<Arc<Announcement>> {
        let first_filters: Vec<_> = filters.by_ref().take(MAX_FILTERS).flatten().collect();
        let keys: BTreeSet<&[u8]> = match filters.next() {
            Some(_) => Levels::ALL.into(),
            None => first_filters
                .iter()
                .map(|filter| self.levels.load().key(filter))
                .collect(),
        };
        let mut announcements = self.announcements.lock();
        let mut pending = Vec::new();
        for mut key in keys {
            if announcements.len() >= MAX_SLOW_LEVELS
                && !announcements.contains_key(key)
                && !key.starts_with(b"$")
                && store.streams.cluster().connected_peers().len() + 1
                    < store.streams.cluster().node_ids().len()
            {
                key = CATCH_ALL;
            }
            if announcements
                .get(key)
                .is_none_or(|last| last.started.elapsed() >= ANNOUNCEMENT_REUSE_PERIOD)
            {
                let started = Instant::now();
                let done = OnceCell::new_with((!store.streams.is_clustered()).then_some(()));
                self.update_level(key, |level| {
                    level.announced_until = Some(started + ANNOUNCEMENT_TTL)
                });
                announcements.insert(
                    key.into(),
                    Arc::new(Announcement {
                        key: key.into(),
                        started,
                        done,
                    }),
                );
            }
            pending.extend(
                announcements
                    .get(key)
                    .filter(|last| !last.done.initialized())
                    .cloned(),
            );
        }
        pending
    }

    pub async fn announce(self: Arc<Self>, pending: Vec<Arc<Announcement>>) -> Result<(), Error> {
        let mut tasks = JoinSet::new();
        for announcement in pending {
            let route = Arc::clone(&self);
            tasks.spawn(async move {
                announcement
                    .done
                    .get_or_try_init(|| route.publish_announcement(&announcement.key))
                    .await
                    .copied()
            });
        }
        tasks.join_all().await.into_iter().collect()
    }

    async fn publish_announcement(&self, key: &[u8]) -> Result<(), Error> {
        let store = self.store()?;
        let sessions = store.streams.find(&self.account.name, SESSIONS.name)?;
        let subject = if key == CATCH_ALL {
            CATCH_ALL_SUBJECT.to_vec()
        } else {
            [PREFIX, key].concat()
        };
        // The other nodes still route by a recent announcement, so one that is unreachable need not be waited for again.
        let earlier = self
            .levels
            .load()
            .get(key)
            .announcement_seen_at
            .filter(|at| at.elapsed() < ANNOUNCEMENT_TTL / 2);
        for attempt in 1.. {
            match store
                .publish(&sessions, &subject, (b"", b""), Conditions::default())
                .await
            {
                Ok(_) => break,
                Err(Error::NotAvailable | Error::OutcomeUnknown) if attempt < MAX_ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }
        store
            .streams
            .cluster()
            .enforce(sessions.id(), earlier.unwrap_or_else(Instant::now))
            .await;
        Ok(())
    }

    /// Applies the row if it is an announcement. `is_new` says that it was written while this node was following the stream.
    pub(super) fn apply_announcement(&self, row: &StoredMessage, is_new: bool, clock: &TrustedClock) {
        let Some(key) = row
            .subject
            .strip_prefix(PREFIX)
            .or((row.subject == CATCH_ALL_SUBJECT).then_some(CATCH_ALL))
        else {
            return;
        };
        let is_expired =
            !is_new && clock.wall_ms().saturating_sub(row.timestamp_ns / 1_000_000) > MAX_ROW_AGE_MS;
        let now = Instant::now();
        let expires = if is_expired { now } else { now + ANNOUNCEMENT_TTL };
        let seq = row.seq;
        self.announcement_rows
            .lock()
            .insert(key.into(), AnnouncementRow { seq, expires });
        self.update_level(self.levels.load().key(key), |level| {
            level.announced_until = level.announced_until.max(Some(expires));
            level.announcement_seen_at = is_new.then_some(now);
        });
    }
}
