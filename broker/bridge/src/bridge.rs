//! One bridge: when it connects, when it tries again, and which node does.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use front_mqtt::{Front, Keeper};
use futures_util::FutureExt as _;
use tokio::sync::watch;

use crate::config::BridgeConfig;
use crate::error::BridgeError;
use crate::status::{State, Status};
use crate::topics::Topics;
use crate::{connect, relay};

/// The first and the longest pause between two attempts.
const PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// A connection that ends sooner counts as an attempt that failed.
const SOUND: Duration = Duration::from_secs(10);
/// Time between two looks at which node is to run the bridge.
const LOOK: Duration = Duration::from_millis(250);

pub(crate) struct Bridge {
    pub(crate) front: Arc<Front>,
    pub(crate) config: BridgeConfig,
    pub(crate) topics: Topics,
    /// Its client id here, the same on all nodes.
    pub(crate) home_id: String,
    /// The same at the peer.
    pub(crate) peer_id: String,
    /// Stands for the cluster where nothing is stored.
    pub(crate) start: u64,
    pub(crate) status: Arc<Status>,
}

/// What is known of the peer's session while the process lives.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// What the bridge subscribes to there.
    pub(crate) filters: Vec<(String, u8)>,
    /// Filters whose retained messages it does not have yet.
    pub(crate) retained: Vec<String>,
    /// It may not know the mark of bridges.
    pub(crate) is_unmarked: bool,
}

/// Why a bridge has parted from its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Stopped,
    /// Another node runs it.
    Moved,
}

impl Bridge {
    pub(crate) async fn is_elsewhere(&self) -> bool {
        self.front.keeper(&self.config.account).await == Keeper::Elsewhere
    }

    /// Keeps the bridge up until it is to stop.
    pub(crate) async fn run(&self, mut memory: Memory, mut stop: watch::Receiver<bool>) -> Memory {
        let name = &self.config.name;
        let mut failures = 0;
        loop {
            let mut connected = None;
            let once = AssertUnwindSafe(self.once(&mut memory, &mut stop, &mut connected));
            let ended = once.catch_unwind().await.unwrap_or(Err(BridgeError::Panicked));
            let error = match ended {
                Ok(End::Stopped) => return memory,
                Ok(End::Moved) => continue,
                Err(error) => error.to_string(),
            };
            if self.is_elsewhere().await {
                // That node has taken the sessions over, on both sides.
                continue;
            }
            let is_sound = connected.is_some_and(|since: Instant| since.elapsed() >= SOUND);
            failures = if is_sound { 1 } else { failures + 1 };
            self.status.failures.fetch_add(1, Ordering::Relaxed);
            let is_over = self.config.max_attempts.is_some_and(|most| failures >= most);
            let state = if is_over { State::GivenUp } else { State::Waiting };
            if self.status.failed(state, &error) {
                tracing::warn!(
                    "bridge {name} has no connection to {}: {error}",
                    self.config.address
                );
            }
            let pause = match is_over {
                true => {
                    tracing::error!(
                        "bridge {name} stopped retrying after {failures} attempts (max_attempts); reload to retry"
                    );
                    Duration::MAX
                }
                false => pause(failures),
            };
            if tokio::time::timeout(pause, stopped(&mut stop)).await.is_ok() {
                return memory;
            }
        }
    }

    /// Waits until the bridge is this node's, connects it, and serves it until it ends.
    async fn once(
        &self,
        memory: &mut Memory,
        stop: &mut watch::Receiver<bool>,
        connected: &mut Option<Instant>,
    ) -> Result<End, BridgeError> {
        let connecting = async {
            while self.front.keeper(&self.config.account).await != Keeper::Here {
                self.status.set(State::Elsewhere);
                tokio::time::sleep(LOOK).await;
            }
            self.status.set(State::Connecting);
            connect::connect(self, memory).await
        };
        let links = tokio::select! {
            links = connecting => links?,
            () = stopped(stop) => return Ok(End::Stopped),
        };
        *connected = Some(Instant::now());
        self.status.connected();
        tracing::info!(
            "bridge {} is connected to {}",
            self.config.name,
            self.config.address
        );
        relay::run(self, links, memory, stop).await
    }
}

/// Returns when the bridge is to stop.
pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error means that whoever could say so is gone.
    let _ = stop.wait_for(|is_over| *is_over).await;
}

/// Twice as long after each failure, and never the same for many bridges of one peer.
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
