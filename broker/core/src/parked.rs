//! Delivers a lone message on behalf of a parked worker, which saves waking that worker's thread.
//!
//! A quiet worker lends its state while it waits for I/O. Another quiet worker borrows it, and runs the same code that the owner
//! would run for the batch in its inbox. Order, permissions and limits are therefore unchanged. Busy workers neither lend nor
//! borrow, because their inboxes let them write several messages at once, and in parallel.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use parking_lot::Mutex;

use crate::leaf;
use crate::message::{Batch, BatchRun};
use crate::node::AbortOnPanic;
use crate::subscription::Subscription;
use crate::worker::Worker;

/// A worker is quiet after this many consecutive wake-ups with at most one batch each.
const QUIET_WAKE_UPS: u32 = 8;
/// The largest batch that a borrower delivers. The owner waits for that delivery if it wakes up meanwhile.
const MAX_BATCH_BYTES: usize = 16 << 10;
/// The largest queue group whose members a borrower checks.
const MAX_MEMBERS: usize = 16;

thread_local! {
    /// The worker of this thread, for the runtime's park hook.
    static OWN_WORKER: RefCell<Weak<Worker>> = const { RefCell::new(Weak::new()) };
}

/// Makes `worker` the one that this thread [lends](Lender::lend).
pub(crate) fn set_own_worker(worker: &Rc<Worker>) {
    OWN_WORKER.set(Rc::downgrade(worker));
}

/// How busy a worker has recently been.
#[derive(Default)]
pub(crate) struct Activity {
    batches_since_wake_up: Cell<u32>,
    quiet_wake_ups: Cell<u32>,
}

impl Activity {
    #[inline]
    pub(crate) fn count_batch(&self) {
        if self.batches_since_wake_up.replace(1) > 0 {
            self.quiet_wake_ups.set(0);
        }
    }

    fn count_park(&self) {
        self.batches_since_wake_up.set(0);
        self.quiet_wake_ups
            .set(self.quiet_wake_ups.get().saturating_add(1));
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.quiet_wake_ups.get() >= QUIET_WAKE_UPS
    }
}

/// The state of a worker whose thread is parked.
struct Loan(Rc<Worker>);

// SAFETY: A worker's `Rc`s and cells are reachable only from the worker, and from its thread's tasks and thread-locals. A loan
// exists only between that thread's park and unpark hooks, where it runs nothing but the runtime's drivers and wakers, which are
// `Send`. The mutex orders all accesses. A borrower keeps no reference, and calls only connections that need no particular thread.
unsafe impl Send for Loan {}

/// Holds a worker's state while it is lent.
#[derive(Default)]
pub(crate) struct Lender(Mutex<Option<Loan>>);

impl Lender {
    /// Lends this thread's worker, if it is quiet.
    ///
    /// # Safety
    /// The thread must not touch the worker or its connections until it has called [`reclaim`](Self::reclaim).
    pub(crate) unsafe fn lend(&self) {
        let Some(worker) = OWN_WORKER.with_borrow(Weak::upgrade) else {
            return;
        };
        worker.activity.count_park();
        if worker.activity.is_quiet() && worker.is_between_batches() {
            *self.0.lock() = Some(Loan(worker));
        }
    }

    /// Ends the loan, after the delivery that may be in progress.
    pub(crate) fn reclaim(&self) {
        self.0.lock().take();
    }

    /// Delivers a batch with the lent worker. Returns false if the batch must go to that worker's inbox instead.
    pub(crate) fn try_deliver(&self, batch: &Batch) -> bool {
        let [run] = &batch.runs[..] else { return false };
        if run.entries.len() > 1 || batch.size_bytes() > MAX_BATCH_BYTES {
            return false;
        }
        let Some(loan) = self.0.try_lock() else {
            return false;
        };
        let Some(Loan(worker)) = &*loan else { return false };
        let _guard = AbortOnPanic;
        // The batch must not overtake earlier ones.
        let inbox = worker.node.inbox(worker.index);
        if !inbox.has_reached(inbox.sent_count()) || !may_deliver_on_any_thread(worker, batch, run) {
            return false;
        }
        worker.deliver_batch(batch);
        worker.flush_batch();
        true
    }
}

/// Whether a client's run goes to one connection of `worker`, and every connection that it could go to allows any thread.
fn may_deliver_on_any_thread(worker: &Worker, batch: &Batch, run: &BatchRun) -> bool {
    let Some(local) = worker.account(run.account) else {
        return false;
    };
    if run.origin.is_none() {
        return false;
    }
    let allows = |target: &Rc<Subscription>| target.conn().allows_any_thread();
    let Some(name) = batch.queue(run) else {
        let route = worker.route(&local, batch.run(run).subject);
        return matches!(&route.plain[..], [target] if allows(target));
    };
    let route = worker.route(&local, batch.route(run));
    let queue = route.queues.iter().find(|queue| *queue.name == *name);
    !leaf::is_for_links(name)
        && queue.is_some_and(|queue| queue.members.len() <= MAX_MEMBERS && queue.members.iter().all(allows))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wake_up(activity: &Activity, batches: u32) {
        (0..batches).for_each(|_| activity.count_batch());
        activity.count_park();
    }

    #[test]
    fn a_second_batch_in_one_wake_up_makes_a_worker_busy() {
        let activity = Activity::default();
        (0..QUIET_WAKE_UPS).for_each(|round| wake_up(&activity, round % 2));
        assert!(activity.is_quiet());
        activity.count_batch();
        assert!(activity.is_quiet());
        activity.count_batch();
        assert!(!activity.is_quiet());
        for _ in 0..100 {
            wake_up(&activity, 2);
            assert!(!activity.is_quiet());
        }
    }
}
