//! Latency at a fixed rate, as an open loop: each message has a scheduled send time, independent of earlier messages, and its
//! latency counts from that time. A stall therefore shows in every message that it delays (no coordinated omission).

use std::io::Write as _;
use std::num::NonZeroU64;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use hdrhistogram::Histogram;
use rustix::thread::set_current_timer_slack;

use crate::Target;
use crate::background::Background;
use crate::batch::MAX_BATCH_BYTES;
use crate::connection::Connection;
use crate::counters::{RunCounters, STALL_TIMEOUT};
use crate::frames::Frame;
use crate::input::LARGE_INPUT_BYTES;
use crate::meter::Meter;
use crate::poll::{Interest, Poll, sleep, sleep_until};
use crate::progress::{PROGRESS_INTERVAL, Progress};
use crate::publish::Stop;
use crate::report::{Latency, Report, histogram};
use crate::routes;
use crate::units::{format_thousands, saturating_nanos};

/// Measures publish-to-delivery latency at a fixed rate.
#[derive(Clone, Debug)]
pub struct FixedRateLatency {
    pub publishers: usize,
    /// Number of subscribers; each gets every message.
    pub subscribers: usize,
    pub subject: String,
    /// Payload size; at least 8, because the payload carries the scheduled send time.
    pub payload_bytes: usize,
    /// Messages per second, over all publishers.
    pub rate: u64,
    /// Stop condition of each publisher.
    pub stop: Stop,
    pub background: Background,
}

/// Size of the timestamp at the start of the payload.
const TIMESTAMP_BYTES: usize = 8;

impl FixedRateLatency {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The server refuses or closes a connection.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        ensure!(
            self.payload_bytes >= TIMESTAMP_BYTES,
            "latency needs a payload of at least {TIMESTAMP_BYTES} B"
        );
        ensure!(
            self.publishers > 0 && self.subscribers > 0,
            "at least one client is required on each side"
        );
        ensure!(
            self.rate >= self.publishers as u64,
            "--rate must be at least one message per second per publisher"
        );
        let _background = self.background.subscribe(target)?;
        let subscribe = format!("SUB {} 1\r\n", self.subject).into_bytes();
        let mut subscribers = Connection::open_many(target, self.subscribers, |_| subscribe.clone(), |_| ())?;
        let mut publishers = Connection::open_many(target, self.publishers, |_| vec![], |_| ())?;
        routes::await_propagation(target)?;
        let each = self.messages_per_publisher();
        let expected = each * (self.publishers * self.subscribers) as u64;
        let mut report = Report {
            work: self.title(),
            payload_bytes: self.payload_bytes,
            extra_subscriptions: self.background.subscriptions,
            published: each * self.publishers as u64,
            ..Report::default()
        };
        progress.begin(&report.work, Some(expected));
        let counters = RunCounters::new(self.subscribers as u64, u64::MAX);
        counters.set_expected(expected);
        let meter = Meter::start(&target.server_pids)?;
        let epoch = meter.started;
        let (delays, received) = thread::scope(|scope| {
            let listener =
                scope.spawn(|| abort_on_error(&counters, listen(&mut subscribers, epoch, &counters)));
            let senders: Vec<_> = publishers
                .iter_mut()
                .enumerate()
                .map(|(index, connection)| {
                    let schedule = self.schedule(epoch, index);
                    let counters = &counters;
                    scope.spawn(move || {
                        abort_on_error(counters, publish_on_schedule(connection, &schedule, counters))
                    })
                })
                .collect();
            while !listener.is_finished() {
                sleep(PROGRESS_INTERVAL);
                progress.set_position(counters.delivered());
            }
            let received = listener.join().map_err(|_| anyhow!("a thread panicked"))?;
            let mut delays = histogram()?;
            for sender in senders {
                delays.add(sender.join().map_err(|_| anyhow!("a thread panicked"))??)?;
            }
            anyhow::Ok((delays, received?))
        })?;
        report.lost = expected.saturating_sub(received.samples.len());
        report.surplus = received.samples.len().saturating_sub(expected);
        report.latency = Some(Latency::from_histogram(&received.samples));
        report.send_delay = Some(Latency::from_histogram(&delays));
        meter.stop(received.last_at, received.samples.len(), &mut report)?;
        Ok(report)
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        let Self {
            publishers,
            subscribers,
            payload_bytes,
            ..
        } = self;
        let rate = format_thousands(self.rate);
        format!("latency {publishers}:{subscribers}, {payload_bytes} B at {rate}/s")
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(self.publishers as u64) / u32::try_from(self.rate).unwrap_or(u32::MAX)
    }

    fn messages_per_publisher(&self) -> u64 {
        match self.stop {
            Stop::AfterMessages(messages) => messages,
            Stop::After(time) => (saturating_nanos(time) / saturating_nanos(self.interval()).max(1)).max(1),
        }
    }

    /// Returns the schedule of publisher `index`. Publishers are staggered evenly over the interval.
    fn schedule(&self, epoch: Instant, index: usize) -> Schedule {
        let offset =
            self.interval() * u32::try_from(index).unwrap_or(0) / u32::try_from(self.publishers).unwrap_or(1);
        let mut message = format!("PUB {} {}\r\n", self.subject, self.payload_bytes).into_bytes();
        let stamp_at = message.len();
        message.resize(message.len() + self.payload_bytes, b'x');
        message.extend_from_slice(b"\r\n");
        Schedule {
            epoch,
            offset,
            interval: self.interval(),
            count: self.messages_per_publisher(),
            message,
            timestamp_offset: stamp_at,
        }
    }
}

/// One publisher's message and send times.
#[derive(Debug)]
struct Schedule {
    epoch: Instant,
    offset: Duration,
    interval: Duration,
    count: u64,
    message: Vec<u8>,
    timestamp_offset: usize,
}

impl Schedule {
    /// Scheduled send time of message `number`, relative to `epoch`.
    fn due(&self, number: u64) -> Duration {
        self.offset + Duration::from_nanos(saturating_nanos(self.interval).saturating_mul(number))
    }

    fn append(&self, number: u64, out: &mut Vec<u8>) {
        let start = out.len() + self.timestamp_offset;
        out.extend_from_slice(&self.message);
        out[start..start + TIMESTAMP_BYTES]
            .copy_from_slice(&saturating_nanos(self.due(number)).to_le_bytes());
    }
}

/// Publishes on schedule, and returns a histogram of how late each message was sent.
fn publish_on_schedule(
    connection: &mut Connection,
    schedule: &Schedule,
    counters: &RunCounters,
) -> Result<Histogram<u64>> {
    // The default timer slack delays wake-ups by up to 50 us. If this call fails, results are only less precise.
    let _ = set_current_timer_slack(NonZeroU64::new(1));
    let mut delays = histogram()?;
    let mut out = Vec::with_capacity(MAX_BATCH_BYTES);
    let mut number = 0;
    while number < schedule.count && !counters.is_aborted() {
        sleep_until(schedule.epoch + schedule.due(number));
        let now = schedule.epoch.elapsed();
        out.clear();
        while number < schedule.count && schedule.due(number) <= now && out.len() < MAX_BATCH_BYTES {
            schedule.append(number, &mut out);
            delays.saturating_record(saturating_nanos(now - schedule.due(number)));
            number += 1;
        }
        connection
            .stream
            .write_all(&out)
            .context("publisher connection lost")?;
    }
    connection.round_trip()?;
    Ok(delays)
}

#[derive(Debug)]
struct ReceivedSamples {
    samples: Histogram<u64>,
    last_at: Instant,
}

fn listen(subscribers: &mut [Connection], epoch: Instant, counters: &RunCounters) -> Result<ReceivedSamples> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    let mut poll = Poll::new()?;
    for (index, connection) in subscribers.iter_mut().enumerate() {
        poll.add(&connection.stream, index, Interest::Read)?;
        connection.input.grow(LARGE_INPUT_BYTES);
    }
    let mut received = ReceivedSamples {
        samples: histogram()?,
        last_at: Instant::now(),
    };
    while !counters.is_complete() && !counters.is_aborted() && received.last_at.elapsed() < STALL_TIMEOUT {
        let before = received.samples.len();
        for ready in poll.wait(POLL_INTERVAL)? {
            let Connection { stream, input } = &mut subscribers[ready.index];
            input.fill(&*stream).context("subscriber connection lost")?;
            let now = saturating_nanos(epoch.elapsed());
            input.drain(|frame| {
                match frame {
                    Frame::Message(message) => {
                        let due = read_timestamp(message.payload)
                            .context("received a message from outside this benchmark")?;
                        received.samples.saturating_record(now.saturating_sub(due));
                    }
                    Frame::Ping => (&*stream).write_all(b"PONG\r\n")?,
                    _ => {}
                }
                Ok(())
            })?;
        }
        if received.samples.len() > before {
            received.last_at = Instant::now();
            counters.add_delivered(received.samples.len() - before);
        }
    }
    Ok(received)
}

fn read_timestamp(payload: &[u8]) -> Option<u64> {
    payload
        .first_chunk::<TIMESTAMP_BYTES>()
        .map(|stamp| u64::from_le_bytes(*stamp))
}

fn abort_on_error<T>(counters: &RunCounters, result: Result<T>) -> Result<T> {
    if result.is_err() {
        counters.abort();
    }
    result
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn benchmark(publishers: usize, rate: u64) -> FixedRateLatency {
        FixedRateLatency {
            publishers,
            subscribers: 1,
            subject: "s".into(),
            payload_bytes: 10,
            rate,
            stop: Stop::After(Duration::from_secs(2)),
            background: Background::NONE,
        }
    }

    #[test]
    fn publishers_share_the_rate_and_are_staggered() {
        let benchmark = benchmark(4, 1000);
        assert_eq!(benchmark.messages_per_publisher(), 500);
        let epoch = Instant::now();
        let due = |index, number| benchmark.schedule(epoch, index).due(number);
        assert_eq!(due(0, 0), Duration::ZERO);
        assert_eq!(due(0, 1), Duration::from_millis(4));
        assert_eq!(due(3, 1), Duration::from_millis(7));
    }

    #[test]
    fn payload_carries_the_scheduled_send_time() {
        let benchmark = benchmark(1, 1000);
        let mut out = Vec::new();
        benchmark.schedule(Instant::now(), 0).append(7, &mut out);
        let payload = out.strip_prefix(b"PUB s 10\r\n").unwrap();
        assert_eq!(read_timestamp(payload), Some(7_000_000));
        assert_eq!(payload.len(), 12);
        assert_eq!(read_timestamp(b"short"), None);
    }
}
