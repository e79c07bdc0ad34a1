//! Client for NATS, MQTT, AMQP or STOMP through the HTTP gateway, using long polling.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::message::HeaderNames;
use super::{Client, Endpoint, Message, Property, Protocol, split_namespace, unique_name};
use crate::http;

pub struct GatewayClient {
    endpoint: Endpoint,
    http: http::Client,
    protocol: Protocol,
    /// The URL and cursor of each subscription.
    subscriptions: Vec<(String, String)>,
    unread: Vec<Message>,
}

impl GatewayClient {
    #[must_use]
    pub fn new(endpoint: &Endpoint, address: SocketAddr, protocol: Protocol) -> Self {
        let http = http::Client::new(address).login(&endpoint.user, &endpoint.password);
        Self {
            endpoint: endpoint.clone(),
            http,
            protocol,
            subscriptions: Vec::new(),
            unread: Vec::new(),
        }
    }

    /// Returns the properties that this protocol sends as headers, and those it sends as query parameters.
    fn property_names(&self) -> (HeaderNames, HeaderNames) {
        use Property::{CorrelationId, Expiry, Key, MessageId, ReplyTo, UserId};
        match self.protocol {
            Protocol::Nats => (super::nats::PROPERTY_HEADERS, &[(ReplyTo, "reply_to")]),
            Protocol::Mqtt => (
                super::mqtt::PROPERTY_HEADERS,
                &[
                    (ReplyTo, "reply_to"),
                    (CorrelationId, "correlation_id"),
                    (Expiry, "expiry"),
                ],
            ),
            Protocol::Amqp => (
                &[(Key, "Kafka-Key")],
                &[
                    (ReplyTo, "reply_to"),
                    (CorrelationId, "correlation_id"),
                    (Expiry, "expiration"),
                    (MessageId, "message_id"),
                    (UserId, "user_id"),
                ],
            ),
            _ => (super::stomp::PROPERTY_HEADERS, &[]),
        }
    }

    /// The protocol's name for a subject or filter.
    fn address(&self, subject: &str) -> String {
        match self.protocol {
            Protocol::Nats => subject.to_owned(),
            Protocol::Mqtt => subject.replace('.', "/").replace('>', "#"),
            Protocol::Amqp => subject.replace('>', "#"),
            _ => format!("/topic/{}", subject.replace('>', "#")),
        }
    }

    fn url(&self, address: &str) -> String {
        format!(
            "/v1/{}/{}?",
            ["nats", "mqtt/topics", "amqp/queues", "stomp"][self.protocol as usize],
            escape(address)
        )
    }

    fn put(&self, url: &str, body: &Value) -> Result<()> {
        self.http.json("PUT", url, body)?.ok().map(drop)
    }

    fn bind(&self, queue: &str, filter: &str) -> Result<()> {
        self.put(&self.url(queue), &json!({}))?;
        let url = format!(
            "/v1/amqp/bindings/amq.topic/{queue}?key={}",
            escape(&self.address(filter))
        );
        self.http.send("PUT", &url, b"")?.ok().map(drop)
    }

    fn post(&self, mut url: String, message: &Message) -> Result<()> {
        let (headers, parameters) = self.property_names();
        let mut message = message.clone();
        let http = self.http.with_header(
            "content-type",
            &message.get(Property::ContentType).unwrap_or_default(),
        );
        message.properties.remove(&Property::ContentType);
        url.extend(
            message
                .text_headers(headers)?
                .iter()
                .map(|(name, value)| format!("&header={name}:{}", escape(value))),
        );
        for (property, name) in parameters {
            let unit = if *name == "expiry" { "ms" } else { "" };
            url.extend(
                message
                    .get(*property)
                    .map(|value| format!("&{name}={}{unit}", escape(&value))),
            );
        }
        http.send("POST", &url, message.body.as_bytes())?.ok().map(drop)
    }

    fn durable_url(&self, name: &str, filter: &str) -> String {
        match self.protocol {
            Protocol::Mqtt => format!("/v1/mqtt/sessions/{name}?"),
            Protocol::Amqp => self.url(name),
            Protocol::Stomp => format!(
                "{}durable={name}&header=x-queue-name:{name}",
                self.url(&self.address(filter))
            ),
            _ => format!("{}durable={name}", self.url(filter)),
        }
    }

    /// Subscribes to a URL that ends in a query.
    fn listen(&mut self, url: String) -> Result<()> {
        self.subscriptions.push((url, String::new()));
        self.read(self.subscriptions.len() - 1, "0")
    }

    fn read(&mut self, index: usize, wait: &str) -> Result<()> {
        let (url, cursor) = &mut self.subscriptions[index];
        let batch = self
            .http
            .get(&format!("{url}&keep=2m&max=100&wait={wait}&after={cursor}"))?
            .ok()?;
        ensure!(batch["gap"] == false, "the subscription was interrupted");
        *cursor = text(&batch["cursor"]);
        let messages = batch["messages"].as_array().cloned().unwrap_or_default();
        let handles: Vec<_> = messages
            .iter()
            .filter_map(|message| message.get("handle"))
            .collect();
        if !handles.is_empty() {
            self.http.json("POST", "/v1/acks", &json!({ "ack": handles }))?;
        }
        for message in &messages {
            self.unread.push(self.decode(message));
        }
        Ok(())
    }

    fn decode(&self, json: &Value) -> Message {
        let (headers, parameters) = self.property_names();
        let mut message = Message::new(text(&json["data"]));
        message.subject = text(&json["address"])
            .replacen("/topic/", "", 1)
            .replace('/', ".");
        message.redelivered = json["redelivered"] == true;
        for (property, name) in parameters.iter().chain(&[
            (Property::ContentType, "content_type"),
            (Property::ReplyTo, "reply_to"),
        ]) {
            match json["properties"].get(name).or(json.get(name)) {
                Some(Value::Number(seconds)) => message.set(*property, format!("{seconds}000")),
                Some(value) => message.set(*property, text(value)),
                None => {}
            }
        }
        for (name, value) in json["headers"].as_object().into_iter().flatten() {
            message.add_wire_header(headers, name, text(value).as_bytes());
        }
        message
    }
}

impl Client for GatewayClient {
    fn publish(&mut self, subject: &str, message: &Message) -> Result<()> {
        match self.protocol {
            Protocol::Amqp => self.post(
                format!(
                    "/v1/amqp/exchanges/amq.topic?mandatory=false&key={}",
                    escape(subject)
                ),
                message,
            ),
            _ => self.send(&self.address(subject), message),
        }
    }

    fn subscribe(&mut self, filter: &str) -> Result<()> {
        if self.protocol != Protocol::Amqp {
            return self.listen(self.url(&self.address(filter)));
        }
        let queue = unique_name();
        self.bind(&queue, filter)?;
        self.listen(self.url(&queue))
    }

    fn create_durable(self: Box<Self>, name: &str, filter: &str) -> Result<()> {
        let url = self.durable_url(name, filter);
        match self.protocol {
            Protocol::Amqp => return self.bind(name, filter),
            Protocol::Mqtt => {
                self.put(&url, &json!({ "subscriptions": { self.address(filter): 1 } }))?;
                return self
                    .http
                    .send("DELETE", &format!("{url}discard=false"), b"")?
                    .ok()
                    .map(drop);
            }
            Protocol::Nats => super::Nats::connect(&self.endpoint)?.prepare(split_namespace(filter).0)?,
            _ => {}
        }
        self.http.get(&format!("{url}&wait=0"))?.ok().map(drop)
    }

    fn resume(&mut self, name: &str, filter: &str) -> Result<()> {
        self.listen(self.durable_url(name, filter))
    }

    fn poll(&mut self, wait: Duration) -> Result<Option<Message>> {
        let deadline = Instant::now() + wait;
        while self.unread.is_empty() && Instant::now() < deadline {
            // Read in reverse: a test subscribes to its end-marker (sentinel) subject first, and that message must be returned
            // last.
            (0..self.subscriptions.len())
                .rev()
                .try_for_each(|index| self.read(index, "200ms"))?;
        }
        Ok((!self.unread.is_empty()).then(|| self.unread.remove(0)))
    }

    fn inbox(&mut self) -> Result<String> {
        let address = self.address(&format!("replies.{}", unique_name()));
        if self.protocol == Protocol::Amqp {
            self.put(&self.url(&address), &json!({}))?;
        }
        self.listen(self.url(&address))?;
        Ok(address)
    }

    fn send(&mut self, address: &str, message: &Message) -> Result<()> {
        self.post(self.url(address), message)
    }
}

fn escape(text: &str) -> String {
    text.bytes()
        .map(|byte| {
            if byte.is_ascii_alphanumeric() {
                char::from(byte).into()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
