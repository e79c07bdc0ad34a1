//! Node-wide interest: the workers and peers that subscribe to each filter.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::destinations::{self, Destinations};
use super::members::Members;
use super::trie::{Trie, Value};
use super::{SHARDS, WILDCARD_SHARD, shard_of};
use crate::leaf::{self, Feeds, LinkList};
use crate::subject::is_internal;
use crate::tap::TapInterest;

/// The interest in one filter.
#[derive(Clone, Default)]
pub struct Interest {
    /// Workers with a plain subscription, and peers with one on any of their workers.
    pub plain: Destinations,
    pub queues: Vec<QueueInterest>,
    pub taps: Vec<TapInterest>,
    /// The remote sides of the leaf links of all nodes.
    pub(crate) links: LinkList,
}

/// One queue group at one filter.
#[derive(Clone)]
pub struct QueueInterest {
    pub name: Arc<[u8]>,
    /// Each worker or peer with members, and their count. Counts change without a new version of the trie.
    pub members: Vec<(usize, Arc<Members>)>,
}

impl Value for Interest {
    fn is_empty(&self) -> bool {
        self.plain == 0 && !self.has_queues_or_taps()
    }
}

/// One account's interest on this node. Readers take no lock; writers lock one shard.
pub struct NodeInterest {
    pub(super) shards: [Shard; SHARDS],
    pub(crate) feeds: Feeds,
    pub(super) has_had_links: AtomicBool,
}

#[derive(Default)]
pub(super) struct Shard {
    pub(super) trie: ArcSwap<Trie<Interest>>,
    /// Workers and peers with a plain subscription to any filter of the shard.
    plain: AtomicU64,
    /// Number of filters with queue groups or taps.
    queue_or_tap_filters: AtomicUsize,
    /// Incremented for each new version of the trie, after that is readable.
    generation: AtomicU64,
    writer: Mutex<ShardWriter>,
    changed: OnceLock<Arc<Notify>>,
}

/// A shard's writer state, with the previous trie version. That version is updated in place to become the next one, unless
/// readers still hold it. Path copying instead would touch about a hundred nodes per change with a million filters.
#[derive(Default)]
pub(super) struct ShardWriter {
    trie: Option<Arc<Trie<Interest>>>,
    /// The filters at which `trie` differs from the published version.
    stale_filters: Vec<Box<[u8]>>,
    pub(super) counts: FilterCounts,
}

/// Counts of a shard's filters.
pub(super) struct FilterCounts {
    /// Filters with plain subscriptions, by worker or peer.
    plain: [u32; u64::BITS as usize],
    /// Filters with queue groups or taps.
    queue_or_tap_filters: usize,
}

impl Default for FilterCounts {
    fn default() -> Self {
        Self {
            plain: [0; u64::BITS as usize],
            queue_or_tap_filters: 0,
        }
    }
}

impl FilterCounts {
    /// Applies a change to one filter's interest, and updates the counts.
    pub(super) fn track<R>(&mut self, interest: &mut Interest, change: impl FnOnce(&mut Interest) -> R) -> R {
        let before = (interest.plain, interest.has_queues_or_taps());
        let result = change(interest);
        for destination in destinations::each(before.0 ^ interest.plain) {
            match interest.plain & (1 << destination) {
                0 => self.plain[destination] -= 1,
                _ => self.plain[destination] += 1,
            }
        }
        self.queue_or_tap_filters += usize::from(interest.has_queues_or_taps());
        self.queue_or_tap_filters -= usize::from(before.1);
        result
    }

    fn destinations(&self) -> Destinations {
        let counts = self.plain.iter().enumerate();
        counts.fold(0, |all, (destination, &count)| {
            all | (Destinations::from(count > 0) << destination)
        })
    }
}

impl Default for NodeInterest {
    fn default() -> Self {
        Self {
            shards: std::array::from_fn(|_| Shard::default()),
            feeds: Feeds::default(),
            has_had_links: AtomicBool::new(false),
        }
    }
}

impl NodeInterest {
    /// Returns the generations of `shard` and the wildcard shard. A cached route stays valid while both are unchanged.
    #[inline]
    pub fn generations(&self, shard: usize) -> (u64, u64) {
        let of_shard = |shard: usize| self.shards[shard].generation.load(Ordering::Acquire);
        (of_shard(shard), of_shard(WILDCARD_SHARD))
    }

    /// Gives `changed` a permit whenever the interest in subjects with this first token may have changed. There is room for one
    /// such watcher.
    pub fn notify_changes(&self, token: &[u8], changed: &Arc<Notify>) {
        for shard in [shard_of(token), WILDCARD_SHARD] {
            self.shards[shard].changed.get_or_init(|| Arc::clone(changed));
        }
    }

    /// Visits the interest of every matching filter. Returns the number of significant tokens, as [`Trie::visit`] does.
    pub fn visit(&self, subject: &[u8], mut visit: impl FnMut(&Interest)) -> usize {
        let shard = shard_of(subject);
        let significant_tokens = self.shards[shard].trie.load().visit(subject, &mut visit);
        if shard == WILDCARD_SHARD || is_internal(subject) {
            return significant_tokens;
        }
        let wild = self.shards[WILDCARD_SHARD].trie.load().visit(subject, &mut visit);
        significant_tokens.max(wild)
    }

    /// Whether subjects of the form `parent.x` can match different filters, depending on `x`.
    pub(crate) fn distinguishes_children(&self, parent: &[u8]) -> bool {
        let of_shard = |shard: usize| self.shards[shard].trie.load().distinguishes_children(parent);
        of_shard(shard_of(parent)) || of_shard(WILDCARD_SHARD)
    }

    /// Like [`NodeInterest::visit`], for a worker that knows its own plain subscriptions. Skips shards that hold nothing else.
    pub(crate) fn visit_others(
        &self,
        worker: usize,
        subject: &[u8],
        mut visit: impl FnMut(&Interest),
    ) -> usize {
        let shard = shard_of(subject);
        let significant_tokens = self.shards[shard].visit_others(worker, subject, &mut visit);
        if shard == WILDCARD_SHARD || is_internal(subject) {
            return significant_tokens;
        }
        significant_tokens.max(self.shards[WILDCARD_SHARD].visit_others(worker, subject, &mut visit))
    }

    /// Records that a worker gained its first plain subscription to `filter`, or lost its last. Returns whether the node's
    /// interest, as peers see it, changed.
    pub fn set_plain(&self, filter: &[u8], worker: usize, wanted: bool) -> bool {
        self.update_own(filter, |interest| set_bit(&mut interest.plain, worker, wanted))
    }

    /// Records a worker's first member of a queue group. Returns the worker's member count, initially one.
    pub fn add_queue(&self, filter: &[u8], name: &Arc<[u8]>, worker: usize) -> Arc<Members> {
        let members = Members::new(1);
        self.update(filter, |interest| {
            interest.add_members(name, worker, Arc::clone(&members));
        });
        members
    }

    /// Records that a worker lost its last member of a queue group.
    pub fn remove_queue(&self, filter: &[u8], name: &[u8], worker: usize) {
        self.update(filter, |interest| interest.remove_members(name, worker));
    }

    /// Makes all cached routes stale, since each depends on the wildcard shard.
    pub(crate) fn invalidate_routes(&self) {
        self.update(b">", |_| ());
        self.feeds.all_changed();
    }

    /// Adds a tap. Returns whether the node's interest, as peers see it, changed.
    pub(crate) fn add_tap(&self, filter: &[u8], tap: TapInterest) -> bool {
        self.update_own(filter, |interest| interest.taps.push(tap))
    }

    /// Removes a tap. Returns whether the node's interest, as peers see it, changed.
    pub(crate) fn remove_tap(&self, filter: &[u8], number: u64) -> bool {
        self.update_own(filter, |interest| {
            interest.taps.retain(|tap| tap.number != number);
        })
    }

    /// Whether any plain or queue subscription matches the subject.
    pub fn has_subscribers(&self, subject: &[u8]) -> bool {
        let mut found = false;
        self.visit(subject, |interest| found |= interest.has_subscribers(subject));
        found
    }

    /// Like [`has_subscribers`](Self::has_subscribers), ignoring filters that start with a wildcard.
    pub fn has_named_subscribers(&self, subject: &[u8]) -> bool {
        let mut found = false;
        let trie = self.shards[shard_of(subject)].trie.load();
        trie.visit(subject, &mut |interest| {
            found |= interest.has_subscribers(subject)
        });
        found
    }

    /// Whether `is_wanted` accepts the leaf links of any matching filter that does not start with a wildcard.
    #[inline]
    pub(crate) fn has_named_links(&self, subject: &[u8], is_wanted: impl Fn(&LinkList) -> bool) -> bool {
        let mut found = false;
        if self.has_had_links.load(Ordering::Acquire) {
            let trie = self.shards[shard_of(subject)].trie.load();
            trie.visit(subject, &mut |interest| found |= is_wanted(&interest.links));
        }
        found
    }

    /// As [`has_named_links`](Self::has_named_links), but ignores the filters in `except`.
    pub(crate) fn has_named_links_except(
        &self,
        subject: &[u8],
        except: &[&[u8]],
        is_wanted: impl Fn(&LinkList) -> bool,
    ) -> bool {
        let trie = self.shards[shard_of(subject)].trie.load();
        let is_ignored = |interest: &Interest| {
            let mut ignored = except.iter().filter_map(|filter| trie.get(filter));
            ignored.any(|other| std::ptr::eq(other, interest))
        };
        let mut found = false;
        trie.visit(subject, &mut |interest| {
            found |= is_wanted(&interest.links) && !is_ignored(interest)
        });
        found
    }

    /// Reads the interest in exactly this filter, if there is any.
    pub(crate) fn with_filter<T>(&self, filter: &[u8], read: impl FnOnce(&Interest) -> T) -> Option<T> {
        self.shards[shard_of(filter)].trie.load().get(filter).map(read)
    }

    /// Whether the filter of any subscription or tap starts with this literal token.
    pub fn has_filter_under(&self, token: &[u8]) -> bool {
        self.shards[shard_of(token)].trie.load().has_first_token(token)
    }

    pub(crate) fn has_exact_subscribers(&self, subject: &[u8]) -> bool {
        let trie = self.shards[shard_of(subject)].trie.load();
        trie.get(subject)
            .is_some_and(|interest| interest.has_subscribers(subject))
    }

    /// Whether exactly this subject has a member of the queue group `group`, or a plain subscription if that is `None`.
    pub(crate) fn has_exact_member(&self, subject: &[u8], group: Option<&[u8]>) -> bool {
        let has_member = |interest: &Interest| {
            let is_in_cluster = match group {
                Some(group) => interest.queues.iter().any(|queue| *queue.name == *group),
                None => interest.plain != 0,
            };
            is_in_cluster
                || (interest.links.iter().any(|link| link.queue() == group) && leaf::crosses(subject))
        };
        self.with_filter(subject, has_member) == Some(true)
    }

    fn update<R>(&self, filter: &[u8], change: impl FnOnce(&mut Interest) -> R) -> R {
        let shard = &self.shards[shard_of(filter)];
        let mut writer = shard.lock_writer();
        let mut next = shard.next_version(&mut writer);
        let counts = &mut writer.counts;
        let result = Arc::make_mut(&mut next).update(filter, |interest| counts.track(interest, change));
        shard.publish(next, &mut writer, [filter]);
        self.feeds.changed(filter);
        result
    }

    /// Applies a change, and returns whether [`Interest::is_own`] changed with it.
    fn update_own(&self, filter: &[u8], change: impl FnOnce(&mut Interest)) -> bool {
        self.update(filter, |interest| {
            let before = interest.is_own();
            change(interest);
            interest.is_own() != before
        })
    }
}

impl Shard {
    fn visit_others(&self, worker: usize, subject: &[u8], visit: &mut impl FnMut(&Interest)) -> usize {
        let others = self.plain.load(Ordering::Acquire) & !(1 << worker);
        if others == 0 && self.queue_or_tap_filters.load(Ordering::Acquire) == 0 {
            0
        } else {
            self.trie.load().visit(subject, visit)
        }
    }

    pub(super) fn lock_writer(&self) -> MutexGuard<'_, ShardWriter> {
        // A writer that panicked left the published trie intact, and had already taken the spare one.
        self.writer.lock()
    }

    /// Returns a writable version that equals the published one.
    pub(super) fn next_version(&self, writer: &mut ShardWriter) -> Arc<Trie<Interest>> {
        let current = self.trie.load();
        let mut next = writer.trie.take().unwrap_or_else(|| Arc::clone(&current));
        // Copies if a reader still holds this version.
        let trie = Arc::make_mut(&mut next);
        for filter in writer.stale_filters.drain(..) {
            trie.copy_from_newer(&filter, &current);
        }
        next
    }

    /// Publishes a version that differs from the current one at the `changed` filters.
    pub(super) fn publish<'f>(
        &self,
        next: Arc<Trie<Interest>>,
        writer: &mut ShardWriter,
        changed: impl IntoIterator<Item = &'f [u8]>,
    ) {
        writer.trie = Some(self.trie.swap(next));
        writer.stale_filters.extend(changed.into_iter().map(Box::from));
        self.plain.store(writer.counts.destinations(), Ordering::Release);
        self.queue_or_tap_filters
            .store(writer.counts.queue_or_tap_filters, Ordering::Release);
        self.generation.fetch_add(1, Ordering::Release);
        if let Some(changed) = self.changed.get() {
            changed.notify_one();
        }
    }
}

impl Interest {
    /// Whether a message on `subject`, which matches the filter, has a recipient other than taps.
    pub(crate) fn has_subscribers(&self, subject: &[u8]) -> bool {
        self.plain != 0 || !self.queues.is_empty() || (!self.links.is_empty() && leaf::crosses(subject))
    }

    /// Whether the filter has queue groups, taps or leaf links.
    fn has_queues_or_taps(&self) -> bool {
        !self.queues.is_empty() || !self.taps.is_empty() || !self.links.is_empty()
    }

    pub(super) fn add_members(&mut self, name: &Arc<[u8]>, destination: usize, members: Arc<Members>) {
        let at = self
            .queues
            .iter()
            .position(|queue| queue.name == *name)
            .unwrap_or_else(|| {
                self.queues.push(QueueInterest {
                    name: Arc::clone(name),
                    members: Vec::new(),
                });
                self.queues.len() - 1
            });
        self.queues[at].members.push((destination, members));
    }

    pub(super) fn remove_members(&mut self, name: &[u8], destination: usize) {
        for queue in self.queues.iter_mut().filter(|queue| *queue.name == *name) {
            queue.members.retain(|(member, _)| *member != destination);
        }
        self.queues.retain(|queue| !queue.members.is_empty());
    }
}

pub(super) fn set_bit(destinations: &mut Destinations, destination: usize, wanted: bool) {
    if wanted {
        *destinations |= 1 << destination;
    } else {
        *destinations &= !(1 << destination);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_shards_get_a_new_generation() {
        let interest = NodeInterest::default();
        let orders = shard_of(b"orders.new");
        let before = interest.generations(orders);
        interest.set_plain(b"_INBOX.x.*", 0, true);
        assert_eq!(interest.generations(orders), before);
        interest.set_plain(b"orders.*", 0, true);
        interest.set_plain(b">", 1, true);
        assert_eq!(interest.generations(orders), (before.0 + 1, before.1 + 1));
    }

    #[test]
    fn plain_and_queue_interest_is_added_and_removed() {
        let interest = NodeInterest::default();
        let name: Arc<[u8]> = Arc::from(&b"q"[..]);
        interest.set_plain(b"a.*", 3, true);
        interest.add_queue(b"a.b", &name, 1);
        interest.add_queue(b"a.b", &name, 2);
        let seen = |subject: &[u8]| {
            let mut plain = 0;
            let mut members = 0;
            interest.visit(subject, |found| {
                plain |= found.plain;
                members += found
                    .queues
                    .iter()
                    .map(|queue| queue.members.len())
                    .sum::<usize>();
            });
            (plain, members)
        };
        assert_eq!(seen(b"a.b"), (8, 2));
        interest.remove_queue(b"a.b", b"q", 1);
        interest.set_plain(b"a.*", 3, false);
        assert_eq!(seen(b"a.b"), (0, 1));
    }

    #[test]
    fn leading_wildcards_are_not_named_interest() {
        let interest = NodeInterest::default();
        for filter in [&b">"[..], b"*.b"] {
            interest.set_plain(filter, 0, true);
        }
        assert!(interest.has_subscribers(b"a.b") && !interest.has_named_subscribers(b"a.b"));
        interest.set_plain(b"a.*", 0, true);
        assert!(interest.has_named_subscribers(b"a.b"));
    }
}
