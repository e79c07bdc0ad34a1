//! The arguments of `mainstem bench kafka`, and their conversion to jobs.

use std::time::Duration;

use clap::Subcommand;

use crate::Target;
use crate::address::{Address, UrlParser};
use crate::args::Volume;
use crate::job::Job;
use crate::kafka::{DEFAULT_BATCH_RECORDS, DEFAULT_BATCHES_IN_FLIGHT, Flow, Work};
use crate::units::{parse_bytes, parse_duration};

/// Work over Kafka's protocol.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Kafka {
    /// Produce to a topic of N partitions, and await the acknowledgements of all replicas
    Produce {
        #[arg(value_name = "N", default_value_t = 1)]
        partitions: usize,
        #[command(flatten)]
        records: KafkaRecords,
        #[command(flatten)]
        broker: KafkaBroker,
        #[command(flatten)]
        volume: Volume,
    },
    /// Read --stored records of a topic of N partitions
    Consume {
        #[arg(value_name = "N", default_value_t = 1)]
        partitions: usize,
        /// Number of records to preload and read
        #[arg(long, value_name = "count", default_value_t = 500_000)]
        stored: u64,
        /// Read the records repeatedly, for at least this long
        #[arg(long, value_name = "time", value_parser = parse_duration)]
        duration: Option<Duration>,
        #[command(flatten)]
        records: KafkaRecords,
        #[command(flatten)]
        broker: KafkaBroker,
    },
    /// Latency from a producer to a consumer of one partition, at a fixed rate (open loop)
    Latency {
        /// Records per second
        #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
        rate: u32,
        /// How long to measure, after an equally long warm-up
        #[arg(long, value_name = "time", default_value = "5s", value_parser = parse_duration)]
        duration: Duration,
        #[command(flatten)]
        records: KafkaRecords,
        #[command(flatten)]
        broker: KafkaBroker,
    },
}

/// What is produced, and how.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct KafkaRecords {
    /// Payload
    #[arg(long, value_name = "bytes", default_value = "1KiB", value_parser = parse_bytes)]
    pub(crate) size: usize,
    /// Records per batch
    #[arg(long, value_name = "count", default_value_t = DEFAULT_BATCH_RECORDS)]
    pub(crate) batch: u32,
    /// In-flight batches per producer
    #[arg(long, value_name = "count", default_value_t = DEFAULT_BATCHES_IN_FLIGHT)]
    pub(crate) window: u32,
}

/// What all work over Kafka's protocol shares.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct KafkaBroker {
    /// Bootstrap server: kafka://[user:password@]host[:port]
    #[arg(
        long,
        value_name = "url",
        env = "KAFKA_URL",
        hide_env_values = true,
        default_value = "kafka://127.0.0.1:9092",
        value_parser = UrlParser(Address::parse_kafka)
    )]
    pub(crate) url: Address,
    /// Topic name prefix. The topic is deleted afterwards
    #[arg(long, default_value = "bench")]
    pub(crate) topic: String,
    /// Broker process ID, to measure CPU time and memory; may be repeated
    #[arg(long, value_name = "pid", value_delimiter = ',')]
    pub(crate) server_pid: Vec<u32>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

impl Kafka {
    pub(crate) fn into_broker_and_job(self) -> (KafkaBroker, Job) {
        let (partitions, records, broker, work) = match self {
            Self::Produce {
                partitions,
                records,
                broker,
                volume,
            } => (
                partitions,
                records,
                broker,
                Work::Produce(volume.stop_condition()),
            ),
            Self::Consume {
                partitions,
                stored,
                duration,
                records,
                broker,
            } => (
                partitions,
                records,
                broker,
                Work::Consume(stored, duration.unwrap_or_default()),
            ),
            Self::Latency {
                rate,
                duration,
                records,
                broker,
            } => (1, records, broker, Work::Latency(rate, duration)),
        };
        let flow = Flow {
            topic: broker.topic.clone(),
            partitions,
            payload_bytes: records.size,
            batch_records: records.batch,
            window: records.window,
            work,
        };
        (broker, Job::Kafka(flow))
    }
}

impl KafkaBroker {
    pub(crate) fn target(&self) -> Target {
        Target {
            addresses: vec![self.url.clone()],
            server_pids: self.server_pid.clone(),
        }
    }
}
