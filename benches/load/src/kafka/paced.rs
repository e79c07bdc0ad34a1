//! Kafka benchmarks other than throughput: latency at a fixed rate, and the cost of idle partitions.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::topic::Topic;
use super::{Client, Flow, produced, take};
use crate::Target;
use crate::gauge::Gauge;
use crate::meter::Meter;
use crate::poll::nap_until;
use crate::report::{Latency, Report, Streams, Unit, histogram};

impl Flow {
    /// Measures the time from a batch's scheduled send to its consumption, in one partition. An equally long unmeasured warm-up
    /// comes first.
    pub(super) fn follow(
        &self,
        topic: &Topic,
        target: &Target,
        (rate, time): (u32, Duration),
        report: &mut Report,
    ) -> Result<()> {
        let (address, place, of_batch) = (&topic.leaders[0], (&*topic.name, 0), u64::from(self.batch));
        self.begin(address, place)?;
        let pause = Duration::from_secs(of_batch) / rate.max(1);
        let batches = (2.0 * time.div_duration_f64(pause)) as u32;
        let (gauge, meter) = (&Gauge::new(1, u64::MAX), Meter::start(&target.server_pids)?);
        let due = |batch: u32| meter.started + pause * batch;
        let (mut delays, mut samples) = (histogram()?, histogram()?);
        let mut produce = || {
            let (mut client, frame) = (Client::open(address)?, self.frame(place.0, 0));
            for batch in (1..=batches).take_while(|_| !gauge.is_aborted()) {
                nap_until(due(batch));
                client.write(&frame)?;
                if batch > batches / 2 {
                    delays.saturating_record(due(batch).elapsed().as_nanos() as u64);
                }
                if batch >= self.window {
                    client.answer(produced)?;
                }
            }
            // Return the client to keep its connection open until everything is consumed.
            Ok(client)
        };
        report.published = thread::scope(|scope| {
            let producer = scope.spawn(|| gauge.guard(produce()));
            let read = take::read(
                address,
                place,
                u64::from(batches + 1) * of_batch,
                gauge,
                |offsets| {
                    let came = (offsets.start / of_batch) as u32..(offsets.end / of_batch) as u32;
                    for batch in came.filter(|batch| *batch > batches / 2) {
                        samples.saturating_record(due(batch).elapsed().as_nanos() as u64);
                    }
                },
            );
            let read = gauge.guard(read);
            producer
                .join()
                .map_err(|_| anyhow!("the producer has failed"))?
                .and(read)
        })?;
        (report.latency, report.send_delay) = (Some(Latency::of(&samples)), Some(Latency::of(&delays)));
        meter.stop(Instant::now(), report.published, report)
    }

    /// Measures idle partitions. Creation ends when the last partition accepts records; the broker then settles for `time`
    /// before it is measured for `time`.
    pub(super) fn hold(
        &self,
        topic: &Topic,
        target: &Target,
        time: Duration,
        report: &mut Report,
    ) -> Result<()> {
        let (last, created) = (self.partitions - 1, self.partitions as u64);
        self.begin(&topic.leaders[last], (&topic.name, last))?;
        let create_seconds = topic.asked.elapsed().as_secs_f64();
        (report.unit, report.streams) = (
            Unit::Stream,
            Some(Streams {
                created,
                create_seconds,
                put_off: 0,
            }),
        );
        nap_until(Instant::now() + time);
        let meter = Meter::start(&target.server_pids)?;
        nap_until(meter.started + time);
        meter.stop(Instant::now(), created, report)
    }
}
