//! Delivery to one member of a queue group, on this worker or elsewhere.

use std::rc::Rc;

use super::protected_subject;
use crate::conn::Conn;
use crate::interest::destinations::WORKER_MASK;
use crate::message::{Batch, BatchRun, Origin, Run, RunAddress};
use crate::route::{Pick, QueueRoute};
use crate::worker::{LocalAccount, Worker};

/// Which members of a queue group are offered a message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Offer {
    ToAll,
    ToThoseWithRoom,
}

impl Worker {
    /// Delivers one message to one member of a queue group. Returns false if it has none. `sole` means that the message has no
    /// other recipient.
    pub(crate) fn deliver_queue(
        &self,
        queue: &QueueRoute,
        run: &Run<'_>,
        local: &LocalAccount,
        (origin, sole): (Origin, bool),
        publisher: Option<&Rc<Conn>>,
    ) -> bool {
        let destination = match queue.pick(self.random()) {
            None => return false,
            Some(Pick::Remote(destination)) => destination,
            Some(Pick::Member(first)) => {
                if self.deliver_to_member(queue, (run.subject, run), first, publisher, Offer::ToAll) {
                    return true;
                }
                // All local members declined (no echo, or message limit reached), so try another worker or peer.
                let Some(destination) = queue.pick_other(self.random()) else {
                    return false;
                };
                destination
            }
        };
        let address = RunAddress {
            destinations: 1 << destination,
            queue: Some(&queue.name),
            sole,
            origin: Some(origin),
            ..RunAddress::unrouted(local.account.id)
        };
        self.outgoing.borrow_mut().push(address, run);
        true
    }

    /// Offers a message to the queue group's members on this worker in turn, from index `first`. Returns whether one accepted it.
    fn deliver_to_member(
        &self,
        queue: &QueueRoute,
        (route, run): (&[u8], &Run<'_>),
        first: usize,
        publisher: Option<&Rc<Conn>>,
        offer: Offer,
    ) -> bool {
        let members = queue.members[first..].iter().chain(&queue.members[..first]);
        for member in members.filter(|member| !member.conn().denies_stored(route, protected_subject(run))) {
            if offer == Offer::ToThoseWithRoom && member.conn().passes_stored_on() {
                continue;
            }
            if self.deliver_plain(std::slice::from_ref(member), run, publisher) > 0 {
                return true;
            }
        }
        false
    }

    /// Whether the run is a consumer's delivery that is offered again if the whole group declines it. Nodes of format 7 do not.
    fn has_second_offer(&self, queue: &QueueRoute, run: &Run<'_>, batch_run: &BatchRun) -> bool {
        let is_delivery = |entry| run.reply(entry).starts_with(b"$JS.ACK.");
        let mut peers =
            (queue.peers.iter().map(|(peer, _)| *peer)).chain(batch_run.from_peer.map(usize::from));
        batch_run.origin.is_none()
            && !batch_run.is_last_offer
            && run.entries.first().is_some_and(is_delivery)
            && peers.all(|peer| self.node.peer_grants_credit(peer))
    }

    /// Delivers a message that was routed here for a queue group. If this worker's members have left, are denied the subject or
    /// have no room, the message goes on to a destination that has not declined it yet.
    pub(super) fn deliver_routed_to_queue(
        &self,
        local: &LocalAccount,
        name: &[u8],
        run: &Run<'_>,
        batch: &Batch,
        batch_run: &BatchRun,
    ) {
        let subject = batch.route(batch_run);
        let route = self.route(local, subject);
        let queue = route.queues.iter().find(|queue| *queue.name == *name);
        // Deliveries avoid members without room, so that a slow member does not set the pace. A sole member keeps their order.
        let second_offer = queue.filter(|queue| self.has_second_offer(queue, run, batch_run));
        let offer = if second_offer.is_some_and(|queue| queue.member_count() > 1) {
            Offer::ToThoseWithRoom
        } else {
            Offer::ToAll
        };
        if let Some(queue) = queue
            && let Some(first) = self.random().checked_rem(queue.members.len() as u64)
        {
            // A declined message can come back to its publisher, which may have turned echo off.
            let publisher = match batch_run.origin {
                Some(origin) if origin.peer.is_none() && origin.worker == self.index => {
                    self.conn(origin.conn)
                }
                _ => None,
            };
            if self.deliver_to_member(queue, (subject, run), first as usize, publisher.as_ref(), offer) {
                return;
            }
        }
        let mut declined = batch_run.declined | (1 << self.index);
        let fallback = |excluded| queue?.fallback(excluded, self.random());
        // Only the publisher's node chooses among peers, so any other node returns the message to it.
        let mut destination = match batch_run.from_peer.map(usize::from) {
            None => fallback(declined),
            Some(peer) => fallback(declined | !WORKER_MASK).or(Some(peer)),
        };
        let mut is_last_offer = batch_run.is_last_offer;
        if let (None, Some(queue)) = (destination, second_offer) {
            (declined, is_last_offer) = (0, true);
            destination = queue.pick(self.random()).map(|pick| match pick {
                Pick::Member(_) => self.index,
                Pick::Remote(destination) => destination,
            });
        }
        if let Some(destination) = destination {
            let address = RunAddress {
                destinations: 1 << destination,
                queue: Some(name),
                declined,
                is_last_offer,
                sole: batch_run.sole,
                origin: batch_run.origin,
                from_peer: batch_run.from_peer,
                route: Some(subject),
                ..RunAddress::unrouted(local.account.id)
            };
            self.outgoing.borrow_mut().push(address, run);
        } else if batch_run.sole {
            self.report_undelivered(batch_run.origin, run);
        }
    }
}
