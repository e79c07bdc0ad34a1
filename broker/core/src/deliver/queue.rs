//! Delivery to one member of a queue group, on this worker or elsewhere.

use std::rc::Rc;

use super::protected_subject;
use crate::conn::Conn;
use crate::message::{Batch, BatchRun, Origin, Run, RunAddress};
use crate::route::{Pick, QueueRoute};
use crate::worker::{LocalAccount, Worker};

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
        match queue.pick(self.random()) {
            None => false,
            Some(Pick::Remote(destination)) => {
                self.redirect(queue, run, local, QueueGroupHop::first(origin, sole, destination));
                true
            }
            Some(Pick::Member(first)) => {
                if self.deliver_to_member(queue, (run.subject, run), first, publisher) {
                    return true;
                }
                // All local members declined (no echo, or message limit reached), so try another worker or peer.
                let Some(destination) = queue.pick_other(self.random()) else {
                    return false;
                };
                self.redirect(queue, run, local, QueueGroupHop::first(origin, sole, destination));
                true
            }
        }
    }

    /// Offers a message to the queue group's members on this worker in turn, from index `first`. Returns whether one accepted it.
    fn deliver_to_member(
        &self,
        queue: &QueueRoute,
        (route, run): (&[u8], &Run<'_>),
        first: usize,
        publisher: Option<&Rc<Conn>>,
    ) -> bool {
        let members = queue.members[first..].iter().chain(&queue.members[..first]);
        for member in members.filter(|member| !member.conn().denies_stored(route, protected_subject(run))) {
            if self.deliver_plain(std::slice::from_ref(member), run, publisher) > 0 {
                return true;
            }
        }
        false
    }

    fn redirect(&self, queue: &QueueRoute, run: &Run<'_>, local: &LocalAccount, hop: QueueGroupHop<'_>) {
        let address = RunAddress {
            account: local.account.id,
            destinations: 1 << hop.destination,
            queue: Some(&queue.name),
            redirected: hop.redirected,
            sole: hop.is_sole_recipient,
            origin: hop.origin,
            from_peer: hop.from_peer,
            tapped: false,
            route: hop.route,
        };
        self.outgoing.borrow_mut().push(address, run);
    }

    /// Delivers a message that was routed here for a queue group. The local members may have unsubscribed since.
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
        if let Some(queue) = queue {
            let members = queue.members.len() as u64;
            if members > 0
                && self.deliver_to_member(queue, (subject, run), (self.random() % members) as usize, None)
            {
                return;
            }
            if let Some(destination) = queue.fallback(!batch_run.from_peer)
                && !batch_run.redirected
            {
                let hop = QueueGroupHop {
                    destination,
                    redirected: true,
                    is_sole_recipient: batch_run.sole,
                    origin: batch_run.origin,
                    from_peer: batch_run.from_peer,
                    route: Some(subject),
                };
                return self.redirect(queue, run, local, hop);
            }
        }
        if batch_run.sole {
            self.report_undelivered(batch_run.origin, run);
        }
    }
}

/// The forwarding of a queue group message to another worker or peer.
struct QueueGroupHop<'a> {
    destination: usize,
    /// Whether this is the message's second hop between workers or nodes. There is never a third.
    redirected: bool,
    /// Whether the queue group is the message's only recipient.
    is_sole_recipient: bool,
    origin: Option<Origin>,
    from_peer: bool,
    route: Option<&'a [u8]>,
}

impl QueueGroupHop<'_> {
    fn first(origin: Origin, is_sole_recipient: bool, destination: usize) -> Self {
        Self {
            destination,
            redirected: false,
            is_sole_recipient,
            origin: Some(origin),
            from_peer: false,
            route: None,
        }
    }
}
