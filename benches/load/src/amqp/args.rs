//! The arguments of `mainstem bench amqp`, and what they ask for.

use std::time::Duration;

use clap::Subcommand;

use crate::Target;
use crate::address::Address;
use crate::amqp::{Backlog, Flow, Hold, Kind, Steps, WINDOW};
use crate::args::Volume;
use crate::idle::Idle;
use crate::job::Job;
use crate::protocol::Protocol;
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
    /// One publisher to an exchange that leads to N queues, each with a consumer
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
    /// Publish one message at a time: how long does its confirm take?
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
    /// Publish N messages to a queue that nobody reads: how much memory does that take?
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
    /// Messages that each publisher has under way; 0: without confirms
    #[arg(long, value_name = "count", default_value_t = WINDOW)]
    pub(crate) window: u32,
    /// Queues that are not durable, and messages that are not persistent
    #[arg(long)]
    pub(crate) transient: bool,
    /// Consumers acknowledge nothing
    #[arg(long)]
    pub(crate) auto_ack: bool,
}

/// What all work in AMQP shares.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AmqpBroker {
    /// amqp://[user:password@]host[:port]; several nodes of a cluster get connections in turn
    #[arg(
        long,
        value_name = "url",
        value_delimiter = ',',
        env = "AMQP_URL",
        hide_env_values = true,
        default_value = "amqp://127.0.0.1:5672",
        value_parser = Address::parse_amqp
    )]
    pub(crate) url: Vec<Address>,
    /// What the names of queues begin with. They are deleted afterwards
    #[arg(long, default_value = "bench")]
    pub(crate) name: String,
    /// x-queue-type, such as quorum; the broker chooses otherwise
    #[arg(long, value_name = "type")]
    pub(crate) queue_type: Option<String>,
    /// Process id of the broker, for its CPU time and memory; of several, in the order of their addresses
    #[arg(long, value_name = "pid", value_delimiter = ',')]
    pub(crate) server_pid: Vec<u32>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

impl Amqp {
    pub(crate) fn split(self) -> (AmqpBroker, Job) {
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
                let steps = Steps {
                    kind: broker.kind(false),
                    payload_bytes: size,
                    stop: volume.stop(),
                };
                (broker, Job::AmqpSteps(steps))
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
                    kind: broker.kind(false),
                    payload_bytes: size,
                };
                (broker, Job::AmqpBacklog(backlog))
            }
            Self::Idle {
                queues,
                broker,
                duration,
            } => {
                let hold = Hold {
                    queues,
                    kind: broker.kind(false),
                    duration,
                };
                (broker, Job::AmqpQueues(hold))
            }
        }
    }
}

impl AmqpMessages {
    fn flow(&self, broker: &AmqpBroker, queues: usize, is_fanout: bool, volume: &Volume) -> Flow {
        Flow {
            queues,
            is_fanout,
            kind: broker.kind(self.transient),
            window: self.window,
            is_auto_ack: self.auto_ack,
            payload_bytes: self.size,
            stop: volume.stop(),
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

    fn kind(&self, is_transient: bool) -> Kind {
        Kind {
            name: self.name.clone(),
            is_transient,
            queue_type: self.queue_type.clone(),
        }
    }
}
