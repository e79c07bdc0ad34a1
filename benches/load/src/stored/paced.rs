//! Publishing at a fixed rate, as an open loop: each message has a scheduled send time, independent of earlier messages, and its
//! acknowledgement latency counts from that time.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Error, Result, ensure};
use hdrhistogram::Histogram;
use rustix::thread::set_current_timer_slack;

use crate::Target;
use crate::gauge::PATIENCE;
use crate::meter::Meter;
use crate::poll::{Poll, nap};
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::{Latency, Refused, Report, histogram};
use crate::stored::api::refuse_error;
use crate::stored::asker::{Asker, number};
use crate::stored::asks::Subjects;
use crate::units::whole_nanoseconds;

/// Settings of an open-loop run.
pub struct Paced {
    pub publishers: usize,
    /// Messages per second over all publishers. Publishers and subjects are used round-robin.
    pub rate: u64,
    pub subjects: Subjects,
    pub body_bytes: usize,
}

/// Polling at this interval is precise enough, and cheaper than a wake-up per message.
const TICK: Duration = Duration::from_micros(50);

impl Paced {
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
        let total = self.total(stop);
        let mut run = Run::connect(self, target)?;
        progress.begin(&report.work, Some(total));
        let meter = Meter::start(&target.server_pids)?;
        let ended = run.until_answered(meter.started, total, progress)?;
        report.published = total;
        report.lost = total.saturating_sub(run.acknowledged());
        report.surplus = run.acknowledged().saturating_sub(total);
        report.refused = run.refused.take();
        report.latency = Some(Latency::of(&run.latency));
        report.send_delay = Some(Latency::of(&run.delays));
        meter.stop(ended, run.acknowledged(), report)
    }

    fn total(&self, stop: Stop) -> u64 {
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
    paced: &'a Paced,
    askers: Vec<Asker>,
    poll: Poll,
    sent: u64,
    refused: Option<Refused>,
    /// Latency of acknowledged messages.
    latency: Histogram<u64>,
    delays: Histogram<u64>,
}

impl<'a> Run<'a> {
    fn connect(paced: &'a Paced, target: &Target) -> Result<Self> {
        let poll = Poll::new()?;
        let askers: Result<Vec<Asker>> = (0..paced.publishers)
            .map(|index| Asker::connect(target, index, paced.body_bytes, &poll))
            .collect();
        Ok(Self {
            paced,
            askers: askers?,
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

    fn answered(&self) -> u64 {
        self.acknowledged() + self.refused.as_ref().map_or(0, |refused| refused.count)
    }

    /// Sends `total` messages on schedule and reads responses until all have arrived or they stall. Returns the time of the
    /// last.
    fn until_answered(&mut self, epoch: Instant, total: u64, progress: &Progress) -> Result<Instant> {
        let mut last = epoch;
        while self.answered() < total {
            let before = self.answered();
            self.send_due(epoch.elapsed(), total);
            self.exchange(epoch)?;
            let now = Instant::now();
            if self.answered() > before || self.sent < total {
                last = now;
                progress.at(self.answered());
            } else if now - last > PATIENCE {
                break;
            }
            nap(TICK);
        }
        Ok(last)
    }

    fn send_due(&mut self, now: Duration, total: u64) {
        while self.sent < total && self.paced.due(self.sent) <= now {
            // A run sends far fewer than `usize::MAX` messages.
            #[allow(clippy::cast_possible_truncation)]
            let turn = self.sent as usize;
            let publisher = turn % self.askers.len();
            self.askers[publisher].append(self.paced.subjects.head(turn), self.sent);
            let delay = now - self.paced.due(self.sent);
            self.delays.saturating_record(whole_nanoseconds(delay));
            self.sent += 1;
        }
    }

    /// Writes and reads as much as the sockets allow.
    fn exchange(&mut self, epoch: Instant) -> Result<()> {
        for asker in self.askers.iter_mut().filter(|asker| asker.has_output()) {
            asker.write(&self.poll)?;
        }
        let ready: Vec<usize> = self.poll.wait(Duration::ZERO)?.map(|ready| ready.index).collect();
        for index in ready {
            self.read(index, epoch)?;
        }
        Ok(())
    }

    fn read(&mut self, index: usize, epoch: Instant) -> Result<()> {
        let now = epoch.elapsed();
        let (paced, latency, refused) = (self.paced, &mut self.latency, &mut self.refused);
        self.askers[index].read(|message| {
            let number = number(message.subject).context("unsolicited response")?;
            let due = paced.due(number);
            match refuse_error(message.header, message.payload) {
                Ok(()) => latency.saturating_record(whole_nanoseconds(now.saturating_sub(due))),
                Err(error) => note(refused, &error, due),
            }
            Ok(())
        })
    }
}

fn note(refused: &mut Option<Refused>, error: &Error, due: Duration) {
    let due = due.as_secs_f64();
    let refused = refused.get_or_insert_with(|| Refused {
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
    fn the_rate_is_of_all_publishers() {
        let paced = Paced {
            publishers: 16,
            rate: 60_000,
            subjects: Subjects::new(["s".to_owned()]),
            body_bytes: 128,
        };
        assert_eq!(paced.total(Stop::After(Duration::from_secs(2))), 120_000);
        assert_eq!(paced.total(Stop::AfterMessages(10)), 160);
        assert_eq!(paced.due(60_000), Duration::from_secs(1));
        assert_eq!(paced.due(3), Duration::from_micros(50));
    }
}
