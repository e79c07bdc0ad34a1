//! The frontends other than NATS, which go through startup, reload and shutdown together.

use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use front_clients::Clients;
use front_common::connection_registry::ConnectionSource;
use front_common::port::Scope;
use front_common::ports::StartError;
use front_common::serving::{PreparedReload, Serving};
use front_http_common::Api;
use front_nats::Front;
use mainstem_auth::Affected;
use mainstem_config::options::Options;
use mainstem_core::Worker;
use mainstem_management::model::Protocol;
use mainstem_management::operator::OperatorSubjects;
use mainstem_management::{Service, ServiceParts};
use mainstem_monitoring::Registry;
use tokio::sync::Semaphore;

use super::identity::Identity;
use super::monitoring::identity_metrics::IdentityMetrics;
use super::monitoring::login_metrics::LoginMetrics;
use super::monitoring::traffic_metrics::TrafficMetrics;
use super::nats_auth::{CalloutMetrics, ResolverMetrics};
use super::{NOTIFY_TIMEOUT, announce};

/// Interval between attempts to bind a default port that was taken.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Frontends {
    pub(super) clients: Arc<Clients>,
    pub(super) identity: Identity,
    pub(super) management: Arc<Service>,
    operator_subjects: OnceLock<OperatorSubjects>,
    /// The connections of each protocol, by its name.
    pub(super) connections: Vec<(&'static str, ConnectionSource)>,
    pub(super) mqtt: Serving<front_mqtt::Front>,
    pub(super) stomp: Serving<front_stomp::Front>,
    pub(super) amqp: Serving<front_amqp::Front>,
    pub(super) kafka: Serving<front_kafka::Front>,
    pub(super) kafka_external: Serving<front_kafka::External>,
    pub(super) fixture_stats: Arc<mainstem_fixtures::Stats>,
    /// In the order of [`Api::ALL`].
    pub(super) http: [Serving<front_http_common::Front>; Api::ALL.len()],
}

/// New configurations for all frontends, with their certificates already loaded.
pub(super) struct PreparedConfigs {
    mqtt: PreparedReload<front_mqtt::Front>,
    stomp: PreparedReload<front_stomp::Front>,
    amqp: PreparedReload<front_amqp::Front>,
    kafka: PreparedReload<front_kafka::Front>,
    kafka_external: PreparedReload<front_kafka::External>,
    http: Vec<PreparedReload<front_http_common::Front>>,
}

fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Nats => "nats",
        Protocol::Mqtt => "mqtt",
        Protocol::Amqp => "amqp",
        Protocol::Stomp => "stomp",
        Protocol::Kafka => "kafka",
        Protocol::Http => "http",
    }
}

impl Frontends {
    /// Creates the frontends, which share the NATS frontend's workers and users.
    pub(super) fn new(options: &Options, nats: &Arc<Front>) -> Self {
        let node = || Arc::clone(&nats.node);
        let clock = || Arc::clone(&nats.clock);
        let access = || Arc::clone(&nats.access);
        let mqtt = front_mqtt::Front::new(node(), clock(), options.mqtt.clone(), access());
        let stomp = front_stomp::Front::new(node(), clock(), options.stomp.clone(), access());
        let amqp = front_amqp::Front::new(node(), clock(), options.amqp.clone(), access());
        let mqtt = Serving::new(mqtt);
        let stomp = Serving::new(stomp);
        let amqp = Serving::new(amqp);
        let fronts = (
            Arc::clone(&mqtt.front),
            Arc::clone(&amqp.front),
            Arc::clone(&stomp.front),
            Arc::clone(nats),
        );
        let clients = Arc::new(Clients {
            node: node(),
            access: access(),
            mqtt: Box::new(move |client| fronts.0.connect_embedded(client)),
            amqp: Box::new(move |client| fronts.1.connect_embedded(client)),
            stomp: Box::new(move |client| fronts.2.connect_embedded(client)),
            nats_max_payload: Box::new(move || fronts.3.config.load().max_payload_bytes),
            streams: None.into(),
            router: None.into(),
            client_only: None.into(),
        });
        let http = options
            .http
            .clone()
            .map(|config| Serving::new(front_http_common::Front::new(node(), config, access())));
        http[Api::Gateway as usize]
            .front
            .mount(front_gateway::app(Arc::clone(&clients)));
        let rack = options.cluster.effective_zone();
        let kafka = Serving::new(front_kafka::Front::new(
            node(),
            options.kafka.clone(),
            access(),
            rack,
        ));
        let identity = Identity::new(options, nats);
        kafka.front.set_directory(Arc::clone(&identity.directory));
        let mut connections = vec![
            (Protocol::Nats, front_nats::Local::source()),
            (Protocol::Mqtt, front_mqtt::Local::source()),
            (Protocol::Amqp, front_amqp::Local::source()),
            (Protocol::Amqp, front_amqp10::Local::source()),
            (Protocol::Stomp, front_stomp::Local::source()),
            (
                Protocol::Kafka,
                ConnectionSource::Tasks(Arc::clone(&kafka.front.connections)),
            ),
        ];
        let client_apis = http
            .iter()
            .zip(Api::ALL)
            .filter(|(_, api)| !api.is_administrative());
        connections.extend(client_apis.map(|(http, _)| {
            (
                Protocol::Http,
                ConnectionSource::Tasks(Arc::clone(&http.front.registry)),
            )
        }));
        let named = connections.iter();
        let named = named.map(|(protocol, source)| (protocol_name(*protocol), source.clone()));
        let named = named.collect();
        let management = Service::new(ServiceParts {
            node_name: super::node_name::displayed(options, nats.server_name()),
            max_memory_bytes: super::memory_plan(options).limit_bytes as u64,
            system_account: nats.system_account.clone(),
            clock: clock(),
            clients: Arc::clone(&clients),
            directory: Arc::clone(&identity.directory),
            oidc: Arc::clone(&identity.oidc),
            mqtt: Arc::<front_mqtt::Front>::clone(&mqtt.front),
            connections,
        });
        Self {
            clients,
            identity,
            management,
            operator_subjects: OnceLock::new(),
            connections: named,
            mqtt,
            stomp,
            amqp,
            kafka_external: Serving::new(front_kafka::External(Arc::clone(&kafka.front))),
            kafka,
            fixture_stats: Arc::default(),
            http,
        }
    }

    /// Binds all ports. Those without a configured host are within `scope`.
    pub(super) fn bind(
        &mut self,
        options: &Options,
        scope: Scope,
        permits: &Arc<Semaphore>,
    ) -> Result<(), StartError> {
        self.mqtt.bind(&options.mqtt, scope, permits)?;
        self.stomp.bind(&options.stomp, scope, permits)?;
        self.amqp.bind(&options.amqp, scope, permits)?;
        // Kafka topics require streams.
        if options.streams.enabled {
            self.kafka_external.bind(&options.kafka, scope, permits)?;
            self.kafka.bind(&options.kafka, scope, permits)?;
        }
        for (http, config) in self.http.iter_mut().zip(&options.http) {
            if options.streams.enabled || config.api == Api::Gateway {
                http.bind(config, scope, permits)?;
            }
        }
        Ok(())
    }

    /// For each frontend that waits for its default port, the reason.
    pub(super) fn blocked_ports(&self) -> Vec<String> {
        let mut reasons = vec![
            self.mqtt.blocked_reason(),
            self.stomp.blocked_reason(),
            self.amqp.blocked_reason(),
            self.kafka.blocked_reason(),
        ];
        reasons.extend(self.http.iter().map(Serving::blocked_reason));
        reasons.into_iter().flatten().map(str::to_owned).collect()
    }

    /// Retries the [blocked ports](Self::blocked_ports) until one is bound, or fails for a new reason. Never completes if there
    /// are none. Cancel safe.
    pub(super) async fn retry_blocked_ports(&mut self, options: &Options, scope: Scope) {
        while !self.blocked_ports().is_empty() {
            let mut has_changed = self.mqtt.retry_bind(&options.mqtt, scope);
            has_changed |= self.stomp.retry_bind(&options.stomp, scope);
            has_changed |= self.amqp.retry_bind(&options.amqp, scope);
            has_changed |= self.kafka.retry_bind(&options.kafka, scope);
            for (http, config) in self.http.iter_mut().zip(&options.http) {
                has_changed |= http.retry_bind(config, scope);
            }
            if has_changed {
                return;
            }
            tokio::time::sleep(BIND_RETRY_INTERVAL).await;
        }
        std::future::pending().await
    }

    /// Returns a function that installs each frontend's state on a worker.
    pub(super) fn installer(&self) -> impl Fn(&Rc<Worker>) + Send + Sync + use<> {
        let mqtt = Arc::clone(&self.mqtt.front);
        let stomp = Arc::clone(&self.stomp.front);
        let amqp = Arc::clone(&self.amqp.front);
        move |worker| {
            front_mqtt::Local::install(worker, &mqtt);
            front_stomp::Local::install(worker, &stomp);
            front_amqp::Local::install(worker, &amqp);
            front_amqp10::Local::install(worker, &Arc::new(amqp.for_version()));
        }
    }

    /// Registers the frontends' metrics and monitoring pages, and subscribes to the operator subjects.
    pub(super) fn register(&self, registry: &mut Registry, nats: &Front) {
        self.operator_subjects
            .get_or_init(|| OperatorSubjects::open(&self.management));
        front_mqtt::register(registry, &self.mqtt.front, nats.server_name());
        registry.add_metric_source(Arc::new(front_http_common::Metrics(self.http_fronts().into())));
        registry.add_metric_source(Arc::new(TrafficMetrics {
            node: Arc::clone(&nats.node),
            fixtures: Arc::clone(&self.fixture_stats),
        }));
        registry.add_metric_source(Arc::new(IdentityMetrics {
            access: Arc::clone(&nats.access),
            oidc: Arc::clone(&self.identity.oidc),
        }));
        registry.add_metric_source(Arc::new(LoginMetrics(Arc::clone(&nats.node.client_events))));
        registry.add_metric_source(Arc::new(CalloutMetrics(Arc::clone(&self.identity.callout))));
        if let Some(resolver) = &self.identity.resolver {
            registry.add_metric_source(Arc::new(ResolverMetrics(Arc::clone(resolver))));
        }
        front_stomp::register(registry, &self.stomp.front);
        front_amqp::register(registry, &self.amqp.front, nats.server_name());
        front_kafka::register(registry, &self.kafka.front);
    }

    pub(super) fn http_fronts(&self) -> [Arc<front_http_common::Front>; Api::ALL.len()] {
        self.http.each_ref().map(|http| Arc::clone(&http.front))
    }

    /// Starts accepting on the newly bound ports.
    pub(super) fn open(&mut self) {
        announce::frontend_listening("MQTT", &self.mqtt.open());
        announce::frontend_listening("STOMP", &self.stomp.open());
        announce::frontend_listening("AMQP", &self.amqp.open());
        announce::frontend_listening("external Kafka", &self.kafka_external.open());
        announce::frontend_listening("Kafka", &self.kafka.open());
        for (http, api) in self.http.iter_mut().zip(Api::ALL) {
            announce::frontend_listening(api.label(), &http.open());
        }
    }

    pub(super) fn prepare_reload(&self, options: &Options) -> Result<PreparedConfigs, StartError> {
        Ok(PreparedConfigs {
            mqtt: self.mqtt.prepare_reload(&options.mqtt)?,
            stomp: self.stomp.prepare_reload(&options.stomp)?,
            amqp: self.amqp.prepare_reload(&options.amqp)?,
            kafka_external: self.kafka_external.prepare_reload(&options.kafka)?,
            kafka: self.kafka.prepare_reload(&options.kafka)?,
            http: self
                .http
                .iter()
                .zip(&options.http)
                .map(|(http, config)| http.prepare_reload(config))
                .collect::<Result<_, _>>()?,
        })
    }

    pub(super) async fn reload(&self, prepared: PreparedConfigs) {
        if let Some(subjects) = self.operator_subjects.get() {
            subjects.reload();
        }
        self.mqtt.reload(prepared.mqtt).await;
        self.stomp.reload(prepared.stomp).await;
        self.amqp.reload(prepared.amqp).await;
        self.kafka_external.reload(prepared.kafka_external).await;
        self.kafka.reload(prepared.kafka).await;
        for (http, prepared) in self.http.iter().zip(prepared.http) {
            http.reload(prepared).await;
        }
    }

    /// Applies a change of the managed users to the affected clients, and serves new accounts.
    pub(super) async fn recheck_clients(&self, options: &Options, affected: &Arc<Affected>) {
        if let Some(subjects) = self.operator_subjects.get() {
            subjects.reload();
        }
        self.mqtt.recheck_clients(&options.mqtt, affected).await;
        self.stomp.recheck_clients(&options.stomp, affected).await;
        self.amqp.recheck_clients(&options.amqp, affected).await;
        self.kafka.recheck_clients(&options.kafka, affected).await;
        for (http, config) in self.http.iter().zip(&options.http) {
            http.recheck_clients(config, affected).await;
        }
    }

    /// Moves the listeners that have no configured host to `scope`, as a restart would.
    pub(super) async fn rebind(&mut self, scope: Scope) {
        self.mqtt.rebind(scope).await;
        self.stomp.rebind(scope).await;
        self.amqp.rebind(scope).await;
        self.kafka_external.rebind(scope).await;
        self.kafka.rebind(scope).await;
        for http in &mut self.http {
            http.rebind(scope).await;
        }
    }

    /// The HTTP APIs for clients, as opposed to operators.
    fn client_apis(&self) -> impl Iterator<Item = &Serving<front_http_common::Front>> {
        let all = self.http.iter().zip(Api::ALL);
        all.filter(|(_, api)| !api.is_administrative())
            .map(|(http, _)| http)
    }

    /// Refuses new clients, or admits them again. The administrative APIs stay open.
    pub(super) fn set_refusing(&self, is_refusing: bool, is_refusing_kafka: bool) {
        self.mqtt.set_refusing(is_refusing);
        self.stomp.set_refusing(is_refusing);
        self.amqp.set_refusing(is_refusing);
        self.kafka.set_refusing(is_refusing_kafka);
        self.kafka_external.set_refusing(is_refusing_kafka);
        self.client_apis().for_each(|http| http.set_refusing(is_refusing));
    }

    /// Like [`drain`](Self::drain), for frontends that [refuse](Self::set_refusing) new clients and keep their ports.
    pub(super) async fn release_clients(&self, includes_kafka: bool) {
        for http in self.client_apis() {
            http.release_clients(NOTIFY_TIMEOUT).await;
        }
        tokio::join!(
            self.mqtt.release_clients(NOTIFY_TIMEOUT),
            self.stomp.release_clients(NOTIFY_TIMEOUT),
            self.amqp.release_clients(NOTIFY_TIMEOUT),
            async {
                if includes_kafka {
                    self.kafka.release_clients(NOTIFY_TIMEOUT).await;
                }
            }
        );
    }

    /// Disconnects all clients, which then reconnect elsewhere: these protocols have no lame duck notice. HTTP requests get
    /// `timeout` to finish first, because the gateway is a client of the other frontends.
    pub(super) async fn drain(&mut self, timeout: Duration) {
        let [a, b, c, d, e] = self.http.each_mut().map(|http| http.drain(timeout));
        tokio::join!(a, b, c, d, e);
        self.mqtt.drain(NOTIFY_TIMEOUT).await;
        self.stomp.drain(NOTIFY_TIMEOUT).await;
        self.amqp.drain(NOTIFY_TIMEOUT).await;
        self.kafka_external.drain(NOTIFY_TIMEOUT).await;
        self.kafka.drain(NOTIFY_TIMEOUT).await;
    }
}
