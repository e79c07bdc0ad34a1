//! A router on a standalone stream service with a simulated disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::config::CoreLimits;
use mainstem_core::{Node, Source};
use mainstem_record::Origin;
use mainstem_storage::sim::{Disk, SimStorage};
use mainstem_streams::command::Conditions;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{
    Advisory, ConsumerInput, ConsumerRef, Delivery, DeliveryCapacity, Error, FrontId, InfoOptions, Options,
    Published, ServiceParts, Status, StreamEvents, StreamRef, Streams, Target, TrustedClock,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::dispatch::flush;
use crate::outcomes::{Outcome, Waiter};
use crate::{Admission, Destination, Ingest, Message, Router, Routes};

pub(super) const ACCOUNT: &str = "A";
const DEADLINE: Duration = Duration::from_secs(20);

pub(super) struct Fixture {
    pub(super) streams: Arc<Streams>,
    pub(super) router: Arc<Router>,
    pub(super) routes: Arc<Routes>,
    events: Arc<Events>,
    _disk: Disk,
}

impl Fixture {
    pub(super) async fn start() -> Self {
        let node = Node::new(CoreLimits::default());
        let clock = TrustedClock::system();
        let router = Router::new(&node, &clock, Arc::new(AdmitAll), false, Handle::current());
        let events = Arc::new(Events {
            router: Arc::clone(&router),
            responses: Mutex::default(),
        });
        let disk = Disk::new(1);
        let SimStorage { log, state } = SimStorage::open(&disk).unwrap();
        let parts = ServiceParts {
            log,
            state,
            options: Options::default(),
            events: Arc::<Events>::clone(&events),
            clock,
            cluster: None,
        };
        let streams = Streams::start(parts).await.unwrap();
        router.open(&streams);
        Self {
            routes: router.routes(ACCOUNT),
            streams,
            router,
            events,
            _disk: disk,
        }
    }

    pub(super) async fn create(&self, config: StreamConfig) -> StreamRef {
        let name = config.name.clone();
        self.streams.create_stream(ACCOUNT, config, false).await.unwrap();
        self.streams.find(ACCOUNT, &name).unwrap()
    }

    /// Creates a stream, and routes `filter` to it as a binding does to a queue.
    pub(super) async fn bind(&self, filter: &str, config: StreamConfig) -> StreamRef {
        let stream = self.create(config).await;
        self.route(stream.name(), filter, Queue(stream.clone()));
        stream
    }

    pub(super) fn route(&self, key: &str, filter: &str, destination: impl Destination) {
        self.routes.set(key, vec![filter.into()], Arc::new(destination));
    }

    /// The sorted names of the streams that would store the message.
    pub(super) fn reached(&self, message: &Message<'_>) -> Vec<String> {
        let (targets, result) = self.routes.probe(message);
        assert_eq!(result, Ok(()));
        let mut names: Vec<_> = targets
            .iter()
            .map(|target| target.stream.name().to_string())
            .collect();
        names.sort();
        names
    }

    /// Publishes as a client that awaits its acknowledgement. Returns `None` if no destination stores the message.
    pub(super) async fn publish(&self, message: &Message<'_>) -> Option<Outcome> {
        let (client, outcome) = oneshot::channel();
        if self
            .routes
            .submit(message, Waiter::Client(client), None)
            .is_some()
        {
            return None;
        }
        flush();
        Some(timeout(DEADLINE, outcome).await.unwrap().unwrap())
    }

    /// Publishes as the broker does for a will or a dead letter.
    pub(super) async fn send(&self, message: &Message<'_>) -> Result<(), Error> {
        timeout(DEADLINE, self.routes.send(message).stored())
            .await
            .unwrap()
    }

    /// The number of messages in a stream.
    pub(super) async fn stored(&self, name: &str) -> u64 {
        let options = InfoOptions::default();
        self.streams
            .stream_info(ACCOUNT, name, &options)
            .await
            .unwrap()
            .state
            .msgs
    }

    /// The failure counters that are not zero.
    pub(super) fn failures(&self) -> Vec<(&'static str, u64)> {
        self.router.failures().filter(|(_, count)| *count > 0).collect()
    }

    /// The outcomes that frontends have received since the last call.
    pub(super) fn take_responses(&self) -> Vec<(FrontId, Outcome)> {
        std::mem::take(&mut self.events.responses.lock())
    }
}

pub(super) fn stream(name: &str, subjects: &[&str]) -> StreamConfig {
    StreamConfig {
        name: name.into(),
        subjects: subjects.iter().map(|&subject| subject.into()).collect(),
        ..StreamConfig::default()
    }
}

/// A message from an AMQP client.
pub(super) fn message(subject: &str) -> Message<'_> {
    Message {
        origin: Origin::AMQP,
        subject: subject.as_bytes(),
        payload: b"a payload of some length",
        ..Message::default()
    }
}

/// A destination that stores every message in one stream.
pub(super) struct Queue(pub(super) StreamRef);

impl Queue {
    pub(super) fn copy(&self) -> crate::Target {
        crate::Target {
            stream: self.0.clone(),
            subject: self.0.name().as_bytes().to_vec(),
            headers: None,
        }
    }
}

impl Destination for Queue {
    fn resolve(&self, _: &Message<'_>, targets: &mut Vec<crate::Target>) -> Result<(), Error> {
        targets.push(self.copy());
        Ok(())
    }
}

/// A destination that refuses every message.
pub(super) struct Refusing(pub(super) Error);

impl Destination for Refusing {
    fn resolve(&self, _: &Message<'_>, _: &mut Vec<crate::Target>) -> Result<(), Error> {
        Err(self.0.clone())
    }
}

struct AdmitAll;

impl Admission for AdmitAll {
    fn admit<'a>(&self, _: &StreamRef, _: &[u8], _: &'a [u8]) -> Option<Conditions<'a>> {
        Some(Conditions::default())
    }

    fn user(&self, _: Source) -> Box<str> {
        Box::default()
    }

    fn take_batched(&self, _: &Ingest, _: &Message<'_>, _: &[u8]) -> bool {
        false
    }
}

struct Events {
    router: Arc<Router>,
    responses: Mutex<Vec<(FrontId, Outcome)>>,
}

impl StreamEvents for Events {
    fn on_published(&self, front: FrontId, account: &str, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        if front == FrontId::ROUTER {
            self.router.published(account, outcomes);
        } else {
            self.responses
                .lock()
                .extend(outcomes.map(|published| (front, published.result)));
        }
    }

    fn stream_changed(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        self.router.stream_changed(stream, config);
    }

    fn deliver(&self, _: &Target, _: &ConsumerRef, _: &[Delivery<'_>]) -> DeliveryCapacity {
        DeliveryCapacity::Available
    }

    fn send_status(&self, _: &Target, _: &ConsumerRef, _: &Status) {}

    fn added_bytes(&self, _: &ConsumerRef, _: &Delivery<'_>) -> isize {
        0
    }

    fn has_interest(&self, _: &str, _: &[u8]) -> bool {
        false
    }

    fn on_ack_committed(&self, _: &str, _: Bytes) {}

    fn forward_to_leader(&self, _: &ConsumerRef, _: ConsumerInput) {}

    fn publish_advisory(&self, _: &str, _: Advisory) {}
}
