//! Flow control for the entries that all groups send to one peer.
//!
//! The window holds what the link carries in about a second. That keeps the link busy, and one group's backlog delays the other
//! groups' entries by no more than that.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

const TARGET_LATENCY: Duration = Duration::from_secs(1);
const MIN_WINDOW_BYTES: usize = 256 << 10;
/// Maximum bytes in flight to one peer. A larger request is sent alone.
const MAX_WINDOW_BYTES: usize = 16 << 20;

#[derive(Default)]
pub struct Window {
    /// Senders are admitted in order, so that a large request is not starved.
    admission: tokio::sync::Mutex<()>,
    state: Mutex<WindowState>,
    released: Notify,
}

#[derive(Default)]
struct WindowState {
    size: usize,
    in_flight: usize,
}

/// A request's share of the flow control window, released on drop.
pub struct Permit {
    window: Arc<Window>,
    bytes: usize,
    /// Bytes in flight when the request was sent, including its own.
    in_flight: usize,
    sent_at: Instant,
}

impl Window {
    fn lock(&self) -> MutexGuard<'_, WindowState> {
        self.state.lock()
    }

    /// Resets the measured rate, because a new connection may take another path.
    pub fn reset(&self) {
        self.lock().size = 0;
    }

    pub async fn acquire(self: &Arc<Self>, bytes: usize) -> Permit {
        let _admission = self.admission.lock().await;
        loop {
            if let Some(permit) = self.try_acquire(bytes) {
                return permit;
            }
            self.released.notified().await;
        }
    }

    fn try_acquire(self: &Arc<Self>, bytes: usize) -> Option<Permit> {
        let mut state = self.lock();
        let fits =
            state.in_flight < state.size.max(MIN_WINDOW_BYTES) && state.in_flight + bytes <= MAX_WINDOW_BYTES;
        (fits || state.in_flight == 0).then(|| {
            state.in_flight += bytes;
            Permit {
                window: self.clone(),
                bytes,
                in_flight: state.in_flight,
                sent_at: Instant::now(),
            }
        })
    }
}

impl Permit {
    /// Adjusts the window size to the latency of the peer's response. A quick response shows only a lower bound of the link's
    /// rate, so it never shrinks the window.
    pub fn on_response(self) {
        let latency = self.sent_at.elapsed().max(Duration::from_millis(1));
        let carried = (self.in_flight as f64 * TARGET_LATENCY.div_duration_f64(latency)) as usize;
        let mut state = self.window.lock();
        state.size = if latency > TARGET_LATENCY {
            state.size.min(carried)
        } else {
            state.size.max(carried)
        };
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.window.lock().in_flight -= self.bytes;
        self.window.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn the_window_follows_the_rate_of_the_link() {
        let window = Arc::new(Window::default());
        for (ms_per_mib, admitted) in [(250, 4), (1, 16), (2_000, 1), (500, 2)] {
            let permit = window.acquire(MIB).await;
            tokio::time::advance(Duration::from_millis(ms_per_mib)).await;
            permit.on_response();
            let permits: Vec<_> = std::iter::from_fn(|| window.try_acquire(MIB)).collect();
            assert_eq!(permits.len(), admitted);
        }
        let _oversized = window.acquire(4 * MAX_WINDOW_BYTES).await;
        assert!(window.try_acquire(1).is_none());
    }
}
