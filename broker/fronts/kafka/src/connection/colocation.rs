//! Runs busy producers' connections on the runtime of the Raft groups.
//!
//! There a connection hands its requests to the proposer, and gets their outcomes, without waking another thread. It also submits
//! all requests that it has read before the proposer runs, so they share one commit. The groups' tasks wait meanwhile, so only a
//! few connections are admitted, and only for small Produce requests that are quick to validate.

use std::sync::Arc;
use std::time::Duration;

use mainstem_streams::Streams;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use wire_kafka::Api;

use super::Connection;
use super::socket::{FrameStart, Socket};
use crate::error::CloseReason;

/// Consecutive small Produce requests after which a connection moves.
const MIN_STREAK: u32 = 32;
/// The largest request that is handled on the groups' runtime. Larger ones gain no rate there.
const MAX_REQUEST_BYTES: usize = 256 << 10;
/// A connection that sends nothing for this long returns, and leaves its permit to another.
const MAX_IDLE: Duration = Duration::from_millis(50);
/// A connection returns after a request that takes longer to submit, as one with much to decompress does.
const MAX_SUBMIT_TIME: Duration = Duration::from_millis(1);
/// It then stays away for this many times as long, which bounds its share of the groups' runtime.
const REST_FACTOR: u32 = 20;

/// The groups' runtime, and one permit for each of its threads.
pub(crate) struct Colocation {
    runtime: Handle,
    pub(crate) permits: Arc<Semaphore>,
}

impl Colocation {
    /// Returns `None` in a cluster, whose heartbeats must not wait for clients' requests.
    pub(crate) fn new(streams: &Streams) -> Option<Self> {
        let runtime = streams.runtime().clone();
        let permits = Arc::new(Semaphore::new(runtime.metrics().num_workers()));
        (!streams.is_clustered()).then_some(Self { runtime, permits })
    }
}

/// Where a connection runs, and whether it may move.
#[derive(Default)]
pub(super) struct Placement {
    /// Held while the connection runs on the groups' runtime.
    permit: Option<OwnedSemaphorePermit>,
    /// The latest consecutive small Produce requests.
    streak: u32,
    /// The end of the rest after a slow request.
    rests_until: Option<Instant>,
}

impl Placement {
    pub(super) fn count_request(&mut self, request: FrameStart) {
        self.streak = if is_small_produce(request) {
            self.streak.saturating_add(1)
        } else {
            0
        };
    }

    /// Records how long a Produce request took to validate and submit.
    pub(super) fn count_submit_time(&mut self, time: Duration) {
        if time > MAX_SUBMIT_TIME {
            self.leave();
            self.rests_until = Some(Instant::now() + REST_FACTOR * time);
        }
    }

    /// Makes the connection return to the runtime that accepted it, or stay there for another streak.
    pub(super) fn leave(&mut self) {
        self.permit = None;
        self.streak = 0;
    }

    fn may_move(&self) -> bool {
        self.streak >= MIN_STREAK && self.rests_until.is_none_or(|end| end <= Instant::now())
    }

    /// Waits until it is known whether the connection may read its next request where it runs now. Cancel safe.
    pub(super) async fn admits_next(&self, socket: &mut Socket, held: usize) -> Result<bool, CloseReason> {
        if self.permit.is_none() {
            return Ok(true);
        }
        match timeout(MAX_IDLE, socket.peek_frame(held)).await {
            Ok(next) => next.map(is_small_produce),
            Err(_) => Ok(false),
        }
    }
}

fn is_small_produce(request: FrameStart) -> bool {
    request.key == Api::PRODUCE.key && request.length <= MAX_REQUEST_BYTES
}

impl Connection {
    /// Takes a permit if the connection qualifies. Returns the runtime on which it must then [run](Self::run_colocated).
    pub(super) fn try_colocate(&mut self) -> Option<Handle> {
        if !self.placement.may_move() {
            return None;
        }
        self.placement.streak = 0;
        let colocation = self.client.front.colocation.load_full()?;
        let permit = Arc::clone(&colocation.permits).try_acquire_owned().ok()?;
        self.placement.permit = Some(permit);
        Some(colocation.runtime.clone())
    }

    /// Serves the connection until it must return or close. The caller then registers its socket with its own runtime again.
    pub(super) async fn run_colocated(mut self, login_deadline: Instant) -> (Self, Result<(), CloseReason>) {
        let mut result = self.socket.register().map_err(CloseReason::from);
        while result.is_ok() && self.placement.permit.is_some() {
            result = self.step(login_deadline).await;
        }
        self.placement.leave();
        (self, result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete_streak(placement: &mut Placement) {
        for _ in 0..MIN_STREAK {
            placement.count_request(FrameStart {
                length: 100,
                key: Api::PRODUCE.key,
            });
            placement.count_submit_time(MAX_SUBMIT_TIME);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_ends_the_stay_and_delays_the_next() {
        let permits = Arc::new(Semaphore::new(1));
        let mut placement = Placement::default();
        complete_streak(&mut placement);
        assert!(placement.may_move());
        placement.permit = Arc::clone(&permits).try_acquire_owned().ok();

        placement.count_submit_time(Duration::from_millis(10));
        assert_eq!(permits.available_permits(), 1);
        complete_streak(&mut placement);
        tokio::time::advance(Duration::from_millis(199)).await;
        assert!(!placement.may_move());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(placement.may_move());
    }
}
