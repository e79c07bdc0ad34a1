//! Runs busy producers' connections on the runtime of the Raft groups.
//!
//! There a connection hands its requests to the proposer, and gets their outcomes, without waking another thread. It also submits
//! all requests that it has read before the proposer runs, so they share one commit. The groups' tasks wait meanwhile, so only a
//! few connections are admitted, and only for small Produce requests.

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

/// Where a connection runs.
pub(super) enum Placement {
    /// On the runtime that accepted it. `streak` counts its latest consecutive small Produce requests.
    Home {
        streak: u32,
    },
    Colocated {
        _permit: OwnedSemaphorePermit,
    },
}

impl Default for Placement {
    fn default() -> Self {
        Self::Home { streak: 0 }
    }
}

impl Placement {
    pub(super) fn count_request(&mut self, request: FrameStart) {
        if let Self::Home { streak } = self {
            *streak = if is_small_produce(request) { *streak + 1 } else { 0 };
        }
    }

    /// Waits until it is known whether the connection may read its next request where it runs now. Cancel safe.
    pub(super) async fn admits_next(&self, socket: &mut Socket, held: usize) -> Result<bool, CloseReason> {
        if let Self::Home { .. } = self {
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
        if !matches!(self.placement, Placement::Home { streak: MIN_STREAK.. }) {
            return None;
        }
        self.placement = Placement::default();
        let colocation = self.client.front.colocation.load_full()?;
        let permit = Arc::clone(&colocation.permits).try_acquire_owned().ok()?;
        self.placement = Placement::Colocated { _permit: permit };
        Some(colocation.runtime.clone())
    }

    /// Serves the connection until it must return or close. The caller then registers its socket with its own runtime again.
    pub(super) async fn run_colocated(mut self, login_deadline: Instant) -> (Self, Result<(), CloseReason>) {
        let mut result = self.socket.register().map_err(CloseReason::from);
        while result.is_ok() && matches!(self.placement, Placement::Colocated { .. }) {
            result = self.step(login_deadline).await;
        }
        self.placement = Placement::default();
        (self, result)
    }
}
