//! Follows a message from its entry point. Each hop uses the same code that routes real messages.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mainstem_auth::Actor;
use mainstem_core::auth::Principal;
use mainstem_core::{address, subject};
use mainstem_queues::{
    QueueDeclaration, is_queue, name_of, permissions, stream_name_of, subject_of_exchange, topics,
};
use mainstem_routing::sources::SourcedCopy;
use mainstem_routing::{Message, Routes};
use mainstem_streams::StreamRef;
use mainstem_streams::command::StreamId;
use mainstem_topics::Topic;
use wire_amqp::{Properties, Table};

use super::graph::{Graph, Link, flow_node};
use super::observe::StreamTarget;
use super::{ObserveFlow, sharing};
use crate::message_ops::publish::exchange_and_key;
use crate::message_ops::{authorize, lossy_text, require};
use crate::model::Protocol;
use crate::model::messages::{AddressKind, FlowKind, FlowNode, FlowQuery};
use crate::{Kind, Result, Service, Store};

/// Limit on traced subjects: a cycle of transforms can produce new subjects indefinitely.
const MAX_SUBJECTS: usize = 64;
const MAX_STEPS: usize = 50_000;
const HIDDEN_WARNING: &str = "destinations that you may not read are left out";

/// A pending hop of the message to a subject or a stream.
struct Step {
    link: Link,
    subject: Vec<u8>,
    headers: Bytes,
    hop: Hop,
}

#[derive(Clone)]
enum Hop {
    /// A publish to a subject. `forwarder` is the stream that forwarded the message, which is excluded as a destination.
    Publish {
        from_exchange: bool,
        forwarder: Option<StreamId>,
    },
    Store(StreamRef),
}

impl Step {
    /// A step that stores a published message in `stream`, applying the stream's subject transform.
    fn store(link: Link, stream: StreamRef, subject: Vec<u8>, headers: Bytes) -> Self {
        Self {
            link,
            subject: stream.transformed_subject(&subject).unwrap_or(subject),
            headers,
            hop: Hop::Store(stream),
        }
    }
}

pub(super) struct Trace<'a> {
    store: &'a Store,
    actor: &'a Actor,
    principal: &'a Principal,
    routes: Arc<Routes>,
    steps: VecDeque<Step>,
    published: HashSet<(String, bool, Option<StreamId>)>,
    /// The Kafka topic that the message is produced to. Only there can a record lack a key; in other topics the key defaults to
    /// the subject.
    entry_topic: Option<String>,
    pub(super) graph: Graph,
    pub(super) request: ObserveFlow,
    /// The stream IDs of each durable destination, in the order of its partitions.
    pub(super) partitions: HashMap<String, Vec<u64>>,
    pub(super) copies: Vec<SourcedCopy>,
}

impl<'a> Trace<'a> {
    pub(super) async fn run(
        service: &Service,
        store: &'a Store,
        actor: &'a Actor,
        query: &FlowQuery,
    ) -> Result<Self> {
        let principal = actor.principal();
        let account = &principal.account().name;
        let mut trace = Self {
            store,
            actor,
            principal,
            routes: store.router.routes(account),
            steps: VecDeque::new(),
            published: HashSet::new(),
            entry_topic: None,
            graph: Graph::default(),
            request: ObserveFlow {
                account: account.clone(),
                ..ObserveFlow::default()
            },
            partitions: HashMap::new(),
            copies: Vec::new(),
        };
        if store.streams.cluster().refresh().await.is_err() || trace.routes.ready().await.is_err() {
            trace
                .graph
                .warn("there is no quorum, so routes may be outdated".into());
        }
        trace.enter(service, query).await?;
        for _ in 0..MAX_STEPS {
            let Some(step) = trace.steps.pop_front() else {
                return Ok(trace);
            };
            match &step.hop {
                Hop::Publish {
                    from_exchange,
                    forwarder,
                } => trace.publish(&step, *from_exchange, *forwarder),
                Hop::Store(stream) => trace.append(&step, stream),
            };
            tokio::task::coop::consume_budget().await;
        }
        trace
            .graph
            .warn("the flow is too large to follow to its end".into());
        Ok(trace)
    }

    async fn enter(&mut self, service: &Service, query: &FlowQuery) -> Result<()> {
        let name = &query.name;
        let key = query.key.as_deref().filter(|key| !key.is_empty());
        let fields = front_http_common::parse_json(query.headers.as_deref().unwrap_or("{}").as_bytes())
            .map_err(|_| Kind::Invalid.with("headers must be a JSON object"))?;
        let table = front_clients::amqp::table(&fields)?;
        let mut encoded = Vec::new();
        let properties = Properties {
            headers: Table::new(&table).ok(),
            ..Properties::default()
        };
        wire_amqp::encode::properties(&mut encoded, &properties);
        let headers = Bytes::from(mainstem_message::amqp::encode(None, &encoded));
        let mut subject = Vec::new();
        match query.kind {
            AddressKind::Subject => subject.extend(name.bytes()),
            AddressKind::Mqtt if name.is_empty() || name.contains(['+', '#']) => {}
            AddressKind::Mqtt => address::to_subject(name.as_bytes(), &mut subject),
            AddressKind::Topic => return self.enter_topic(name, key, headers).await,
            AddressKind::Exchange | AddressKind::Queue => {
                return match exchange_and_key(query.kind, name, key) {
                    ("", queue) => self.enter_queue(service, queue, headers).await,
                    (exchange, key) => self.enter_exchange(exchange, key, &properties, headers).await,
                };
            }
        }
        require(
            subject::is_valid_literal(&subject),
            "expected one subject or topic, without wildcards",
        )?;
        authorize(self.principal.may_receive(&subject), "read", name)?;
        self.map(Step {
            link: Link::default(),
            subject,
            headers,
            hop: Hop::Publish {
                from_exchange: false,
                forwarder: None,
            },
        });
        Ok(())
    }

    async fn enter_topic(&mut self, name: &str, key: Option<&str>, headers: Bytes) -> Result<()> {
        let scope = self.store.topics.scope(self.principal);
        let topic = scope.open_topic(name, false).await?;
        let subject = topic.subject().ok_or_else(|| {
            Kind::Invalid.with(format!(
                "{name:?} is a stream with several subjects: enter one of them"
            ))
        })?;
        let headers: Bytes = key.map_or(headers.clone(), |key| {
            mainstem_message::with_key(&headers, key.as_bytes()).into()
        });
        // Producers choose the partition, so follow all of them.
        for partition in 0..topic.partitions as i32 {
            let stream = scope.partition(Some(&topic), partition, Topic::may_read)?;
            self.steps.push_back(Step::store(
                Link::default(),
                stream,
                subject.clone(),
                headers.clone(),
            ));
        }
        self.entry_topic = Some(topic.name);
        Ok(())
    }

    async fn enter_queue(&mut self, service: &Service, name: &str, headers: Bytes) -> Result<()> {
        self.store
            .queues
            .check_subscription(self.principal, &QueueDeclaration::named(name))?;
        let queue = service
            .find_stream(self.principal, &stream_name_of(name), ("queue", name))
            .await?;
        self.steps.push_back(Step::store(
            Link::default(),
            queue,
            mainstem_queues::subject_of(name).into(),
            headers,
        ));
        Ok(())
    }

    async fn enter_exchange(
        &mut self,
        name: &str,
        key: &str,
        properties: &Properties<'_>,
        headers: Bytes,
    ) -> Result<()> {
        let store = self.store;
        let account = &self.principal.account().name;
        let resource = if name == topics::EXCHANGE {
            topics::subject_of(key.as_bytes())
        } else {
            subject_of_exchange(name).into()
        };
        authorize(
            self.principal.may_receive(&resource)
                || permissions::publish(self.principal, name, key.as_bytes()).is_ok(),
            "read exchange",
            name,
        )?;
        let topology = store.queues.topology(account).await?;
        let node = FlowNode {
            protocol: Some(Protocol::Amqp),
            detail: Some(topology.exchange(name)?.kind.into()),
            ..flow_node(FlowKind::Exchange, name, name)
        };
        let link = Link::new(&node.id, Some(key).filter(|key| !key.is_empty()));
        self.graph.add(Link::default(), node);
        self.request.exchange = Some(name.to_owned());
        let reaches_topic = topology.route(
            name,
            &mainstem_exchanges::Message {
                keys: &[key.as_bytes()],
                properties,
            },
            mainstem_exchanges::Delays::Pass,
            |queue| {
                if let Ok(stream) = store.streams.find(account, &stream_name_of(queue)) {
                    self.steps.push_back(Step::store(
                        link.clone(),
                        stream,
                        mainstem_queues::subject_of(queue).into(),
                        headers.clone(),
                    ));
                }
            },
        )?;
        if reaches_topic && let Some(subject) = topics::routed_subject(key.as_bytes()) {
            self.map(Step {
                link,
                subject,
                headers,
                hop: Hop::Publish {
                    from_exchange: true,
                    forwarder: None,
                },
            });
        }
        Ok(())
    }

    /// Queues a publish under each subject that the account's mappings may give it.
    fn map(&mut self, step: Step) {
        for (link, subject) in sharing::add_mapping(&mut self.graph, self.actor, step.link, step.subject) {
            self.steps.push_front(Step {
                link,
                subject,
                headers: step.headers.clone(),
                hop: step.hop.clone(),
            });
        }
    }

    fn publish(&mut self, step: &Step, from_exchange: bool, forwarder: Option<StreamId>) -> Option<()> {
        let name = lossy_text(&step.subject);
        self.proceed_if(self.principal.may_receive(&step.subject), HIDDEN_WARNING)?;
        self.proceed_if(
            self.request.subjects.len() < MAX_SUBJECTS,
            "the message is republished on more subjects than are shown",
        )?;
        let id = self
            .graph
            .add(step.link.clone(), flow_node(FlowKind::Subject, &name, &name))?;
        self.request.subjects.insert(name.clone());
        self.published
            .insert((name, from_exchange, forwarder))
            .then_some(())?;
        sharing::add_imports(&mut self.graph, self.actor, &id, &step.subject);
        let (targets, result) = self.routes.probe(&Message {
            bypasses_taps: true,
            subject: &step.subject,
            headers: &step.headers,
            from_exchange,
            exclude: forwarder.as_slice(),
            ..Message::default()
        });
        if let Err(error) = result {
            self.graph
                .warn(format!("a destination refuses the message: {error}"));
        }
        for target in targets {
            let label = match self.store.topics.scope(self.principal).topic_of(&target.stream) {
                Some((topic, partition)) if topic.is_created_as_topic() => {
                    Some(format!("mainstem.from, partition {partition}"))
                }
                _ if target.subject != step.subject => Some(topics::EXCHANGE.to_owned()),
                _ => None,
            };
            let headers = target.headers.unwrap_or_else(|| step.headers.clone());
            self.steps.push_back(Step::store(
                Link::new(&id, label.as_deref()),
                target.stream,
                target.subject,
                headers,
            ));
        }
        Some(())
    }

    fn append(&mut self, step: &Step, stream: &StreamRef) -> Option<()> {
        let store = self.store;
        let subject = &step.subject[..];
        let topic = store
            .topics
            .scope(self.principal)
            .topic_of(stream)
            .map(|(topic, _)| topic)
            .filter(|topic| topic.is_created_as_topic() || topic.may_read(self.principal));
        let (node, is_readable) = self.describe(stream, topic.as_ref(), subject);
        self.proceed_if(is_readable, HIDDEN_WARNING)?;
        let id = self.graph.add(step.link.clone(), node)?;
        self.register(&id, stream, topic.as_ref());
        self.request
            .streams
            .get_mut(&stream.id().0)?
            .subjects
            .insert(lossy_text(subject))
            .then_some(())?;

        for copy in store.sources.copies(stream, subject) {
            let link = Link::new(&id, Some(if copy.is_mirror { "mirror" } else { "source" }));
            self.steps.push_back(Step {
                link,
                subject: copy.subject.clone(),
                headers: step.headers.clone(),
                hop: Hop::Store(copy.stream.clone()),
            });
            if !self
                .copies
                .iter()
                .any(|known| known.stream.id() == copy.stream.id() && known.source == copy.source)
            {
                self.copies.push(copy);
            }
        }
        let name = topic.as_ref().map_or(&**stream.name(), |topic| &topic.name);
        let key = mainstem_message::kafka::decode(&step.headers).key;
        let key = key
            .as_deref()
            .or((self.entry_topic.as_deref() != Some(name)).then_some(subject));
        let forwarded = topic
            .as_ref()
            .and_then(|topic| store.topics.routes().destination(stream.account(), topic, key));
        for (setting, destination) in [
            ("republish", store.republisher.destination(stream, subject)),
            ("mainstem.to", forwarded),
        ] {
            let hop = Hop::Publish {
                from_exchange: false,
                forwarder: Some(stream.id()),
            };
            match destination {
                Some(Ok(subject)) => {
                    let next = Step {
                        link: Link::new(&id, Some(setting)),
                        subject,
                        headers: step.headers.clone(),
                        hop,
                    };
                    match setting {
                        "mainstem.to" => self.map(next),
                        _ => self.steps.push_back(next),
                    }
                }
                Some(Err(reason)) => self.graph.warn(format!(
                    "{setting} of {name:?} does not forward the message: {reason}"
                )),
                None => {}
            }
        }
        Some(())
    }

    /// Returns the flow node for the queue, topic, bucket or stream that `stream` backs, and whether the user may read the
    /// message there.
    fn describe(&self, stream: &StreamRef, topic: Option<&Topic>, subject: &[u8]) -> (FlowNode, bool) {
        let node = |kind, protocol, name: &str, detail| FlowNode {
            protocol: Some(protocol),
            detail,
            ..flow_node(kind, name, name)
        };
        if is_queue(stream) {
            let name = name_of(stream);
            let protocol = if subject.starts_with(mainstem_queues::topic_prefix_of(stream).as_bytes()) {
                Protocol::Stomp
            } else {
                Protocol::Amqp
            };
            return (
                node(FlowKind::Queue, protocol, &name, None),
                self.store
                    .queues
                    .check_subscription(self.principal, &QueueDeclaration::named(&name))
                    .is_ok(),
            );
        }
        if let Some(topic) = topic.filter(|topic| topic.is_created_as_topic()) {
            let detail = (topic.partitions > 1).then(|| format!("{} partitions", topic.partitions));
            return (
                node(FlowKind::Topic, Protocol::Kafka, &topic.name, detail),
                topic.may_read(self.principal),
            );
        }
        let (kind, name) = stream
            .name()
            .strip_prefix("KV_")
            .map_or((FlowKind::Stream, &**stream.name()), |bucket| {
                (FlowKind::Bucket, bucket)
            });
        let renamed = (!self.request.subjects.contains(&lossy_text(subject)))
            .then(|| format!("stored as {}", lossy_text(subject)));
        (
            node(kind, Protocol::Nats, name, renamed),
            self.principal.may_receive(subject),
        )
    }

    /// Adds a destination and all its partitions to the request that the nodes report on.
    fn register(&mut self, id: &str, stream: &StreamRef, topic: Option<&Topic>) {
        if self.partitions.contains_key(id) {
            return;
        }
        let scope = self.store.topics.scope(self.principal);
        let mut streams = vec![stream.id().0];
        if let Some(topic) = topic {
            self.request.topics.insert(topic.name.clone(), id.to_owned());
            let partitions = (0..topic.partitions as i32)
                .map_while(|number| scope.partition(Some(topic), number, Topic::may_read).ok());
            streams = partitions.map(|partition| partition.id().0).collect();
        } else if is_queue(stream) {
            self.request.queues.insert(name_of(stream));
        }
        self.request.streams.extend(streams.iter().map(|stream| {
            (
                *stream,
                StreamTarget {
                    node: id.to_owned(),
                    ..StreamTarget::default()
                },
            )
        }));
        self.partitions.insert(id.to_owned(), streams);
    }

    fn proceed_if(&mut self, condition: bool, warning: &str) -> Option<()> {
        if !condition {
            self.graph.warn(warning.to_owned());
        }
        condition.then_some(())
    }
}
