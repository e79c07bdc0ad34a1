//! Updates an account's routing table and keeps the core's taps in sync with it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use foldhash::HashMap;
use mainstem_core::account::Account;
use mainstem_core::{Tap, TapId, subject};
use mainstem_streams::command::StreamId;
use mainstem_streams::{Error, Headroom, StorageQuota, StreamRef};
use parking_lot::Mutex;
use send_sync::SendSync;

use crate::backlog::Backlog;
use crate::capture::{RouteTap, StreamTap};
use crate::lease::Lease;
use crate::links::SessionTap;
use crate::router::Shared;
use crate::table::Table;
use crate::{Destination, Message, RouteSource, Sessions, Target};

/// The durable routes of one account on this node. Matching takes no lock.
#[derive(SendSync)]
pub struct Routes {
    pub(crate) shared: Arc<Shared>,
    pub(crate) account: Arc<Account>,
    pub(crate) table: ArcSwap<Table>,
    pub(crate) lease: Lease,
    /// Messages that wait for the table to be current.
    pub(crate) held: Backlog,
    /// JetStream publishes that their capturing stream has committed, and that still have to reach their other destinations.
    pub(crate) committed: Backlog,
    pub(crate) buffered_bytes: AtomicUsize,
    /// JetStream publishes in flight that arrived while the table was not current.
    pub(crate) early_publishes: AtomicUsize,
    quota: OnceLock<StorageQuota>,
    registry: Mutex<Registry>,
    is_closed: AtomicBool,
}

type NamedRoute = (Vec<Vec<u8>>, Arc<dyn Destination>);

/// The registrations behind the table's entries, kept so that they can be removed.
#[derive(Default)]
struct Registry {
    captures: HashMap<StreamId, Capture>,
    named: HashMap<Box<str>, NamedRoute>,
    /// A single tap for all filters, so that overlapping filters capture a message only once.
    tap: Option<Arc<dyn Tap>>,
    taps: HashMap<Vec<u8>, TapId>,
}

struct Capture {
    tap: Arc<dyn Tap>,
    filters: HashMap<Box<str>, TapId>,
}

impl Routes {
    pub(crate) fn new(shared: &Arc<Shared>, account: Arc<Account>) -> Self {
        Self {
            shared: Arc::clone(shared),
            account,
            table: ArcSwap::default(),
            lease: Lease::new(),
            held: Backlog::default(),
            committed: Backlog::default(),
            buffered_bytes: AtomicUsize::new(0),
            early_publishes: AtomicUsize::new(0),
            quota: OnceLock::new(),
            registry: Mutex::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Returns a connection's cached table, looking it up again if a reload has restarted the stream service.
    pub fn cached(
        cache: &mut Option<Arc<Self>>,
        look_up: impl FnOnce() -> Option<Arc<Self>>,
    ) -> Option<Arc<Self>> {
        if cache
            .as_ref()
            .is_none_or(|routes| routes.is_closed.load(Ordering::Relaxed))
        {
            *cache = look_up();
        }
        cache.clone()
    }

    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Whether a stream captures the subject, so that a NATS reply subject on it is a PubAck inbox.
    pub fn is_captured(&self, subject: &[u8]) -> bool {
        self.table.load().is_captured(subject)
    }

    /// Whether a stream captures the subject and acknowledges JetStream publishes.
    pub fn sends_pub_ack(&self, subject: &[u8]) -> bool {
        let mut found = false;
        self.table.load().streams.visit(subject, &mut |streams| {
            found |= streams.0.iter().any(|stream| !stream.is_no_ack())
        });
        found
    }

    /// Whether a queue, a topic or another account may take the subject.
    pub fn has_route(&self, subject: &[u8]) -> bool {
        let probe = Message {
            subject,
            ..Message::default()
        };
        !self.table.load().destinations(subject).is_empty() || self.has_receiver_elsewhere(&probe)
    }

    /// The streams that would store a message from an exchange with this subject.
    pub fn streams_of(&self, subject: &[u8]) -> Vec<StreamRef> {
        let probe = Message {
            subject,
            from_exchange: true,
            is_probe: true,
            ..Message::default()
        };
        let (targets, _) = self.table.load().resolve(&probe);
        targets.into_iter().map(|target| target.stream).collect()
    }

    /// The copies that a message with any valid payload would get, and the first refusal of a destination.
    pub fn probe(&self, message: &Message<'_>) -> (Vec<Target>, Result<(), Error>) {
        self.table.load().resolve(&Message {
            is_probe: true,
            is_placeholder: true,
            ..*message
        })
    }

    /// The tightest headroom among a message's destinations, if it is below `bytes`. Far from the limits, this matches no routes.
    pub fn headroom_below(&self, message: &Message<'_>, bytes: usize) -> Option<Headroom> {
        let quota = match self.quota.get() {
            Some(quota) => quota,
            None => {
                let quota = self.shared.streams()?.storage_quota(&self.account.name);
                self.quota.get_or_init(|| quota)
            }
        };
        if quota.has_room(bytes) {
            return None;
        }
        let (targets, _) = self.probe(message);
        let headrooms = targets.iter().filter_map(|target| target.stream.headroom());
        headrooms
            .reduce(Headroom::tighter)
            .filter(|headroom| headroom.free_bytes < bytes as u64)
    }

    /// Returns false if the message would have no receiver, regardless of its headers and payload.
    pub fn may_have_receiver(&self, message: &Message<'_>) -> bool {
        let (targets, result) = self.table.load().resolve(&Message {
            at_least_once: true,
            is_probe: true,
            ..*message
        });
        !targets.is_empty()
            || result.is_err()
            || self.account.has_interest(message.subject)
            || self.has_receiver_elsewhere(message)
    }

    /// Whether the message has a live subscriber, or a durable destination other than sessions.
    pub fn has_receiver(&self, message: &Message<'_>) -> bool {
        let message = Message {
            at_least_once: false,
            ..*message
        };
        self.account.has_interest(message.subject)
            || !self
                .table
                .load()
                .resolve(&Message {
                    is_probe: true,
                    ..message
                })
                .0
                .is_empty()
            || self.has_receiver_elsewhere(&message)
    }

    /// Like [`has_receiver`](Self::has_receiver), but by the current table, and including stored sessions whose filters match.
    ///
    /// # Errors
    /// The routes or the sessions cannot be read.
    pub async fn find_receiver(self: &Arc<Self>, message: &Message<'_>) -> Result<bool, Error> {
        self.ready_with_streams().await?;
        if self.has_receiver(message) {
            return Ok(true);
        }
        let subject = message.subject;
        let sessions = self.table.load().sessions.clone();
        match sessions.filter(|sessions| sessions.may_match(subject)) {
            Some(sessions) => sessions.matches(subject).await,
            None => Ok(false),
        }
    }

    /// Routes `filters` to a destination, atomically replacing what was set under `key`.
    pub fn set(self: &Arc<Self>, key: &str, filters: Vec<Vec<u8>>, destination: Arc<dyn Destination>) {
        self.update_table(|registry, table| {
            self.add_filters(registry, table, &filters, &destination);
            if let Some((filters, destination)) = registry.named.insert(key.into(), (filters, destination)) {
                self.remove_filters(registry, table, &filters, &destination);
            }
        });
    }

    pub fn unset(&self, key: &str) {
        self.update_table(|registry, table| {
            if let Some((filters, destination)) = registry.named.remove(key) {
                self.remove_filters(registry, table, &filters, &destination);
            }
        });
    }

    /// Adds and then removes filters of a destination that has too many to [`set`](Self::set) each time.
    pub fn update(
        self: &Arc<Self>,
        destination: &Arc<dyn Destination>,
        added: &[Vec<u8>],
        removed: &[Vec<u8>],
    ) {
        self.update_table(|registry, table| {
            self.add_filters(registry, table, added, destination);
            self.remove_filters(registry, table, removed, destination);
        });
    }

    pub fn set_sessions(self: &Arc<Self>, sessions: Arc<dyn Sessions>) {
        self.account
            .set_link_tap(Arc::new(SessionTap(Arc::downgrade(self))));
        self.update_table(|_, table| table.sessions = Some(sessions));
    }

    /// Makes acknowledgements depend on the routes in `stream`, until it is deleted.
    pub fn set_source(&self, stream: &StreamRef, source: Arc<dyn RouteSource>) {
        self.update_table(|_, table| {
            table.sources.retain(|(id, _)| *id != stream.id());
            table.sources.push((stream.id(), source));
        });
    }

    /// Sets the subjects that a stream captures; `None` if it was deleted.
    pub(crate) fn set_captured_subjects(self: &Arc<Self>, stream: &StreamRef, subjects: Option<&[Box<str>]>) {
        self.update_table(|registry, table| {
            table
                .sources
                .retain(|(id, _)| subjects.is_some() || *id != stream.id());
            let subjects = subjects.unwrap_or_default();
            let mut capture = registry.captures.remove(&stream.id()).unwrap_or_else(|| Capture {
                tap: Arc::new(StreamTap::new(self, stream)),
                filters: HashMap::default(),
            });
            for filter in subjects {
                if !capture.filters.contains_key(filter)
                    && let Some(id) = self.account.add_tap(filter.as_bytes(), Arc::clone(&capture.tap))
                {
                    table
                        .streams
                        .update(filter.as_bytes(), |streams| streams.0.push(stream.clone()));
                    capture.filters.insert(filter.clone(), id);
                }
            }
            for (filter, id) in capture.filters.extract_if(|filter, _| !subjects.contains(filter)) {
                self.account.remove_tap(&id);
                table.streams.update(filter.as_bytes(), |streams| {
                    streams.0.retain(|other| other.id() != stream.id())
                });
            }
            if !capture.filters.is_empty() {
                registry.captures.insert(stream.id(), capture);
            }
        });
    }

    /// Removes all routes permanently, which releases the stream handles.
    pub(crate) fn close(&self) {
        self.update_table(|registry, table| {
            let captures = registry
                .captures
                .values()
                .flat_map(|capture| capture.filters.values());
            captures
                .chain(registry.taps.values())
                .for_each(|id| self.account.remove_tap(id));
            self.is_closed.store(true, Ordering::Relaxed);
            *registry = Registry::default();
            *table = Table::default();
        });
    }

    fn update_table(&self, change: impl FnOnce(&mut Registry, &mut Table)) {
        let mut registry = self.registry.lock();
        if !self.is_closed.load(Ordering::Relaxed) {
            let mut table = Table::clone(&self.table.load());
            change(&mut registry, &mut table);
            self.table.store(Arc::new(table));
        }
    }

    fn add_filters(
        self: &Arc<Self>,
        registry: &mut Registry,
        table: &mut Table,
        filters: &[Vec<u8>],
        to: &Arc<dyn Destination>,
    ) {
        let tap = registry
            .tap
            .get_or_insert_with(|| Arc::new(RouteTap(Arc::clone(self))));
        for filter in filters.iter().filter(|filter| subject::is_insertable(filter)) {
            table.add(filter, to);
            if !registry.taps.contains_key(filter) {
                let id = self.account.add_tap(filter, Arc::clone(tap));
                registry.taps.extend(id.map(|id| (filter.clone(), id)));
            }
        }
    }

    fn remove_filters(
        &self,
        registry: &mut Registry,
        table: &mut Table,
        filters: &[Vec<u8>],
        to: &Arc<dyn Destination>,
    ) {
        for filter in filters.iter().filter(|filter| subject::is_insertable(filter)) {
            table.remove(filter, to);
            if !table.has_filter(filter)
                && let Some(id) = registry.taps.remove(filter)
            {
                self.account.remove_tap(&id);
            }
        }
    }
}
