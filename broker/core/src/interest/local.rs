//! One worker's subscriptions, indexed by filter. Single-threaded.

use std::rc::Rc;
use std::sync::Arc;

use super::members::Members;
use super::trie::{Trie, Value};
use super::{SHARDS, WILDCARD_SHARD, shard_of};
use crate::account::Account;
use crate::subject::is_internal;
use crate::subscription::Subscription;

/// One worker's subscriptions of one account.
pub struct LocalInterest {
    worker: usize,
    shards: [(Trie<FilterSubscriptions>, u64); SHARDS],
}

/// The subscriptions on one filter.
#[derive(Clone, Default)]
struct FilterSubscriptions {
    plain: Vec<Rc<Subscription>>,
    queues: Vec<Queue>,
}

#[derive(Clone)]
struct Queue {
    name: Arc<[u8]>,
    members: Vec<Rc<Subscription>>,
    /// The member count, shared with the node-wide trie.
    count: Arc<Members>,
}

impl Value for FilterSubscriptions {
    fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.queues.is_empty()
    }
}

/// A queue group's name and its members.
pub type GroupMatch = (Arc<[u8]>, Vec<Rc<Subscription>>);

/// Subscriptions that match a subject. A queue group that matched through several filters appears once.
#[derive(Default)]
pub struct LocalMatch {
    pub plain: Vec<Rc<Subscription>>,
    pub queues: Vec<GroupMatch>,
    /// Number of leading subject tokens that determined the result; see [`Trie::visit`].
    pub significant_tokens: usize,
}

impl LocalInterest {
    pub fn new(worker: usize) -> Self {
        Self {
            worker,
            shards: std::array::from_fn(|_| (Trie::default(), 0)),
        }
    }

    /// As [`super::NodeInterest::generations`], for this worker's own subscriptions.
    #[inline]
    pub fn generations(&self, shard: usize) -> (u64, u64) {
        (self.shards[shard].1, self.shards[WILDCARD_SHARD].1)
    }

    /// Adds a subscription. The first of its filter and queue group is also added to the node-wide interest.
    pub(crate) fn insert(&mut self, subscription: &Rc<Subscription>, account: &Account) {
        let filter = subscription.filter();
        let (trie, generation) = &mut self.shards[shard_of(filter)];
        *generation += 1;
        let worker = self.worker;
        trie.update(filter, |entry| match subscription.queue() {
            None => {
                if entry.plain.is_empty() {
                    account.set_plain_interest(filter, worker, true);
                }
                push_indexed(&mut entry.plain, subscription);
            }
            Some(name) => match entry.queues.iter_mut().find(|queue| *queue.name == *name) {
                Some(queue) => {
                    push_indexed(&mut queue.members, subscription);
                    queue.count.add();
                    account.members_changed(filter, name, &queue.count);
                }
                None => {
                    let name: Arc<[u8]> = Arc::from(name);
                    let count = account.add_queue(filter, &name, worker);
                    let mut members = Vec::with_capacity(1);
                    push_indexed(&mut members, subscription);
                    entry.queues.push(Queue { name, members, count });
                }
            },
        });
    }

    /// Removes a subscription. The last of its filter and queue group is also removed from the node-wide interest.
    pub(crate) fn remove(&mut self, subscription: &Rc<Subscription>, account: &Account) {
        let filter = subscription.filter();
        let (trie, generation) = &mut self.shards[shard_of(filter)];
        *generation += 1;
        let worker = self.worker;
        trie.update(filter, |entry| match subscription.queue() {
            None => {
                if remove_indexed(&mut entry.plain, subscription) && entry.plain.is_empty() {
                    account.set_plain_interest(filter, worker, false);
                }
            }
            Some(name) => {
                let Some(at) = entry.queues.iter().position(|queue| *queue.name == *name) else {
                    return;
                };
                let queue = &mut entry.queues[at];
                if remove_indexed(&mut queue.members, subscription) {
                    queue.count.remove();
                }
                if queue.members.is_empty() {
                    let queue = entry.queues.swap_remove(at);
                    account.remove_queue(filter, name, worker, &queue.count);
                } else {
                    account.members_changed(filter, name, &queue.count);
                }
            }
        });
    }

    /// Returns the number of queue groups on `filter`, or 0 if `name` is already one of them.
    pub fn other_group_count(&self, filter: &[u8], name: &[u8]) -> usize {
        let Some(entry) = self.shards[shard_of(filter)].0.get(filter) else {
            return 0;
        };
        let known = entry.queues.iter().any(|queue| *queue.name == *name);
        if known { 0 } else { entry.queues.len() }
    }

    /// Visits the plain subscriptions that match `subject`.
    pub(crate) fn visit_plain<'t>(&'t self, subject: &[u8], mut visit: impl FnMut(&'t Rc<Subscription>)) {
        let mut visit = |entry: &'t FilterSubscriptions| entry.plain.iter().for_each(&mut visit);
        let shard = shard_of(subject);
        self.shards[shard].0.visit(subject, &mut visit);
        if shard != WILDCARD_SHARD && !is_internal(subject) {
            self.shards[WILDCARD_SHARD].0.visit(subject, &mut visit);
        }
    }

    /// Returns all subscriptions that match `subject`.
    pub fn matches(&self, subject: &[u8]) -> LocalMatch {
        let mut found = LocalMatch::default();
        let mut collect = |entry: &FilterSubscriptions| {
            found.plain.extend(entry.plain.iter().cloned());
            for queue in &entry.queues {
                match found.queues.iter_mut().find(|(name, _)| *name == queue.name) {
                    Some((_, members)) => members.extend(queue.members.iter().cloned()),
                    None => found
                        .queues
                        .push((Arc::clone(&queue.name), queue.members.clone())),
                }
            }
        };
        let shard = shard_of(subject);
        let mut significant_tokens = self.shards[shard].0.visit(subject, &mut collect);
        if shard != WILDCARD_SHARD && !is_internal(subject) {
            significant_tokens =
                significant_tokens.max(self.shards[WILDCARD_SHARD].0.visit(subject, &mut collect));
        }
        found.significant_tokens = significant_tokens;
        found
    }
}

/// Appends a subscription and records its index, for removal in constant time: a client may close with 100,000 subscriptions to
/// one filter.
fn push_indexed(subscriptions: &mut Vec<Rc<Subscription>>, subscription: &Rc<Subscription>) {
    subscription.set_list_index(subscriptions.len());
    subscriptions.push(Rc::clone(subscription));
}

fn remove_indexed(subscriptions: &mut Vec<Rc<Subscription>>, subscription: &Rc<Subscription>) -> bool {
    let index = subscription.list_index();
    if !subscriptions
        .get(index)
        .is_some_and(|stored| Rc::ptr_eq(stored, subscription))
    {
        return false;
    }
    subscriptions.swap_remove(index);
    if let Some(moved) = subscriptions.get(index) {
        moved.set_list_index(index);
    }
    true
}
