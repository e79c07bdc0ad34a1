//! Core NATS for live messages; a stream per namespace, with pull consumers, for durable ones.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::message::HeaderNames;
use super::{
    Client, Endpoint, Message, Property, Protocol, block_on, none_on_timeout, split_namespace, text,
    unique_name,
};
use crate::jetstream::{consumer_config, encode_publish, stream_config};
use crate::wire::{self, Frame, Wire};

pub(super) const PROPERTY_HEADERS: HeaderNames = &[
    (Property::ContentType, "content-type"),
    (Property::CorrelationId, "correlation-id"),
    (Property::MessageId, "message-id"),
    (Property::Key, "Kafka-Key"),
    (Property::UserId, "user-id"),
];
const PULL_BATCH: u32 = 100;
const PULL_EXPIRY: Duration = Duration::from_secs(1);
const ACK_WAIT: Duration = Duration::from_secs(5);

pub struct Nats {
    endpoint: Endpoint,
    wire: Wire<TcpStream>,
    pending: VecDeque<wire::Message>,
    pull: Option<Pull>,
}

struct Pull {
    request: Vec<u8>,
    remaining: u32,
    expires: Instant,
}

impl Nats {
    pub fn connect(endpoint: &Endpoint) -> Result<Self> {
        let login = format!(r#""user":"{}","pass":"{}""#, endpoint.user, endpoint.password);
        Ok(Self {
            wire: block_on(
                endpoint.timeout,
                Wire::login(endpoint.address(Protocol::Nats), &login),
            )?,
            endpoint: endpoint.clone(),
            pending: VecDeque::new(),
            pull: None,
        })
    }

    /// Sends a request and returns the body of the first response.
    pub fn request(&mut self, subject: &str, message: &Message) -> Result<String> {
        let sid = unique_name();
        let inbox = format!("_INBOX.{sid}");
        let request = encode_publish(
            subject,
            &inbox,
            &message.text_headers(PROPERTY_HEADERS)?,
            message.body.as_bytes(),
        );
        block_on(self.endpoint.timeout, async {
            self.wire
                .send(format!("SUB {inbox} {sid}\r\nUNSUB {sid} 1\r\n"))
                .await?;
            self.wire.send(request).await?;
            loop {
                let response = self.wire.message().await?;
                if response.sid == sid {
                    ensure!(
                        response.status().is_none(),
                        "{subject}: {}",
                        text(&response.headers).trim()
                    );
                    return Ok(response.text());
                }
                self.pending.push_back(response);
            }
        })
    }

    /// Calls `$JS.API.<api>`, and fails on an error response.
    pub fn call(&mut self, api: &str, body: &Value) -> Result<Value> {
        self.request_json(&format!("$JS.API.{api}"), &Message::new(body.to_string()))
    }

    /// Takes a stream snapshot, which must fit the default flow-control window. Returns its chunks and final status as lossy
    /// text.
    pub fn snapshot(&mut self, stream: &str) -> Result<String> {
        let request = json!({"deliver_subject": self.inbox()?});
        self.call(&format!("STREAM.SNAPSHOT.{stream}"), &request)?;
        let mut archive = Vec::new();
        loop {
            let chunk = match self.pending.pop_front() {
                Some(chunk) => chunk,
                None => block_on(self.endpoint.timeout, self.wire.message())?,
            };
            if chunk.payload.is_empty() {
                return Ok(text(&archive) + &text(&chunk.headers));
            }
            archive.extend(chunk.payload);
        }
    }

    pub fn join_queue_group(&mut self, filter: &str, group: &str) -> Result<()> {
        self.send_and_flush(format!("SUB {filter} {group} {}\r\n", unique_name()))
    }

    pub fn create_stream(&mut self, name: &str, mut config: Value) -> Result<()> {
        config["num_replicas"] = self.endpoint.replicas.into();
        config["allow_direct"] = true.into();
        self.call(&format!("STREAM.CREATE.{name}"), &stream_config(name, config))
            .map(drop)
    }

    pub fn create_consumer(&mut self, stream: &str, name: &str, mut config: Value) -> Result<()> {
        config["durable_name"] = name.into();
        config["ack_policy"] = "explicit".into();
        let body = consumer_config(stream, name, config);
        self.call(&format!("CONSUMER.CREATE.{stream}.{name}"), &body)
            .map(drop)
    }

    fn request_json(&mut self, subject: &str, message: &Message) -> Result<Value> {
        let response: Value = serde_json::from_str(&self.request(subject, message)?)?;
        ensure!(response["error"].is_null(), "{subject}: {}", response["error"]);
        Ok(response)
    }

    /// Sends raw commands, and waits until the broker has processed them.
    pub fn send_and_flush(&mut self, command: impl AsRef<[u8]>) -> Result<()> {
        block_on(self.endpoint.timeout, async {
            self.wire.send(command).await?;
            self.pending.extend(self.wire.round_trip().await?);
            Ok(())
        })
    }

    async fn next(&mut self) -> Result<wire::Message> {
        if let Some(message) = self.pending.pop_front() {
            return Ok(message);
        }
        loop {
            if let Some(pull) = &mut self.pull
                && (pull.remaining == 0 || pull.expires <= Instant::now())
            {
                (pull.remaining, pull.expires) = (PULL_BATCH, Instant::now() + PULL_EXPIRY);
                self.wire.send(&pull.request).await?;
            }
            let Ok(frame) = tokio::time::timeout(PULL_EXPIRY, self.wire.frame()).await else {
                continue;
            };
            match frame? {
                Frame::Message(message) if message.status().is_none() => return Ok(message),
                // A permissions violation for one subscription is not fatal: the others continue.
                Frame::Error(error) if !error.contains("Violation for Subscription") => bail!("-ERR {error}"),
                _ => {}
            }
        }
    }
}

impl Client for Nats {
    fn prepare(&mut self, namespace: &str) -> Result<()> {
        self.create_stream(namespace, json!({}))
    }

    fn publish(&mut self, subject: &str, message: &Message) -> Result<()> {
        let reply = message.get(Property::ReplyTo).unwrap_or_default();
        self.send_and_flush(encode_publish(
            subject,
            &reply,
            &message.text_headers(PROPERTY_HEADERS)?,
            message.body.as_bytes(),
        ))
    }

    fn store(&mut self, subject: &str, message: &Message) -> Result<()> {
        self.request_json(subject, message).map(drop)
    }

    fn subscribe(&mut self, filter: &str) -> Result<()> {
        self.send_and_flush(format!("SUB {filter} {}\r\n", unique_name()))
    }

    fn create_durable(mut self: Box<Self>, name: &str, filter: &str) -> Result<()> {
        let (stream, _) = split_namespace(filter);
        self.prepare(stream)?;
        self.create_consumer(stream, name, json!({"ack_wait": ACK_WAIT.as_nanos() as u64}))
    }

    fn resume(&mut self, name: &str, filter: &str) -> Result<()> {
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{name}", split_namespace(filter).0);
        let body = json!({"batch": PULL_BATCH, "expires": PULL_EXPIRY.as_nanos() as u64});
        self.pull = Some(Pull {
            request: encode_publish(&subject, &self.inbox()?, &[], body.to_string().as_bytes()),
            remaining: 0,
            expires: Instant::now(),
        });
        Ok(())
    }

    fn poll(&mut self, wait: Duration) -> Result<Option<Message>> {
        let Some(delivery) = none_on_timeout(block_on(wait, self.next()))? else {
            return Ok(None);
        };
        let mut message = Message::new(delivery.text());
        for (name, value) in text(&delivery.headers)
            .lines()
            .filter_map(|line| line.split_once(':'))
        {
            message.add_wire_header(PROPERTY_HEADERS, name, value.trim_start().as_bytes());
        }
        if let Some(pull) = &mut self.pull {
            pull.remaining = pull.remaining.saturating_sub(1);
            message.redelivered = delivery.delivery_count()? > 1;
            // Ignore a failed acknowledgement: the message has been received, and the next poll reports the broken connection.
            let _ = block_on(self.endpoint.timeout, self.wire.publish(&delivery.reply, "+ACK"));
        } else if !delivery.reply.is_empty() {
            message.set(Property::ReplyTo, &delivery.reply);
        }
        message.subject = delivery.subject;
        Ok(Some(message))
    }

    fn inbox(&mut self) -> Result<String> {
        let inbox = format!("_INBOX.{}", unique_name());
        self.subscribe(&inbox)?;
        Ok(inbox)
    }

    fn send(&mut self, address: &str, message: &Message) -> Result<()> {
        self.publish(address, message)
    }
}
