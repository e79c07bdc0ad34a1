//! The arguments of `mainstem bench`.

use std::time::Duration;

use clap::Subcommand;

use crate::address::{Address, UrlParser};
use crate::amqp::args::Amqp;
use crate::jetstream::Limits;
use crate::kafka::args::Kafka;
use crate::mqtt::{DEFAULT_WINDOW, Qos, parse_qos};
use crate::units::{ClientCounts, parse_bytes, parse_duration};

/// Measure a broker of NATS, MQTT, AMQP or Kafka with a load that costs less than the broker.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    pub(crate) work: Work,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Work {
    /// Publish without subscribers
    Pub {
        #[arg(long, default_value_t = 1)]
        publishers: usize,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        load: Load,
    },
    /// Receive messages of any size from external publishers; timing starts at the first message
    Sub {
        #[arg(long, default_value_t = 1)]
        subscribers: usize,
        /// Share the messages as members of this queue group
        #[arg(long, value_name = "group")]
        queue: Option<String>,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        volume: Volume,
    },
    /// N publishers to M subscribers, one subject per pair
    Pubsub {
        #[arg(value_name = "N:M", default_value = "1:1")]
        sides: ClientCounts,
        /// All on one subject: each subscriber gets the messages of all publishers
        #[arg(long)]
        one_subject: bool,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        load: Load,
    },
    /// One publisher to N subscribers
    Fanout {
        #[arg(value_name = "N", default_value_t = 100)]
        subscribers: usize,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        load: Load,
    },
    /// N publishers to M members of queue groups
    Queue {
        #[arg(value_name = "N:M", default_value = "1:4")]
        sides: ClientCounts,
        /// Number of queue groups to spread the members over
        #[arg(long, default_value_t = 1)]
        groups: usize,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        load: Load,
    },
    /// N requesters, each with one request in flight, to M responders
    Request {
        #[arg(value_name = "N:M", default_value = "1:1")]
        sides: ClientCounts,
        /// Payload size of requests and replies
        #[arg(long, value_name = "bytes", default_value = "128", value_parser = parse_bytes)]
        size: usize,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        volume: Volume,
    },
    /// Latency of N publishers to M subscribers at a fixed rate (open loop)
    Latency {
        #[arg(value_name = "N:M", default_value = "1:1")]
        sides: ClientCounts,
        /// Total messages per second across all publishers
        #[arg(long, default_value_t = 10_000)]
        rate: u64,
        /// Payload
        #[arg(long, value_name = "bytes", default_value = "128", value_parser = parse_bytes)]
        size: usize,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        volume: Volume,
    },
    /// Open N connections with one subscription each and hold them
    Idle {
        #[arg(value_name = "N", default_value_t = 1000)]
        connections: usize,
        #[command(flatten)]
        common: Common,
        /// How long to hold them
        #[arg(long, value_name = "time", default_value = "5s", value_parser = parse_duration)]
        duration: Duration,
    },
    /// Publish to a stream and await the acknowledgements
    Store {
        #[arg(long, value_name = "count", default_value_t = 1)]
        publishers: usize,
        /// In-flight messages per publisher
        #[arg(long, value_name = "count", default_value_t = 500)]
        outstanding: usize,
        /// Publish at this total rate per second, regardless of messages in flight (open loop)
        #[arg(
            long,
            value_name = "count",
            conflicts_with = "outstanding",
            value_parser = clap::value_parser!(u64).range(1..)
        )]
        rate: Option<u64>,
        /// Number of streams to publish to, round-robin
        #[arg(long, value_name = "count", default_value_t = 1)]
        streams: usize,
        /// Number of subjects per stream to publish to, round-robin
        #[arg(long, value_name = "count", default_value_t = 1, conflicts_with = "streams")]
        subjects: usize,
        #[command(flatten)]
        limits: Limits,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        storage: StorageArgs,
    },
    /// Put values into a key-value bucket
    Put {
        #[arg(long, value_name = "count", default_value_t = 16)]
        clients: usize,
        /// In-flight puts per client
        #[arg(long, value_name = "count", default_value_t = 1)]
        outstanding: usize,
        #[arg(long, value_name = "count", default_value_t = 1000)]
        keys: usize,
        /// Choose keys randomly instead of sequentially
        #[arg(long)]
        random: bool,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        storage: StorageArgs,
    },
    /// Get values from a key-value bucket
    Get {
        #[arg(long, value_name = "count", default_value_t = 16)]
        clients: usize,
        #[arg(long, value_name = "count", default_value_t = 1000)]
        keys: usize,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        storage: StorageArgs,
    },
    /// Read a stream of --stored messages in order
    Replay {
        /// Number of messages to preload
        #[arg(long, value_name = "count", default_value_t = 2_000_000)]
        stored: u64,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        storage: StorageArgs,
    },
    /// Pull --stored messages and acknowledge each
    Pull {
        #[arg(long, value_name = "count", default_value_t = 4)]
        clients: usize,
        /// Number of messages to preload
        #[arg(long, value_name = "count", default_value_t = 500_000)]
        stored: u64,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        storage: StorageArgs,
    },
    /// Create N streams and hold them
    Streams {
        #[arg(value_name = "N", default_value_t = 1000)]
        streams: usize,
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        storage: StorageArgs,
    },
    /// Kill (SIGKILL) a stream's leader and measure the failover time
    ///
    /// Requires --url and --server-pid for every node, in the same order
    KillLeader {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        storage: StorageArgs,
    },
    /// Measure an MQTT broker
    Mqtt {
        #[command(subcommand)]
        work: Mqtt,
    },
    /// Measure an AMQP broker
    Amqp {
        #[command(subcommand)]
        work: Amqp,
    },
    /// Measure a Kafka broker
    Kafka {
        #[command(subcommand)]
        work: Kafka,
    },
}

/// Work in MQTT 3.1.1.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Mqtt {
    /// N publishers to M subscribers, one topic per pair
    Pubsub {
        #[arg(value_name = "N:M", default_value = "1:1")]
        sides: ClientCounts,
        /// QoS for publishing and subscribing
        #[arg(long, value_name = "0|1|2", default_value = "0", value_parser = parse_qos)]
        qos: Qos,
        /// In-flight messages per publisher at QoS 1 and 2
        #[arg(
            long,
            value_name = "count",
            default_value_t = DEFAULT_WINDOW,
            value_parser = clap::value_parser!(u16).range(1..)
        )]
        window: u16,
        /// Consume over AMQP instead, from a queue bound to amq.topic
        #[arg(long, value_name = "url", value_parser = UrlParser(Address::parse_amqp))]
        into_queue: Option<Address>,
        /// Consume over Kafka instead, from a topic with mainstem.from
        #[arg(long, value_name = "url", conflicts_with = "into_queue", value_parser = UrlParser(Address::parse_kafka))]
        into_topic: Option<Address>,
        /// Payload
        #[arg(long, value_name = "bytes", default_value = "64", value_parser = parse_bytes)]
        size: usize,
        #[command(flatten)]
        broker: MqttBroker,
        #[command(flatten)]
        volume: Volume,
    },
    /// Open N connections with one subscription each and hold them
    Idle {
        #[arg(value_name = "N", default_value_t = 1000)]
        connections: usize,
        #[command(flatten)]
        broker: MqttBroker,
        /// How long to hold them
        #[arg(long, value_name = "time", default_value = "5s", value_parser = parse_duration)]
        duration: Duration,
    },
    /// Create N offline sessions with three filters each, publish one message to all, and reconnect to receive it
    Offline {
        #[arg(value_name = "N", default_value_t = 1000)]
        sessions: usize,
        #[command(flatten)]
        broker: MqttBroker,
        /// How long the clients stay offline
        #[arg(long, value_name = "time", default_value = "5s", value_parser = parse_duration)]
        duration: Duration,
    },
}

/// What all work in MQTT shares.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct MqttBroker {
    /// mqtt://[user[:password]@]host[:port]; connections are spread round-robin over multiple URLs
    #[arg(
        long,
        value_name = "url",
        value_delimiter = ',',
        env = "MQTT_URL",
        hide_env_values = true,
        default_value = "mqtt://127.0.0.1:1883",
        value_parser = UrlParser(Address::parse_mqtt)
    )]
    pub(crate) url: Vec<Address>,
    /// Topic prefix
    #[arg(long, default_value = "bench")]
    pub(crate) topic: String,
    /// Broker process ID, to measure CPU time and memory; one per URL, in the same order
    #[arg(long, value_name = "pid", value_delimiter = ',')]
    pub(crate) server_pid: Vec<u32>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// What all kinds of work share.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Common {
    /// nats://[user:password@|token@]host[:port]; connections are spread round-robin over multiple URLs
    #[arg(
        long,
        value_name = "url",
        value_delimiter = ',',
        env = "NATS_URL",
        value_parser = UrlParser(str::parse::<Address>),
        hide_env_values = true,
        default_value = "nats://127.0.0.1:4222"
    )]
    pub(crate) url: Vec<Address>,
    /// Connect the senders of pubsub, fanout, queue or request here instead, such as to a leaf node or another account
    #[arg(long, value_name = "url", value_parser = UrlParser(str::parse::<Address>))]
    pub(crate) sender_url: Option<Address>,
    /// Subject or subject prefix
    #[arg(long, default_value = "bench")]
    pub(crate) subject: String,
    /// Broker process ID, to measure CPU time and memory; one per URL, in the same order
    #[arg(long, value_name = "pid", value_delimiter = ',')]
    pub(crate) server_pid: Vec<u32>,
    /// Number of background subscriptions to unrelated subjects
    #[arg(long, value_name = "count", default_value_t = 0)]
    pub(crate) extra_subs: usize,
    /// Number of connections for the background subscriptions
    #[arg(long, value_name = "count", default_value_t = 1)]
    pub(crate) extra_connections: usize,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// How long.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Volume {
    /// Stop after this many messages per publisher or requester (in total, with external publishers)
    #[arg(long, value_name = "count", conflicts_with = "duration")]
    pub(crate) msgs: Option<u64>,
    /// Stop after this duration
    #[arg(long, value_name = "time", default_value = "3s", value_parser = parse_duration)]
    pub(crate) duration: Duration,
}

/// What the server keeps.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StorageArgs {
    /// Payload
    #[arg(long, value_name = "bytes", default_value = "128", value_parser = parse_bytes)]
    pub(crate) size: usize,
    /// Number of replicas
    #[arg(long, value_name = "count", default_value_t = 1)]
    pub(crate) replicas: u8,
    /// Use memory storage
    #[arg(long)]
    pub(crate) memory: bool,
    #[command(flatten)]
    pub(crate) volume: Volume,
}

/// How much.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Load {
    /// Payload
    #[arg(long, value_name = "bytes", default_value = "128", value_parser = parse_bytes)]
    pub(crate) size: usize,
    #[command(flatten)]
    pub(crate) volume: Volume,
    /// Number of subjects each publisher cycles through; subscribers then use a wildcard
    #[arg(long, value_name = "count", default_value_t = 1)]
    pub(crate) spread: usize,
    /// Give each subscriber a distinct subscription ID
    #[arg(long)]
    pub(crate) own_ids: bool,
    /// Bytes published per write
    #[arg(long, value_name = "bytes", default_value = "64KiB", value_parser = parse_bytes)]
    pub(crate) batch: usize,
    /// Outstanding bytes per subscriber before publishers pause; 0: no limit
    #[arg(long, value_name = "bytes", default_value = "8MiB", value_parser = parse_bytes)]
    pub(crate) window: usize,
}
