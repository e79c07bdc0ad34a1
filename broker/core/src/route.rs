//! A subject's route: its recipients, computed once and cached until the interest changes.

use std::rc::Rc;
use std::sync::Arc;

use crate::account::Account;
use crate::imports::Exits;
use crate::interest::destinations::is_worker;
use crate::interest::{Destinations, LocalInterest, Members, QueueInterest, shard_of};
use crate::leaf::{self, LinkRoute};
use crate::subject;
use crate::subscription::Subscription;
use crate::tap::{self, Tap};

/// All recipients of a subject, as one worker sees them.
pub(crate) struct Route {
    generations: Generations,
    /// This worker's plain subscriptions.
    pub(crate) plain: Vec<Rc<Subscription>>,
    /// Other workers and peers with plain subscriptions.
    pub(crate) destinations: Destinations,
    pub(crate) queues: Vec<QueueRoute>,
    pub(crate) taps: Vec<Arc<dyn Tap>>,
    pub(crate) links: Option<Box<LinkRoute>>,
    /// The ways into other accounts.
    pub(crate) exits: Option<Box<Exits>>,
    /// The number of leading tokens that determine the route, which then holds for all longer subjects with that prefix. `None`
    /// if the whole subject matters.
    significant_tokens: Option<usize>,
}

/// One queue group: one member gets each message.
pub(crate) struct QueueRoute {
    pub(crate) name: Arc<[u8]>,
    /// This worker's members.
    pub(crate) members: Vec<Rc<Subscription>>,
    /// Other workers with members, and their counts.
    pub(crate) workers: Vec<(usize, Arc<Members>)>,
    /// Peers with members, and their counts.
    pub(crate) peers: Vec<(usize, Arc<Members>)>,
    /// Whether peers get a message only if no member on this node takes it.
    prefers_local: bool,
}

/// The queue group member chosen for a message.
pub(crate) enum Pick {
    Member(usize),
    /// A member on another worker or peer.
    Remote(usize),
}

/// The interest generations that a route was computed from.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Generations {
    node: (u64, u64),
    local: (u64, u64),
}

impl Generations {
    #[inline]
    fn now(account: &Account, local: &LocalInterest, shard: usize) -> Self {
        Self {
            node: account.interest.generations(shard),
            local: local.generations(shard),
        }
    }
}

impl QueueRoute {
    /// Picks a member uniformly by `random`. Returns `None` if no member is left.
    pub(crate) fn pick(&self, random: u64) -> Option<Pick> {
        self.pick_with(self.members.len() as u64, random)
    }

    pub(crate) fn member_count(&self) -> u64 {
        self.members.len() as u64 + self.workers.iter().chain(&self.peers).map(weight).sum::<u64>()
    }

    /// Picks another worker or peer, weighted by its members, after those on the publisher's worker have declined a message.
    pub(crate) fn pick_other(&self, random: u64) -> Option<usize> {
        match self.pick_with(0, random)? {
            Pick::Remote(destination) => Some(destination),
            Pick::Member(_) => None,
        }
    }

    /// Picks among the first `own` members of this worker, and the members elsewhere.
    #[inline]
    fn pick_with(&self, own: u64, random: u64) -> Option<Pick> {
        let on_node = own + self.workers.iter().map(weight).sum::<u64>();
        let peers = if self.prefers_local && on_node > 0 {
            &[]
        } else {
            &self.peers[..]
        };
        let at = random.checked_rem(on_node + peers.iter().map(weight).sum::<u64>())?;
        if at < own {
            return Some(Pick::Member(at as usize));
        }
        destination_of_member(self.workers.iter().chain(peers), at - own)
            .map(Pick::Remote)
            .or((own > 0).then_some(Pick::Member(0)))
    }

    /// Picks a destination outside `excluded`, weighted by its members, for a message that was routed to this worker and declined
    /// here. Workers come before peers.
    pub(crate) fn fallback(&self, excluded: Destinations, random: u64) -> Option<usize> {
        [&self.workers, &self.peers].into_iter().find_map(|all| {
            let candidates = all
                .iter()
                .filter(|(destination, _)| excluded & (1 << destination) == 0);
            let at = random.checked_rem(candidates.clone().map(weight).sum())?;
            destination_of_member(candidates, at)
        })
    }
}

/// Returns the destination that holds the member with index `at`. If members have left since they were counted, that index may
/// not exist, and the result is the last destination with members.
fn destination_of_member<'a>(
    candidates: impl Iterator<Item = &'a (usize, Arc<Members>)>,
    mut at: u64,
) -> Option<usize> {
    let mut found = None;
    for destination in candidates {
        let weight = weight(destination);
        if weight > 0 {
            found = Some(destination.0);
        }
        if at < weight {
            break;
        }
        at -= weight;
    }
    found
}

fn weight((_, members): &(usize, Arc<Members>)) -> u64 {
    u64::from(members.count())
}

impl Route {
    pub(crate) fn build(worker: usize, account: &Account, local: &LocalInterest, subject: &[u8]) -> Self {
        // Read the generations first, so that a concurrent change makes the route stale rather than wrongly fresh.
        let generations = Generations::now(account, local, shard_of(subject));
        let mut route = Self {
            generations,
            plain: Vec::new(),
            destinations: 0,
            queues: Vec::new(),
            taps: Vec::new(),
            links: None,
            exits: None,
            significant_tokens: None,
        };
        if subject::tokens(subject).any(<[u8]>::is_empty) {
            return route;
        }
        let matches = local.matches(subject);
        let mut is_checked = false;
        route.plain = matches.plain;
        let mut may_get = |target: &Rc<Subscription>| {
            is_checked |= target.conn().is_restricted();
            !target.conn().denies_delivery(target, subject)
        };
        route.plain.retain(&mut may_get);
        for (name, mut members) in matches.queues {
            members.retain(&mut may_get);
            route.queues.push(QueueRoute {
                prefers_local: account.prefers_local_members(&name),
                name,
                members,
                workers: Vec::new(),
                peers: Vec::new(),
            });
        }
        let significant_tokens = account.interest.visit_others(worker, subject, |interest| {
            route.destinations |= interest.plain & !(1 << worker);
            tap::add_once(&mut route.taps, &interest.taps);
            LinkRoute::add(&mut route.links, &interest.links, subject);
            for queue in &interest.queues {
                route.add_members(worker, account, queue);
            }
        });
        is_checked |= route.links.as_ref().is_some_and(|links| links.is_checked);
        let has_link_rules = route.links.is_some() && subject.starts_with(b"$");
        route.links = route.links.take().and_then(|links| links.finish(subject));
        let (exits, exit_tokens) = account.exits(subject);
        route.exits = exits;
        // The first token is always significant, since it selects the shard.
        let significant_tokens = significant_tokens
            .max(matches.significant_tokens)
            .max(exit_tokens)
            .max(if has_link_rules { leaf::RULE_TOKENS } else { 1 });
        let holds_for_prefix = !is_checked && significant_tokens < subject::tokens(subject).count();
        route.significant_tokens = holds_for_prefix.then_some(significant_tokens);
        route
    }

    /// Adds a queue group's members on peers and on workers other than `worker`.
    fn add_members(&mut self, worker: usize, account: &Account, queue: &QueueInterest) {
        let others = queue
            .members
            .iter()
            .filter(|(destination, _)| *destination != worker);
        let (workers, peers): (Vec<_>, Vec<_>) = others
            .cloned()
            .partition(|(destination, _)| is_worker(*destination));
        if workers.is_empty() && peers.is_empty() {
            return;
        }
        match self
            .queues
            .iter_mut()
            .find(|existing| existing.name == queue.name)
        {
            Some(existing) => {
                existing.workers.extend(workers);
                existing.peers.extend(peers);
            }
            None => self.queues.push(QueueRoute {
                name: Arc::clone(&queue.name),
                members: Vec::new(),
                workers,
                peers,
                prefers_local: account.prefers_local_members(&queue.name),
            }),
        }
    }

    /// Whether the interest that the route was computed from is unchanged.
    #[inline]
    pub(crate) fn is_fresh(&self, account: &Account, local: &LocalInterest, shard: usize) -> bool {
        self.generations == Generations::now(account, local, shard)
    }

    /// Whether nobody in the account gets the subject.
    pub(crate) fn is_empty(&self) -> bool {
        self.plain.is_empty()
            && self.destinations == 0
            && self.queues.is_empty()
            && self.taps.is_empty()
            && self.links.is_none()
    }

    /// Whether anything but an observer may get the route's messages, in this account or another.
    pub(crate) fn has_recipient(&self) -> bool {
        !self.plain.is_empty()
            || self.destinations != 0
            || !self.queues.is_empty()
            || self.taps.iter().any(|tap| !tap.is_observer())
            || self.links.is_some()
            || self.exits.is_some()
    }

    pub(crate) fn significant_tokens(&self) -> Option<usize> {
        self.significant_tokens
    }

    pub(crate) fn subscription_count(&self) -> usize {
        self.plain.len() + self.queues.iter().map(|queue| queue.members.len()).sum::<usize>()
    }
}
