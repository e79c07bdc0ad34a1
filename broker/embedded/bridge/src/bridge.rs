//! One bridge's lifecycle: connecting, retrying with backoff, and running only on the responsible node.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use front_mqtt::{BridgeStore, Front, Keeper, StoreError};
use futures_util::FutureExt as _;
use tokio::sync::watch;

use crate::config::BridgeConfig;
use crate::connect;
use crate::dialect::Negotiation;
use crate::error::BridgeError;
use crate::events::Event;
use crate::flow::suspects::Suspects;
use crate::relay::Relay;
use crate::retained::{Ledger, SnapshotFailures, rows};
use crate::status::{State, Status};
use crate::subscribe::Subscriptions;
use crate::topics::Topics;
use crate::via::Via;

/// Initial and maximum delay between connection attempts.
const PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// A connection that ends sooner does not reset the backoff.
const SOUND: Duration = Duration::from_secs(10);
/// Interval between checks of which node should run the bridge.
const LOOK: Duration = Duration::from_millis(250);

pub(crate) struct Bridge {
    pub(crate) front: Arc<Front>,
    pub(crate) config: BridgeConfig,
    pub(crate) topics: Topics,
    /// The client ID on the local broker, the same on all nodes.
    pub(crate) home_id: String,
    /// The client ID at the peer.
    pub(crate) peer_id: String,
    /// Random ID of this process, which replaces the cluster's ID in loop detection when streams are disabled.
    pub(crate) start: u64,
    pub(crate) status: Arc<Status>,
}

/// In-memory knowledge of the peer and its session, kept across reconnects.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    pub(crate) subscriptions: Subscriptions,
    pub(crate) ledger: Ledger,
    pub(crate) snapshot_failures: SnapshotFailures,
    pub(crate) negotiation: Negotiation,
    /// For the outbound and the inbound flow.
    pub(crate) suspects: (Suspects, Suspects),
    /// The peer's CONNACK reported no session, and the local session has not been adjusted yet.
    pub(crate) is_session_lost: bool,
    /// When the last attempt succeeded, if it did.
    pub(crate) connected_at: Option<Instant>,
    /// A message probably caused the last disconnect.
    pub(crate) has_suspect: bool,
}

impl Memory {
    /// Returns the parts of the state that remain valid after the bridge's settings have changed.
    pub(crate) fn reconfigured(self) -> Self {
        let mut memory = Self {
            is_session_lost: self.is_session_lost,
            ..Self::default()
        };
        memory.subscriptions.active = self.subscriptions.active;
        memory.subscriptions.granted = self.subscriptions.granted;
        memory.subscriptions.confirmed = self.subscriptions.confirmed;
        memory.subscriptions.may_be_lost = self.subscriptions.may_be_lost;
        memory.ledger.is_peer_reset = self.ledger.is_peer_reset;
        memory
    }
}

impl Bridge {
    pub(crate) async fn store(&self) -> Result<Option<BridgeStore>, StoreError> {
        self.front
            .bridge_store(&self.config.account, &self.config.name)
            .await
    }

    /// The client ID of the snapshot connection.
    pub(crate) fn snapshot_id(&self) -> String {
        format!("{}.snapshot", self.peer_id)
    }

    /// Records whether a broker refuses a filter, and logs a new refusal.
    pub(crate) fn note_filter(&self, side: &'static str, filter: &str, refusal: Option<String>) {
        if self.status.set_refusal(side, filter, refusal.clone())
            && let Some(why) = refusal
        {
            tracing::warn!(
                "bridge {}: {side} refused the subscription to {filter:?}: {why}; other topics are unaffected",
                self.config.name
            );
        }
    }

    pub(crate) async fn is_elsewhere(&self) -> bool {
        self.front.keeper(&self.config.account).await == Keeper::Elsewhere
    }

    /// Runs the bridge, reconnecting as needed, until `stop` is set.
    pub(crate) async fn run(&self, mut memory: Memory, mut stop: watch::Receiver<bool>) -> Memory {
        let name = &self.config.name;
        let (mut failed_attempts, mut backoff, mut is_announced) = (0_u32, 0_u32, false);
        loop {
            let once = AssertUnwindSafe(self.once(&mut memory, &mut stop));
            let ended = once.catch_unwind().await.unwrap_or(Err(BridgeError::Panicked));
            let connected_at = memory.connected_at.take();
            let Err(error) = ended else {
                if connected_at.is_some() {
                    self.emit(Event::Stopped, None).await;
                }
                return memory;
            };
            if matches!(error, BridgeError::Moved) || self.is_elsewhere().await {
                // Another node has taken over both sessions.
                (failed_attempts, backoff, is_announced) = (0, 0, false);
                continue;
            }
            let is_takeover = matches!(error, BridgeError::Takeover);
            let is_sound = std::mem::take(&mut memory.has_suspect)
                || is_takeover
                || connected_at.is_some_and(|since| since.elapsed() >= SOUND);
            backoff = if is_sound { 1 } else { backoff.saturating_add(1) };
            failed_attempts = if connected_at.is_some() || is_takeover {
                0
            } else {
                failed_attempts.saturating_add(1)
            };
            self.status.failures.fetch_add(1, Ordering::Relaxed);
            let is_over = self
                .config
                .max_attempts
                .is_some_and(|most| failed_attempts >= most);
            let (state, error) = (
                if is_over { State::GivenUp } else { State::Waiting },
                error.to_string(),
            );
            if self.status.failed(state, &error) {
                tracing::warn!(
                    "bridge {name} has no connection to {}: {error}",
                    self.config.address
                );
            }
            if connected_at.is_some() || !is_announced {
                let event = if connected_at.is_some() {
                    Event::ConnectionLost
                } else {
                    Event::ConnectFailed
                };
                self.emit(event, Some(&error)).await;
                is_announced = true;
            }
            if is_over {
                tracing::error!(
                    "bridge {name} stopped retrying after {failed_attempts} attempts (max_attempts); reload to retry"
                );
                self.emit(Event::GaveUp, Some(&error)).await;
            }
            let pause = if is_over { Duration::MAX } else { pause(backoff) };
            if tokio::time::timeout(pause, stopped(&mut stop)).await.is_ok() {
                return memory;
            }
        }
    }

    /// Waits until this node is responsible for the bridge, then connects and relays until it is stopped or fails.
    async fn once(&self, memory: &mut Memory, stop: &mut watch::Receiver<bool>) -> Result<(), BridgeError> {
        let connecting = async {
            while let keeper @ (Keeper::Elsewhere | Keeper::Nobody) =
                self.front.keeper(&self.config.account).await
            {
                if keeper == Keeper::Elsewhere {
                    *memory = Memory::default();
                    self.status.clear_refusals();
                }
                self.status.set(State::Elsewhere);
                tokio::time::sleep(LOOK).await;
            }
            self.status.set(State::Connecting);
            let links = connect::connect(self, memory).await?;
            let (store, mut origin) = (self.store().await?, self.start);
            if let Some(store) = &store {
                origin = self
                    .front
                    .origin(&self.config.account)
                    .await
                    .ok_or(StoreError::NotAvailable)?;
                if !memory.ledger.is_loaded {
                    let (rows, filters) = rows::load(self, store).await?;
                    memory
                        .subscriptions
                        .restore(filters, !memory.ledger.is_peer_reset);
                    memory.ledger.rows = rows;
                    memory.ledger.is_loaded = true;
                }
            }
            Ok::<_, BridgeError>((links, store, Via(format!("{}.{origin:x}", self.config.name))))
        };
        let (links, store, via) = tokio::select! {
            connected = Box::pin(connecting) => connected?,
            () = stopped(stop) => return Ok(()),
        };
        let mut relay = Relay::new(self, links, memory, store.as_ref(), &via);
        let ended = tokio::select! {
            ended = Box::pin(relay.run()) => ended,
            () = stopped(stop) => Ok(()),
        };
        relay.close(ended.as_ref().err()).await;
        ended
    }
}

/// Waits for the stop signal.
pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also stops the bridge.
    let _ = stop.wait_for(|is_over| *is_over).await;
}

/// Returns the retry delay: exponential backoff with jitter, so that the bridges of one peer do not reconnect in step.
fn pause(failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(6);
    let longest = (PAUSE * (1 << doublings)).min(LONGEST_PAUSE);
    longest.mul_f64(rand::random_range(0.5..=1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_a_minute() {
        for (failures, longest_s) in [(1, 1), (2, 2), (4, 8), (7, 60), (u32::MAX, 60)] {
            let longest = Duration::from_secs(longest_s);
            for _ in 0..100 {
                let pause = pause(failures);
                assert!(pause <= longest && pause >= longest / 2, "{failures}: {pause:?}");
            }
        }
    }
}
