//! Converts parsed arguments to a job.

use anyhow::{Result, bail};

use crate::args::{Common, Load, Mqtt, MqttBroker, StorageArgs, Volume, Work};
use crate::flow::{Flow, Subjects};
use crate::idle::Idle;
use crate::job::Job;
use crate::latency::FixedRateLatency;
use crate::listen::Listen;
use crate::protocol::Protocol;
use crate::publish::Stop;
use crate::request::Requests;
use crate::stored::{self, Pacing, Stored};
use crate::units::ClientCounts;
use crate::{Background, Target, mqtt};

impl Work {
    /// Splits the arguments into connection settings and the job to run.
    pub(super) fn split(self) -> Result<(Common, Job)> {
        Ok(match self {
            Self::Pub {
                publishers,
                common,
                load,
            } => {
                let flow = Flow {
                    publishers,
                    ..flow(&common, &load)
                };
                (common, Job::Flow(flow))
            }
            Self::Pubsub {
                sides:
                    ClientCounts {
                        from: publishers,
                        to: subscribers,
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
                    ..flow(&common, &load)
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
                    ..flow(&common, &load)
                };
                (common, Job::Flow(flow))
            }
            Self::Queue {
                sides:
                    ClientCounts {
                        from: publishers,
                        to: subscribers,
                    },
                groups,
                common,
                load,
            } => {
                let flow = Flow {
                    publishers,
                    subscribers,
                    queue_groups: groups,
                    ..flow(&common, &load)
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
                let stop = volume.stop();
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
                let requests = Requests {
                    requesters: sides.from,
                    responders: sides.to,
                    subject: common.subject.clone(),
                    payload_bytes: size,
                    stop: volume.stop(),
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
                    publishers: sides.from,
                    subscribers: sides.to,
                    subject: common.subject.clone(),
                    payload_bytes: size,
                    rate,
                    stop: volume.stop(),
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
                let work = stored::Work::Publish {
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
                let work = stored::Work::Put {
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
            } => (common, storage.job(stored::Work::Get { clients, keys })),
            Self::Replay {
                stored,
                common,
                storage,
            } => (common, storage.job(stored::Work::Replay { messages: stored })),
            Self::Pull {
                clients,
                stored,
                common,
                storage,
            } => {
                let work = stored::Work::Pull {
                    clients,
                    messages: stored,
                };
                (common, storage.job(work))
            }
            Self::Streams {
                streams,
                common,
                storage,
            } => (common, storage.job(stored::Work::Hold { streams })),
            Self::KillLeader { common, storage } => (common, storage.job(stored::Work::KillLeader)),
            Self::Compare(_) | Self::Mqtt { .. } | Self::Amqp { .. } | Self::Kafka { .. } => {
                bail!("not a single NATS benchmark")
            }
        })
    }
}

impl Mqtt {
    pub(super) fn split(self) -> (MqttBroker, Job) {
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
                    publishers: sides.from,
                    subscribers: sides.to,
                    qos,
                    window,
                    topic: broker.topic.clone(),
                    payload_bytes: size,
                    stop: volume.stop(),
                };
                let queue = into_queue.map(mqtt::Destination::Queue);
                match queue.or(into_topic.map(mqtt::Destination::Topic)) {
                    Some(destination) => (broker, Job::MqttCross(mqtt::CrossProtocol { flow, destination })),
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
fn flow(common: &Common, load: &Load) -> Flow {
    Flow {
        publishers: 1,
        subscribers: 0,
        subjects: Subjects::One,
        queue_groups: 0,
        subject: common.subject.clone(),
        spread: load.spread,
        own_ids: load.own_ids,
        payload_bytes: load.size,
        stop: load.volume.stop(),
        batch_bytes: load.batch,
        window_bytes: load.window as u64,
        background: common.background(),
    }
}

impl StorageArgs {
    fn job(&self, work: stored::Work) -> Job {
        Job::Stored(Stored {
            work,
            payload_bytes: self.size,
            in_memory: self.memory,
            replicas: self.replicas,
            stop: self.volume.stop(),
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
    pub(crate) fn stop(&self) -> Stop {
        self.msgs.map_or(Stop::After(self.duration), Stop::AfterMessages)
    }
}
