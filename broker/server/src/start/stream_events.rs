//! Dispatches the stream service's callbacks to the frontends.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use front_jetstream::JetStream;
use mainstem_core::Node;
use mainstem_core::auth::Reader;
use mainstem_queues::{Inboxes, Queues, is_inbox};
use mainstem_record::{Batch, Native};
use mainstem_routing::{BoxFuture, Republisher, Router};
use mainstem_streams::config::{ConsumerConfig, StreamConfig};
use mainstem_streams::{
    Advisory, ClusterEvent, ConsumerInput, ConsumerRef, DeadLetterCause, DeadLetters, Delivery,
    DeliveryCapacity, Error, FrontId, Published, QueueEvents, QueuePolicy, Selector, Status, StreamEvents,
    StreamRef, Target,
};

/// Routes deliveries to JetStream, except those for MQTT shared subscriptions and for queues. Publish outcomes go to the
/// frontend that published.
pub(super) struct EventDispatcher {
    pub(super) node: Arc<Node>,
    pub(super) router: Arc<Router>,
    pub(super) republisher: Arc<Republisher>,
    pub(super) jetstream: Arc<JetStream>,
    pub(super) mqtt: Arc<mainstem_mqtt_store::outcomes::TicketDispatcher>,
    pub(super) mqtt_shares: front_mqtt::SharedDeliveries,
    pub(super) kafka: Arc<front_kafka::Front>,
    pub(super) topics: Arc<front_kafka::TopicRoutes>,
    pub(super) queues: Arc<Queues>,
    /// Inboxes of the queue consumers of all frontends.
    pub(super) inboxes: Inboxes,
}

impl StreamEvents for EventDispatcher {
    fn deliver(&self, to: &Target, consumer: &ConsumerRef, deliveries: &[Delivery<'_>]) -> DeliveryCapacity {
        if front_mqtt::SharedDeliveries::is_member_inbox(&to.subject) {
            self.mqtt_shares.deliver(to, deliveries)
        } else if is_inbox(&to.subject) {
            self.inboxes.deliver(to, deliveries)
        } else {
            self.jetstream.deliver(to, consumer, deliveries)
        }
    }

    fn node(&self) -> Option<&Node> {
        Some(&self.node)
    }

    fn send_status(&self, to: &Target, consumer: &ConsumerRef, status: &Status) {
        if front_mqtt::SharedDeliveries::is_member_inbox(&to.subject) {
            self.mqtt_shares.status(to, status)
        } else if is_inbox(&to.subject) {
            self.inboxes.status(to, status)
        } else {
            self.jetstream.send_status(to, consumer, status)
        }
    }

    fn added_bytes(&self, consumer: &ConsumerRef, delivery: &Delivery<'_>) -> isize {
        self.jetstream.added_bytes(consumer, delivery)
    }

    fn has_interest(&self, account: &str, subject: &[u8]) -> bool {
        // A catch-all wildcard subscriber must not count as interest, or it would hide that the client has disconnected.
        if front_mqtt::SharedDeliveries::is_member_inbox(subject) || is_inbox(subject) {
            self.node
                .accounts
                .get_or_create(account)
                .has_named_interest(subject)
        } else {
            self.jetstream.has_interest(account, subject)
        }
    }

    fn has_push_subscriber(&self, to: &Target, group: Option<&[u8]>) -> bool {
        self.jetstream.has_push_subscriber(to, group)
    }

    fn may_fire_schedule(&self, account: &str, owner: &str, headers: &[u8]) -> bool {
        self.jetstream.may_fire_schedule(account, owner, headers)
    }

    fn authorize_push(
        &self,
        to: &Target,
        consumer: &ConsumerRef,
        config: &ConsumerConfig,
    ) -> Result<Vec<Reader>, String> {
        self.jetstream.authorize_push(to, consumer, config)
    }

    fn authorize_pull(
        &self,
        to: &Target,
        consumer: &ConsumerRef,
        config: &ConsumerConfig,
        requester: &[u8],
    ) -> Option<Reader> {
        self.jetstream.authorize_pull(to, consumer, config, requester)
    }

    fn access_generation(&self) -> u64 {
        self.jetstream.access_generation()
    }

    fn on_published(&self, front: FrontId, account: &str, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        match front {
            FrontId::ROUTER => self.router.published(account, outcomes),
            FrontId::MQTT => self.mqtt.published(outcomes),
            FrontId::AMQP => front_amqp::published(&self.node, outcomes),
            FrontId::AMQP10 => front_amqp10::published(&self.node, outcomes),
            FrontId::STOMP => front_stomp::published(&self.node, outcomes),
            FrontId::QUEUES => self.queues.published(outcomes),
            FrontId::KAFKA => self.kafka.published(outcomes),
            _ => self.jetstream.on_published(front, account, outcomes),
        }
    }

    fn on_ack_committed(&self, account: &str, reply: Bytes) {
        self.jetstream.on_ack_committed(account, reply);
    }

    fn forward_to_leader(&self, consumer: &ConsumerRef, message: ConsumerInput) {
        self.jetstream.forward_to_leader(consumer, message);
    }

    fn catch_up(&self, stream: &StreamRef) -> BoxFuture<'static, Result<(), Error>> {
        self.router.catch_up(stream)
    }

    fn stream_changed(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        if config.is_some() && &**stream.name() == mainstem_queues::VHOST_STREAM {
            // Queue consumers reach a leader on another node through the account's JetStream subjects.
            self.node.accounts.get_or_create(stream.account());
            self.jetstream.tap_accounts();
        }
        self.queues.stream_changed(stream, config.map(Arc::as_ref));
        self.republisher.stream_changed(stream, config);
        self.router.stream_changed(stream, config);
        self.topics.stream_changed(stream, config);
        self.jetstream.sources.stream_changed(stream, config);
        self.mqtt.stream_changed(stream, config.is_some());
    }

    fn publish_advisory(&self, account: &str, advisory: Advisory) {
        self.jetstream.publish_advisory(account, advisory);
    }

    fn cluster_event(&self, event: ClusterEvent<'_>) {
        self.jetstream.cluster_event(event);
    }

    fn queues(&self) -> &dyn QueueEvents {
        self
    }

    fn unpack(
        &self,
        batch: &Batch<'_>,
        from: u32,
        visit: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>,
    ) {
        self.kafka.unpack(batch, from, visit);
    }

    fn try_unpack(
        &self,
        batch: &Batch<'_>,
        from: u32,
        visit: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>,
    ) -> bool {
        self.kafka.try_unpack(batch, from, visit)
    }

    fn compact_batch(&self, batch: &Batch<'_>, deleted: &[u64]) -> Option<Vec<u8>> {
        front_kafka::compact_batch(batch, deleted)
    }
}

impl QueueEvents for EventDispatcher {
    fn queue_policy(&self, stream: &StreamConfig) -> QueuePolicy {
        mainstem_queues::policy_of(stream)
    }

    fn priority_subjects(&self, stream: &StreamConfig) -> Vec<Box<str>> {
        mainstem_queues::priority_subjects(stream)
    }

    fn reader_priority(&self, inbox: &[u8]) -> i64 {
        mainstem_queues::reader_priority(inbox)
    }

    fn selector(&self, inbox: &[u8]) -> Option<Selector> {
        front_amqp10::selector_of(inbox).or_else(|| front_stomp::selector_of(inbox))
    }

    fn message_ttl_ns(&self, headers: &[u8]) -> Option<u64> {
        mainstem_queues::message_ttl_ns(headers)
    }

    fn on_dead_messages(&self, queue: &ConsumerRef, cause: DeadLetterCause, count: u64) {
        self.queues.on_dead_messages(queue.stream(), cause, count);
    }

    fn on_queue_unused(&self, queue: &ConsumerRef) {
        self.queues.on_unused(queue.stream());
    }

    fn dead_letters(&self, letters: DeadLetters) {
        self.queues.dead_letters(letters);
    }
}
