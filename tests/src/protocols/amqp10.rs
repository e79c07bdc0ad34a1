//! AMQP 1.0 with unsettled deliveries. Subjects are routing keys of `amq.topic`.

use std::time::Duration;

use anyhow::Result;
use wire_amqp10::{Accepted, DeliveryState, Field, Header, Open, Properties, Section, Source, Symbol, Value};

use super::message::HeaderNames;
use super::{Client, Endpoint, Message, Property, Protocol, none_on_timeout};
use crate::amqp10::{self, Delivery};

const PROPERTY_HEADERS: HeaderNames = &[(Property::Key, "Kafka-Key")];
/// Enough for any test, so that credit is granted only once.
const CREDIT: u32 = 1 << 30;

pub struct Amqp10 {
    pub client: amqp10::Client,
    timeout: Duration,
    /// The link to the anonymous terminus.
    sender: u32,
}

impl Amqp10 {
    pub fn connect(endpoint: &Endpoint) -> Result<Self> {
        let mut client = amqp10::Client::open(endpoint.address(Protocol::Amqp10))?;
        client.set_timeout(endpoint.timeout)?;
        client.log_in(&endpoint.user, &endpoint.password)?;
        client.begin(&Open::default())?;
        Ok(Self {
            sender: client.sender(None)?,
            client,
            timeout: endpoint.timeout,
        })
    }

    /// Consumes from an address as given, without translating it from a subject.
    pub fn listen(&mut self, address: &str) -> Result<()> {
        let receiver = self.client.receiver(address)?;
        self.client.grant(receiver, CREDIT)
    }

    /// Consumes from a dynamic source with this capability, and returns its address.
    pub fn listen_dynamic(&mut self, capability: &str) -> Result<String> {
        let (receiver, address) = self.client.attach_receiver(Source {
            dynamic: true,
            capabilities: Value::Symbol(capability),
            ..Source::default()
        })?;
        self.client.grant(receiver, CREDIT)?;
        Ok(address)
    }

    /// Encodes a message for the address `to`.
    pub fn encode(to: &str, message: &Message) -> Result<Vec<u8>> {
        let bytes = |property| message.properties.get(&property).map(Vec::as_slice);
        let text = |property| bytes(property).map(str::from_utf8).transpose();
        let id = |property| bytes(property).map_or(Value::Null, text_or_binary);
        let header = Header {
            durable: true,
            ttl: text(Property::Expiry)?.map(str::parse).transpose()?,
            ..Header::default()
        };
        let properties = Properties {
            message_id: id(Property::MessageId),
            user_id: bytes(Property::UserId),
            to: Some(to),
            reply_to: text(Property::ReplyTo)?,
            correlation_id: id(Property::CorrelationId),
            content_type: text(Property::ContentType)?.map(Symbol),
            ..Properties::default()
        };
        let mut encoded = Vec::new();
        header.encode(&mut encoded);
        properties.encode(&mut encoded);
        let headers = message.wire_headers(PROPERTY_HEADERS).into_iter();
        Section::ApplicationProperties.write_map(
            &mut encoded,
            headers.map(|(name, value)| (Value::String(name), text_or_binary(value))),
        );
        Section::Value.write(&mut encoded, Value::String(&message.body));
        Ok(encoded)
    }
}

impl Client for Amqp10 {
    fn publish(&mut self, subject: &str, message: &Message) -> Result<()> {
        self.send(&topic(subject), message)
    }

    fn subscribe(&mut self, filter: &str) -> Result<()> {
        self.listen(&topic(filter))
    }

    fn create_durable(mut self: Box<Self>, name: &str, filter: &str) -> Result<()> {
        self.client.declare_queue(name, &[])?;
        self.client
            .bind_queue(name, "amq.topic", &filter.replace('>', "#"))
    }

    fn resume(&mut self, name: &str, _filter: &str) -> Result<()> {
        self.listen(&format!("/queues/{name}"))
    }

    fn poll(&mut self, wait: Duration) -> Result<Option<Message>> {
        self.client.set_timeout(wait)?;
        let delivery = none_on_timeout(self.client.receive(None))?;
        self.client.set_timeout(self.timeout)?;
        let Some(delivery) = delivery else { return Ok(None) };
        // Ignore a failed acknowledgement: the message has been received, and the next poll reports the broken connection.
        let _ = self
            .client
            .settle(delivery.id, DeliveryState::Accepted(Accepted {}));
        decode(&delivery).map(Some)
    }

    fn inbox(&mut self) -> Result<String> {
        self.listen_dynamic("temporary-queue")
    }

    fn send(&mut self, address: &str, message: &Message) -> Result<()> {
        match self.client.publish(self.sender, &Self::encode(address, message)?) {
            // As with the other protocols, a message without a destination is no failure.
            Err(error) if error.to_string() == "released" => Ok(()),
            outcome => outcome.map(drop),
        }
    }
}

fn topic(subject: &str) -> String {
    format!("/topic/{}", subject.replace('>', "#"))
}

fn text_or_binary(bytes: &[u8]) -> Value<'_> {
    str::from_utf8(bytes).map_or(Value::Binary(bytes), Value::String)
}

fn to_bytes(value: Value<'_>) -> Option<&[u8]> {
    match value {
        Value::Binary(bytes) => Some(bytes),
        other => other.text().map(str::as_bytes),
    }
}

fn decode(delivery: &Delivery) -> Result<Message> {
    let received = delivery.message()?;
    let properties = received.properties;
    let mut message = Message::new(delivery.text()?);
    message.subject = received
        .annotations
        .get("x-routing-key")
        .text()
        .unwrap_or_default()
        .to_owned();
    message.redelivered = !received.header.first_acquirer;
    let ttl_ms = received.header.ttl.map(|ttl_ms| ttl_ms.to_string());
    for (property, value) in [
        (
            Property::ContentType,
            properties.content_type.map(|symbol| symbol.0.as_bytes()),
        ),
        (Property::CorrelationId, to_bytes(properties.correlation_id)),
        (Property::ReplyTo, properties.reply_to.map(str::as_bytes)),
        (Property::Expiry, ttl_ms.as_ref().map(String::as_bytes)),
        (Property::MessageId, to_bytes(properties.message_id)),
        (Property::UserId, properties.user_id),
        (
            Property::Exchange,
            to_bytes(received.annotations.get("x-exchange")),
        ),
    ] {
        if let Some(value) = value {
            message.set(property, value);
        }
    }
    let added_context = (
        Value::String("traceparent"),
        received.annotations.get("x-opt-traceparent"),
    );
    for (name, value) in received.application_properties.iter().chain([added_context]) {
        if let (Some(name), Some(value)) = (name.text(), to_bytes(value)) {
            message.add_wire_header(PROPERTY_HEADERS, name, value);
        }
    }
    Ok(message)
}
