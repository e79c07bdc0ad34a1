//! Adaptive delay between socket polls, for clients that acknowledge.

use std::time::Duration;

use crate::mqtt::LONGEST_REST;

/// Delay between polls, so that each poll finds several packets. It drops to zero when a poll finds over half a window, because
/// the broker would otherwise wait for acknowledgements.
#[derive(Debug)]
pub struct Rest {
    pub time: Duration,
    longest: Duration,
}

impl Rest {
    const SHORTEST: Duration = Duration::from_micros(50);
    /// Maximum delay per socket: a poll costs more with more sockets, so it should run less often.
    const LONGEST_A_SOCKET: Duration = Duration::from_millis(1);

    /// Creates the delay for polling this many sockets.
    #[must_use]
    pub fn among(sockets: usize) -> Self {
        let sockets = u32::try_from(sockets).unwrap_or(u32::MAX);
        Self {
            time: Duration::ZERO,
            longest: Self::LONGEST_A_SOCKET.saturating_mul(sockets).min(LONGEST_REST),
        }
    }

    /// Adapts the delay after a poll found `messages` on `sockets` sockets, each with an in-flight limit of `window`.
    pub fn adapt(&mut self, messages: u64, sockets: u64, window: u64) {
        let each = messages / sockets.max(1);
        if each * 4 < window {
            self.time = (self.time * 2).clamp(Self::SHORTEST, self.longest);
        } else if each * 2 > window {
            self.time = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_ends_where_a_window_would() {
        let mut rest = Rest::among(1);
        assert_eq!(rest.time, Duration::ZERO);
        (0..9).for_each(|_| rest.adapt(24, 1, 100));
        assert_eq!(rest.time, Rest::LONGEST_A_SOCKET);
        rest.adapt(50, 1, 100);
        assert_eq!(rest.time, Rest::LONGEST_A_SOCKET);
        rest.adapt(51, 1, 100);
        assert_eq!(rest.time, Duration::ZERO);
        assert_eq!(Rest::among(25_000).longest, LONGEST_REST);
    }
}
