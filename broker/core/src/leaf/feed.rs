//! Announces an account's subscription interest to the remote side of each leaf link.
//!
//! Any thread marks a filter as changed in each link's [`Feed`]. The link's worker reads the current interest, compares it with
//! what it has announced, and writes the difference. It does so before it writes any message, so a request never overtakes the
//! interest in its reply.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, RwLock};

use super::account::{InterestWatch, LinkDestination};
use super::domains::{DOMAIN_PREFIX, RunnersUp};
use super::election::{CLAIM_PREFIX, Votes};
use super::interest::{LinkKey, worker_of};
use super::link::log_filtered;
use super::loops::LOOP_PREFIX;
use super::rules::Policy;
use crate::account::Account;
use crate::domain::Domain;
use crate::imports::ImportedStreams;
use crate::interest::Interest;
use crate::node::Node;
use crate::subject;
use crate::tap::TapInterest;

/// The memory limit for one link's set of changed filters. Above the limit, the link compares all interest instead.
const MAX_CHANGED_BYTES: usize = 256 << 10;
/// The JetStream service filters that a leaf link [narrows](Domain::announced) to this server's domain before announcing them.
const NARROWED_FILTERS: [&[u8]; 3] = [b"$JS.ACK.>", b"$JS.FC.>", b"$JS.*.API.>"];

/// The pending interest changes of each of an account's leaf links on this node.
#[derive(Default)]
pub(crate) struct Feeds {
    is_used: AtomicBool,
    list: RwLock<Vec<Arc<Feed>>>,
    pub(super) loop_filter: OnceLock<()>,
    pub(super) destination: LinkDestination,
    pub(super) votes: Votes,
    pub(super) runners_up: RunnersUp,
    pub(super) watch: OnceLock<InterestWatch>,
    /// The account's stream imports, whose exporters' links announce its subscriptions too.
    pub(crate) imports: ImportedStreams,
}

impl Feeds {
    #[inline]
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Notifies the account's links that the interest in `filter` has changed. The change must already be visible in the trie.
    #[inline]
    pub(crate) fn changed(&self, filter: &[u8]) {
        if self.is_used() {
            self.mark(filter);
        }
        self.imports.notify_exporters(filter);
    }

    #[cold]
    pub(crate) fn mark(&self, filter: &[u8]) {
        if filter.starts_with(CLAIM_PREFIX.as_bytes()) {
            self.wake();
        } else if !subject::is_internal(filter) || filter.starts_with(DOMAIN_PREFIX.as_bytes()) {
            let filter = Arc::from(filter);
            self.list.read().iter().for_each(|feed| feed.mark(&filter));
        }
    }

    /// Makes each link compare all of the account's interest with what it has announced.
    pub(crate) fn all_changed(&self) {
        self.list.read().iter().for_each(|feed| feed.mark_all());
    }

    /// Wakes the account's leaf links, so that they continue electing the cluster's active link.
    pub(super) fn wake(&self) {
        self.list.read().iter().for_each(|feed| feed.wake());
    }

    pub(super) fn add(&self, feed: &Arc<Feed>) {
        let mut list = self.list.write();
        list.push(Arc::clone(feed));
        self.is_used.store(true, Ordering::SeqCst);
    }

    pub(super) fn remove(&self, feed: &Arc<Feed>) {
        let mut list = self.list.write();
        list.retain(|other| !Arc::ptr_eq(other, feed));
        self.is_used.store(!list.is_empty(), Ordering::SeqCst);
    }
}

/// The interest changes that one leaf link has not announced yet.
pub(super) struct Feed {
    node: Weak<Node>,
    link: u64,
    is_due: AtomicBool,
    changes: Mutex<Changes>,
}

#[derive(Default)]
pub(super) struct Changes {
    filters: HashSet<Arc<[u8]>, foldhash::fast::RandomState>,
    bytes: usize,
    is_everything: bool,
}

impl Changes {
    pub(super) fn includes(&self, filter: &[u8]) -> bool {
        self.is_everything || self.filters.contains(filter)
    }
}

impl Feed {
    pub(super) fn new(node: Weak<Node>, link: u64) -> Arc<Self> {
        Arc::new(Self {
            node,
            link,
            is_due: AtomicBool::new(false),
            changes: Mutex::default(),
        })
    }

    fn mark(&self, filter: &Arc<[u8]>) {
        let mut changes = self.changes.lock();
        if !changes.is_everything && changes.filters.insert(Arc::clone(filter)) {
            changes.bytes += size_of::<[Arc<[u8]>; 2]>() + filter.len();
        }
        let is_full = changes.bytes > MAX_CHANGED_BYTES;
        drop(changes);
        if is_full { self.mark_all() } else { self.wake() }
    }

    pub(super) fn mark_all(&self) {
        *self.changes.lock() = Changes {
            is_everything: true,
            ..Changes::default()
        };
        self.wake();
    }

    fn wake(&self) {
        if !self.is_due.swap(true, Ordering::AcqRel)
            && let Some(node) = self.node.upgrade()
        {
            let id = self.link;
            node.call(worker_of(id), move |worker| {
                if let Some(link) = worker.links.get(id) {
                    link.refresh(worker);
                }
            });
        }
    }

    #[inline]
    pub(super) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::Acquire)
    }

    /// Takes the pending interest changes. Call it before reading the interest, so that a later change triggers another update.
    pub(super) fn take(&self) -> Changes {
        self.is_due.swap(false, Ordering::AcqRel);
        std::mem::take(&mut *self.changes.lock())
    }
}

/// How much of the account's interest a link announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Nothing,
    /// The link announces only subscriptions. It omits taps, mappings and imports, which are the same on every node.
    Subscribers,
    Everything,
}

/// The interest of one queue group in a filter. Plain subscribers are an entry without a queue group, with weight 1.
#[derive(PartialEq, Eq)]
pub(super) struct QueueWeight {
    pub(super) queue: Option<Box<[u8]>>,
    pub(super) weight: u32,
}

/// The interest of all queue groups and non-queue subscribers in one filter.
pub(super) type Weights = Vec<QueueWeight>;

/// The part of an account's interest that one link may announce.
pub(super) struct View<'a> {
    pub(super) account: &'a Account,
    pub(super) domain: &'a Domain,
    pub(super) key: LinkKey,
    pub(super) scope: Scope,
    pub(super) policy: &'a Policy,
}

impl View<'_> {
    fn weights(&self, filter: &[u8]) -> Weights {
        if self.scope == Scope::Nothing || !subject::is_valid_filter(filter) {
            return Weights::new();
        }
        if !self.policy.accepts_any(filter) {
            if self.policy.is_shared(filter) {
                log_filtered(self.account, "this side's", filter);
            }
            return Weights::new();
        }
        let mut weights = Weights::new();
        let tap_filters = &self.account.interest.feeds.destination.filters;
        let mut is_plain = self.scope == Scope::Everything
            && (self.account.has_import_or_mapping_at(filter)
                || tap_filters.read().contains_key(filter)
                || self.is_narrowed_tap(filter));
        self.account.interest.with_filter(filter, |interest| {
            is_plain |= self.add_interest(filter, interest, &mut weights);
        });
        // A remote push consumer needs interest in its deliver subject itself, so the filter of a stream import is not enough.
        if subject::is_literal(filter) {
            self.account.visit_stream_hops(filter, |importer, imported| {
                importer.interest.with_filter(imported, |interest| {
                    is_plain |= self.add_interest(filter, interest, &mut weights);
                });
            });
        }
        if is_plain {
            weights.push(QueueWeight {
                queue: None,
                weight: 1,
            });
        }
        weights
    }

    /// Whether `filter` is the domain-specific form of one of the [`NARROWED_FILTERS`] that has a tap.
    fn is_narrowed_tap(&self, filter: &[u8]) -> bool {
        let is_tapped = |interest: &Interest| interest.taps.iter().any(|found| !found.tap.is_observer());
        filter.starts_with(b"$JS.")
            && NARROWED_FILTERS.iter().any(|wide| {
                self.domain.announced(wide).as_deref() == Some(filter)
                    && self.account.interest.with_filter(wide, is_tapped) == Some(true)
            })
    }

    /// Adds the weights of the filter's queue groups to `weights`. Returns whether the filter also has non-queue interest.
    fn add_interest(&self, filter: &[u8], interest: &Interest, weights: &mut Weights) -> bool {
        let mut add = |name: &[u8], weight: u32| {
            if weight == 0 || !is_valid_group(name) {
                return;
            }
            match weights
                .iter_mut()
                .find(|known| known.queue.as_deref() == Some(name))
            {
                Some(known) => known.weight = known.weight.saturating_add(weight).min(MAX_WEIGHT),
                None => weights.push(QueueWeight {
                    queue: Some(name.into()),
                    weight: weight.min(MAX_WEIGHT),
                }),
            }
        };
        // Sum the members of each queue group over all workers and peers.
        for queue in &interest.queues {
            queue
                .members
                .iter()
                .for_each(|(_, members)| add(&queue.name, members.count()));
        }
        let is_announced = |found: &TapInterest| {
            found.tap.is_shared()
                || (self.scope == Scope::Everything
                    && !found.tap.is_observer()
                    && !NARROWED_FILTERS.contains(&filter))
        };
        let mut is_plain = interest.plain != 0 || interest.taps.iter().any(is_announced);
        if self.policy.withholds_loop_filter(filter) {
            return is_plain;
        }
        // Add the interest of links to other clusters. As in nats-server, a leaf does not announce one hub's interest to
        // another.
        let hides_hubs = self.key.is_spoke && !filter.starts_with(LOOP_PREFIX);
        for link in interest.links.iter() {
            if link.key.origin != self.key.origin && !(hides_hubs && link.key.is_spoke) {
                match link.queue() {
                    Some(name) => add(name, link.weight),
                    None => is_plain = true,
                }
            }
        }
        is_plain
    }
}

/// The largest queue group weight that nats-server parses.
const MAX_WEIGHT: u32 = 999_999_999;

/// Whether a queue group's name is valid in the leaf protocol. Other protocols allow names that NATS does not.
pub(super) fn is_valid_group(name: &[u8]) -> bool {
    !name.is_empty() && !name.iter().any(u8::is_ascii_whitespace)
}

/// The interest that a link has announced to its remote side.
#[derive(Default)]
pub(super) struct Announced {
    filters: HashMap<Box<[u8]>, Weights, foldhash::fast::RandomState>,
}

type Write<'a> = dyn FnMut(&[u8], Option<&[u8]>, u32) + 'a;

impl Announced {
    pub(super) fn len(&self) -> usize {
        self.filters.len()
    }

    /// For each changed filter, writes the difference between the current and the announced interest.
    pub(super) fn update(&mut self, view: &View<'_>, changes: Changes, write: &mut Write<'_>) {
        let mut filters = changes.filters;
        if changes.is_everything {
            filters.extend(self.filters.keys().map(|filter| Arc::from(&**filter)));
            let mut add = |filter: &[u8]| _ = filters.insert(filter.into());
            view.account.interest.visit_all(&mut |filter, _| add(filter));
            view.account.visit_table_filters(&mut add);
            let destination = &view.account.interest.feeds.destination;
            destination.filters.read().keys().for_each(|filter| add(filter));
        }
        for wide in NARROWED_FILTERS {
            if filters.contains(wide) {
                filters.extend(view.domain.announced(wide).map(Arc::from));
            }
        }
        // Withdrawals are written last, so that a subscriber that replaces one filter with another misses no message in
        // between.
        let mut withdrawn = Vec::new();
        for filter in &filters {
            self.compare(view, filter, &mut |filter, queue, weight| match weight {
                0 => withdrawn.push((filter.to_vec(), queue.map(<[u8]>::to_vec))),
                _ => write(filter, queue, weight),
            });
        }
        for (filter, queue) in withdrawn {
            write(&filter, queue.as_deref(), 0);
        }
    }

    fn compare(&mut self, view: &View<'_>, filter: &[u8], write: &mut Write<'_>) {
        let mut weights = view.weights(filter);
        let before = self.filters.remove(filter).unwrap_or_default();
        for QueueWeight { queue, weight } in weights.iter().filter(|entry| !before.contains(entry)) {
            write(filter, queue.as_deref(), *weight);
        }
        for QueueWeight { queue, .. } in &before {
            if !weights.iter().any(|kept| kept.queue == *queue) {
                write(filter, queue.as_deref(), 0);
            }
        }
        if !weights.is_empty() {
            weights.shrink_to_fit();
            self.filters.insert(filter.into(), weights);
        }
    }
}
