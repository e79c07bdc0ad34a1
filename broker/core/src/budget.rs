//! The node-wide memory budget for large requests in flight.
//!
//! A connection is charged for the bytes that it has buffered, not for those that it announces. While the budget is exhausted,
//! connections with large requests wait. One at a time gets the *overdraft* and is read regardless, so a request of any size
//! completes. Only the time in which the node waits for the client can end a connection.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::limits::Limit;

/// Bytes that a connection can always buffer without being charged.
const UNCHARGED_BYTES: usize = 64 << 10;
/// The last quarter of the budget is reserved for connections that have buffered at most this many bytes.
const MAX_MEDIUM_REQUEST_BYTES: usize = 2 << 20;
/// While the budget is low, a client with an incomplete request must send `MIN_PROGRESS_BYTES` in each `PROGRESS_TIMEOUT`.
const MIN_PROGRESS_BYTES: usize = 64 << 10;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// While others wait for the overdraft, the request that holds it must grow by a sixteenth in each `OVERDRAFT_TIMEOUT`.
const OVERDRAFT_PROGRESS_DIVISOR: usize = 16;
const OVERDRAFT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long others wait for an overdraft whose connection is paused. It exceeds the timeouts of operations that need a leader.
const PAUSED_OVERDRAFT_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval at which a silent client is checked. A late check counts only this long, since the delay is the node's.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a waiting request looks for room. The next in the queue is woken sooner.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub struct Budget {
    limit: usize,
    used: AtomicUsize,
    last_ticket: AtomicU64,
    queue: Mutex<Queue>,
}

/// The requests that wait for room or for the overdraft.
#[derive(Default)]
struct Queue {
    /// By ticket. Waking a request removes it, so one that is no longer polled cannot block the others.
    waiting: BTreeMap<u64, Waker>,
    is_overdraft_taken: bool,
    /// The overdraft alternates between the oldest and the newest request, so that neither waits for a crowd of stalled ones.
    is_turn_of_newest: bool,
}

/// A client stopped sending its request while the budget was exhausted. Its connection must be closed.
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
    /// Set on the one charge that may exceed the budget, to its size when it took the overdraft. Its bytes are not counted as used.
    overdrawn_at: Option<usize>,
    transfer: Option<Box<Transfer>>,
}

/// The progress of a large request that is being received.
struct Transfer {
    ticket: u64,
    phase: Phase,
    polled_at: Instant,
    /// The time spent in [`Phase::AwaitsRoom`].
    waited: Duration,
    waited_until: Option<Instant>,
    /// The time spent in [`Phase::AwaitsClient`] since the charge was `progress_mark` bytes.
    silence: Duration,
    progress_mark: usize,
    timer: Pin<Box<Sleep>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The last read added bytes, so the next one needs room.
    Received,
    AwaitsRoom,
    /// A read is permitted, and has added nothing yet.
    AwaitsClient,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            used: AtomicUsize::new(0),
            last_ticket: AtomicU64::new(0),
            queue: Mutex::default(),
        })
    }

    /// Creates an empty charge.
    pub fn charge(self: &Arc<Self>) -> Charge {
        Charge {
            budget: Arc::clone(self),
            bytes: 0,
            overdrawn_at: None,
            transfer: None,
        }
    }

    /// The charged bytes, without those of the overdraft.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// For input that is kept without waiting for room.
    ///
    /// # Errors
    /// The budget is exhausted. The refusal has been reported.
    pub fn require_room(&self) -> Result<(), ChargeError> {
        if self.used() <= self.limit {
            return Ok(());
        }
        Limit::RequestBudget.report(ChargeError::Exhausted);
        Err(ChargeError::Exhausted)
    }

    /// The part of the budget that requests of any size may use.
    fn shared_limit(&self) -> usize {
        self.limit - self.limit / 4
    }
}

impl Queue {
    fn next_ticket(&self) -> Option<u64> {
        let mut tickets = self.waiting.keys().copied();
        if self.is_turn_of_newest {
            tickets.next_back()
        } else {
            tickets.next()
        }
    }

    fn wake_next(&mut self) {
        if let Some(waker) = self.next_ticket().and_then(|ticket| self.waiting.remove(&ticket)) {
            waker.wake();
        }
    }

    /// Queues a request, unless it gets the overdraft. Returns whether it did.
    fn take_overdraft_or_wait(&mut self, ticket: u64, waker: &Waker) -> bool {
        self.waiting.insert(ticket, waker.clone());
        if self.is_overdraft_taken {
            return false;
        }
        if self.next_ticket() != Some(ticket) {
            self.wake_next();
            return false;
        }
        self.waiting.remove(&ticket);
        self.is_overdraft_taken = true;
        self.is_turn_of_newest = !self.is_turn_of_newest;
        true
    }
}

impl Transfer {
    fn new(budget: &Budget, bytes: usize) -> Self {
        let now = Instant::now();
        Self {
            ticket: budget.last_ticket.fetch_add(1, Relaxed),
            phase: Phase::Received,
            polled_at: now,
            waited: Duration::ZERO,
            waited_until: None,
            silence: Duration::ZERO,
            progress_mark: bytes,
            timer: Box::pin(sleep_until(now)),
        }
    }

    /// Adds the time since the last poll to the current phase.
    fn count_time(&mut self) {
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.polled_at, now);
        match self.phase {
            Phase::Received => {}
            Phase::AwaitsRoom => {
                self.waited += elapsed;
                self.waited_until = Some(now);
            }
            Phase::AwaitsClient => self.silence += elapsed.min(CHECK_INTERVAL),
        }
    }

    fn mark_progress(&mut self, bytes: usize) {
        self.silence = Duration::ZERO;
        self.progress_mark = bytes;
    }

    /// Enters `phase`, and schedules the next poll.
    fn enter(&mut self, phase: Phase, cx: &mut Context<'_>) {
        self.phase = phase;
        let delay = if phase == Phase::AwaitsRoom {
            RETRY_INTERVAL
        } else {
            CHECK_INTERVAL
        };
        self.wake_after(delay, cx);
    }

    fn wake_after(&mut self, delay: Duration, cx: &mut Context<'_>) {
        self.timer.as_mut().reset(Instant::now() + delay);
        if self.timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }
}

impl Charge {
    /// Records how many bytes are buffered now. A decrease means that a request has completed.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let bytes = bytes.saturating_sub(UNCHARGED_BYTES);
        if bytes > self.bytes {
            self.grow(bytes);
        } else if bytes < self.bytes {
            self.shrink(bytes);
        }
    }

    fn grow(&mut self, bytes: usize) {
        let mut min_progress = MIN_PROGRESS_BYTES;
        if self.is_overdrawn() {
            min_progress = min_progress.max(bytes / OVERDRAFT_PROGRESS_DIVISOR);
        } else {
            self.budget.used.fetch_add(bytes - self.bytes, Relaxed);
        }
        self.bytes = bytes;
        if let Some(transfer) = &mut self.transfer {
            transfer.phase = Phase::Received;
            if bytes >= transfer.progress_mark + min_progress {
                transfer.mark_progress(bytes);
            }
        }
    }

    fn shrink(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let budget = &self.budget;
        let mut queue = budget.queue.lock();
        match self.overdrawn_at {
            // A connection that returned the overdraft after growing could take turns with others to grow without limit.
            Some(start) if bytes > start && budget.used() + bytes > budget.limit => return,
            Some(_) => {
                budget.used.fetch_add(bytes, Relaxed);
                self.overdrawn_at = None;
                queue.is_overdraft_taken = false;
            }
            None => {
                budget.used.fetch_sub(before - bytes, Relaxed);
            }
        }
        if let Some(transfer) = self.transfer.take() {
            queue.waiting.remove(&transfer.ticket);
        }
        queue.wake_next();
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
        if self.bytes <= MAX_MEDIUM_REQUEST_BYTES {
            self.budget.limit
        } else {
            self.budget.shared_limit()
        }
    }

    fn bytes_of_other_charges(&self) -> usize {
        let own = if self.is_overdrawn() { 0 } else { self.bytes };
        self.budget.used().saturating_sub(own)
    }

    /// Whether this charge holds the overdraft, for which others may be waiting.
    pub fn is_overdrawn(&self) -> bool {
        self.overdrawn_at.is_some()
    }

    /// The most that one read should add. Each connection can exceed the budget by one read.
    pub fn max_read_bytes(&self) -> usize {
        if self.is_overdrawn() || self.budget.used() <= self.budget.limit / 2 {
            usize::MAX
        } else {
            UNCHARGED_BYTES
        }
    }

    /// How long the current request has waited for room. Timeouts for the client must not include it.
    pub fn waited(&self) -> Duration {
        self.transfer
            .as_ref()
            .map_or(Duration::ZERO, |transfer| transfer.waited)
    }

    /// When the current request last waited for room.
    pub fn waited_until(&self) -> Option<Instant> {
        self.transfer.as_ref()?.waited_until
    }

    /// Disregards the client's silence so far, because it is waiting for the node's responses.
    pub fn excuse_silence(&mut self) {
        if let Some(transfer) = &mut self.transfer {
            transfer.mark_progress(self.bytes);
        }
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
        let has_room = self.is_overdrawn() || self.budget.used() <= self.ceiling();
        let mut transfer = self.resume_transfer();
        if transfer.phase == Phase::AwaitsClient {
            self.transfer = Some(transfer);
            return match self.poll_expired(cx) {
                Poll::Ready(error) => Poll::Ready(Err(error)),
                Poll::Pending => Poll::Ready(Ok(())),
            };
        }
        let mut may_read = has_room;
        if !has_room {
            may_read = self
                .budget
                .queue
                .lock()
                .take_overdraft_or_wait(transfer.ticket, cx.waker());
            if may_read {
                self.budget.used.fetch_sub(self.bytes, Relaxed);
                self.overdrawn_at = Some(self.bytes);
                transfer.mark_progress(self.bytes);
            }
        } else if transfer.phase == Phase::AwaitsRoom {
            let mut queue = self.budget.queue.lock();
            queue.waiting.remove(&transfer.ticket);
            queue.wake_next();
        }
        let (phase, ready) = if may_read {
            (Phase::AwaitsClient, Poll::Ready(Ok(())))
        } else {
            (Phase::AwaitsRoom, Poll::Pending)
        };
        transfer.enter(phase, cx);
        self.transfer = Some(transfer);
        ready
    }

    /// Ready when the client has held the memory without progress for too long while the budget is low. For a connection that is
    /// not reading.
    pub fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<Exhausted> {
        if self.bytes == 0 {
            return Poll::Pending;
        }
        let mut transfer = self.resume_transfer();
        transfer.enter(Phase::AwaitsClient, cx);
        let silence = transfer.silence;
        self.transfer = Some(transfer);
        let is_overdue =
            silence >= PROGRESS_TIMEOUT || (silence >= OVERDRAFT_TIMEOUT && self.delays_others());
        if is_overdue && self.budget.used() > self.budget.shared_limit() {
            Limit::RequestBudget.report(Exhausted);
            return Poll::Ready(Exhausted);
        }
        Poll::Pending
    }

    /// Ready when others have waited too long for an overdraft whose request is not being read, as when its publisher is blocked.
    #[inline]
    pub fn poll_paused_overdraft(&mut self, cx: &mut Context<'_>) -> Poll<Exhausted> {
        if !self.is_overdrawn() {
            return Poll::Pending;
        }
        let delays_others = self.delays_others();
        let Some(transfer) = &mut self.transfer else {
            return Poll::Pending;
        };
        if delays_others && transfer.polled_at.elapsed() >= PAUSED_OVERDRAFT_TIMEOUT {
            Limit::RequestBudget.report(Exhausted);
            return Poll::Ready(Exhausted);
        }
        transfer.wake_after(CHECK_INTERVAL, cx);
        Poll::Pending
    }

    fn delays_others(&self) -> bool {
        self.is_overdrawn() && !self.budget.queue.lock().waiting.is_empty()
    }

    /// Takes the current transfer or starts one, with its times up to date.
    fn resume_transfer(&mut self) -> Box<Transfer> {
        let start = || Box::new(Transfer::new(&self.budget, self.bytes));
        let mut transfer = self.transfer.take().unwrap_or_else(start);
        transfer.count_time();
        transfer
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GO: Poll<Result<(), Exhausted>> = Poll::Ready(Ok(()));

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
        let budget = Budget::new(16 << 20);
        let [mut a, mut b, mut c, mut d] = std::array::from_fn(|_| budget.charge());
        assert_eq!(poll(&mut a, 10 << 20), GO);
        assert_eq!(poll(&mut b, 100 << 20), GO, "one overdraft");
        assert_eq!(poll(&mut c, 3 << 20), Poll::Pending);
        assert_eq!(poll(&mut d, 1 << 20), GO);
        drop(a);
        assert_eq!(poll(&mut c, 3 << 20), GO);
        drop((b, c, d));
        assert_eq!(budget.used(), 0);
        assert!(!budget.queue.lock().is_overdraft_taken);
    }

    /// Receives a request of `bytes` from a client that sends 64 KiB per `interval`.
    async fn receive(budget: Arc<Budget>, bytes: usize, interval: Duration) -> Result<(), Exhausted> {
        let mut charge = budget.charge();
        for received in (0..bytes).step_by(64 << 10) {
            charge.set(received);
            let mut arrival = std::pin::pin!(tokio::time::sleep(interval));
            std::future::poll_fn(|cx| {
                std::task::ready!(charge.poll_ready(cx))?;
                arrival.as_mut().poll(cx).map(Ok)
            })
            .await?;
        }
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn senders_wait_for_as_long_as_it_takes() {
        const SENDERS: usize = 100;
        let budget = Budget::new(4 << 20);
        let sender = || receive(Arc::clone(&budget), 8 << 20, Duration::from_millis(5));
        let mut senders: tokio::task::JoinSet<_> = (0..SENDERS).map(|_| sender()).collect();
        while let Some(outcome) = senders.join_next().await {
            assert_eq!(outcome.unwrap(), Ok(()));
            assert!(budget.used() <= budget.limit + SENDERS * UNCHARGED_BYTES);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_trickle_is_closed_only_if_it_holds_up_others() {
        let budget = Budget::new(1 << 20);
        let trickle = || receive(Arc::clone(&budget), 8 << 20, Duration::from_secs(2));
        assert_eq!(trickle().await, Ok(()));
        let tricklers: tokio::task::JoinSet<_> = (0..4).map(|_| trickle()).collect();
        tokio::time::sleep(Duration::from_secs(20)).await;
        let sender = receive(Arc::clone(&budget), 8 << 20, Duration::from_millis(1));
        assert_eq!(sender.await, Ok(()));
        assert!(tricklers.join_all().await.contains(&Err(Exhausted)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_connection_loses_the_overdraft_to_a_waiting_one() {
        let budget = Budget::new(1 << 20);
        let mut paused = budget.charge();
        assert_eq!(poll(&mut paused, 2 << 20), GO);
        let mut expired = std::future::poll_fn(move |cx| paused.poll_paused_overdraft(cx));
        let alone = tokio::time::timeout(2 * PAUSED_OVERDRAFT_TIMEOUT, &mut expired);
        assert!(alone.await.is_err());
        let sender = tokio::spawn(receive(budget, 8 << 20, Duration::from_millis(1)));
        assert_eq!(expired.await, Exhausted);
        assert_eq!(sender.await.unwrap(), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_no_longer_polled_blocks_no_other() {
        let budget = Budget::new(1 << 20);
        let [mut holder, mut first, mut last] = std::array::from_fn(|_| budget.charge());
        assert_eq!(poll(&mut holder, 2 << 20), GO);
        assert_eq!(poll(&mut first, 2 << 20), Poll::Pending);
        assert_eq!(poll(&mut last, 2 << 20), Poll::Pending);
        drop(holder);
        for _ in 0..2 {
            let sender = receive(Arc::clone(&budget), 1 << 20, Duration::from_millis(1));
            assert_eq!(sender.await, Ok(()));
        }
    }
}
