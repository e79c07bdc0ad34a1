//! Converts parsed arguments to a job.

use anyhow::{Result, bail};

use crate::args::{Common, Load, Mqtt, MqttBroker, StorageArgs, Volume, Work};
use crate::flow::{Flow, Subjects};
use crate::idle::{Idle, Protocol};
use crate::jetstream::{self, JetStreamBenchmark, Pacing};
use crate::job::Job;
use crate::latency::FixedRateLatency;
use crate::listen::Listen;
use crate::publish::Stop;
use crate::request::RequestReply;
use crate::units::ClientCounts;
use crate::{Background, Target, mqtt};

impl Work {
    /// Splits the arguments into connection settings and the job to run.
    pub(super) fn into_broker_and_job(self) -> Result<(Common, Job)> {
        Ok(match self {
            Self::Pub {
                publishers,
                common,
                load,
            } => {
                let flow = Flow {
                    publishers,
                    ..default_flow(&common, &load)
                };
                (common, Job::Flow(flow))
            }
            Self::Pubsub {
                sides:
                    ClientCounts {
                        senders: publishers,
                        receivers: subscribers,
                    },
                one_subject,
                common,
                load,
            } => {
                let subjects = if one_subject {
                    Subjects::One
                } else {
                    Subjects::Pairs
                };
                let flow = Flow {
                    publishers,
                    subscribers,
                    subjects,
                    ..default_flow(&common, &load)
                };
                (common, Job::Flow(flow))
            }
            Self::Fanout {
                subscribers,
                common,
                load,
            } => {
                let flow = Flow {
                    subscribers,
                    ..default_flow(&common, &load)
                };
                (common, Job::Flow(flow))
            }
            Self::Queue {
                sides:
                    ClientCounts {
                        senders: publishers,
                        receivers: subscribers,
                    },
                groups,
                common,
                load,
            } => {
                let flow = Flow {
                    publishers,
                    subscribers,
                    queue_groups: groups,
                    ..default_flow(&common, &load)
                };
                (common, Job::Flow(flow))
            }
            Self::Sub {
                subscribers,
                queue,
                common,
                volume,
            } => {
                let subject = common.subject.clone();
                let background = common.background();
                let stop = volume.stop_condition();
                (
                    common,
                    Job::Listen(Listen {
                        subscribers,
                        subject,
                        queue_group: queue,
                        stop,
                        background,
                    }),
                )
            }
            Self::Request {
                sides,
                size,
                common,
                volume,
            } => {
                let requests = RequestReply {
                    requesters: sides.senders,
                    responders: sides.receivers,
                    subject: common.subject.clone(),
                    payload_bytes: size,
                    stop: volume.stop_condition(),
                    background: common.background(),
                };
                (common, Job::Requests(requests))
            }
            Self::Latency {
                sides,
                size,
                rate,
                common,
                volume,
            } => {
                let latency = FixedRateLatency {
                    publishers: sides.senders,
                    subscribers: sides.receivers,
                    subject: common.subject.clone(),
                    payload_bytes: size,
                    rate,
                    stop: volume.stop_condition(),
                    background: common.background(),
                };
                (common, Job::Latency(latency))
            }
            Self::Idle {
                connections,
                common,
                duration,
            } => {
                let subject = common.subject.clone();
                (
                    common,
                    Job::Idle(Idle {
                        protocol: Protocol::Nats,
                        connections,
                        duration,
                        subject,
                    }),
                )
            }
            Self::Store {
                publishers,
                outstanding,
                rate,
                streams,
                subjects,
                limits,
                common,
                storage,
            } => {
                let work = jetstream::Work::Publish {
                    publishers,
                    pacing: rate.map_or(Pacing::Outstanding(outstanding), Pacing::Rate),
                    streams,
                    subjects,
                    limits,
                };
                (common, storage.job(work))
            }
            Self::Put {
                clients,
                outstanding,
                keys,
                random,
                common,
                storage,
            } => {
                let work = jetstream::Work::Put {
                    clients,
                    outstanding,
                    keys,
                    at_random: random,
                };
                (common, storage.job(work))
            }
            Self::Get {
                clients,
                keys,
                common,
                storage,
            } => (common, storage.job(jetstream::Work::Get { clients, keys })),
            Self::Replay {
                stored,
                common,
                storage,
            } => (common, storage.job(jetstream::Work::Replay { messages: stored })),
            Self::Pull {
                clients,
                stored,
                common,
                storage,
            } => {
                let work = jetstream::Work::Pull {
                    clients,
                    messages: stored,
                };
                (common, storage.job(work))
            }
            Self::Streams {
                streams,
                common,
                storage,
            } => (common, storage.job(jetstream::Work::IdleStreams { streams })),
            Self::KillLeader { common, storage } => (common, storage.job(jetstream::Work::KillLeader)),
            Self::Mqtt { .. } | Self::Amqp { .. } | Self::Kafka { .. } => {
                bail!("not a single NATS benchmark")
            }
        })
    }
}

impl Mqtt {
    pub(super) fn into_broker_and_job(self) -> (MqttBroker, Job) {
        match self {
            Self::Pubsub {
                sides,
                qos,
                window,
                into_queue,
                into_topic,
                size,
                broker,
                volume,
            } => {
                let flow = mqtt::Flow {
                    publishers: sides.senders,
                    subscribers: sides.receivers,
                    qos,
                    window,
                    topic: broker.topic.clone(),
                    payload_bytes: size,
                    stop: volume.stop_condition(),
                };
                let queue = into_queue.map(mqtt::Destination::Queue);
                match queue.or(into_topic.map(mqtt::Destination::Topic)) {
                    Some(destination) => (
                        broker,
                        Job::MqttCrossProtocol(mqtt::CrossProtocol { flow, destination }),
                    ),
                    None => (broker, Job::Mqtt(flow)),
                }
            }
            Self::Idle {
                connections,
                broker,
                duration,
            } => {
                let idle = Idle {
                    protocol: Protocol::Mqtt,
                    connections,
                    duration,
                    subject: broker.topic.clone(),
                };
                (broker, Job::Idle(idle))
            }
            Self::Offline {
                sessions,
                broker,
                duration,
            } => {
                let offline = mqtt::Offline {
                    sessions,
                    duration,
                    topic: broker.topic.clone(),
                };
                (broker, Job::MqttOffline(offline))
            }
        }
    }
}

/// A flow with one publisher and no subscribers, which each subcommand adjusts.
fn default_flow(common: &Common, load: &Load) -> Flow {
    Flow {
        publishers: 1,
        subscribers: 0,
        subjects: Subjects::One,
        queue_groups: 0,
        subject: common.subject.clone(),
        subjects_per_publisher: load.spread,
        distinct_subscription_ids: load.own_ids,
        payload_bytes: load.size,
        stop: load.volume.stop_condition(),
        batch_bytes: load.batch,
        window_bytes: load.window as u64,
        background: common.background(),
    }
}

impl StorageArgs {
    fn job(&self, work: jetstream::Work) -> Job {
        Job::JetStream(JetStreamBenchmark {
            work,
            payload_bytes: self.size,
            in_memory: self.memory,
            replicas: self.replicas,
            stop: self.volume.stop_condition(),
        })
    }
}

impl Common {
    pub(super) fn target(&self) -> Target {
        Target {
            addresses: self.url.clone(),
            server_pids: self.server_pid.clone(),
        }
    }

    fn background(&self) -> Background {
        Background {
            subscriptions: self.extra_subs,
            connections: self.extra_connections,
        }
    }
}

impl MqttBroker {
    pub(super) fn target(&self) -> Target {
        Target {
            addresses: self.url.clone(),
            server_pids: self.server_pid.clone(),
        }
    }
}

impl Volume {
    pub(crate) fn stop_condition(&self) -> Stop {
        self.msgs.map_or(Stop::After(self.duration), Stop::AfterMessages)
    }
}
