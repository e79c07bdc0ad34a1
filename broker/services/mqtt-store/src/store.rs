//! The frontend's durable state: its internal streams in each account.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use mainstem_auth::Access;
use mainstem_core::Node;
use mainstem_core::account::Account;
use mainstem_core::address;
use mainstem_core::reserved;
use mainstem_record::{Native, Origin};
use mainstem_routing::Routes;
use mainstem_streams::command::{Conditions, Publish, StreamId};
use mainstem_streams::config::StreamConfig;
use mainstem_streams::error::Error;
use mainstem_streams::{FrontId, PublishBatch, Stored, StreamPublisher, StreamRef, Streams};
use parking_lot::{Mutex, MutexGuard};
use send_sync::SendSync;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::index::Index;
use crate::outcomes::TicketDispatcher;
use crate::presence::Presence;
use crate::record::Record;
use crate::route::SessionRoute;
use crate::shared_groups::ShareLeader;
use crate::subscription_start::EndRead;
use crate::takeover::{self, TakeoverTap};
use crate::{claims, cleanup, feed, fence, maintenance, rest, shared_groups};

/// Describes an internal stream: its name and subject prefix.
pub struct InternalStream {
    pub name: &'static str,
    pub prefix: &'static str,
    /// Whether the stream keeps only the last message of each subject.
    keeps_last_only: bool,
}

/// QoS 1 and 2 messages, stored once for all sessions.
pub const MESSAGES: InternalStream = InternalStream {
    name: reserved::MQTT_MESSAGES,
    prefix: "$MQTT.msgs.",
    keeps_last_only: false,
};
pub const RETAINED: InternalStream = InternalStream {
    name: reserved::MQTT_RETAINED,
    prefix: "$MQTT.rmsgs.",
    keeps_last_only: true,
};
pub const SESSIONS: InternalStream = InternalStream {
    name: reserved::MQTT_SESSIONS,
    prefix: "$MQTT.sess.",
    keeps_last_only: true,
};

/// The retained values that bridges share with their peers. Created on first use.
pub const BRIDGES: InternalStream = InternalStream {
    name: reserved::MQTT_BRIDGES,
    prefix: "$MQTT.bridges.",
    keeps_last_only: true,
};

/// Peer requests refer to a stream by its index here.
pub(crate) const INTERNAL_STREAMS: [InternalStream; 4] = [MESSAGES, RETAINED, SESSIONS, BRIDGES];

/// Longer client IDs are replaced by their digest in subjects.
pub const MAX_ID_BYTES: usize = 256;
pub(crate) const DIGEST_PREFIX: &[u8] = b"%SHA256-";
/// Time within which a retransmitted QoS 2 message is deduplicated.
const DUPLICATE_WINDOW_NS: i64 = 3_600_000_000_000;
/// Session updates up to this size are accepted even when storage is full.
const MAX_PRIVILEGED_UPDATE_BYTES: usize = 64 << 10;
/// Time limit for a new internal stream to become readable.
const STREAM_READY_TIMEOUT: Duration = Duration::from_secs(10);

pub const DEFAULT_RETURN_GRACE_MS: u64 = 30_000;
/// Without `mqtt.max_session_expiry`, the longest expiry interval of an MQTT 5 session, and the least time for which an MQTT 3
/// session is kept.
pub const DEFAULT_SESSION_EXPIRY_S: u32 = 7 * 86_400;

/// The `mqtt.*` settings of the same names.
pub struct Limits {
    pub return_grace_ms: u64,
    pub max_session_messages: u64,
    pub max_session_bytes: u64,
    pub max_session_expiry_s: Option<u32>,
}

/// One account's internal streams and related state.
#[derive(SendSync)]
pub struct AccountStreams {
    pub account: Arc<Account>,
    pub messages: StreamRef,
    pub retained: StreamRef,
    pub sessions: StreamRef,
    pub routes: Arc<Routes>,
    pub route: Arc<SessionRoute>,
    /// The sequence from which this node started reading the message stream for its workers.
    pub feed_start_seq: AtomicU64,
    /// Whether the account may have stored sessions.
    pub has_sessions: AtomicBool,
    /// Number of offline sessions, if this node leads the session stream.
    pub offline_sessions: AtomicU64,
    /// The time of each failed process's last heartbeat, in nanoseconds since the Unix epoch.
    pub(crate) last_heartbeats: Mutex<HashMap<u64, u64>>,
    /// The summary of all sessions. Empty unless this node leads the session stream or the message stream.
    pub(crate) index: tokio::sync::Mutex<Index>,
    /// The latest read of the message stream's end for new subscriptions.
    pub(crate) end_read: tokio::sync::Mutex<Option<EndRead>>,
    /// Set while this process's heartbeats are running.
    pub(crate) presence: tokio::sync::Mutex<Option<Presence>>,
}

/// A stored session, loaded for a reconnecting client.
pub struct StoredSession {
    pub record: Record,
    pub seq: u64,
}

/// The frontend's access to the stream service.
#[derive(SendSync)]
pub struct Store {
    pub node: Arc<Node>,
    pub(crate) access: Arc<Access>,
    pub streams: Arc<Streams>,
    pub runtime: Handle,
    pub tickets: Arc<TicketDispatcher>,
    /// Random ID of this process, new with each start. Never 0.
    pub process_id: u64,
    pub(crate) started_ms: u64,
    /// As [`Limits::return_grace_ms`].
    pub(crate) grace_ms: AtomicU64,
    /// As [`Limits::max_session_messages`].
    pub(crate) max_backlog_messages: AtomicU64,
    pub(crate) max_backlog_bytes: AtomicU64,
    /// Whether `mqtt.max_session_expiry` is set. If not, sessions without an expiry are kept only while there is room.
    pub(crate) has_max_expiry: AtomicBool,
    /// Number of sessions that expired.
    pub expired_sessions: AtomicU64,
    /// Number of undelivered messages that expired sessions had.
    pub messages_of_expired_sessions: AtomicU64,
    /// Number of messages dropped by backlog limits.
    pub dropped_messages: AtomicU64,
    /// The session records whose wills are being published.
    pub(crate) wills_in_flight: Mutex<HashSet<(StreamId, u64)>>,
    accounts: Mutex<HashMap<Box<str>, Arc<AccountStreams>>>,
    /// The closed connections whose last writes are in progress, by the stream and subject of their sessions.
    departing: Mutex<HashMap<(StreamId, Vec<u8>), u64>>,
    /// Per-account locks, so that an account's streams are opened once without blocking other accounts.
    open_locks: Mutex<HashMap<Box<str>, Arc<tokio::sync::Mutex<()>>>>,
    share_refresh: Once,
    /// The message streams from which this node's members of shared subscriptions pull.
    pub(crate) share_leaders: Mutex<HashMap<StreamId, Weak<ShareLeader>>>,
    /// Ends the rest of every account's background tasks.
    pub(crate) node_changed: watch::Sender<()>,
    /// Held while a batch of retained messages is scanned, so that only one is in memory.
    pub(crate) cleanup_lock: tokio::sync::Mutex<()>,
}

/// Starts a publish to an internal stream. Updates of existing sessions, fences and claims are accepted even when storage is
/// full, because sessions must record progress before their messages can be removed.
#[inline]
pub fn begin_publish<'a>(
    batch: &'a mut PublishBatch,
    stream: &'a StreamRef,
    subject: &[u8],
    bytes: usize,
    conditions: &Conditions<'_>,
) -> Result<StreamPublisher<'a>, Error> {
    let is_new = conditions.expected_last_subject_seq == Some(0);
    let is_progress = &**stream.name() == SESSIONS.name && !is_new && bytes <= MAX_PRIVILEGED_UPDATE_BYTES;
    // Fences are accepted too: without its fence, a taken-over connection could write once space is freed.
    let is_fence = subject.starts_with(fence::PREFIX.as_bytes());
    if is_progress || is_fence || conditions.msg_id.starts_with(claims::ID_PREFIX.as_bytes()) {
        Ok(batch.to_free_space(stream, bytes))
    } else {
        batch.to(stream, 1, bytes)
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.tickets.routes.close();
    }
}

impl Store {
    /// Creates the store and spawns its background tasks on `runtime`.
    pub fn new(
        access: Arc<Access>,
        streams: Arc<Streams>,
        tickets: Arc<TicketDispatcher>,
        runtime: Handle,
    ) -> Arc<Self> {
        let started_ms = streams.clock().wall_ms();
        let store = Arc::new(Self {
            node: Arc::clone(&tickets.node),
            access,
            streams,
            runtime,
            tickets,
            process_id: rand::random::<u64>() | 1,
            started_ms,
            grace_ms: AtomicU64::new(DEFAULT_RETURN_GRACE_MS),
            max_backlog_messages: AtomicU64::new(0),
            max_backlog_bytes: AtomicU64::new(0),
            // No session is discarded for lack of room before the store is configured.
            has_max_expiry: AtomicBool::new(true),
            expired_sessions: AtomicU64::new(0),
            messages_of_expired_sessions: AtomicU64::new(0),
            dropped_messages: AtomicU64::new(0),
            wills_in_flight: Mutex::default(),
            accounts: Mutex::default(),
            departing: Mutex::default(),
            open_locks: Mutex::default(),
            share_refresh: Once::new(),
            share_leaders: Mutex::default(),
            node_changed: watch::Sender::default(),
            cleanup_lock: tokio::sync::Mutex::default(),
        });
        store.tickets.attach_store(&store);
        store.runtime.spawn(rest::watch_node(Arc::downgrade(&store)));
        store
    }

    /// Starts the timer of shared subscriptions on first use, so that it does not wake a broker without any.
    pub(crate) fn start_share_refresh(self: &Arc<Self>) {
        self.share_refresh.call_once(|| {
            self.runtime.spawn(shared_groups::run(Arc::downgrade(self)));
        });
    }

    pub fn configure(&self, config: &Limits) {
        self.grace_ms.store(config.return_grace_ms, Ordering::Relaxed);
        self.max_backlog_bytes
            .store(config.max_session_bytes, Ordering::Relaxed);
        self.max_backlog_messages
            .store(config.max_session_messages, Ordering::Relaxed);
        self.has_max_expiry
            .store(config.max_session_expiry_s.is_some(), Ordering::Relaxed);
        self.node_changed.send_replace(());
    }

    /// The sessions with final writes in progress. A reconnecting client waits for those.
    pub fn departing(&self) -> MutexGuard<'_, HashMap<(StreamId, Vec<u8>), u64>> {
        self.departing.lock()
    }

    pub fn all_account_streams(&self) -> Vec<Arc<AccountStreams>> {
        let accounts = self.accounts.lock();
        accounts.values().cloned().collect()
    }

    /// Drops the account's cached streams after one was deleted, so that they are opened again.
    pub(crate) fn invalidate_account_streams(&self, account: &str) {
        let mut accounts = self.accounts.lock();
        accounts.remove(account);
        self.tickets.have_streams_changed.store(true, Ordering::Relaxed);
    }

    /// Returns what a background task works on, unless the store was dropped or the account's streams were reopened.
    pub(crate) fn upgrade(
        store: &Weak<Self>,
        account_streams: &Weak<AccountStreams>,
    ) -> Option<(Arc<Self>, Arc<AccountStreams>)> {
        let store = store.upgrade()?;
        let account_streams = account_streams.upgrade()?;
        let current = store.cached_account_streams(&account_streams.account.name)?;
        Arc::ptr_eq(&current, &account_streams).then_some((store, account_streams))
    }

    pub(crate) fn cached_account_streams(&self, account: &str) -> Option<Arc<AccountStreams>> {
        let accounts = self.accounts.lock();
        accounts.get(account).cloned()
    }

    /// Returns an account's streams. On first use, creates them and starts their background tasks.
    pub async fn account_streams(
        self: &Arc<Self>,
        account: &Arc<Account>,
    ) -> Result<Arc<AccountStreams>, Error> {
        if let Some(account_streams) = self.cached_account_streams(&account.name) {
            return Ok(account_streams);
        }
        self.open_account_streams(account).await
    }

    #[crate::boxed]
    async fn open_account_streams<'a>(
        self: &'a Arc<Self>,
        account: &'a Arc<Account>,
    ) -> Result<Arc<AccountStreams>, Error> {
        let open_lock = {
            let mut open_locks = self.open_locks.lock();
            Arc::clone(open_locks.entry(account.name.as_str().into()).or_default())
        };
        let _guard = open_lock.lock().await;
        if let Some(account_streams) = self.cached_account_streams(&account.name) {
            return Ok(account_streams);
        }
        let account_streams = Arc::new(AccountStreams {
            account: Arc::clone(account),
            messages: self.ensure_stream(&account.name, &MESSAGES).await?,
            retained: self.ensure_stream(&account.name, &RETAINED).await?,
            sessions: self.ensure_stream(&account.name, &SESSIONS).await?,
            routes: self.tickets.routes.router.routes(&account.name),
            route: self.tickets.routes.for_account(&account.name),
            feed_start_seq: AtomicU64::new(0),
            has_sessions: AtomicBool::new(self.streams.is_clustered()),
            offline_sessions: AtomicU64::new(0),
            last_heartbeats: Mutex::default(),
            index: tokio::sync::Mutex::default(),
            end_read: tokio::sync::Mutex::default(),
            presence: tokio::sync::Mutex::default(),
        });
        self.write_first_heartbeat(&account_streams.sessions).await?;
        if self.has_sessions(&account.name).await? {
            account_streams.has_sessions.store(true, Ordering::Relaxed);
        }
        let from = self.wait_for_last_seq(&account.name).await? + 1;
        account_streams.feed_start_seq.store(from, Ordering::Relaxed);
        let takeover_tap = TakeoverTap {
            node: Arc::clone(&self.node),
            process_id: self.process_id,
            connections: self.tickets.connections,
        };
        account.add_tap(takeover::SUBJECT, Arc::new(takeover_tap));
        self.runtime.spawn(feed::run(
            Arc::downgrade(self),
            Arc::clone(&account_streams),
            from,
        ));
        let mut accounts = self.accounts.lock();
        accounts.insert(account.name.as_str().into(), Arc::clone(&account_streams));
        self.runtime.spawn(maintenance::run(
            Arc::downgrade(self),
            Arc::downgrade(&account_streams),
        ));
        self.runtime.spawn(cleanup::run(
            Arc::downgrade(self),
            Arc::downgrade(&account_streams),
        ));
        Ok(account_streams)
    }

    /// The last sequence of the message stream. Retries, because the local replica of a new stream may appear slightly later.
    async fn wait_for_last_seq(&self, account: &str) -> Result<u64, Error> {
        let deadline = tokio::time::Instant::now() + STREAM_READY_TIMEOUT;
        loop {
            match self.last_seq_of(account, &MESSAGES).await {
                Err(Error::NotAvailable | Error::StreamNotFound)
                    if tokio::time::Instant::now() < deadline =>
                {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                end => return end,
            }
        }
    }

    #[crate::boxed]
    pub async fn ensure_stream(&self, account: &str, stream: &InternalStream) -> Result<StreamRef, Error> {
        let config = StreamConfig {
            name: stream.name.into(),
            subjects: vec![format!("{}>", stream.prefix).into()],
            max_msgs_per_subject: i64::from(stream.keeps_last_only),
            duplicate_window_ns: if stream.keeps_last_only {
                0
            } else {
                DUPLICATE_WINDOW_NS
            },
            allow_direct: true,
            ..StreamConfig::default()
        };
        self.streams.get_or_create(account, &config).await
    }

    /// Publishes to an internal stream, and waits for the outcome.
    pub async fn publish(
        &self,
        stream: &StreamRef,
        subject: &[u8],
        (headers, payload): (&[u8], &[u8]),
        conditions: Conditions<'_>,
    ) -> Result<Stored, Error> {
        let outcome = {
            let mut batch = PublishBatch::for_front(FrontId::MQTT);
            let bytes = subject.len() + headers.len() + payload.len();
            let mut publishing = begin_publish(&mut batch, stream, subject, bytes, &conditions)?;
            let message = native_publish(subject, headers, payload, conditions);
            let (ticket, outcome) = self.tickets.issue();
            publishing.push(&message, &ticket.encode());
            batch.send();
            outcome
        };
        outcome.await.unwrap_or(Err(Error::OutcomeUnknown))
    }
}

#[inline]
pub fn native_publish<'a>(
    subject: &'a [u8],
    headers: &'a [u8],
    payload: &'a [u8],
    conditions: Conditions<'a>,
) -> Publish<'a> {
    let native = Native {
        origin: Origin::MQTT,
        subject,
        headers,
        properties: b"",
        payload,
    };
    Publish {
        conditions,
        record: mainstem_record::Record::Native(native),
    }
}

/// The subject of a client's session record.
pub fn session_subject(client_id: &str) -> Vec<u8> {
    let mut subject = SESSIONS.prefix.as_bytes().to_vec();
    if client_id.len() <= MAX_ID_BYTES {
        address::name_to_token(client_id.as_bytes(), &mut subject);
        return subject;
    }
    subject.extend_from_slice(DIGEST_PREFIX);
    for byte in digest(&SHA256, client_id.as_bytes()).as_ref() {
        subject.extend_from_slice(format!("{byte:02x}").as_bytes());
    }
    subject
}

/// The client ID in a session's subject; `None` if only its digest is stored.
pub fn session_client_id(subject: &[u8]) -> Option<String> {
    let token = subject
        .get(SESSIONS.prefix.len()..)
        .filter(|token| !token.starts_with(DIGEST_PREFIX))?;
    let mut id = Vec::new();
    address::token_to_name(token, &mut id);
    String::from_utf8(id).ok()
}
