//! Kafka benchmarks: producing batches to a topic's partitions, and consuming them.
//!
//! Producers send one prebuilt batch repeatedly. Consumers count records from batch headers, without decoding them.

pub(crate) mod args;
mod client;
mod paced;
pub(crate) mod take;
pub(crate) mod topic;

use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use wire_kafka::messages::ProduceResponse;
use wire_kafka::{BatchBuilder, Entry, Reader, Value};

pub use self::client::Client;
use self::client::{PRODUCE, check, request};
use self::topic::Topic;
use crate::Target;
use crate::address::Address;
use crate::gauge::Gauge;
use crate::meter::Meter;
use crate::poll::nap;
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::{Report, Unit};
use crate::threads::await_all;
use crate::units::thousands;

/// A benchmark on one topic.
#[derive(Clone, Debug)]
pub struct Flow {
    pub topic: String,
    /// Number of partitions; each has its own client.
    pub partitions: usize,
    pub payload_bytes: usize,
    /// Records per batch.
    pub batch: u32,
    /// Maximum in-flight batches per producer.
    pub window: u32,
    pub work: Work,
}

/// The operation to measure.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    Produce(Stop),
    /// Consume this many preloaded records.
    Consume(u64),
    /// End-to-end latency at this many records per second.
    Latency(u32, Duration),
    /// The broker resources that idle partitions use.
    Idle(Duration),
}

/// Default batch size. With 1 KiB records, this and `WINDOW` match the defaults of Kafka's producer.
pub const BATCH: u32 = 16;
pub const WINDOW: u32 = 5;

/// Limited because each partition has its own thread.
const MAX_PARTITIONS: usize = 256;
const MAX_BATCH_BYTES: usize = 1_000_000;
/// `acks=all`: wait for all in-sync replicas.
const ALL: i16 = -1;
const TIMEOUT_MS: i32 = 30_000;
/// Maximum time for a new partition to start accepting records.
const PATIENCE: Duration = Duration::from_secs(30);
const STEP: Duration = Duration::from_millis(50);

impl Flow {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The broker is unreachable, refuses, or closes a connection.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        self.check()?;
        let topic = Topic::make(target, &self.topic, self.partitions, Vec::new())?;
        let mut report = Report {
            work: self.title(),
            payload_bytes: self.payload_bytes,
            unit: Unit::Message,
            ..Report::default()
        };
        let done = self.measure(&topic, target, progress, &mut report);
        // Clean up in any case; an error of the run takes precedence over a cleanup error.
        let deleted = topic.delete(target);
        done.and(deleted).and(Ok(report))
    }

    fn measure(
        &self,
        topic: &Topic,
        target: &Target,
        progress: &Progress,
        report: &mut Report,
    ) -> Result<()> {
        let (stop, stored) = match self.work {
            Work::Latency(rate, time) => return self.follow(topic, target, (rate, time), report),
            Work::Idle(time) => return self.hold(topic, target, time, report),
            Work::Produce(stop) => (stop, None),
            Work::Consume(count) => (
                Stop::AfterMessages(count.div_ceil(self.partitions as u64)),
                Some(count),
            ),
        };
        each(&topic.leaders, progress, |index, address, _| {
            self.begin(address, (&topic.name, index))
        })?;
        progress.begin(
            if stored.is_some() {
                "producing"
            } else {
                &report.work
            },
            self.total(stop),
        );
        let meter = Meter::start(&target.server_pids)?;
        let produced = each(&topic.leaders, progress, |index, address, gauge| {
            self.produce(address, (&topic.name, index), stop, gauge)
        })?;
        report.published = produced.iter().sum();
        if stored.is_none() {
            return meter.stop(Instant::now(), report.published, report);
        }
        progress.begin(&report.work, Some(report.published));
        let meter = Meter::start(&target.server_pids)?;
        let taken = each(&topic.leaders, progress, |index, address, gauge| {
            take::read(address, (&topic.name, index), produced[index], gauge, drop)
        })?;
        meter.stop(Instant::now(), taken.iter().sum(), report)
    }

    /// Produces to one partition until `stop`, waits for all acknowledgements, and returns the number of records.
    fn produce(
        &self,
        address: &Address,
        (topic, partition): (&str, usize),
        stop: Stop,
        gauge: &Gauge,
    ) -> Result<u64> {
        let mut client = Client::open(address)?;
        let frame = self.frame(topic, partition);
        let (limit, time) = match stop {
            Stop::AfterMessages(limit) => (limit, Duration::MAX),
            Stop::After(time) => (u64::MAX, time),
        };
        let (begun, of_batch) = (Instant::now(), u64::from(self.batch));
        let (mut sent, mut under_way) = (0, 0);
        while !gauge.is_aborted() {
            while under_way < self.window && sent < limit && begun.elapsed() < time {
                client.write(&frame)?;
                sent += of_batch;
                under_way += 1;
            }
            if under_way == 0 {
                break;
            }
            client.answer(produced)?;
            under_way -= 1;
            gauge.add_delivered(of_batch);
        }
        Ok(sent)
    }

    /// Produces a first batch, retrying because a newly elected leader may refuse briefly.
    fn begin(&self, address: &Address, (topic, partition): (&str, usize)) -> Result<u64> {
        let mut client = Client::open(address)?;
        let frame = self.frame(topic, partition);
        let begun = Instant::now();
        loop {
            client.write(&frame)?;
            match client.answer(produced) {
                Ok(()) => return Ok(self.batch.into()),
                Err(error) if begun.elapsed() > PATIENCE => return Err(error),
                Err(_) => nap(STEP),
            }
        }
    }

    /// Encodes a Produce request with one batch.
    fn frame(&self, topic: &str, partition: usize) -> Vec<u8> {
        let batch = self.batch();
        let mut frame = Vec::new();
        request(&mut frame, PRODUCE, |writer| {
            writer.text(None);
            ALL.write(writer);
            TIMEOUT_MS.write(writer);
            writer.list(Some(&[topic]), |writer, topic| {
                writer.text(Some(topic));
                writer.list(Some(&[partition as i32]), |writer, partition| {
                    partition.write(writer);
                    writer.bytes(Some(&batch));
                });
            });
        });
        frame
    }

    fn batch(&self) -> Vec<u8> {
        let mut batch = BatchBuilder::new(0);
        let payload = vec![b'x'; self.payload_bytes];
        // Use the current time: Kafka's retention check, which first runs 30 s after startup, deletes records by timestamp.
        let timestamp_ms = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64);
        for offset in 0..self.batch {
            let entry = Entry {
                timestamp_ms,
                key: None,
                value: Some(&payload),
                headers: &[],
            };
            batch.push(offset.into(), &entry);
        }
        batch.finish()
    }

    fn total(&self, stop: Stop) -> Option<u64> {
        match stop {
            Stop::AfterMessages(each) => Some(each * self.partitions as u64),
            Stop::After(_) => None,
        }
    }

    fn check(&self) -> Result<()> {
        let partitions = 1..=MAX_PARTITIONS;
        ensure!(
            partitions.contains(&self.partitions)
                || (matches!(self.work, Work::Idle(_)) && self.partitions > 0),
            "the partition count must be 1 to {MAX_PARTITIONS}"
        );
        ensure!(self.batch > 0 && self.window > 0, "there is nothing to produce");
        let bytes = self.batch as usize * self.payload_bytes;
        ensure!(
            bytes <= MAX_BATCH_BYTES,
            "a batch has more than {MAX_BATCH_BYTES} bytes"
        );
        Ok(())
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        let partitions = match self.partitions {
            1 => "1 partition".to_owned(),
            count => format!("{} partitions", thousands(count as u64)),
        };
        let size = self.payload_bytes;
        match self.work {
            Work::Produce(_) => {
                let (batch, window) = (self.batch, self.window);
                format!("produce to {partitions}, {size} B, {window} batches of {batch} in flight")
            }
            Work::Latency(rate, _) => format!(
                "producer to consumer, {} per second, {size} B",
                thousands(rate.into())
            ),
            Work::Idle(_) => format!("{partitions}, idle"),
            Work::Consume(count) => format!("consume {} x {size} B of {partitions}", thousands(count)),
        }
    }
}

/// Checks that a Produce response reports no error.
fn produced(answer: &[u8]) -> Result<()> {
    let answer = ProduceResponse::read(&mut Reader::new(answer, PRODUCE.1, false))?;
    let mut partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.try_for_each(|partition| check("producing", partition.error))
}

/// Runs `work` for each partition on its own thread, and returns each thread's count.
fn each(
    leaders: &[Address],
    progress: &Progress,
    work: impl Fn(usize, &Address, &Gauge) -> Result<u64> + Sync,
) -> Result<Vec<u64>> {
    let gauge = &Gauge::new(1, u64::MAX);
    let work = &work;
    thread::scope(|scope| {
        let threads = leaders.iter().enumerate().map(|(index, leader)| {
            scope.spawn(move || {
                let done = work(index, leader, gauge).with_context(|| format!("partition {index}"));
                gauge.guard(done)
            })
        });
        await_all(threads.collect(), || progress.at(gauge.delivered()))
    })
}
