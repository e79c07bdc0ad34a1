//! Moves a leaf cluster's traffic off an open link that a partition has cut from the hub, or from some of the cluster's nodes.
//!
//! The [election](crate::leaf::election) keeps a link active while a majority of the nodes reach it. In addition, each link that hears
//! from its hub publishes an [`Offer`]. Offers only make links withdraw or close, so they cannot make two links active.

use std::cell::Cell;

use super::LeafLink;
use crate::interest::Interest;
use crate::leaf::election::{Offer, offer_filter, other_offers};
use crate::leaf::interest::LinkKey;
use crate::leaf::remote::Announcement;
use crate::worker::Worker;

/// The number of consecutive checks that must find a better link. Nodes notice a fault or its end up to two checks apart, and a
/// needless failover loses the messages in flight.
const CHECKS_BEFORE_FAILOVER: u32 = 3;

/// The results of a link's recent health checks.
#[derive(Default)]
pub(super) struct Health {
    published_offer: Cell<Option<Offer>>,
    /// Checks that found no new input.
    silent: Streak,
    /// Checks that found no new input, and another link to take over.
    replaceable: Streak,
    /// Checks that found another link whose node reaches more of the cluster.
    outranked: Streak,
}

/// Counts the consecutive checks in which a condition has held.
#[derive(Default)]
struct Streak(Cell<u32>);

impl Streak {
    fn record(&self, holds: bool) {
        self.0.set(if holds { self.0.get().saturating_add(1) } else { 0 });
    }

    fn holds(&self) -> bool {
        self.0.get() > 0
    }

    fn is_confirmed(&self) -> bool {
        self.0.get() >= CHECKS_BEFORE_FAILOVER
    }
}

impl LeafLink {
    /// Records whether the remote side has been silent since the previous check, and reruns the election. Both sides of a leaf
    /// cluster's link call this every second.
    pub fn check_health(&self, worker: &Worker, is_silent: bool) {
        let health = &self.health;
        let was_silent = health.silent.holds();
        health.silent.record(is_silent);
        health.replaceable.record(is_silent && self.has_replacement());
        if !self.key.is_spoke || self.is_closed.get() {
            return;
        }
        health.outranked.record(self.is_outranked(worker));
        self.elect(worker);
        // A silent standby removes its claim, because the link of a client-only node would wait for it.
        if is_silent && !self.is_active() {
            self.publish_claim(worker, 0);
        } else if was_silent && !is_silent {
            self.publish_claim(worker, self.claim.get().weight());
        }
    }

    /// Whether the link is silent, and should be closed in favor of another link of the leaf cluster. Standing by is not enough:
    /// the hub would not learn of it, and its backlog could later be published a second time.
    pub fn should_be_replaced(&self) -> bool {
        let health = &self.health;
        if self.key.is_spoke {
            self.is_active() && health.replaceable.is_confirmed()
        } else {
            health.silent.is_confirmed() && health.replaceable.holds()
        }
    }

    /// On a leaf, whether another link hears from the hub. On a hub, whether another link has taken over any of this link's
    /// interest, so that the two share the messages of queue groups.
    fn has_replacement(&self) -> bool {
        if self.key.is_spoke {
            return !other_offers(&self.account, self.key).is_empty();
        }
        let is_sibling = |key: LinkKey| key.origin == self.key.origin && key != self.key;
        let has_sibling = |found: &Interest| found.links.iter().any(|link| is_sibling(link.key));
        let interest = &self.account.interest;
        let remote = self.remote.borrow();
        remote
            .iter()
            .any(|entry| interest.with_filter(entry.filter, has_sibling) == Some(true))
    }

    fn is_outranked(&self, worker: &Worker) -> bool {
        let own = worker.node.offer();
        other_offers(&self.account, self.key)
            .iter()
            .any(|other| other.outranks(own))
    }

    /// Whether the link must leave the election to the others.
    pub(super) fn must_stand_by(&self, worker: &Worker) -> bool {
        if self.is_active() {
            self.health.outranked.is_confirmed() && self.is_outranked(worker)
        } else {
            self.health.silent.holds() || self.is_outranked(worker)
        }
    }

    /// Publishes the link's offer if it has changed. A silent or closed link makes none.
    pub(super) fn publish_offer(&self, worker: &Worker) {
        let is_usable = self.key.is_spoke && !self.is_closed.get() && !self.health.silent.holds();
        let offer = is_usable.then(|| worker.node.offer());
        if self.health.published_offer.replace(offer) != offer {
            let entry = Announcement {
                filter: &offer_filter(self.key.origin),
                queue: None,
                weight: offer.map_or(0, Offer::weight),
            };
            self.install(worker, &[entry]);
        }
    }
}
