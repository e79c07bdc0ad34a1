//! Kafka's latency at a fixed rate.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::topic::Topic;
use super::{Client, Flow, check_produce_response, consume};
use crate::Target;
use crate::counters::RunCounters;
use crate::meter::Meter;
use crate::poll::sleep_until;
use crate::report::{Latency, Report, histogram};

impl Flow {
    /// Measures the time from a batch's scheduled send to its consumption, in one partition. An equally long unmeasured warm-up
    /// comes first.
    pub(super) fn measure_latency(
        &self,
        topic: &Topic,
        target: &Target,
        (rate, time): (u32, Duration),
        report: &mut Report,
    ) -> Result<()> {
        let address = &topic.leaders[0];
        let partition = (&*topic.name, 0);
        let batch_records = u64::from(self.batch_records);
        self.produce_first_batch(address, partition)?;
        let interval = Duration::from_secs(batch_records) / rate.max(1);
        let batches = (2.0 * time.div_duration_f64(interval)) as u32;
        let counters = &RunCounters::new(1, u64::MAX);
        let meter = Meter::start(&target.server_pids)?;
        let due = |batch: u32| meter.started + interval * batch;
        let mut delays = histogram()?;
        let mut samples = histogram()?;
        let mut produce = || {
            let mut client = Client::open(address)?;
            let frame = self.encode_produce_request(partition.0, 0);
            for batch in (1..=batches).take_while(|_| !counters.is_aborted()) {
                sleep_until(due(batch));
                client.write(&frame)?;
                if batch > batches / 2 {
                    delays.saturating_record(due(batch).elapsed().as_nanos() as u64);
                }
                if batch >= self.window {
                    client.read_response(check_produce_response)?;
                }
            }
            // Return the client to keep its connection open until everything is consumed.
            Ok(client)
        };
        report.published = thread::scope(|scope| {
            let producer = scope.spawn(|| counters.abort_on_error(produce()));
            let read = consume::read(
                address,
                partition,
                u64::from(batches + 1) * batch_records,
                counters,
                |offsets| {
                    let received =
                        (offsets.start / batch_records) as u32..(offsets.end / batch_records) as u32;
                    for batch in received.filter(|batch| *batch > batches / 2) {
                        samples.saturating_record(due(batch).elapsed().as_nanos() as u64);
                    }
                },
            );
            let read = counters.abort_on_error(read);
            producer
                .join()
                .map_err(|_| anyhow!("the producer has failed"))?
                .and(read)
        })?;
        (report.latency, report.send_delay) = (
            Some(Latency::from_histogram(&samples)),
            Some(Latency::from_histogram(&delays)),
        );
        meter.stop(Instant::now(), report.published, report)
    }
}
