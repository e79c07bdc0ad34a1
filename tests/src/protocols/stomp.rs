//! STOMP 1.2 implementation of the test client, on `/topic/` destinations.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::message::HeaderNames;
use super::{Client, Endpoint, Message, Property, Protocol, none_on_timeout, unique_name};
use crate::stomp;

pub(super) const PROPERTY_HEADERS: HeaderNames = &[
    (Property::ContentType, "content-type"),
    (Property::CorrelationId, "correlation-id"),
    (Property::ReplyTo, "reply-to"),
    (Property::Expiry, "expiration"),
    (Property::MessageId, "amqp-message-id"),
    (Property::Key, "Kafka-Key"),
    (Property::UserId, "user-id"),
];

pub struct Stomp {
    client: stomp::Client,
    timeout: Duration,
}

impl Stomp {
    pub fn connect(endpoint: &Endpoint) -> Result<Self> {
        let mut client = stomp::Client::open(endpoint.address(Protocol::Stomp))?;
        client.set_timeout(endpoint.timeout)?;
        client.send(
            "CONNECT",
            &[
                ("accept-version", "1.2"),
                ("host", "/"),
                ("login", &endpoint.user),
                ("passcode", &endpoint.password),
            ],
            "",
        )?;
        let frame = client.frame()?;
        ensure!(frame.command == "CONNECTED", "{frame:?}");
        Ok(Self {
            client,
            timeout: endpoint.timeout,
        })
    }

    /// Subscribes to a STOMP destination as given, without translating it from a subject.
    pub fn listen(&mut self, destination: &str) -> Result<()> {
        self.client.subscribe(&unique_name(), destination, "auto", &[])
    }

    /// Sends a frame and waits for its receipt.
    pub fn command(&mut self, command: &str, headers: &[(&str, &str)]) -> Result<()> {
        self.client.send_with_receipt(command, headers, "")
    }
}

impl Client for Stomp {
    fn publish(&mut self, subject: &str, message: &Message) -> Result<()> {
        self.send(&topic(subject), message)
    }

    fn subscribe(&mut self, filter: &str) -> Result<()> {
        self.listen(&topic(filter))
    }

    fn create_durable(mut self: Box<Self>, name: &str, filter: &str) -> Result<()> {
        self.resume(name, filter)?;
        self.command("DISCONNECT", &[])
    }

    fn resume(&mut self, name: &str, filter: &str) -> Result<()> {
        let headers = [
            ("durable", "true"),
            ("x-queue-name", name),
            ("prefetch-count", "100"),
        ];
        self.client
            .subscribe(name, &topic(filter), "client-individual", &headers)
    }

    fn poll(&mut self, wait: Duration) -> Result<Option<Message>> {
        self.client.set_timeout(wait)?;
        let frame = none_on_timeout(self.client.message())?;
        self.client.set_timeout(self.timeout)?;
        let Some(frame) = frame else { return Ok(None) };
        if !frame.header("ack").is_empty() {
            // Ignore a failed acknowledgement: the message has been received, and the next poll reports the broken connection.
            let _ = self.client.send("ACK", &[("id", frame.header("ack"))], "");
        }
        let mut message = Message::new(&frame.body);
        message.subject = frame.header("destination").replacen("/topic/", "", 1);
        message.redelivered = frame.header("redelivered") == "true";
        for (name, value) in &frame.headers {
            message.add_wire_header(PROPERTY_HEADERS, name, value.as_bytes());
        }
        Ok(Some(message))
    }

    fn inbox(&mut self) -> Result<String> {
        Ok("/temp-queue/replies".to_owned())
    }

    fn send(&mut self, address: &str, message: &Message) -> Result<()> {
        let mut headers = message.text_headers(PROPERTY_HEADERS)?;
        headers.insert(0, ("destination", address));
        self.client.send_with_receipt("SEND", &headers, &message.body)
    }
}

fn topic(subject: &str) -> String {
    format!("/topic/{}", subject.replace('>', "#"))
}
