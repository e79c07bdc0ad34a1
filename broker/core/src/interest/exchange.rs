//! Interest exchange between nodes: reads this node's aggregate interest, and records that of peers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::destinations::{WORKER_MASK, is_worker};
use super::members::Members;
use super::node::{Interest, NodeInterest, QueueInterest, Shard, set_bit};
use super::trie::Trie;
use super::{SHARDS, shard_of};
use crate::leaf::is_for_links;

/// A node's new interest in one filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InterestChange<'a> {
    pub(crate) filter: &'a [u8],
    /// The queue group, or `None` for plain subscriptions.
    pub(crate) queue: Option<&'a [u8]>,
    /// The group's member count, or 0 or 1 for plain subscriptions.
    pub(crate) count: u32,
}

/// A filter, and optionally a queue group on it.
type Entry = (Box<[u8]>, Option<Arc<[u8]>>);

/// Number of a peer's interest entries that are removed per acquisition of the write locks.
const REMOVAL_BATCH: usize = 512;

impl NodeInterest {
    /// Applies changes to the interest of a peer, or of a worker's leaf links. Returns the change in its number of entries.
    pub(crate) fn set_peer(&self, peer: usize, changes: &[InterestChange<'_>]) -> isize {
        let mut by_shard: [Vec<&InterestChange<'_>>; SHARDS] = std::array::from_fn(|_| Vec::new());
        for change in changes {
            by_shard[shard_of(change.filter)].push(change);
        }
        if changes
            .iter()
            .any(|change| change.queue.is_some_and(is_for_links))
        {
            self.has_had_links.store(true, Ordering::Release);
        }
        let mut delta = 0;
        for (shard, changes) in self.shards.iter().zip(&by_shard) {
            if !changes.is_empty() {
                delta += shard.set_peer(peer, changes);
            }
        }
        changes
            .iter()
            .for_each(|change| self.feeds.changed(change.filter));
        delta
    }

    /// Returns this node's interest in a filter: the queue group's member count, or 1 if there are plain subscriptions.
    pub(crate) fn own_count(&self, filter: &[u8], queue: Option<&[u8]>) -> u32 {
        let trie = self.shards[shard_of(filter)].trie.load();
        let Some(interest) = trie.get(filter) else {
            return 0;
        };
        match queue {
            None => u32::from(interest.is_own()),
            Some(name) if is_for_links(name) => {
                let mut links = interest.links.iter();
                let link = links.find(|link| is_worker(link.destination) && *link.name == *name);
                link.map_or(0, |link| link.weight)
            }
            Some(name) => {
                let queue = interest.queues.iter().find(|queue| *queue.name == *name);
                queue.map_or(0, Interest::own_members)
            }
        }
    }

    /// Visits all of this node's own interest. A concurrent change is either visited, or the thread that makes it sees
    /// everything that the caller did before this call.
    pub(crate) fn visit_own(&self, visit: &mut dyn FnMut(InterestChange<'_>)) {
        self.visit_all(&mut |filter, interest| {
            if interest.is_own() {
                visit(InterestChange {
                    filter,
                    queue: None,
                    count: 1,
                });
            }
            for queue in &interest.queues {
                let count = Interest::own_members(queue);
                if count > 0 {
                    let queue = Some(&*queue.name);
                    visit(InterestChange { filter, queue, count });
                }
            }
            for link in interest.links.iter().filter(|link| is_worker(link.destination)) {
                let (queue, count) = (Some(&*link.name), link.weight);
                visit(InterestChange { filter, queue, count });
            }
        });
    }

    /// Removes a peer's interest, except the entries that `keep` accepts. Returns the number removed.
    pub(crate) fn remove_peer(&self, peer: usize, keep: &dyn Fn(&InterestChange<'_>) -> bool) -> usize {
        let found = self.entries_of(peer, keep);
        // In batches, because subscribers wait for the same locks.
        for found in found.chunks(REMOVAL_BATCH) {
            let changes: Vec<_> = found
                .iter()
                .map(|(filter, queue)| InterestChange {
                    filter,
                    queue: queue.as_deref(),
                    count: 0,
                })
                .collect();
            self.set_peer(peer, &changes);
        }
        found.len()
    }

    /// Lists a peer's interest, except the entries that `is_left_out` accepts.
    fn entries_of(&self, peer: usize, is_left_out: &dyn Fn(&InterestChange<'_>) -> bool) -> Vec<Entry> {
        let mut found: Vec<Entry> = Vec::new();
        self.visit_all(&mut |filter, interest| {
            let plain = (interest.plain & (1 << peer) != 0).then_some(None);
            let queues = interest.queues.iter();
            let queues =
                queues.filter(|queue| queue.members.iter().any(|(destination, _)| *destination == peer));
            let links = interest.links.iter().filter(|link| link.destination == peer);
            let names = queues
                .map(|queue| &queue.name)
                .chain(links.map(|link| &link.name));
            for queue in plain.into_iter().chain(names.map(Some)) {
                let change = InterestChange {
                    filter,
                    queue: queue.map(|name| &**name),
                    count: 1,
                };
                if !is_left_out(&change) {
                    found.push((Box::from(filter), queue.cloned()));
                }
            }
        });
        found
    }

    pub(crate) fn visit_all(&self, visit: &mut dyn FnMut(&[u8], &Interest)) {
        for shard in &self.shards {
            let writer = shard.lock_writer();
            // Clone the root instead of holding the version, so that writers can reuse that version during a long visit.
            let trie = Trie::clone(&shard.trie.load());
            drop(writer);
            trie.for_each(visit);
        }
    }
}

impl Shard {
    /// Applies all changes in one new trie version, or in none if only member counts change.
    fn set_peer(&self, peer: usize, changes: &[&InterestChange<'_>]) -> isize {
        let mut writer = self.lock_writer();
        let current = self.trie.load();
        let mut next: Option<Arc<Trie<Interest>>> = None;
        let mut delta = 0;
        for change in changes {
            if !set_count(next.as_deref().unwrap_or(&current), peer, change) {
                let trie = Arc::make_mut(next.get_or_insert_with(|| self.next_version(&mut writer)));
                let counts = &mut writer.counts;
                delta += trie.update(change.filter, |interest| {
                    counts.track(interest, |interest| interest.set_peer(peer, change))
                });
            }
        }
        drop(current);
        if let Some(next) = next {
            self.publish(next, &mut writer, changes.iter().map(|change| change.filter));
        }
        delta
    }
}

impl Interest {
    /// Whether this node has plain subscriptions or shared taps on the filter.
    pub(super) fn is_own(&self) -> bool {
        self.plain & WORKER_MASK != 0 || self.taps.iter().any(|tap| tap.tap.is_shared())
    }

    /// Returns a queue group's member count on this node.
    fn own_members(queue: &QueueInterest) -> u32 {
        let own = queue
            .members
            .iter()
            .filter(|(destination, _)| is_worker(*destination));
        own.map(|(_, members)| members.count()).sum()
    }

    fn members(&self, name: &[u8], destination: usize) -> Option<&Arc<Members>> {
        let queue = self.queues.iter().find(|queue| *queue.name == *name)?;
        let found = queue.members.iter().find(|(member, _)| *member == destination)?;
        Some(&found.1)
    }

    /// Returns the change in the peer's number of entries.
    fn set_peer(&mut self, peer: usize, change: &InterestChange<'_>) -> isize {
        let wanted = change.count > 0;
        let Some(name) = change.queue else {
            let had = self.plain & (1 << peer) != 0;
            set_bit(&mut self.plain, peer, wanted);
            return isize::from(wanted) - isize::from(had);
        };
        if is_for_links(name) {
            return self.links.set(peer, name, change.count);
        }
        let had = self.members(name, peer).is_some();
        if had {
            self.remove_members(name, peer);
        }
        if wanted {
            self.add_members(&Arc::from(name), peer, Members::new(change.count));
        }
        isize::from(wanted) - isize::from(had)
    }
}

/// Updates an existing queue group's member count in place, which needs no new version. Returns false for any other change.
fn set_count(trie: &Trie<Interest>, peer: usize, change: &InterestChange<'_>) -> bool {
    let members = change
        .queue
        .filter(|_| change.count > 0)
        .and_then(|name| trie.get(change.filter)?.members(name, peer));
    members.is_some_and(|members| {
        members.set(change.count);
        true
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_node_wide_interest_changes_are_reported() {
        let interest = NodeInterest::default();
        assert!(interest.set_plain(b"a", 0, true));
        assert!(!interest.set_plain(b"a", 1, true));
        interest.set_peer(50, &[plain(b"a", 1), plain(b"b", 1)]);
        assert!(!interest.set_plain(b"a", 0, false));
        assert_eq!(interest.own_count(b"a", None), 1);
        assert!(interest.set_plain(b"a", 1, false));
        assert_eq!(interest.own_count(b"a", None), 0, "a peer's interest is not ours");
        interest.add_queue(b"q", &Arc::from(&b"g"[..]), 2);
        let mut own = Vec::new();
        interest.visit_own(&mut |change| {
            own.push((change.filter.to_vec(), change.queue.is_some(), change.count))
        });
        assert_eq!(own, [(b"q".to_vec(), true, 1)]);
    }

    #[test]
    fn removing_a_peer_leaves_other_interest_intact() {
        let interest = NodeInterest::default();
        interest.set_plain(b"a.b", 1, true);
        let group = |count| InterestChange {
            filter: b"a.*",
            queue: Some(b"g"),
            count,
        };
        assert_eq!(
            interest.set_peer(48, &[plain(b"a.b", 1), plain(b"c", 1), group(2)]),
            3
        );
        assert_eq!(interest.set_peer(48, &[group(5), plain(b"c", 1)]), 0);
        assert_eq!(interest.set_peer(49, &[plain(b"a.b", 1)]), 1);
        let mut found = Vec::new();
        interest.visit(b"a.b", |here| {
            found.push((
                here.plain,
                here.queues.iter().map(|queue| queue.members[0].1.count()).sum(),
            ));
        });
        found.sort_unstable();
        assert_eq!(found, [(0, 5), (2 | 1 << 48 | 1 << 49, 0)]);
        assert_eq!(interest.remove_peer(48, &|change| change.filter == b"c"), 2);
        assert!(interest.has_subscribers(b"c"));
        assert_eq!(interest.remove_peer(48, &|_| false), 1);
        let mut plain = 0;
        interest.visit(b"a.b", |here| {
            plain |= here.plain;
            assert!(here.queues.is_empty());
        });
        assert_eq!(plain, 2 | 1 << 49);
        assert!(!interest.has_subscribers(b"c"));
    }

    fn plain(filter: &[u8], count: u32) -> InterestChange<'_> {
        InterestChange {
            filter,
            queue: None,
            count,
        }
    }
}
