//! Turns the stream service's events into messages for NATS clients.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::account::Account;
use mainstem_core::auth::Reader;
use mainstem_core::{Injection, Node};
use mainstem_streams::config::ConsumerConfig;
use mainstem_streams::{
    Advisory, ClusterEvent, ConsumerInput, ConsumerRef, Delivery, DeliveryCapacity, FrontId, Published,
    Status, Stored, StreamEvents, Target,
};

use super::error::ApiError;
use super::headers::Builder;
use super::requester::Requester;
use super::{JetStream, ack, advisory, attribution, owner, pull, status};

/// Bodies of at least this size are referenced instead of copied. A reference keeps the whole frame in memory.
const MIN_SHARED_BYTES: usize = 16 << 10;

impl StreamEvents for JetStream {
    fn deliver(&self, to: &Target, consumer: &ConsumerRef, deliveries: &[Delivery<'_>]) -> DeliveryCapacity {
        let account = self.account(&to.account);
        let mut injection = Injection::new(&account);
        let mut ack_subjects = ack::AckSubjectBuilder::for_consumer(consumer);
        if let Some(first) = deliveries.first() {
            ack_subjects.qualify(&self.front.node.domain, &account, &to.subject, first);
            let copied_bytes = deliveries
                .iter()
                .map(body_bytes)
                .filter(|&bytes| bytes < MIN_SHARED_BYTES);
            let overhead_bytes = deliveries.len() * (ack_subjects.build(first).len() + 8)
                + to.subject.len()
                + first.subject.len();
            injection.reserve(deliveries.len(), copied_bytes.sum::<usize>() + overhead_bytes);
        }
        for delivery in deliveries {
            push_delivery(
                &mut injection,
                &to.subject,
                ack_subjects.build(delivery),
                delivery,
            );
        }
        if self.front.node.inject(injection).is_queue_full {
            DeliveryCapacity::Full
        } else {
            DeliveryCapacity::Available
        }
    }

    fn send_status(&self, to: &Target, consumer: &ConsumerRef, status: &Status) {
        if let Status::NoConsumer { requester } = status
            && let Ok(requester) = Requester::unpack(requester)
        {
            return self.send_no_responders(&self.account(&to.account), requester, &to.subject);
        }
        let account = self.account(&to.account);
        let flow_control = |id| self.qualified(&account, &to.subject, flow_control_subject(consumer, id));
        let reply = match status {
            Status::FlowControl { id } => flow_control(*id),
            _ => String::new(),
        };
        let block = status::encode(status, flow_control);
        let mut injection = Injection::new(&account);
        injection.push(&to.subject, &to.subject, reply.as_bytes(), &block, b"");
        self.front.node.inject(injection);
    }

    fn added_bytes(&self, consumer: &ConsumerRef, delivery: &Delivery<'_>) -> isize {
        let sent = ack::AckSubjectBuilder::for_consumer(consumer)
            .build(delivery)
            .len()
            + mainstem_message::nats::decode(delivery.headers).len();
        sent as isize - delivery.headers.len() as isize
    }

    fn has_interest(&self, account: &str, subject: &[u8]) -> bool {
        self.account(account).has_interest(subject)
    }

    fn has_push_subscriber(&self, to: &Target, group: Option<&[u8]>) -> bool {
        self.account(&to.account).has_push_subscriber(&to.subject, group)
    }

    fn may_fire_schedule(&self, account: &str, owner: &str, headers: &[u8]) -> bool {
        let owner = self.front.access.route_principal(owner, &self.account(account));
        owner.is_some_and(|owner| mainstem_streams::timed::permits(&owner, headers))
    }

    fn authorize_push(
        &self,
        to: &Target,
        consumer: &ConsumerRef,
        config: &ConsumerConfig,
    ) -> Result<Vec<Reader>, String> {
        owner::authorize_push(self, to, consumer, config)
    }

    fn authorize_pull(
        &self,
        to: &Target,
        consumer: &ConsumerRef,
        config: &ConsumerConfig,
        requester: &[u8],
    ) -> Option<Reader> {
        attribution::authorize(self, to, consumer, config, requester)
    }

    fn access_generation(&self) -> u64 {
        self.front.access.generation()
    }

    /// Sends a PubAck for each publish outcome. For this frontend, an outcome's `ticket` is the publish's reply subject.
    fn on_published(
        &self,
        _front: FrontId,
        account: &str,
        outcomes: &mut dyn Iterator<Item = Published<'_>>,
    ) {
        let mut pub_acks = PubAckWriter::new(&self.account(account));
        let domain = self.config.domain.as_deref();
        for Published {
            ticket,
            stream,
            result,
            total,
        } in outcomes
        {
            match result {
                Ok(stored) => pub_acks.push_stored(ticket, stream, domain, stored, total),
                Err(error) => pub_acks.push_refused(ticket, stream, &ApiError::from(&error)),
            }
        }
        pub_acks.send(&self.front.node);
    }

    fn on_ack_committed(&self, account: &str, reply: Bytes) {
        self.send(&self.account(account), &reply, b"", b"");
    }

    fn forward_to_leader(&self, consumer: &ConsumerRef, input: ConsumerInput) {
        let headers = match &input {
            ConsumerInput::Pull(request) => attribution::forwarding_headers(&request.requester),
            ConsumerInput::Ack(ack) => attribution::forwarding_headers(&ack.requester),
        };
        let account = self.account(consumer.stream().account());
        let (subject, reply, payload) = match input {
            ConsumerInput::Pull(request) => {
                let payload = pull::write(&request);
                (pull_subject(consumer), request.reply, payload)
            }
            ConsumerInput::Ack(ack) => {
                let payload = ack::format_payload(&ack.kind);
                let subject = self.qualified(&account, b"", ack::format_subject(consumer, &ack));
                (subject, ack.reply.unwrap_or_default(), payload)
            }
        };
        let mut injection = Injection::new(&account).deliver_to_taps().without_imports();
        let subject = subject.as_bytes();
        injection.push(subject, subject, &reply, &headers, payload.as_bytes());
        self.front.node.inject(injection);
    }

    fn publish_advisory(&self, account: &str, advisory: Advisory) {
        let account = self.account(account);
        let (subject, body) = advisory::encode_advisory(&account.name, &advisory, self.advisory_origin());
        self.publish_advisory(&account, &subject, || body);
    }

    fn cluster_event(&self, event: ClusterEvent<'_>) {
        self.announce(event);
    }
}

impl JetStream {
    /// See [`ack::qualify`].
    fn qualified(&self, account: &Account, to: &[u8], short: String) -> String {
        let long = ack::qualify(&self.front.node.domain, account, to, short.as_bytes());
        long.and_then(|long| String::from_utf8(long).ok())
            .unwrap_or(short)
    }
}

fn body_bytes(delivery: &Delivery<'_>) -> usize {
    delivery.headers.len() + delivery.payload.len()
}

/// The API subject for the consumer's pull requests.
fn pull_subject(consumer: &ConsumerRef) -> String {
    let stream = consumer.stream().name();
    let name = consumer.name();
    format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}")
}

/// The reply subject of a flow control request.
fn flow_control_subject(consumer: &ConsumerRef, id: u64) -> String {
    let stream = consumer.stream().name();
    let name = consumer.name();
    format!("$JS.FC.{stream}.{name}.{id}")
}

fn push_delivery(injection: &mut Injection, route: &[u8], reply: &[u8], delivery: &Delivery<'_>) {
    if delivery.headers_only || delivery.pinned.is_some() {
        let mut headers = Builder::from(delivery.headers);
        if delivery.headers_only {
            headers = headers.number("Nats-Msg-Size", delivery.payload_len as u64);
        }
        if let Some(client) = delivery.pinned {
            headers = headers.line("Nats-Pin-Id", &*client.id);
        }
        return injection.push(
            route,
            delivery.subject,
            reply,
            &headers.finish(),
            delivery.payload,
        );
    }
    match shared_body(delivery) {
        Some(body) => {
            injection.push_shared(route, delivery.subject, reply, delivery.headers.len(), &body);
        }
        None => injection.push(route, delivery.subject, reply, delivery.headers, delivery.payload),
    }
}

/// Returns headers and payload as one slice of the frame, if they are adjacent and at least `MIN_SHARED_BYTES` long.
fn shared_body(delivery: &Delivery<'_>) -> Option<Bytes> {
    let headers = delivery.headers;
    let payload = delivery.payload;
    let len = body_bytes(delivery);
    if len < MIN_SHARED_BYTES {
        return None;
    }
    let first = if headers.is_empty() { payload } else { headers };
    if !headers.is_empty() && headers.as_ptr_range().end != payload.as_ptr() {
        return None;
    }
    let start = (first.as_ptr() as usize).checked_sub(delivery.frame.as_ptr() as usize)?;
    let end = start.checked_add(len)?;
    (end <= delivery.frame.len()).then(|| delivery.frame.slice(start..end))
}

/// PubAcks for one account, injected together.
pub(crate) struct PubAckWriter {
    injection: Injection,
    json: Vec<u8>,
}

impl PubAckWriter {
    pub(crate) fn new(account: &Arc<Account>) -> Self {
        Self {
            injection: Injection::new(account),
            json: Vec::new(),
        }
    }

    /// Appends the PubAck of a stored or duplicate message.
    fn push_stored(&mut self, reply: &[u8], stream: &str, domain: Option<&str>, stored: Stored, total: &str) {
        self.json.clear();
        self.json.extend_from_slice(b"{\"stream\":");
        self.write_json_string(stream);
        if let Some(domain) = domain {
            self.json.extend_from_slice(b",\"domain\":");
            self.write_json_string(domain);
        }
        self.json.extend_from_slice(b",\"seq\":");
        let mut digits = itoa::Buffer::new();
        self.json.extend_from_slice(digits.format(stored.seq).as_bytes());
        if stored.duplicate {
            self.json.extend_from_slice(b",\"duplicate\": true");
        }
        if !total.is_empty() {
            self.json.extend_from_slice(b",\"val\":");
            self.write_json_string(total);
        }
        self.json.push(b'}');
        self.push_delivery(reply, b"");
    }

    /// Appends the error PubAck of a refused message.
    pub(crate) fn push_refused(&mut self, reply: &[u8], stream: &str, error: &ApiError) {
        #[derive(serde::Serialize)]
        struct Refused<'a> {
            error: &'a ApiError,
            stream: &'a str,
            seq: u64,
        }
        let refused = Refused {
            error,
            stream,
            seq: 0,
        };
        // Strings and numbers always serialize.
        self.json = serde_json::to_vec(&refused).unwrap_or_default();
        // As in nats-server, errors for too many open batches (10210, 10211) get no 429 status header.
        let busy = error.code == 429 && !matches!(error.err_code, 10210 | 10211);
        let headers: &[u8] = if busy {
            b"NATS/1.0 429 Too Many Requests\r\n\r\n"
        } else {
            b""
        };
        self.push_delivery(reply, headers);
    }

    fn write_json_string(&mut self, text: &str) {
        // Writing to a vector cannot fail.
        let _ = serde_json::to_writer(&mut self.json, text);
    }

    fn push_delivery(&mut self, reply: &[u8], headers: &[u8]) {
        self.injection.push(reply, reply, b"", headers, &self.json);
    }

    pub(crate) fn send(self, node: &Arc<Node>) {
        if !self.injection.is_empty() {
            node.inject(self.injection);
        }
    }
}
