//! The service and its two HTTP APIs on loopback ports, over a standalone stream service with a simulated disk.
//!
//! The node has no workers and no messaging frontends, so it cannot publish or call the JetStream API.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use front_clients::Clients;
use front_common::port::Scope;
use front_common::serving::Serving;
use front_http_common::{Api, App, Front, HttpConfig};
use futures_util::future::BoxFuture;
use mainstem_auth::Access;
use mainstem_core::account::AccountId;
use mainstem_core::auth::Role;
use mainstem_core::config::{
    AccountConfig, AuthConfig, CoreLimits, Credential, Permissions, Quota, SYSTEM_ACCOUNT, UserConfig,
};
use mainstem_core::{Node, Source};
use mainstem_exchanges::Topologies;
use mainstem_identity::{Directory, Oidc};
use mainstem_mqtt_store::admin::client_info::ClientEntry;
use mainstem_mqtt_store::admin::clients::{ClientQuery, Cursor};
use mainstem_mqtt_store::admin::{Frontend, TraceRequest};
use mainstem_queues::{Backend, Queues};
use mainstem_routing::sources::Sources;
use mainstem_routing::{Admission, Ingest, Message, Republisher, Router};
use mainstem_storage::Storage;
use mainstem_storage::sim::{Disk, SimStorage};
use mainstem_streams::command::Conditions;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{
    Advisory, ConsumerInput, ConsumerRef, Delivery, DeliveryCapacity, FrontId, Published, Status,
    StreamEvents, StreamRef, Streams, Target, TrustedClock,
};
use mainstem_topics::Topics;
use mainstem_topics::routes::TopicRoutes;
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::{Service, ServiceParts, Store};

pub(super) const PASSWORD: &str = "hunter2";
const DEADLINE: Duration = Duration::from_secs(20);

pub(super) struct Fixture {
    pub(super) service: Arc<Service>,
    console: Serving<Front>,
    rabbitmq: Serving<Front>,
    _disk: Disk,
    _directory: TempDir,
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) head: String,
    /// The response's JSON body, or null if it has none.
    pub(super) body: Value,
}

impl Fixture {
    /// Starts a broker with the [`users`].
    pub(super) async fn start() -> Self {
        let node = Node::new(CoreLimits::default());
        let access = Access::start(&users(), &node.accounts, 1).unwrap();
        let disk = Disk::new(1);
        let directory = tempfile::tempdir().unwrap();
        let store = start_store(&node, &access, &disk, &directory).await;
        let managed = Directory::new(&node, &access);
        managed.attach(&store.streams).await;
        tokio::spawn(enforce(Arc::clone(&managed)));
        let clients = Clients {
            node,
            access,
            mqtt: Box::new(|_| unreachable!()),
            amqp: Box::new(|_| unreachable!()),
            stomp: Box::new(|_| unreachable!()),
            nats_max_payload: Box::new(|| 1 << 20),
            streams: ArcSwapOption::empty(),
            router: ArcSwapOption::empty(),
            client_only: ArcSwapOption::empty(),
        };
        let service = Service::new(ServiceParts {
            node_name: "n1".to_owned(),
            system_account: SYSTEM_ACCOUNT.to_owned(),
            max_memory_bytes: 1 << 30,
            clients: Arc::new(clients),
            clock: Arc::clone(store.streams.clock()),
            oidc: Oidc::new(store.streams.clock()),
            directory: managed,
            mqtt: Arc::new(Absent),
            connections: Vec::new(),
        });
        service.set_store(Some(store));
        Self {
            console: serve(
                &service,
                Api::Console,
                crate::console_app(&service, axum::Router::new()),
            ),
            rabbitmq: serve(&service, Api::Management, crate::rabbitmq::app(&service)),
            service,
            _disk: disk,
            _directory: directory,
        }
    }

    /// Sends a request such as `GET /api/queues` as `user`.
    pub(super) async fn call(&self, user: &str, request: &str, body: &str) -> Response {
        let credentials = BASE64_STANDARD.encode(format!("{user}:{PASSWORD}"));
        self.send(request, &[&format!("Authorization: Basic {credentials}")], body)
            .await
    }

    /// Sends a request that must succeed as `admin`, and returns the response's body.
    pub(super) async fn ok(&self, request: &str, body: &str) -> Value {
        let response = self.call("admin", request, body).await;
        assert!(response.status < 300, "{request}: {response:?}");
        response.body
    }

    /// Sends a request to the admin API if its path is below `/api/v1/`, and otherwise to RabbitMQ's.
    pub(super) async fn send(&self, request: &str, headers: &[&str], body: &str) -> Response {
        let api = if request.contains(" /api/v1/") {
            &self.console
        } else {
            &self.rabbitmq
        };
        let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
        let request = format!(
            "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n{headers}\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(api.listening().client.unwrap()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        timeout(DEADLINE, stream.read_to_string(&mut response))
            .await
            .unwrap()
            .unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        Response {
            status: head.split(' ').nth(1).unwrap().parse().unwrap(),
            head: head.to_owned(),
            body: if body.is_empty() {
                Value::Null
            } else {
                serde_json::from_str(body).unwrap()
            },
        }
    }
}

impl Drop for Fixture {
    /// Closes the storage before its directory is removed.
    fn drop(&mut self) {
        self.service.directory.detach();
        self.service.set_store(None);
    }
}

/// Marks each user directory change as enforced at once, since the fixture has no client connections to recheck.
async fn enforce(directory: Arc<Directory>) {
    loop {
        directory.mark_enforced(directory.next_unenforced().await);
    }
}

/// The names of the items in a JSON array.
pub(super) fn names(items: &Value) -> Vec<&str> {
    let items = items.as_array().unwrap();
    items.iter().map(|item| item["name"].as_str().unwrap()).collect()
}

/// Account `A` has `admin`, `operator`, `viewer`, `guest` without a role, and the administrator `limited`, who is denied the queue
/// and the topic `secret`. `other` administers account `B`, and `system` is in the system account.
pub(super) fn users() -> AuthConfig {
    let user = |name: &str, account: &str, admin_role| UserConfig {
        name: name.to_owned(),
        credential: Credential::Password(PASSWORD.to_owned()),
        account: account.to_owned(),
        permissions: None,
        allowed_connection_types: None,
        virtual_hosts: Vec::new(),
        rabbitmq_tags: Vec::new(),
        admin_role,
        quota: Quota::default(),
    };
    let account = |name: &str| AccountConfig {
        name: name.to_owned(),
        ..AccountConfig::default()
    };
    let mut permissions = Permissions::default();
    permissions.subscribe.deny = vec!["$QUEUE.secret".to_owned(), "secret".to_owned()];
    permissions.publish.deny = vec!["secret".to_owned()];
    AuthConfig {
        users: vec![
            user("admin", "A", Some(Role::Administrator)),
            user("operator", "A", Some(Role::Operator)),
            user("viewer", "A", Some(Role::Viewer)),
            user("guest", "A", None),
            UserConfig {
                permissions: Some(Arc::new(permissions)),
                ..user("limited", "A", Some(Role::Administrator))
            },
            user("other", "B", Some(Role::Administrator)),
            user("system", SYSTEM_ACCOUNT, None),
        ],
        accounts: vec![account("A"), account("B")],
        ..AuthConfig::default()
    }
}

fn serve(service: &Service, api: Api, app: App) -> Serving<Front> {
    let config = HttpConfig {
        enabled: true,
        host: Some("127.0.0.1".to_owned()),
        port: Some(0),
        ..HttpConfig::new(api)
    };
    let mut serving = Serving::new(Front::new(
        Arc::clone(&service.node),
        config.clone(),
        Arc::clone(&service.access),
    ));
    serving.front.mount(app);
    serving
        .bind(&config, Scope::AllInterfaces, &Arc::new(Semaphore::new(256)))
        .unwrap();
    serving.open();
    serving
}

async fn start_store(node: &Arc<Node>, access: &Arc<Access>, disk: &Disk, directory: &TempDir) -> Store {
    let clock = TrustedClock::system();
    let router = Router::new(node, &clock, Arc::new(Absent), false, Handle::current());
    let queues = Arc::new(Queues::new(&router, node, Arc::clone(access)));
    let SimStorage { log, state } = SimStorage::open(disk).unwrap();
    let parts = mainstem_streams::ServiceParts {
        log,
        state,
        options: mainstem_streams::Options::default(),
        events: Arc::new(Events {
            router: Arc::clone(&router),
            queues: Arc::clone(&queues),
        }),
        clock,
        cluster: None,
    };
    let streams = Streams::start(parts).await.unwrap();
    router.open(&streams);
    let topologies = Topologies::new(Arc::clone(&streams), Handle::current());
    queues.open(&streams, &topologies);
    streams.cluster().serve(
        mainstem_streams::Service::Topology,
        &topologies,
        Topologies::handle_peer_request,
    );
    streams
        .cluster()
        .serve(mainstem_streams::Service::Queues, &queues, |queues, request| {
            queues.on_peer_request(request)
        });
    let backend = Backend {
        node: Arc::clone(node),
        streams: Arc::clone(&streams),
        queues: Arc::clone(&queues),
        topologies,
        runtime: Handle::current(),
    };
    let topic_options = mainstem_topics::Options {
        max_batch_bytes: 1 << 20,
        partitions: 1,
        auto_create: false,
        max_transaction_ms: 900_000,
        max_transactional_ids: 100_000,
        session_timeout_ms: 45_000,
        min_session_ms: 6_000,
        max_session_ms: 1_800_000,
        retention_ms: 0,
        retention_bytes: 0,
        offsets_retention_ms: 0,
    };
    // The service only reports this storage's usage, so it stays empty.
    let storage_options = mainstem_storage::Options {
        min_free_bytes: 0,
        ballast_bytes: 0,
        ..mainstem_storage::Options::default()
    };
    Store {
        storage: Arc::new(Storage::open(directory.path(), storage_options).unwrap()),
        sources: Sources::new(node, access),
        republisher: Republisher::new(&router, access),
        topics: Topics::new(
            Arc::clone(&streams),
            TopicRoutes::new(&router, node, access),
            topic_options,
            Arc::default(),
        ),
        backend: backend.start(),
        streams,
        router,
        queues,
    }
}

/// Stands in for the MQTT and JetStream frontends.
struct Absent;

impl Admission for Absent {
    fn admit<'a>(&self, _: &StreamRef, _: &[u8], _: &'a [u8]) -> Option<Conditions<'a>> {
        unreachable!()
    }

    fn user(&self, _: Source) -> Box<str> {
        unreachable!()
    }

    fn take_batched(&self, _: &Ingest, _: &Message<'_>, _: &[u8]) -> bool {
        unreachable!()
    }
}

impl Frontend for Absent {
    fn store(&self) -> Option<Arc<mainstem_mqtt_store::store::Store>> {
        None
    }

    fn connected_page<'a>(
        &'a self,
        _: &'a ClientQuery,
        _: u64,
        _: usize,
    ) -> BoxFuture<'a, (Vec<ClientEntry>, Option<Cursor>)> {
        unreachable!()
    }

    fn connected_names(&self, _: AccountId) -> BoxFuture<'_, Vec<String>> {
        unreachable!()
    }

    fn describe(&self, _: AccountId, _: &[String], _: bool) -> BoxFuture<'_, Vec<ClientEntry>> {
        unreachable!()
    }

    fn count_unacked<'a>(&'a self, _: &'a str, _: &'a str) -> BoxFuture<'a, Option<u64>> {
        unreachable!()
    }

    fn disconnect<'a>(&'a self, _: AccountId, _: &'a str, _: bool) -> BoxFuture<'a, usize> {
        unreachable!()
    }

    fn trace<'a>(&'a self, _: &'a str, _: TraceRequest) -> BoxFuture<'a, Result<bool, &'static str>> {
        unreachable!()
    }
}

struct Events {
    router: Arc<Router>,
    queues: Arc<Queues>,
}

impl StreamEvents for Events {
    fn on_published(&self, front: FrontId, account: &str, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        match front {
            FrontId::ROUTER => self.router.published(account, outcomes),
            FrontId::QUEUES => self.queues.published(outcomes),
            _ => {}
        }
    }

    fn stream_changed(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        self.queues.stream_changed(stream, config.map(Arc::as_ref));
        self.router.stream_changed(stream, config);
    }

    fn catch_up(&self, stream: &StreamRef) -> BoxFuture<'static, Result<(), mainstem_streams::Error>> {
        self.router.catch_up(stream)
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
