//! Subscribers that only count bytes. All messages of a run have the same size, so nothing is parsed or even copied out of the
//! kernel: with `MSG_TRUNC`, TCP discards received bytes (tcp(7)).

use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use crate::counters::{RunCounters, STALL_TIMEOUT};
use crate::poll::{Interest, Poll, sleep};

/// Maximum bytes discarded per call. The buffer is never written, so its pages are never allocated.
const SINK_BYTES: usize = 4 << 20;

/// Adaptive delay between polls, so that each poll finds much data and the server's writes wake no thread.
#[derive(Debug)]
struct PollDelay {
    time: Duration,
    max: Duration,
}

/// Default upper bound of the poll delay.
pub const MAX_POLL_DELAY: Duration = Duration::from_millis(5);

impl PollDelay {
    const MIN: Duration = Duration::from_micros(200);
    /// Below this many bytes per socket and poll, the delay doubles.
    const LOW_WATER_BYTES: u64 = 16 << 10;
    /// Above this many bytes per socket and poll, the socket buffer may fill up, so the delay halves.
    const HIGH_WATER_BYTES: u64 = 48 << 10;

    fn up_to(max: Duration) -> Self {
        Self { time: Self::MIN, max }
    }

    fn adapt(&mut self, bytes: u64, sockets: u64) {
        let per_socket = bytes / sockets.max(1);
        if per_socket < Self::LOW_WATER_BYTES {
            self.time = (self.time * 2).min(self.max);
        } else if per_socket > Self::HIGH_WATER_BYTES {
            self.time = (self.time / 2).max(Self::MIN);
        }
    }
}

/// Interval between keep-alive writes.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// The counts of one thread's subscribers.
#[derive(Debug)]
pub struct ReceiverCounts {
    /// Bytes or messages per subscriber, depending on what the receiver counts.
    pub counts: Vec<u64>,
    /// Time of the last received data.
    pub last_at: Instant,
}

/// Counts the bytes that `streams` receive until everything has arrived or deliveries stall. Writes `keep_alive_bytes`
/// periodically, and waits up to `max_delay` between polls when traffic is light.
///
/// # Errors
/// The server closed a connection.
pub fn count_bytes(
    streams: &[&TcpStream],
    message_len: u64,
    keep_alive_bytes: &[u8],
    max_delay: Duration,
    counters: &RunCounters,
) -> Result<ReceiverCounts> {
    const POLL_INTERVAL: Duration = Duration::from_millis(5);
    let mut poll = Poll::new()?;
    for (index, stream) in streams.iter().enumerate() {
        stream.set_nonblocking(true)?;
        poll.add(stream, index, Interest::Read)?;
    }
    let mut sink = vec![0; SINK_BYTES];
    let mut received = ReceiverCounts {
        counts: vec![0; streams.len()],
        last_at: Instant::now(),
    };
    let mut kept_alive_at = Instant::now();
    let mut delay = PollDelay::up_to(max_delay);
    while !counters.is_complete() && !counters.is_aborted() {
        let mut messages = 0;
        let mut bytes = 0;
        let mut sockets = 0;
        for ready in poll.wait(POLL_INTERVAL)? {
            let total = &mut received.counts[ready.index];
            let before = *total;
            *total += discard(streams[ready.index], &mut sink)
                .with_context(|| format!("subscriber {} of {}", ready.index + 1, streams.len()))?;
            messages += *total / message_len - before / message_len;
            bytes += *total - before;
            sockets += 1;
        }
        let now = Instant::now();
        if bytes > 0 {
            received.last_at = now;
            counters.add_delivered(messages);
            delay.adapt(bytes, sockets);
            sleep(delay.time);
        } else if counters.is_expected_known() && now - received.last_at > STALL_TIMEOUT {
            break;
        }
        if now - kept_alive_at > KEEP_ALIVE_INTERVAL {
            kept_alive_at = now;
            keep_alive(streams, keep_alive_bytes)?;
        }
    }
    Ok(received)
}

/// Discards the pending data and returns its size.
fn discard(stream: &TcpStream, sink: &mut [u8]) -> Result<u64> {
    match recv(stream, sink, RecvFlags::TRUNC | RecvFlags::DONTWAIT) {
        Ok((_, 0)) => bail!("the server closed the connection; its log may say why"),
        Ok((_, count)) => Ok(count as u64),
        Err(Errno::AGAIN | Errno::INTR) => Ok(0),
        Err(error) => Err(error).context("connection lost"),
    }
}

fn keep_alive(streams: &[&TcpStream], keep_alive_bytes: &[u8]) -> Result<()> {
    for mut stream in streams.iter().copied() {
        stream
            .write_all(keep_alive_bytes)
            .context("subscriber connection lost")?;
    }
    Ok(())
}

/// Delivered, lost and surplus messages of one or more subscribers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryTally {
    pub delivered: u64,
    pub lost: u64,
    /// Deliveries beyond the expected number.
    pub surplus: u64,
}

impl DeliveryTally {
    /// Builds a tally from `bytes` received, given the size of a message and the `expected` message count. Server PINGs among
    /// the bytes are rounded away, as long as they total less than one message.
    #[must_use]
    pub fn from_bytes(bytes: u64, message_len: u64, expected: u64) -> Self {
        let delivered = bytes / message_len;
        Self {
            delivered,
            lost: expected.saturating_sub(delivered),
            surplus: delivered.saturating_sub(expected),
        }
    }

    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            delivered: self.delivered + other.delivered,
            lost: self.lost + other.lost,
            surplus: self.surplus + other.surplus,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poll_delay_adapts_to_bytes_per_poll() {
        let mut delay = PollDelay::up_to(MAX_POLL_DELAY);
        delay.adapt(1000, 1);
        assert_eq!(delay.time, PollDelay::MIN * 2);
        delay.adapt(30_000, 1);
        assert_eq!(delay.time, PollDelay::MIN * 2);
        delay.adapt(1_000_000, 10);
        assert_eq!(delay.time, PollDelay::MIN);
        (0..100).for_each(|_| delay.adapt(1000, 100));
        assert_eq!(delay.time, MAX_POLL_DELAY);
    }

    #[test]
    fn tally_counts_loss_and_surplus_and_ignores_pings() {
        let tally = |delivered, lost, surplus| DeliveryTally {
            delivered,
            lost,
            surplus,
        };
        assert_eq!(DeliveryTally::from_bytes(300, 30, 10), tally(10, 0, 0));
        assert_eq!(DeliveryTally::from_bytes(306, 30, 10), tally(10, 0, 0));
        assert_eq!(DeliveryTally::from_bytes(276, 30, 10), tally(9, 1, 0));
        assert_eq!(DeliveryTally::from_bytes(336, 30, 10), tally(11, 0, 1));
        assert_eq!(tally(1, 2, 3).merge(tally(4, 5, 6)), tally(5, 7, 9));
    }
}
