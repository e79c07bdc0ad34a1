//! Kafka benchmarks: producing batches to a topic's partitions, and consuming them.
//!
//! Producers send one prebuilt batch repeatedly. Consumers count records from batch headers, without decoding them.

pub(crate) mod args;
mod client;
pub(crate) mod consume;
mod open_loop;
pub(crate) mod topic;

use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use wire_kafka::messages::ProduceResponse;
use wire_kafka::{BatchBuilder, Reader, RecordContents, Value};

pub use self::client::Client;
use self::client::{PRODUCE, check_error_code, encode_request};
use self::topic::Topic;
use crate::Target;
use crate::address::Address;
use crate::counters::RunCounters;
use crate::meter::Meter;
use crate::poll::sleep;
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::{Report, Unit};
use crate::threads::join_all;
use crate::units::format_thousands;

/// A benchmark on one topic.
#[derive(Clone, Debug)]
pub struct Flow {
    pub topic: String,
    /// Number of partitions; each has its own client.
    pub partitions: usize,
    pub payload_bytes: usize,
    /// Records per batch.
    pub batch_records: u32,
    /// Maximum in-flight batches per producer.
    pub window: u32,
    pub work: Work,
}

/// The operation to measure.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    Produce(Stop),
    /// Consume this many preloaded records: once, and then again until this much time has been spent on it.
    Consume(u64, Duration),
    /// End-to-end latency at this many records per second.
    Latency(u32, Duration),
}

/// Default records per batch. With 1 KiB records, this and `DEFAULT_BATCHES_IN_FLIGHT` match the defaults of Kafka's producer.
pub const DEFAULT_BATCH_RECORDS: u32 = 16;
pub const DEFAULT_BATCHES_IN_FLIGHT: u32 = 5;

/// Maximum number of partitions in a throughput run; limited because each partition has its own thread.
const MAX_PARTITIONS: usize = 256;
const MAX_BATCH_BYTES: usize = 1_000_000;
/// `acks=all`: wait for all in-sync replicas.
const ACKS_ALL: i16 = -1;
const TIMEOUT_MS: i32 = 30_000;
/// Maximum time for a new partition to start accepting records.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl Flow {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The broker is unreachable, refuses, or closes a connection.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        self.check()?;
        let topic = Topic::create(target, &self.topic, self.partitions, Vec::new())?;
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
        let (stop, read_time) = match self.work {
            Work::Latency(rate, time) => return self.measure_latency(topic, target, (rate, time), report),
            Work::Produce(stop) => (stop, None),
            Work::Consume(count, time) => (
                Stop::AfterMessages(count.div_ceil(self.partitions as u64)),
                Some(time),
            ),
        };
        for_each_partition(&topic.leaders, progress, |index, address, _| {
            self.produce_first_batch(address, (&topic.name, index))
        })?;
        progress.begin(
            if read_time.is_some() {
                "producing"
            } else {
                &report.work
            },
            self.expected_records(stop),
        );
        let meter = Meter::start(&target.server_pids)?;
        let produced = for_each_partition(&topic.leaders, progress, |index, address, counters| {
            self.produce(address, (&topic.name, index), stop, counters)
        })?;
        report.published = produced.counts.iter().sum();
        let Some(read_time) = read_time else {
            return meter.stop(produced.ended, report.published, report);
        };
        let meter = Meter::start(&target.server_pids)?;
        let mut consumed = 0;
        // The time between two passes, during which this thread polls for the end of the first, does not count.
        let mut reading = Duration::ZERO;
        loop {
            progress.begin(&report.work, Some(report.published));
            let started = Instant::now();
            let pass = for_each_partition(&topic.leaders, progress, |index, address, counters| {
                consume::read(
                    address,
                    (&topic.name, index),
                    produced.counts[index],
                    counters,
                    drop,
                )
            })?;
            consumed += pass.counts.iter().sum::<u64>();
            reading += pass.ended - started;
            if reading >= read_time {
                return meter.stop(meter.started + reading, consumed, report);
            }
        }
    }

    /// Produces to one partition until `stop`, waits for all acknowledgements, and returns the number of records.
    fn produce(
        &self,
        address: &Address,
        (topic, partition): (&str, usize),
        stop: Stop,
        counters: &RunCounters,
    ) -> Result<u64> {
        let mut client = Client::open(address)?;
        let frame = self.encode_produce_request(topic, partition);
        let (limit, time) = match stop {
            Stop::AfterMessages(limit) => (limit, Duration::MAX),
            Stop::After(time) => (u64::MAX, time),
        };
        let started = Instant::now();
        let batch_records = u64::from(self.batch_records);
        let mut sent = 0;
        let mut in_flight = 0;
        while !counters.is_aborted() {
            while in_flight < self.window && sent < limit && started.elapsed() < time {
                client.write(&frame)?;
                sent += batch_records;
                in_flight += 1;
            }
            if in_flight == 0 {
                break;
            }
            client.read_response(check_produce_response)?;
            in_flight -= 1;
            counters.add_delivered(batch_records);
        }
        Ok(sent)
    }

    /// Produces a first batch, retrying because a newly elected leader may refuse briefly.
    fn produce_first_batch(&self, address: &Address, (topic, partition): (&str, usize)) -> Result<u64> {
        let mut client = Client::open(address)?;
        let frame = self.encode_produce_request(topic, partition);
        let started = Instant::now();
        loop {
            client.write(&frame)?;
            match client.read_response(check_produce_response) {
                Ok(()) => return Ok(self.batch_records.into()),
                Err(error) if started.elapsed() > READY_TIMEOUT => return Err(error),
                Err(_) => sleep(RETRY_DELAY),
            }
        }
    }

    /// Encodes a Produce request with one batch.
    fn encode_produce_request(&self, topic: &str, partition: usize) -> Vec<u8> {
        let batch = self.build_batch();
        let mut frame = Vec::new();
        encode_request(&mut frame, PRODUCE, |writer| {
            writer.string(None);
            ACKS_ALL.write(writer);
            TIMEOUT_MS.write(writer);
            writer.list(Some(&[topic]), |writer, topic| {
                writer.string(Some(topic));
                writer.list(Some(&[partition as i32]), |writer, partition| {
                    partition.write(writer);
                    writer.bytes(Some(&batch));
                });
            });
        });
        frame
    }

    fn build_batch(&self) -> Vec<u8> {
        let mut batch = BatchBuilder::new(0);
        let payload = vec![b'x'; self.payload_bytes];
        // Use the current time: Kafka's retention check, which first runs 30 s after startup, deletes records by timestamp.
        let timestamp_ms = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64);
        for offset in 0..self.batch_records {
            let entry = RecordContents {
                timestamp_ms,
                key: None,
                value: Some(&payload),
                headers: &[],
            };
            batch.push(offset.into(), &entry);
        }
        batch.finish()
    }

    fn expected_records(&self, stop: Stop) -> Option<u64> {
        match stop {
            Stop::AfterMessages(each) => Some(each * self.partitions as u64),
            Stop::After(_) => None,
        }
    }

    fn check(&self) -> Result<()> {
        let partitions = 1..=MAX_PARTITIONS;
        ensure!(
            partitions.contains(&self.partitions),
            "the partition count must be 1 to {MAX_PARTITIONS}"
        );
        ensure!(
            self.batch_records > 0 && self.window > 0,
            "there is nothing to produce"
        );
        let bytes = self.batch_records as usize * self.payload_bytes;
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
            count => format!("{} partitions", format_thousands(count as u64)),
        };
        let size = self.payload_bytes;
        match self.work {
            Work::Produce(_) => {
                let batch = self.batch_records;
                let window = self.window;
                format!("produce to {partitions}, {size} B, {window} batches of {batch} in flight")
            }
            Work::Latency(rate, _) => format!(
                "producer to consumer, {} per second, {size} B",
                format_thousands(rate.into())
            ),
            Work::Consume(count, _) => {
                format!("consume {} x {size} B of {partitions}", format_thousands(count))
            }
        }
    }
}

/// Checks that a Produce response reports no error.
fn check_produce_response(response: &[u8]) -> Result<()> {
    let response = ProduceResponse::read(&mut Reader::new(response, PRODUCE.1, false))?;
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.try_for_each(|partition| check_error_code("producing", partition.error))
}

/// The result of one thread per partition.
struct PartitionCounts {
    counts: Vec<u64>,
    /// The time at which the last thread finished.
    ended: Instant,
}

/// Runs `work` for each partition on its own thread.
fn for_each_partition(
    leaders: &[Address],
    progress: &Progress,
    work: impl Fn(usize, &Address, &RunCounters) -> Result<u64> + Sync,
) -> Result<PartitionCounts> {
    let counters = &RunCounters::new(1, u64::MAX);
    let work = &work;
    let finished = thread::scope(|scope| {
        let threads = leaders.iter().enumerate().map(|(index, leader)| {
            scope.spawn(move || {
                let done = work(index, leader, counters).with_context(|| format!("partition {index}"));
                Ok((counters.abort_on_error(done)?, Instant::now()))
            })
        });
        join_all(threads.collect(), || progress.set_position(counters.delivered()))
    })?;
    let (counts, ends): (Vec<u64>, Vec<Instant>) = finished.into_iter().unzip();
    let ended = ends.into_iter().max().unwrap_or_else(Instant::now);
    Ok(PartitionCounts { counts, ended })
}
