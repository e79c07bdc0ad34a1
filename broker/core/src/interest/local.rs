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
    shards: [(Trie<Here>, u64); SHARDS],
}

/// The subscriptions on one filter.
#[derive(Clone, Default)]
struct Here {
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

impl Value for Here {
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
    pub decisive: usize,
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
        trie.update(filter, |here| match subscription.queue() {
            None => {
                if here.plain.is_empty() {
                    account.set_plain(filter, worker, true);
                }
                put(&mut here.plain, subscription);
            }
            Some(name) => match here.queues.iter_mut().find(|queue| *queue.name == *name) {
                Some(queue) => {
                    put(&mut queue.members, subscription);
                    queue.count.add();
                    account.members_changed(filter, name, &queue.count);
                }
                None => {
                    let name: Arc<[u8]> = Arc::from(name);
                    let count = account.add_queue(filter, &name, worker);
                    let mut members = Vec::with_capacity(1);
                    put(&mut members, subscription);
                    here.queues.push(Queue { name, members, count });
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
        trie.update(filter, |here| match subscription.queue() {
            None => {
                if take(&mut here.plain, subscription) && here.plain.is_empty() {
                    account.set_plain(filter, worker, false);
                }
            }
            Some(name) => {
                let Some(at) = here.queues.iter().position(|queue| *queue.name == *name) else {
                    return;
                };
                let queue = &mut here.queues[at];
                if take(&mut queue.members, subscription) {
                    queue.count.remove();
                }
                if queue.members.is_empty() {
                    let queue = here.queues.swap_remove(at);
                    account.remove_queue(filter, name, worker, &queue.count);
                } else {
                    account.members_changed(filter, name, &queue.count);
                }
            }
        });
    }

    /// Returns the number of queue groups on `filter`, or 0 if `name` is already one of them.
    pub fn groups_beside(&self, filter: &[u8], name: &[u8]) -> usize {
        let Some(here) = self.shards[shard_of(filter)].0.get(filter) else {
            return 0;
        };
        let known = here.queues.iter().any(|queue| *queue.name == *name);
        if known { 0 } else { here.queues.len() }
    }

    /// Visits the plain subscriptions that match `subject`.
    pub(crate) fn visit_plain<'t>(&'t self, subject: &[u8], mut visit: impl FnMut(&'t Rc<Subscription>)) {
        let mut visit = |here: &'t Here| here.plain.iter().for_each(&mut visit);
        let shard = shard_of(subject);
        self.shards[shard].0.visit(subject, &mut visit);
        if shard != WILDCARD_SHARD && !is_internal(subject) {
            self.shards[WILDCARD_SHARD].0.visit(subject, &mut visit);
        }
    }

    /// Returns all subscriptions that match `subject`.
    pub fn matches(&self, subject: &[u8]) -> LocalMatch {
        let mut found = LocalMatch::default();
        let mut collect = |here: &Here| {
            found.plain.extend(here.plain.iter().cloned());
            for queue in &here.queues {
                match found.queues.iter_mut().find(|(name, _)| *name == queue.name) {
                    Some((_, members)) => members.extend(queue.members.iter().cloned()),
                    None => found
                        .queues
                        .push((Arc::clone(&queue.name), queue.members.clone())),
                }
            }
        };
        let shard = shard_of(subject);
        let mut decisive = self.shards[shard].0.visit(subject, &mut collect);
        if shard != WILDCARD_SHARD && !is_internal(subject) {
            decisive = decisive.max(self.shards[WILDCARD_SHARD].0.visit(subject, &mut collect));
        }
        found.decisive = decisive;
        found
    }
}

/// Appends a subscription and records its index, for removal in constant time: a client may close with 100,000 subscriptions to
/// one filter.
fn put(subscriptions: &mut Vec<Rc<Subscription>>, subscription: &Rc<Subscription>) {
    subscription.set_place(subscriptions.len());
    subscriptions.push(Rc::clone(subscription));
}

fn take(subscriptions: &mut Vec<Rc<Subscription>>, subscription: &Rc<Subscription>) -> bool {
    let place = subscription.place();
    if !subscriptions
        .get(place)
        .is_some_and(|have| Rc::ptr_eq(have, subscription))
    {
        return false;
    }
    subscriptions.swap_remove(place);
    if let Some(moved) = subscriptions.get(place) {
        moved.set_place(place);
    }
    true
}
