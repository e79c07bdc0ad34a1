//! Subscriber-only benchmark for external publishers. Message sizes are unknown, so frames are parsed.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::Target;
use crate::background::Background;
use crate::connection::Connection;
use crate::frames::Frame;
use crate::input::LARGE_INPUT_BYTES;
use crate::meter::Meter;
use crate::poll::{Interest, Poll};
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::Report;

/// Measures the delivery rate of messages from external publishers.
#[derive(Clone, Debug)]
pub struct Listen {
    pub subscribers: usize,
    pub subject: String,
    pub queue_group: Option<String>,
    /// Stop condition, counted over all subscribers and starting at the first message.
    pub stop: Stop,
    pub background: Background,
}

impl Listen {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The server refuses or closes a connection.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        const POLL_INTERVAL: Duration = Duration::from_millis(50);
        let _background = self.background.subscribe(target)?;
        let subscribe = match &self.queue_group {
            None => format!("SUB {} 1\r\n", self.subject),
            Some(group) => format!("SUB {} {group} 1\r\n", self.subject),
        }
        .into_bytes();
        let mut subscribers = Connection::open_many(target, self.subscribers, |_| subscribe.clone(), |_| ())?;
        let mut poll = Poll::new()?;
        for (index, connection) in subscribers.iter_mut().enumerate() {
            connection.input.grow(LARGE_INPUT_BYTES);
            poll.add(&connection.stream, index, Interest::Read)?;
        }
        let (limit, time) = match self.stop {
            Stop::AfterMessages(limit) => (limit, Duration::MAX),
            Stop::After(time) => (u64::MAX, time),
        };
        let mut report = Report {
            work: self.title(),
            ..Report::default()
        };
        progress.begin(&report.work, Some(limit).filter(|&limit| limit < u64::MAX));
        let mut meter = Meter::start(&target.server_pids)?;
        let mut received = ReceivedCounts::default();
        let mut last_at = meter.started;
        while received.messages < limit && (received.messages == 0 || meter.started.elapsed() < time) {
            let before = received.messages;
            for ready in poll.wait(POLL_INTERVAL)? {
                received.read(&mut subscribers[ready.index])?;
            }
            if received.messages == before {
                continue;
            }
            last_at = Instant::now();
            if before == 0 {
                meter = Meter::start(&target.server_pids)?;
            }
            progress.set_position(received.messages);
        }
        meter.stop(last_at.max(meter.started), received.messages, &mut report)?;
        report.megabytes_per_second = received.megabytes() / report.seconds;
        Ok(report)
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        format!("listening to {}", self.subject)
    }
}

#[derive(Debug, Default)]
struct ReceivedCounts {
    messages: u64,
    payload_bytes: u64,
}

impl ReceivedCounts {
    fn read(&mut self, connection: &mut Connection) -> Result<()> {
        let Connection { stream, input } = connection;
        input.fill(&*stream).context("subscriber connection lost")?;
        input.drain(|frame| {
            match frame {
                Frame::Message(message) => {
                    self.messages += 1;
                    self.payload_bytes += message.payload.len() as u64;
                }
                Frame::Ping => (&*stream).write_all(b"PONG\r\n")?,
                _ => {}
            }
            Ok(())
        })
    }

    #[allow(clippy::cast_precision_loss, reason = "printed with three digits")]
    fn megabytes(&self) -> f64 {
        self.payload_bytes as f64 / 1e6
    }
}
