//! Tests of the HTTP gateway. In a cluster, requests go to the nodes round-robin, as they would behind a load balancer.

mod failures;
mod guards;
mod protocols;
mod reads;

use std::cell::Cell;

use anyhow::{Context, Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::http::{Client, Connection, Response};
use mainstem_tests::protocols::{Client as _, Endpoint, Nats};
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers, in_parallel, user};

struct TestGateway<'a> {
    brokers: &'a Brokers,
    next_node: Cell<usize>,
}

impl<'a> TestGateway<'a> {
    fn new(brokers: &'a Brokers) -> Self {
        Self {
            brokers,
            next_node: Cell::new(0),
        }
    }

    fn client(&self) -> Client {
        Client::new(
            self.brokers
                .gateway_address(self.next_node.replace(self.next_node.get() + 1)),
        )
        .login(ADMIN, ADMIN)
    }

    fn native_endpoint(&self) -> Endpoint {
        self.brokers.endpoint(1, ADMIN)
    }

    /// Sends `request`, a method and a path relative to `/v1/`, and returns the body of the successful response.
    fn request_ok(&self, request: &str, body: impl AsRef<[u8]>) -> Result<Value> {
        send(&self.client(), request, body)?
            .ok()
            .context(request.to_owned())
    }

    fn expect_failure(&self, status: u16, request: &str, body: impl AsRef<[u8]>) -> Result<()> {
        let response = send(&self.client(), request, body)?;
        ensure!(
            response.status == status && response.json()?["status"] == status,
            "{request}: {} {}",
            response.status,
            response.text()
        );
        Ok(())
    }

    /// Polls `path`, checks that it returns exactly `payloads`, and returns the messages.
    fn expect_payloads(&self, path: &str, payloads: &[&str]) -> Result<Vec<Value>> {
        let mut messages = Vec::new();
        let deadline = Deadline::start();
        loop {
            deadline.check()?;
            let batch = self.request_ok(
                &format!("GET {path}&wait={}", if payloads.is_empty() { 0 } else { 20 }),
                "",
            )?;
            messages.extend(batch["messages"].as_array().context("no messages")?.clone());
            if messages.len() >= payloads.len() || batch["messages"][0].is_null() {
                break;
            }
        }
        ensure!(
            messages
                .iter()
                .map(|message| text(&message["data"]))
                .eq(payloads.iter().copied()),
            "{path}: expected {payloads:?}, got {messages:?}"
        );
        Ok(messages)
    }

    /// Creates a durable destination in each protocol, and returns the paths to publish to and to read from.
    fn create_destinations(&self, name: &str) -> Result<[(String, String); 4]> {
        Nats::connect(&self.native_endpoint())?.prepare(name)?;
        self.request_ok(
            &format!("PUT mqtt/sessions/{name}"),
            json!({ "subscriptions": { format!("mqtt/{name}"): 1 } }).to_string(),
        )?;
        self.request_ok(&format!("PUT amqp/queues/{name}"), "")?;
        Ok([
            (format!("nats/{name}.a"), format!("nats/{name}.a?durable=reader")),
            (
                format!("mqtt/topics/mqtt/{name}"),
                format!("mqtt/sessions/{name}?"),
            ),
            (format!("amqp/queues/{name}"), format!("amqp/queues/{name}?")),
            (
                format!("stomp/queue/stomp-{name}"),
                format!("stomp/queue/stomp-{name}?"),
            ),
        ])
    }

    fn open_event_stream(&self, path: &str, last_id: &str) -> Result<EventStream> {
        let open_event_stream = EventStream::open(&self.client(), path, last_id)?;
        self.brokers.propagate_interest()?;
        Ok(open_event_stream)
    }
}

fn send(client: &Client, request: &str, body: impl AsRef<[u8]>) -> Result<Response> {
    let (method, path) = request.split_once(' ').context("no method")?;
    client.send(method, &format!("/v1/{path}"), body.as_ref())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

struct EventStream {
    connection: Connection,
    buffer: String,
    last_event_id: String,
}

impl EventStream {
    fn open(client: &Client, path: &str, last_id: &str) -> Result<Self> {
        let mut connection = client
            .with_header("accept", "text/event-stream")
            .with_header("last-event-id", last_id)
            .open("GET", &format!("/v1/{path}"), b"")?;
        let head = connection.read_head()?;
        ensure!(
            head.header("content-type") == Some("text/event-stream"),
            "{path}: {head:?}"
        );
        let mut events = Self {
            connection,
            buffer: String::new(),
            last_event_id: String::new(),
        };
        events.next()?;
        Ok(events)
    }

    /// Returns the type and data of the next event.
    fn next(&mut self) -> Result<(String, Value)> {
        let mut kind = String::new();
        let mut data = Value::Null;
        let deadline = Deadline::start();
        loop {
            deadline.check()?;
            let Some(end) = self.buffer.find('\n') else {
                self.buffer += str::from_utf8(&self.connection.read_chunk()?.context("the stream ended")?)?;
                continue;
            };
            match self.buffer.drain(..=end).as_str().trim_end().split_once(": ") {
                Some(("id", last_event_id)) => self.last_event_id = last_event_id.to_owned(),
                Some(("event", name)) => kind = name.to_owned(),
                Some(("data", json)) => data = serde_json::from_str(json)?,
                None => return Ok((kind, data)),
                _ => {}
            }
        }
    }

    fn expect(&mut self, payload: &str) -> Result<Value> {
        let deadline = Deadline::start();
        let (mut kind, mut message) = self.next()?;
        // A stream that has been idle has keep-alive comments.
        while kind.is_empty() && message.is_null() {
            deadline.check()?;
            (kind, message) = self.next()?;
        }
        ensure!(
            message["data"] == payload,
            "expected {payload:?}, got {kind} {message}"
        );
        Ok(message)
    }
}

type Scenario = (&'static str, fn(&TestGateway) -> Result<()>);

fn start(nodes: usize) -> Result<Brokers> {
    let stranger = json!({ "name": "stranger", "password": "stranger", "account": "other" });
    Brokers::start(
        nodes,
        &json!({ "auth": { "accounts": [{ "name": "other" }], "users": [user(ADMIN), user("colleague"), stranger] } }),
    )
}

fn run_all_scenarios(nodes: usize) -> Result<()> {
    let brokers = start(nodes)?;
    let scenarios = [protocols::SCENARIOS, reads::SCENARIOS, guards::SCENARIOS].concat();
    let results = in_parallel(&scenarios, |(_, run)| run(&TestGateway::new(&brokers)));
    brokers.report(
        scenarios
            .iter()
            .map(|(name, _)| (*name).to_owned())
            .zip(results)
            .collect(),
    )
}

#[test]
fn works_on_one_node() -> Result<()> {
    run_all_scenarios(1)
}

#[test]
fn works_on_three_nodes() -> Result<()> {
    run_all_scenarios(3)
}
