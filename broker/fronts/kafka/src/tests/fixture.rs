//! A Kafka frontend on a loopback port, over a standalone stream service with a simulated disk.

use std::sync::Arc;

use bytes::Bytes;
use front_common::port::Scope;
use front_common::serving::Serving;
use mainstem_auth::Access;
use mainstem_core::config::{AuthConfig, CoreLimits, Credential, Permissions, Quota, UserConfig};
use mainstem_core::{Node, Source};
use mainstem_routing::{Admission, Ingest, Message, Router};
use mainstem_storage::sim::{Disk, SimStorage};
use mainstem_streams::command::Conditions;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{
    Advisory, ConsumerInput, ConsumerRef, Delivery, DeliveryCapacity, FrontId, Options, Published, Service,
    ServiceParts, Status, StreamEvents, StreamRef, Streams, Target, TrustedClock,
};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::client::Client;
use crate::config::KafkaConfig;
use crate::{Front, TopicRoutes};

pub(super) const PASSWORD: &str = "secret";

pub(super) struct Fixture {
    pub(super) serving: Serving<Front>,
    _disk: Disk,
}

impl Fixture {
    /// Starts a broker without users.
    pub(super) async fn start() -> Self {
        Self::start_with(KafkaConfig::default(), &AuthConfig::default()).await
    }

    /// Starts a broker with the [`users`].
    pub(super) async fn start_with_users() -> Self {
        Self::start_with(KafkaConfig::default(), &users()).await
    }

    pub(super) async fn start_with(mut config: KafkaConfig, auth: &AuthConfig) -> Self {
        config.host = Some("127.0.0.1".to_owned());
        config.port = Some(0);
        let mut serving = Serving::new(front(config.clone(), auth));
        let front = Arc::clone(&serving.front);
        let clock = TrustedClock::system();
        let router = Router::new(&front.node, &clock, Arc::new(AdmitAll), false, Handle::current());
        let routes = TopicRoutes::new(&router, &front.node, &front.access);
        let disk = Disk::new(1);
        let SimStorage { log, state } = SimStorage::open(&disk).unwrap();
        let parts = ServiceParts {
            log,
            state,
            options: Options::default(),
            events: Arc::new(Events {
                front: Arc::clone(&front),
                routes: Arc::clone(&routes),
            }),
            clock,
            cluster: None,
        };
        let streams = Streams::start(parts).await.unwrap();
        router.open(&streams);
        streams.cluster().serve(Service::Kafka, &front, |front, request| {
            front.handle_peer_request(request)
        });
        front.set_streams(Some((streams, routes)));
        serving
            .bind(&config, Scope::Loopback, &Arc::new(Semaphore::new(64)))
            .unwrap();
        serving.open();
        Self { serving, _disk: disk }
    }

    pub(super) async fn connect(&self) -> Client {
        Client::connect(self.serving.listening().client.unwrap()).await
    }

    pub(super) async fn log_in(&self, user: &str) -> Client {
        let mut client = self.connect().await;
        assert_eq!(client.handshake(1, "PLAIN").await.error.0, 0);
        assert_eq!(client.authenticate(&format!("\0{user}\0{PASSWORD}")).await, 0);
        client
    }
}

/// A frontend without streams or listeners.
pub(super) fn front(config: KafkaConfig, auth: &AuthConfig) -> Front {
    let node = Node::new(CoreLimits::default());
    let access = Access::start(auth, &node.accounts, 1).unwrap();
    Front::new(node, config, access, Some("zone-a".to_owned()))
}

/// `admin` may do anything. `reader` may only consume `orders`, and `writer` may only produce to it.
pub(super) fn users() -> AuthConfig {
    let user = |name: &str, allowed: Option<[&[&str]; 2]>| UserConfig {
        name: name.to_owned(),
        credential: Credential::Password(PASSWORD.to_owned()),
        account: "A".to_owned(),
        permissions: allowed.map(|[publish, subscribe]| {
            let mut permissions = Permissions::default();
            permissions.publish.allow = Some(publish.iter().map(ToString::to_string).collect());
            permissions.subscribe.allow = Some(subscribe.iter().map(ToString::to_string).collect());
            Arc::new(permissions)
        }),
        allowed_connection_types: None,
        virtual_hosts: Vec::new(),
        rabbitmq_tags: Vec::new(),
        admin_role: None,
        quota: Quota::default(),
    };
    AuthConfig {
        users: vec![
            user("admin", None),
            user("reader", Some([&["unused"], &["orders"]])),
            user("writer", Some([&["orders"], &["unused"]])),
        ],
        ..AuthConfig::default()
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
    front: Arc<Front>,
    routes: Arc<TopicRoutes>,
}

impl StreamEvents for Events {
    fn on_published(&self, front: FrontId, _: &str, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        if front == FrontId::KAFKA {
            self.front.published(outcomes);
        }
    }

    fn stream_changed(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        self.routes.stream_changed(stream, config);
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
