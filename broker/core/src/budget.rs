//! The node-wide memory budget for large requests in flight.
//!
//! A connection is charged for the bytes that it has buffered, not for those that it announces. While the budget is
//! exhausted, connections with large requests are not read from, except for one at a time, so that some request completes.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use crate::limits::Limit;

/// Bytes that a connection can always buffer without being charged.
const UNCHARGED_BYTES: usize = 64 << 10;
/// The last quarter of the budget is reserved for connections that have buffered at most this many bytes.
const MAX_MEDIUM_REQUEST_BYTES: usize = 2 << 20;
/// Time for which a request may stay incomplete while the budget is exhausted.
const EXHAUSTED_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(10);

pub struct Budget {
    limit: usize,
    used: AtomicUsize,
    has_overdraft: AtomicBool,
}

/// A request timed out while the budget was exhausted. Its connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("request timed out while the node's request memory was exhausted (limits.request_budget)")]
pub struct Exhausted;

/// The reason why [`Charge::try_set`] failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChargeError {
    /// A retry may succeed.
    #[error("request memory is exhausted (limits.request_budget)")]
    Exhausted,
    #[error("the request needs more memory than limits.request_budget allows")]
    TooLarge,
}

/// One connection's or request's share of the budget, released on drop.
pub struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
    /// Whether this is the one charge that may exceed the budget so that its request can complete. Its bytes are not counted as
    /// used.
    is_overdraft: bool,
    deadline: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            used: AtomicUsize::new(0),
            has_overdraft: AtomicBool::new(false),
        })
    }

    /// Creates an empty charge.
    pub fn charge(self: &Arc<Self>) -> Charge {
        Charge {
            budget: Arc::clone(self),
            bytes: 0,
            is_overdraft: false,
            deadline: None,
            timer: None,
        }
    }
}

impl Charge {
    /// Records how many bytes are buffered now. A decrease means that a request has completed.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let bytes = bytes.saturating_sub(UNCHARGED_BYTES);
        if bytes == self.bytes {
            return;
        }
        let before = self.counted_bytes();
        // Keep the overdraft until the remaining bytes fit. Otherwise connections could take turns to grow without limit.
        let fits = || bytes == 0 || self.budget.used.load(Relaxed) + bytes <= self.budget.limit;
        if bytes < self.bytes && (!self.is_overdraft || fits()) {
            (self.deadline, self.timer) = (None, None);
            if std::mem::take(&mut self.is_overdraft) {
                self.budget.has_overdraft.store(false, Relaxed);
            }
        }
        self.bytes = bytes;
        self.budget
            .used
            .fetch_add(self.counted_bytes().wrapping_sub(before), Relaxed);
    }

    /// Like [`set`](Self::set), for memory that is about to be allocated: all of it must fit beside the other charges.
    ///
    /// # Errors
    /// The charge keeps its previous size.
    pub fn try_set(&mut self, bytes: usize) -> Result<(), ChargeError> {
        let before = self.bytes + UNCHARGED_BYTES;
        self.set(bytes);
        let error = if self.bytes > self.ceiling() {
            ChargeError::TooLarge
        } else if self.bytes > 0 && self.bytes_of_other_charges() + self.bytes > self.ceiling() {
            ChargeError::Exhausted
        } else {
            return Ok(());
        };
        self.set(before);
        Limit::RequestBudget.report(error);
        Err(error)
    }

    /// Whether the other charges leave room for one of this size. For callers that reject or reduce work instead of waiting.
    pub fn has_room(&self) -> bool {
        self.bytes == 0 || self.bytes_of_other_charges() <= self.ceiling()
    }

    /// Like [`has_room`](Self::has_room), for callers that refuse the request.
    ///
    /// # Errors
    /// There is no room. The refusal has been reported.
    pub fn require_room(&self) -> Result<(), ChargeError> {
        if self.has_room() {
            return Ok(());
        }
        Limit::RequestBudget.report(ChargeError::Exhausted);
        Err(ChargeError::Exhausted)
    }

    /// The part of the budget that a charge of this size may use.
    fn ceiling(&self) -> usize {
        let limit = self.budget.limit;
        if self.bytes <= MAX_MEDIUM_REQUEST_BYTES {
            limit
        } else {
            limit - limit / 4
        }
    }

    fn bytes_of_other_charges(&self) -> usize {
        self.budget
            .used
            .load(Relaxed)
            .saturating_sub(self.counted_bytes())
    }

    fn counted_bytes(&self) -> usize {
        if self.is_overdraft { 0 } else { self.bytes }
    }

    /// Whether more may be buffered. Poll it before each poll of the socket: it also wakes the task when a request that
    /// waits for its client times out.
    #[inline]
    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Exhausted>> {
        match self.bytes {
            0 => Poll::Ready(Ok(())),
            _ => self.poll_charged(cx),
        }
    }

    fn poll_charged(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Exhausted>> {
        let now = Instant::now();
        let budget = &self.budget;
        let deadline = *self.deadline.get_or_insert(now + EXHAUSTED_TIMEOUT);
        let used = budget.used.load(Relaxed);
        let shared = budget.limit - budget.limit / 4;
        if now >= deadline && used > shared {
            Limit::RequestBudget.report(Exhausted);
            return Poll::Ready(Err(Exhausted));
        }
        let has_room = used
            <= if self.bytes <= MAX_MEDIUM_REQUEST_BYTES {
                budget.limit
            } else {
                shared
            };
        if !has_room && !budget.has_overdraft.swap(true, Relaxed) {
            budget.used.fetch_sub(self.bytes, Relaxed);
            self.is_overdraft = true;
        }
        let (ready, wake) = if !(has_room || self.is_overdraft) {
            (Poll::Pending, now + RETRY_DELAY)
        } else if now < deadline {
            (Poll::Ready(Ok(())), deadline)
        } else {
            (Poll::Ready(Ok(())), now + EXHAUSTED_TIMEOUT / 4)
        };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(wake)));
        timer.as_mut().reset(wake);
        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        ready
    }

    /// Waits as [`poll_ready`](Self::poll_ready).
    ///
    /// # Errors
    /// The budget stayed exhausted.
    pub async fn ready(&mut self) -> Result<(), Exhausted> {
        std::future::poll_fn(|cx| self.poll_ready(cx)).await
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn poll(charge: &mut Charge, bytes: usize) -> Poll<Result<(), Exhausted>> {
        charge.set(bytes);
        charge.poll_ready(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn an_allocation_must_fit_beside_the_other_charges() {
        let budget = Budget::new(16 << 20);
        let [mut a, mut b] = std::array::from_fn(|_| budget.charge());
        assert_eq!(a.try_set(13 << 20), Err(ChargeError::TooLarge));
        assert_eq!(a.try_set(11 << 20), Ok(()));
        assert_eq!(b.try_set(2 << 20), Ok(()));
        assert_eq!(b.try_set(3 << 20), Err(ChargeError::Exhausted));
        assert_eq!(budget.used.load(Relaxed), (13 << 20) - 2 * UNCHARGED_BYTES);
        drop(a);
        assert_eq!(b.try_set(3 << 20), Ok(()));
    }

    #[tokio::test]
    async fn large_requests_wait_while_smaller_ones_proceed() {
        const GO: Poll<Result<(), Exhausted>> = Poll::Ready(Ok(()));
        let budget = Budget::new(16 << 20);
        let [mut a, mut b, mut c, mut d] = std::array::from_fn(|_| budget.charge());
        assert_eq!(poll(&mut a, 10 << 20), GO);
        assert_eq!(poll(&mut b, 100 << 20), GO, "one overdraft");
        b.set(99 << 20);
        assert_eq!(poll(&mut c, 3 << 20), Poll::Pending);
        assert_eq!(poll(&mut d, 1 << 20), GO);
        a.deadline = Some(Instant::now());
        assert_eq!(poll(&mut a, 10 << 20), Poll::Ready(Err(Exhausted)));
        drop(a);
        assert_eq!(poll(&mut c, 3 << 20), GO);
        drop((b, c, d));
        assert_eq!(
            (budget.used.load(Relaxed), budget.has_overdraft.load(Relaxed)),
            (0, false)
        );
    }
}
