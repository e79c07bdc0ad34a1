//! One bridge's lifecycle: connecting, retrying with backoff, and running only on the responsible node.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use front_mqtt::{BridgeStore, Front, SessionLeader, StoreError};
use futures_util::FutureExt as _;
use mainstem_core::retry::{Backoff, jitter};
use send_sync::SendSync;
use tokio::sync::watch;

use crate::config::BridgeConfig;
use crate::connect;
use crate::dialect::Negotiation;
use crate::error::BridgeError;
use crate::events::Event;
use crate::flow::suspects::PoisonSuspects;
use crate::relay::Relay;
use crate::retained::{RetainedTracker, SnapshotFailures, rows};
use crate::status::{State, Status};
use crate::subscribe::Subscriptions;
use crate::topics::TopicMappings;
use crate::via::Via;

/// Initial and maximum delay between connection attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// A connection that ends sooner does not reset the backoff.
const MIN_STABLE_DURATION: Duration = Duration::from_secs(10);
/// Interval between checks of which node should run the bridge.
const OWNER_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(SendSync)]
pub(crate) struct Bridge {
    pub(crate) front: Arc<Front>,
    pub(crate) config: BridgeConfig,
    pub(crate) topics: TopicMappings,
    /// The client ID on the local broker, the same on all nodes.
    pub(crate) local_client_id: String,
    /// The client ID at the peer.
    pub(crate) peer_client_id: String,
    /// Random ID of this process, which replaces the cluster's ID in loop detection when streams are disabled.
    pub(crate) process_id: u64,
    pub(crate) status: Arc<Status>,
}

/// In-memory knowledge of the peer and its session, kept across reconnects.
#[derive(Debug, Default)]
pub(crate) struct PeerState {
    pub(crate) subscriptions: Subscriptions,
    pub(crate) tracker: RetainedTracker,
    pub(crate) snapshot_failures: SnapshotFailures,
    pub(crate) negotiation: Negotiation,
    /// Messages suspected of making a broker close the connection, for the outbound and the inbound flow.
    pub(crate) suspects: (PoisonSuspects, PoisonSuspects),
    /// The peer's CONNACK reported no session, and the local session has not been adjusted yet.
    pub(crate) is_session_lost: bool,
    /// The time at which the last connection attempt succeeded, or `None` if it failed.
    pub(crate) connected_at: Option<Instant>,
    /// A message probably caused the last disconnect.
    pub(crate) has_suspect: bool,
}

impl PeerState {
    /// Returns the parts of the state that remain valid after the bridge's settings have changed.
    pub(crate) fn reconfigured(self) -> Self {
        let mut peer_state = Self {
            is_session_lost: self.is_session_lost,
            ..Self::default()
        };
        peer_state.subscriptions.active = self.subscriptions.active;
        peer_state.subscriptions.granted = self.subscriptions.granted;
        peer_state.subscriptions.confirmed = self.subscriptions.confirmed;
        peer_state.subscriptions.may_be_lost = self.subscriptions.may_be_lost;
        peer_state.tracker.is_peer_reset = self.tracker.is_peer_reset;
        peer_state
    }
}

impl Bridge {
    pub(crate) async fn store(&self) -> Result<Option<BridgeStore>, StoreError> {
        self.front
            .bridge_store(&self.config.account, &self.config.name)
            .await
    }

    /// Returns the client ID of the second, short-lived connection that reads the peer's retained messages.
    pub(crate) fn snapshot_client_id(&self) -> String {
        format!("{}.snapshot", self.peer_client_id)
    }

    /// Records whether a broker refuses a filter, and logs a new refusal.
    pub(crate) fn record_filter_refusal(&self, side: &'static str, filter: &str, refusal: Option<String>) {
        if self.status.set_refusal(side, filter, refusal.clone())
            && let Some(reason) = refusal
        {
            tracing::warn!(
                "bridge {}: {side} refused the subscription to {filter:?}: {reason}; other topics are unaffected",
                self.config.name
            );
        }
    }

    pub(crate) async fn is_owned_by_other_node(&self) -> bool {
        self.front.session_leader(&self.config.account).await == SessionLeader::OtherNode
    }

    /// Runs the bridge, reconnecting as needed, until `stop` is set.
    pub(crate) async fn run(&self, mut peer_state: PeerState, mut stop: watch::Receiver<bool>) -> PeerState {
        let name = &self.config.name;
        let mut failed_attempts = 0_u32;
        let mut backoff = BACKOFF;
        let mut is_announced = false;
        loop {
            let attempt = AssertUnwindSafe(self.run_connection(&mut peer_state, &mut stop));
            let ended = attempt.catch_unwind().await.unwrap_or(Err(BridgeError::Panicked));
            let connected_at = peer_state.connected_at.take();
            let Err(error) = ended else {
                if connected_at.is_some() {
                    self.publish_event(Event::Stopped, None).await;
                }
                return peer_state;
            };
            if matches!(error, BridgeError::Moved) || self.is_owned_by_other_node().await {
                // Another node has taken over both sessions.
                (failed_attempts, backoff, is_announced) = (0, BACKOFF, false);
                continue;
            }
            let is_takeover = matches!(error, BridgeError::Takeover);
            let resets_backoff = std::mem::take(&mut peer_state.has_suspect)
                || is_takeover
                || connected_at.is_some_and(|since| since.elapsed() >= MIN_STABLE_DURATION);
            if resets_backoff {
                backoff.reset();
            }
            failed_attempts = if connected_at.is_some() || is_takeover {
                0
            } else {
                failed_attempts.saturating_add(1)
            };
            self.status.failures.fetch_add(1, Ordering::Relaxed);
            let is_exhausted = self.config.max_attempts.is_some_and(|max| failed_attempts >= max);
            let state = if is_exhausted {
                State::GivenUp
            } else {
                State::Waiting
            };
            let error = error.to_string();
            if self.status.record_failure(state, &error) {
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
                self.publish_event(event, Some(&error)).await;
                is_announced = true;
            }
            if is_exhausted {
                tracing::error!(
                    "bridge {name} stopped retrying after {failed_attempts} attempts (max_attempts); reload to retry"
                );
                self.publish_event(Event::GaveUp, Some(&error)).await;
            }
            let delay = if is_exhausted {
                Duration::MAX
            } else {
                jitter(backoff.next_delay())
            };
            if tokio::time::timeout(delay, stopped(&mut stop)).await.is_ok() {
                return peer_state;
            }
        }
    }

    /// Waits until this node is responsible for the bridge, then connects and relays until it is stopped or fails.
    async fn run_connection(
        &self,
        peer_state: &mut PeerState,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<(), BridgeError> {
        let connecting = async {
            while let owner @ (SessionLeader::OtherNode | SessionLeader::Leaderless) =
                self.front.session_leader(&self.config.account).await
            {
                if owner == SessionLeader::OtherNode {
                    *peer_state = PeerState::default();
                    self.status.clear_refusals();
                }
                self.status.set(State::Elsewhere);
                tokio::time::sleep(OWNER_POLL_INTERVAL).await;
            }
            self.status.set(State::Connecting);
            let links = connect::connect(self, peer_state).await?;
            let store = self.store().await?;
            let mut origin = self.process_id;
            if let Some(store) = &store {
                origin = self
                    .front
                    .cluster_fingerprint(&self.config.account)
                    .await
                    .ok_or(StoreError::NotAvailable)?;
                if !peer_state.tracker.is_loaded {
                    let (rows, filters) = rows::load(self, store).await?;
                    peer_state
                        .subscriptions
                        .restore(filters, !peer_state.tracker.is_peer_reset);
                    peer_state.tracker.rows = rows;
                    peer_state.tracker.is_loaded = true;
                }
            }
            Ok::<_, BridgeError>((links, store, Via(format!("{}.{origin:x}", self.config.name))))
        };
        let (links, store, via) = tokio::select! {
            connected = Box::pin(connecting) => connected?,
            () = stopped(stop) => return Ok(()),
        };
        let mut relay = Relay::new(self, links, peer_state, store.as_ref(), &via);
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
    let _ = stop.wait_for(|is_stopping| *is_stopping).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delay_grows_up_to_a_minute() {
        for (failures, max_s) in [(1, 1), (2, 2), (4, 8), (7, 60), (u32::MAX, 60)] {
            let max_delay = Duration::from_secs(max_s);
            for _ in 0..100 {
                let delay = jitter(BACKOFF.delay_after(failures - 1));
                assert!(
                    delay <= max_delay && delay >= max_delay / 2,
                    "{failures}: {delay:?}"
                );
            }
        }
    }
}
