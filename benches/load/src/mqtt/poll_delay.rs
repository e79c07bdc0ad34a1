//! Adaptive delay between socket polls, for clients that acknowledge.

use std::time::Duration;

use crate::mqtt::MAX_POLL_DELAY;

/// Delay between polls, so that each poll finds several packets. It drops to zero when a poll finds over half a window, because
/// the broker would otherwise wait for acknowledgements.
#[derive(Debug)]
pub struct AckPollDelay {
    pub time: Duration,
    max: Duration,
}

impl AckPollDelay {
    const MIN: Duration = Duration::from_micros(50);
    /// Maximum delay per socket: a poll costs more with more sockets, so it should run less often.
    const MAX_PER_SOCKET: Duration = Duration::from_millis(1);

    /// Creates the delay for polling this many sockets.
    #[must_use]
    pub fn for_sockets(sockets: usize) -> Self {
        let sockets = u32::try_from(sockets).unwrap_or(u32::MAX);
        Self {
            time: Duration::ZERO,
            max: Self::MAX_PER_SOCKET.saturating_mul(sockets).min(MAX_POLL_DELAY),
        }
    }

    /// Adapts the delay after a poll found `messages` on `sockets` sockets, each with an in-flight limit of `window`.
    pub fn adapt(&mut self, messages: u64, sockets: u64, window: u64) {
        let per_socket = messages / sockets.max(1);
        if per_socket * 4 < window {
            self.time = (self.time * 2).clamp(Self::MIN, self.max);
        } else if per_socket * 2 > window {
            self.time = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_drops_to_zero_above_half_a_window() {
        let mut delay = AckPollDelay::for_sockets(1);
        assert_eq!(delay.time, Duration::ZERO);
        (0..9).for_each(|_| delay.adapt(24, 1, 100));
        assert_eq!(delay.time, AckPollDelay::MAX_PER_SOCKET);
        delay.adapt(50, 1, 100);
        assert_eq!(delay.time, AckPollDelay::MAX_PER_SOCKET);
        delay.adapt(51, 1, 100);
        assert_eq!(delay.time, Duration::ZERO);
        assert_eq!(AckPollDelay::for_sockets(25_000).max, MAX_POLL_DELAY);
    }
}
