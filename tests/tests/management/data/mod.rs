//! The message browser, publishing, dead-letter replay, offset resets and the flow view.

mod browse;
mod changes;
mod flow;
mod import;
mod search;
mod traces;

use anyhow::{Context, Result, ensure};
use mainstem_tests::http::{Client, Response};
use mainstem_tests::kafka;
use mainstem_tests::protocols::{Amqp, Endpoint, Nats, retry};
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use serde_json::{Value, json};

const USERS: &str = "
auth:
  users:
    - {name: admin, password: admin, admin_role: administrator}
    - {name: viewer, password: viewer, admin_role: viewer, permissions: {subscribe: {allow: [a.open]}}}
    - name: limited
      password: limited
      admin_role: administrator
      permissions:
        publish: {deny: [a.secret, secret, $QUEUE.secret, $JS.API.CONSUMER.RESET.>]}
        subscribe: {deny: [a.secret, secret, $QUEUE.secret]}
";

/// A user's admin API client and protocol endpoint on one node.
struct User {
    http: Client,
    endpoint: Endpoint,
}

impl User {
    fn new(server: &Server, name: &str) -> Result<Self> {
        let endpoint = crate::management::support::endpoint(server, name)?;
        Ok(Self {
            http: Client::for_api(server, "console")?.login(name, name),
            endpoint,
        })
    }

    fn fetch(&self, path: &str) -> Result<Response> {
        self.http.get(&format!("/api/v1/{path}"))
    }

    fn get(&self, path: &str) -> Result<Value> {
        self.fetch(path)?.ok().context(path.to_owned())
    }

    fn post(&self, path: &str, body: Value) -> Result<Response> {
        self.http.json("POST", &format!("/api/v1/{path}"), &body)
    }

    fn publish(&self, kind: &str, name: &str, payload: &str, mut fields: Value) -> Result<Response> {
        (fields["kind"], fields["name"], fields["payload"]) = (kind.into(), name.into(), payload.into());
        self.post("messages", fields)
    }

    fn send(&self, kind: &str, name: &str, payload: &str) -> Result<Value> {
        self.publish(kind, name, payload, json!({}))?.ok()
    }

    /// Requests one page from the message browser, and returns its payloads separated by spaces.
    fn browse(&self, query: &str) -> Result<String> {
        Ok(join_field(
            &self.get(&format!("messages?{query}"))?,
            "/value/text",
        ))
    }

    fn await_messages(&self, query: &str, expected: &str) -> Result<()> {
        retry(WAIT_TIMEOUT, || {
            let found = self.browse(query)?;
            ensure!(found == expected, "{query}: {found:?} instead of {expected:?}");
            Ok(())
        })
    }

    fn create_stream(&self, name: &str, config: Value) -> Result<()> {
        Nats::connect(&self.endpoint)?.create_stream(name, config)
    }

    fn create_topic(&self, name: &str, partitions: u32, settings: Value) -> Result<()> {
        self.post(
            "topics",
            json!({"name": name, "partitions": partitions, "settings": settings}),
        )?
        .ok()
        .map(drop)
    }

    /// Repeats the dead-letter replay of the queue `dead` until no message is left.
    fn replay_all_dead_letters(&self) -> Result<()> {
        retry(WAIT_TIMEOUT, || {
            let report = self.post("dead-letters/replay", json!({"queue": "dead"}))?.ok()?;
            ensure!(report["cursor"].is_null() && report["skipped"] == 0, "{report}");
            Ok(())
        })
    }

    /// Declares a queue whose dead letters go to the queue `dead`.
    fn declare_dead_lettering_queue(&self, name: &str) -> Result<Amqp> {
        let mut amqp = Amqp::connect(&self.endpoint)?;
        amqp.declare_queue("dead", &[])?;
        amqp.declare_queue(
            name,
            &[
                ("x-dead-letter-exchange", ""),
                ("x-dead-letter-routing-key", "dead"),
            ],
        )?;
        Ok(amqp)
    }
}

fn start() -> Result<(Server, User)> {
    let server = kafka::start(USERS)?;
    let admin = User::new(&server, "admin")?;
    Ok((server, admin))
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns the field at the JSON `pointer` of every item in `page`, separated by spaces.
fn join_field(page: &Value, pointer: &str) -> String {
    let items = page["items"].as_array().into_iter().flatten();
    items
        .map(|item| text(item.pointer(pointer).unwrap_or(&Value::Null)))
        .collect::<Vec<_>>()
        .join(" ")
}
