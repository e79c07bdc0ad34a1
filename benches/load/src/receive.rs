//! Subscribers that only count bytes. All messages of a run have the same size, so nothing is parsed or even copied out of the
//! kernel: with `MSG_TRUNC`, TCP discards received bytes (tcp(7)).

use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use crate::gauge::{Gauge, PATIENCE};
use crate::poll::{Interest, Poll, nap};

/// Maximum bytes discarded per call. The buffer is never written, so its pages are never allocated.
const SINK_BYTES: usize = 4 << 20;

/// Adaptive delay between polls, so that each poll finds much data and the server's writes wake no thread.
#[derive(Debug)]
struct Rest {
    time: Duration,
    longest: Duration,
}

/// Default upper bound of the poll delay.
pub const LONGEST_REST: Duration = Duration::from_millis(5);

impl Rest {
    const SHORTEST: Duration = Duration::from_micros(200);
    /// Below this many bytes per socket and poll, the delay doubles.
    const LITTLE: u64 = 16 << 10;
    /// Above this many bytes per socket and poll, the socket buffer may fill up, so the delay halves.
    const MUCH: u64 = 48 << 10;

    fn up_to(longest: Duration) -> Self {
        Self {
            time: Self::SHORTEST,
            longest,
        }
    }

    fn adapt(&mut self, bytes: u64, sockets: u64) {
        let each = bytes / sockets.max(1);
        if each < Self::LITTLE {
            self.time = (self.time * 2).min(self.longest);
        } else if each > Self::MUCH {
            self.time = (self.time / 2).max(Self::SHORTEST);
        }
    }
}

/// Interval between keep-alive writes.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// The counts of one thread's subscribers.
#[derive(Debug)]
pub struct Received {
    /// Bytes or messages per subscriber, depending on what the receiver counts.
    pub each: Vec<u64>,
    /// Time of the last received data.
    pub last_at: Instant,
}

/// Counts the bytes that `streams` receive until everything has arrived or deliveries stall. Writes `keep_alive_bytes`
/// periodically, and waits up to `max_delay` between polls when traffic is light.
///
/// # Errors
/// The server closed a connection.
pub fn count(
    streams: &[&TcpStream],
    message_len: u64,
    sign_of_life: &[u8],
    longest_rest: Duration,
    gauge: &Gauge,
) -> Result<Received> {
    const STEP: Duration = Duration::from_millis(5);
    let mut poll = Poll::new()?;
    for (index, stream) in streams.iter().enumerate() {
        stream.set_nonblocking(true)?;
        poll.add(stream, index, Interest::Read)?;
    }
    let mut sink = vec![0; SINK_BYTES];
    let mut received = Received {
        each: vec![0; streams.len()],
        last_at: Instant::now(),
    };
    let mut kept_alive_at = Instant::now();
    let mut rest = Rest::up_to(longest_rest);
    while !gauge.is_complete() && !gauge.is_aborted() {
        let (mut messages, mut bytes, mut sockets) = (0, 0, 0);
        for ready in poll.wait(STEP)? {
            let total = &mut received.each[ready.index];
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
            gauge.add_delivered(messages);
            rest.adapt(bytes, sockets);
            nap(rest.time);
        } else if gauge.is_expected_known() && now - received.last_at > PATIENCE {
            break;
        }
        if now - kept_alive_at > KEEP_ALIVE {
            kept_alive_at = now;
            keep_alive(streams, sign_of_life)?;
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

fn keep_alive(streams: &[&TcpStream], sign_of_life: &[u8]) -> Result<()> {
    for mut stream in streams.iter().copied() {
        stream
            .write_all(sign_of_life)
            .context("subscriber connection lost")?;
    }
    Ok(())
}

/// Delivered, lost and surplus messages of one or more subscribers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub delivered: u64,
    pub lost: u64,
    /// Deliveries beyond the expected number.
    pub surplus: u64,
}

impl Tally {
    /// Compares `bytes` with `expected` messages. Server PINGs among the bytes are rounded away, as long as they total less than
    /// one message.
    #[must_use]
    pub fn of(bytes: u64, message_len: u64, expected: u64) -> Self {
        let delivered = bytes / message_len;
        Self {
            delivered,
            lost: expected.saturating_sub(delivered),
            surplus: delivered.saturating_sub(expected),
        }
    }

    #[must_use]
    pub fn and(self, other: Self) -> Self {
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
    fn the_rest_follows_what_a_look_finds() {
        let mut rest = Rest::up_to(LONGEST_REST);
        rest.adapt(1000, 1);
        assert_eq!(rest.time, Rest::SHORTEST * 2);
        rest.adapt(30_000, 1);
        assert_eq!(rest.time, Rest::SHORTEST * 2);
        rest.adapt(1_000_000, 10);
        assert_eq!(rest.time, Rest::SHORTEST);
        (0..100).for_each(|_| rest.adapt(1000, 100));
        assert_eq!(rest.time, LONGEST_REST);
    }

    #[test]
    fn a_tally_tells_loss_surplus_and_pings() {
        let tally = |delivered, lost, surplus| Tally {
            delivered,
            lost,
            surplus,
        };
        assert_eq!(Tally::of(300, 30, 10), tally(10, 0, 0));
        assert_eq!(Tally::of(306, 30, 10), tally(10, 0, 0));
        assert_eq!(Tally::of(276, 30, 10), tally(9, 1, 0));
        assert_eq!(Tally::of(336, 30, 10), tally(11, 0, 1));
        assert_eq!(tally(1, 2, 3).and(tally(4, 5, 6)), tally(5, 7, 9));
    }
}
