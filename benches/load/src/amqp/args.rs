//! The arguments of `mainstem bench amqp`, and their conversion to jobs.

use std::time::Duration;

use clap::Subcommand;

use crate::Target;
use crate::address::{Address, UrlParser};
use crate::amqp::{Backlog, ConfirmLatency, DEFAULT_CONFIRM_WINDOW, Flow, IdleQueues, QueueSpec};
use crate::args::Volume;
use crate::idle::{Idle, Protocol};
use crate::job::Job;
use crate::units::{parse_bytes, parse_duration};

/// Work in AMQP 0-9-1.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Amqp {
    /// N queues, each with a publisher and a consumer
    Queues {
        #[arg(value_name = "N", default_value_t = 1)]
        queues: usize,
        #[command(flatten)]
        messages: AmqpMessages,
        #[command(flatten)]
        broker: AmqpBroker,
        #[command(flatten)]
        volume: Volume,
    },
    /// One publisher to an exchange bound to N queues, each with a consumer
    Fanout {
        #[arg(value_name = "N", default_value_t = 100)]
        queues: usize,
        #[command(flatten)]
        messages: AmqpMessages,
        #[command(flatten)]
        broker: AmqpBroker,
        #[command(flatten)]
        volume: Volume,
    },
    /// Measure confirm latency, publishing one message at a time
    Confirm {
        /// Payload
        #[arg(long, value_name = "bytes", default_value = "1KiB", value_parser = parse_bytes)]
        size: usize,
        #[command(flatten)]
        broker: AmqpBroker,
        #[command(flatten)]
        volume: Volume,
    },
    /// Open N connections and hold them
    Connections {
        #[arg(value_name = "N", default_value_t = 1000)]
        connections: usize,
        #[command(flatten)]
        broker: AmqpBroker,
        /// How long to hold them
        #[arg(long, value_name = "time", default_value = "5s", value_parser = parse_duration)]
        duration: Duration,
    },
    /// Measure the memory used by N messages in a queue without consumers
    Backlog {
        #[arg(value_name = "N", default_value_t = 1_000_000)]
        messages: u64,
        /// Payload
        #[arg(long, value_name = "bytes", default_value = "128", value_parser = parse_bytes)]
        size: usize,
        #[command(flatten)]
        broker: AmqpBroker,
    },
    /// Declare N queues and hold them
    Idle {
        #[arg(value_name = "N", default_value_t = 1000)]
        queues: usize,
        #[command(flatten)]
        broker: AmqpBroker,
        /// How long to hold them
        #[arg(long, value_name = "time", default_value = "5s", value_parser = parse_duration)]
        duration: Duration,
    },
}

/// What is published, and how.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AmqpMessages {
    /// Payload
    #[arg(long, value_name = "bytes", default_value = "1KiB", value_parser = parse_bytes)]
    pub(crate) size: usize,
    /// Unconfirmed messages per publisher; 0 disables confirms
    #[arg(long, value_name = "count", default_value_t = DEFAULT_CONFIRM_WINDOW)]
    pub(crate) window: u32,
    /// Use non-durable queues and transient messages
    #[arg(long)]
    pub(crate) transient: bool,
    /// Use automatic acknowledgement
    #[arg(long)]
    pub(crate) auto_ack: bool,
    /// Publish and consume with AMQP 1.0
    #[arg(long)]
    pub(crate) amqp10: bool,
}

/// What all work in AMQP shares.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AmqpBroker {
    /// amqp://[user:password@]host[:port]; connections are spread round-robin over multiple URLs
    #[arg(
        long,
        value_name = "url",
        value_delimiter = ',',
        env = "AMQP_URL",
        hide_env_values = true,
        default_value = "amqp://127.0.0.1:5672",
        value_parser = UrlParser(Address::parse_amqp)
    )]
    pub(crate) url: Vec<Address>,
    /// Queue name prefix. The queues are deleted afterwards
    #[arg(long, default_value = "bench")]
    pub(crate) name: String,
    /// x-queue-type, such as quorum [default: chosen by the broker]
    #[arg(long, value_name = "type")]
    pub(crate) queue_type: Option<String>,
    /// Broker process ID, to measure CPU time and memory; one per URL, in the same order
    #[arg(long, value_name = "pid", value_delimiter = ',')]
    pub(crate) server_pid: Vec<u32>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

impl Amqp {
    pub(crate) fn into_broker_and_job(self) -> (AmqpBroker, Job) {
        match self {
            Self::Queues {
                queues,
                messages,
                broker,
                volume,
            } => {
                let flow = messages.flow(&broker, queues, false, &volume);
                (broker, Job::Amqp(flow))
            }
            Self::Fanout {
                queues,
                messages,
                broker,
                volume,
            } => {
                let flow = messages.flow(&broker, queues, true, &volume);
                (broker, Job::Amqp(flow))
            }
            Self::Confirm { size, broker, volume } => {
                let confirm_latency = ConfirmLatency {
                    spec: broker.queue_spec(false),
                    payload_bytes: size,
                    stop: volume.stop_condition(),
                };
                (broker, Job::AmqpConfirmLatency(confirm_latency))
            }
            Self::Connections {
                connections,
                broker,
                duration,
            } => {
                let idle = Idle {
                    protocol: Protocol::Amqp,
                    connections,
                    duration,
                    subject: String::new(),
                };
                (broker, Job::Idle(idle))
            }
            Self::Backlog {
                messages,
                size,
                broker,
            } => {
                let backlog = Backlog {
                    messages,
                    spec: broker.queue_spec(false),
                    payload_bytes: size,
                };
                (broker, Job::AmqpBacklog(backlog))
            }
            Self::Idle {
                queues,
                broker,
                duration,
            } => {
                let idle_queues = IdleQueues {
                    queues,
                    spec: broker.queue_spec(false),
                    duration,
                };
                (broker, Job::AmqpIdleQueues(idle_queues))
            }
        }
    }
}

impl AmqpMessages {
    fn flow(&self, broker: &AmqpBroker, queues: usize, is_fanout: bool, volume: &Volume) -> Flow {
        Flow {
            queues,
            is_fanout,
            spec: broker.queue_spec(self.transient),
            window: self.window,
            is_auto_ack: self.auto_ack,
            is_amqp10: self.amqp10,
            payload_bytes: self.size,
            stop: volume.stop_condition(),
        }
    }
}

impl AmqpBroker {
    pub(crate) fn target(&self) -> Target {
        Target {
            addresses: self.url.clone(),
            server_pids: self.server_pid.clone(),
        }
    }

    fn queue_spec(&self, is_transient: bool) -> QueueSpec {
        QueueSpec {
            name: self.name.clone(),
            is_transient,
            queue_type: self.queue_type.clone(),
        }
    }
}
