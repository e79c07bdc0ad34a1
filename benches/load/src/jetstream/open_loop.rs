//! Publishing at a fixed rate, as an open loop: each message has a scheduled send time, independent of earlier messages, and its
//! acknowledgement latency counts from that time.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Error, Result, ensure};
use hdrhistogram::Histogram;
use rustix::thread::set_current_timer_slack;

use crate::Target;
use crate::counters::STALL_TIMEOUT;
use crate::jetstream::api::check_response;
use crate::jetstream::closed_loop::Subjects;
use crate::jetstream::requester::{Requester, request_number};
use crate::meter::Meter;
use crate::poll::{Poll, sleep};
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::{Latency, RefusedPublishes, Report, histogram};
use crate::units::saturating_nanos;

/// Settings of an open-loop run.
pub struct OpenLoop {
    pub publishers: usize,
    /// Messages per second over all publishers. Publishers and subjects are used round-robin.
    pub rate: u64,
    pub subjects: Subjects,
    pub body_bytes: usize,
}

/// Sleep between iterations of the send loop. Polling at this interval is precise enough, and cheaper than a wake-up per
/// message.
const POLL_INTERVAL: Duration = Duration::from_micros(50);

impl OpenLoop {
    /// Publishes until `stop`, waits for the acknowledgements, and fills in the report. Refused and unacknowledged messages
    /// count as lost.
    ///
    /// # Errors
    /// A connection cannot be opened, or breaks.
    pub fn measure(
        &self,
        target: &Target,
        stop: Stop,
        progress: &Progress,
        report: &mut Report,
    ) -> Result<()> {
        ensure!(self.publishers > 0 && self.rate > 0, "nothing is published");
        // The default timer slack delays wake-ups by up to 50 us. If this call fails, results are only less precise.
        let _ = set_current_timer_slack(NonZeroU64::new(1));
        let total = self.total_messages(stop);
        let mut run = Run::connect(self, target)?;
        progress.begin(&report.work, Some(total));
        let meter = Meter::start(&target.server_pids)?;
        let ended = run.run_to_completion(meter.started, total, progress)?;
        report.published = total;
        report.lost = total.saturating_sub(run.acknowledged());
        report.surplus = run.acknowledged().saturating_sub(total);
        report.refused = run.refused.take();
        report.latency = Some(Latency::from_histogram(&run.latency));
        report.send_delay = Some(Latency::from_histogram(&run.delays));
        meter.stop(ended, run.acknowledged(), report)
    }

    fn total_messages(&self, stop: Stop) -> u64 {
        match stop {
            Stop::AfterMessages(each) => each * self.publishers as u64,
            Stop::After(time) => {
                let messages = time.as_nanos() * u128::from(self.rate) / 1_000_000_000;
                u64::try_from(messages).unwrap_or(u64::MAX).max(1)
            }
        }
    }

    /// Scheduled send time of message `number`, relative to the start.
    fn due(&self, number: u64) -> Duration {
        let nanoseconds = u128::from(number) * 1_000_000_000 / u128::from(self.rate);
        Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX))
    }
}

struct Run<'a> {
    settings: &'a OpenLoop,
    requesters: Vec<Requester>,
    poll: Poll,
    sent: u64,
    refused: Option<RefusedPublishes>,
    /// Latency of acknowledged messages.
    latency: Histogram<u64>,
    delays: Histogram<u64>,
}

impl<'a> Run<'a> {
    fn connect(settings: &'a OpenLoop, target: &Target) -> Result<Self> {
        let poll = Poll::new()?;
        let requesters: Result<Vec<Requester>> = (0..settings.publishers)
            .map(|index| Requester::connect(target, index, settings.body_bytes, &poll))
            .collect();
        Ok(Self {
            settings,
            requesters: requesters?,
            poll,
            sent: 0,
            refused: None,
            latency: histogram()?,
            delays: histogram()?,
        })
    }

    fn acknowledged(&self) -> u64 {
        self.latency.len()
    }

    fn completed(&self) -> u64 {
        self.acknowledged() + self.refused.as_ref().map_or(0, |refused| refused.count)
    }

    /// Sends `total` messages on schedule and reads responses until all have arrived or they stall. Returns the time of the
    /// last.
    fn run_to_completion(&mut self, epoch: Instant, total: u64, progress: &Progress) -> Result<Instant> {
        let mut last = epoch;
        while self.completed() < total {
            let before = self.completed();
            self.send_due(epoch.elapsed(), total);
            self.transfer_pending(epoch)?;
            let now = Instant::now();
            if self.completed() > before || self.sent < total {
                last = now;
                progress.set_position(self.completed());
            } else if now - last > STALL_TIMEOUT {
                break;
            }
            sleep(POLL_INTERVAL);
        }
        Ok(last)
    }

    fn send_due(&mut self, now: Duration, total: u64) {
        while self.sent < total && self.settings.due(self.sent) <= now {
            // A run sends far fewer than `usize::MAX` messages.
            #[allow(clippy::cast_possible_truncation)]
            let turn = self.sent as usize;
            let publisher = turn % self.requesters.len();
            self.requesters[publisher].append(self.settings.subjects.request_prefix(turn), self.sent);
            let delay = now - self.settings.due(self.sent);
            self.delays.saturating_record(saturating_nanos(delay));
            self.sent += 1;
        }
    }

    /// Writes and reads as much as the sockets allow.
    fn transfer_pending(&mut self, epoch: Instant) -> Result<()> {
        for requester in self
            .requesters
            .iter_mut()
            .filter(|requester| requester.has_output())
        {
            requester.write(&self.poll)?;
        }
        let ready: Vec<usize> = self.poll.wait(Duration::ZERO)?.map(|ready| ready.index).collect();
        for index in ready {
            self.read(index, epoch)?;
        }
        Ok(())
    }

    fn read(&mut self, index: usize, epoch: Instant) -> Result<()> {
        let now = epoch.elapsed();
        let settings = self.settings;
        let latency = &mut self.latency;
        let refused = &mut self.refused;
        self.requesters[index].read(|message| {
            let number = request_number(message.subject).context("unsolicited response")?;
            let due = settings.due(number);
            match check_response(message.header, message.payload) {
                Ok(()) => latency.saturating_record(saturating_nanos(now.saturating_sub(due))),
                Err(error) => record_refusal(refused, &error, due),
            }
            Ok(())
        })
    }
}

fn record_refusal(refused: &mut Option<RefusedPublishes>, error: &Error, due: Duration) {
    let due = due.as_secs_f64();
    let refused = refused.get_or_insert_with(|| RefusedPublishes {
        count: 0,
        first: error.to_string(),
        from_seconds: due,
        to_seconds: due,
    });
    refused.count += 1;
    refused.from_seconds = refused.from_seconds.min(due);
    refused.to_seconds = refused.to_seconds.max(due);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_shared_by_all_publishers() {
        let settings = OpenLoop {
            publishers: 16,
            rate: 60_000,
            subjects: Subjects::new(["s".to_owned()]),
            body_bytes: 128,
        };
        assert_eq!(
            settings.total_messages(Stop::After(Duration::from_secs(2))),
            120_000
        );
        assert_eq!(settings.total_messages(Stop::AfterMessages(10)), 160);
        assert_eq!(settings.due(60_000), Duration::from_secs(1));
        assert_eq!(settings.due(3), Duration::from_micros(50));
    }
}
