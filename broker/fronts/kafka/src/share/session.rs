//! Share sessions: the partitions that a member fetches from this node, and the identity of its locks.
//!
//! A session ends when the member closes or replaces it, or when the connection that opened it closes. That releases its locks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use foldhash::HashMap;
use mainstem_core::limits::Limit;
use mainstem_streams::Streams;
use mainstem_streams::share::{Departure, LockHolder, Share};
use mainstem_topics::TopicId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{ShareTopic, TopicPartitions};

pub(super) const OPEN_EPOCH: i32 = 0;
pub(super) const CLOSE_EPOCH: i32 = -1;

/// Memory limit for an account's sessions on this node.
const MAX_ACCOUNT_BYTES: usize = 64 << 20;
/// Estimated memory of a session besides its names, and of one of its partitions.
const SESSION_BYTES: usize = 4096;
const PARTITION_BYTES: usize = 256;
const MAX_PARTITIONS_PER_SESSION: usize = 20_000;
/// Maximum sessions that one connection has open. A client needs one.
const MAX_SESSIONS_PER_CONNECTION: usize = 64;

pub(super) type PartitionKey = (TopicId, i32);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SessionKey {
    pub(super) account: String,
    pub(super) group: String,
    pub(super) member: String,
}

/// The node's sessions. A member may use its session on any connection.
#[derive(Default)]
pub(crate) struct ShareSessions {
    sessions: Mutex<HashMap<SessionKey, Arc<Session>>>,
    bytes_by_account: Mutex<HashMap<String, Arc<AtomicUsize>>>,
}

/// The sessions that one connection has opened. Dropping it ends them.
pub(crate) struct ConnectionSessions {
    all: Arc<ShareSessions>,
    opened: Mutex<Vec<Weak<Session>>>,
    /// The longest lock duration that the connection has been told.
    lock_duration_ms: AtomicU32,
}

/// Its locks are released when it has ended and its last request is done.
pub(super) struct Session {
    pub(super) key: SessionKey,
    pub(super) holder: LockHolder,
    /// Ends the wait of a fetch, which would otherwise keep the locks of a closed session.
    pub(super) ended: Notify,
    account_bytes: Arc<AtomicUsize>,
    state: Mutex<State>,
}

struct State {
    /// The epoch of the last request.
    epoch: i32,
    partitions: BTreeMap<PartitionKey, Partition>,
    /// What the session has added to its account's bytes.
    charged_bytes: usize,
    departure: Departure,
}

#[derive(Default)]
struct Partition {
    is_fetched: bool,
    /// Set once the session may hold locks in the partition.
    share: Option<Share>,
}

impl ConnectionSessions {
    pub(crate) fn new(all: Arc<ShareSessions>) -> Self {
        Self {
            all,
            opened: Mutex::default(),
            lock_duration_ms: AtomicU32::new(0),
        }
    }

    /// How long the connection must stay open without a request, because closing it would end its locks early.
    pub(crate) fn min_idle_timeout(&self) -> Duration {
        Duration::from_millis(self.lock_duration_ms.load(Ordering::Relaxed).into())
    }

    pub(super) fn record_lock_duration(&self, duration_ms: i32) {
        self.lock_duration_ms
            .fetch_max(duration_ms.unsigned_abs(), Ordering::Relaxed);
    }

    /// Records that the broker is closing the connection through no fault of the client, so that its deliveries do not count.
    pub(crate) fn interrupt(&self) {
        for session in self.opened.lock().iter().filter_map(Weak::upgrade) {
            session.state.lock().departure = Departure::Interrupted;
        }
    }

    /// Opens a member's session, which replaces any earlier one.
    pub(super) fn open(&self, key: SessionKey) -> Result<Arc<Session>, ErrorCode> {
        if let Some(replaced) = self.all.sessions.lock().remove(&key) {
            replaced.ended.notify_one();
        }
        let mut opened = self.opened.lock();
        opened.retain(|session| session.strong_count() > 0);
        if opened.len() >= MAX_SESSIONS_PER_CONNECTION {
            return Err(limit_reached(&key));
        }
        let mut accounts = self.all.bytes_by_account.lock();
        let session = Arc::new(Session {
            account_bytes: Arc::clone(accounts.entry(key.account.clone()).or_default()),
            key: key.clone(),
            holder: LockHolder::unique(),
            ended: Notify::new(),
            state: Mutex::new(State {
                epoch: OPEN_EPOCH,
                partitions: BTreeMap::new(),
                charged_bytes: 0,
                departure: Departure::Left,
            }),
        });
        opened.push(Arc::downgrade(&session));
        self.all.sessions.lock().insert(key, Arc::clone(&session));
        Ok(session)
    }

    /// Finds the session of a request with this epoch, which must be the next one or close the session.
    pub(super) fn resume(&self, key: &SessionKey, epoch: i32) -> Result<Arc<Session>, ErrorCode> {
        let session = self.all.sessions.lock().get(key).cloned();
        let session = session.ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?;
        if epoch == CLOSE_EPOCH {
            self.close(&session);
            return Ok(session);
        }
        let mut state = session.state.lock();
        if epoch != state.epoch.checked_add(1).unwrap_or(1) {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        state.epoch = epoch;
        drop(state);
        Ok(session)
    }

    pub(super) fn close(&self, session: &Arc<Session>) {
        let mut sessions = self.all.sessions.lock();
        if sessions
            .get(&session.key)
            .is_some_and(|current| Arc::ptr_eq(current, session))
        {
            sessions.remove(&session.key);
        }
        session.ended.notify_one();
    }
}

impl Drop for ConnectionSessions {
    fn drop(&mut self) {
        let opened = std::mem::take(self.opened.get_mut());
        for session in opened.iter().filter_map(Weak::upgrade) {
            self.close(&session);
        }
    }
}

impl Session {
    /// Adds and forgets partitions. Returns those to fetch, starting at a random one so that none starves.
    ///
    /// # Errors
    /// The session or all of its account's would take too much memory. The caller closes the session.
    pub(super) fn update(
        &self,
        streams: &Streams,
        added: &[ShareTopic],
        forgotten: &[TopicPartitions],
    ) -> Result<Vec<PartitionKey>, ErrorCode> {
        let mut state = self.state.lock();
        for topic in added {
            for partition in &topic.partitions {
                state
                    .partitions
                    .entry((topic.id, partition.partition))
                    .or_default()
                    .is_fetched = true;
            }
        }
        for topic in forgotten {
            for partition in &topic.partitions {
                if let Some(partition) = state.partitions.get_mut(&(topic.id, *partition)) {
                    partition.is_fetched = false;
                }
            }
        }
        // The member can still hold locks in a forgotten partition, unless that has been deleted.
        state.partitions.retain(|_, partition| {
            let exists = |share: &Share| streams.by_id(share.stream().id()).is_some();
            partition.is_fetched || partition.share.as_ref().is_some_and(exists)
        });
        let names_bytes = self.key.group.len() + self.key.member.len();
        let bytes = SESSION_BYTES + 2 * names_bytes + state.partitions.len() * PARTITION_BYTES;
        let before = std::mem::replace(&mut state.charged_bytes, bytes);
        let total = self.account_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes - before;
        self.account_bytes.fetch_sub(before, Ordering::Relaxed);
        if state.partitions.len() > MAX_PARTITIONS_PER_SESSION
            || (bytes > before && total > MAX_ACCOUNT_BYTES)
        {
            return Err(limit_reached(&self.key));
        }
        let fetched = state
            .partitions
            .iter()
            .filter(|(_, partition)| partition.is_fetched);
        let mut fetched: Vec<_> = fetched.map(|(key, _)| *key).collect();
        if !fetched.is_empty() {
            let first = rand::random_range(0..fetched.len());
            fetched.rotate_left(first);
        }
        Ok(fetched)
    }

    /// Records that the session is about to acquire records of a partition.
    pub(super) fn will_lock(&self, key: PartitionKey, share: &Share) {
        let mut state = self.state.lock();
        state
            .partitions
            .entry(key)
            .or_default()
            .share
            .get_or_insert_with(|| share.clone());
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        self.account_bytes
            .fetch_sub(state.charged_bytes, Ordering::Relaxed);
        for share in state
            .partitions
            .values()
            .filter_map(|partition| partition.share.as_ref())
        {
            share.release_all(self.holder, state.departure);
        }
    }
}

fn limit_reached(key: &SessionKey) -> ErrorCode {
    Limit::KafkaShareSessions.report_in(
        &key.account,
        format_args!("refused a session of share group {:?}", key.group),
    );
    ErrorCode::SHARE_SESSION_LIMIT_REACHED
}
