//! Tests the live view, which shows the messages on a subject or MQTT filter as they are published.

use anyhow::{Context, Result, ensure};
use mainstem_tests::http::Connection;
use mainstem_tests::kafka;
use mainstem_tests::protocols::{Client as _, Message, Mqtt, Nats, Protocol, retry};
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use serde_json::{Value, json};

use crate::management::commands::run_ok;
use crate::management::support::{Api, endpoint, percent_encode};

const USERS: &str = "
auth:
  accounts: [{name: B}]
  users:
    - {name: admin, password: admin, admin_role: administrator}
    - {name: viewer, password: viewer, admin_role: viewer, permissions: {subscribe: {deny: [a.secret]}}}
    - {name: app, password: app}
    - {name: tenant, password: tenant, account: B}
";

fn path(kind: &str, filter: &str) -> String {
    format!("messages/live?kind={kind}&filter={}", percent_encode(filter))
}

struct View {
    events: Connection,
    skipped: u64,
}

impl View {
    /// Opens a live view, and waits until all nodes are capturing messages for it.
    fn open(api: &Api, kind: &str, filter: &str) -> Result<Self> {
        let mut events = api
            .0
            .open("GET", &format!("/api/v1/{}", path(kind, filter)), b"")?;
        let status = events.read_head()?.status;
        ensure!(status == 200, "status {status}");
        let mut view = Self { events, skipped: 0 };
        view.until(|batch| batch["missing"] == json!([]))?;
        Ok(view)
    }

    /// Reads server-sent events until `is_last` accepts one. An idle live view sends an event each second.
    fn until(&mut self, mut is_last: impl FnMut(&Value) -> bool) -> Result<Value> {
        let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            let event = String::from_utf8(self.events.read_chunk()?.context("the view has ended")?)?;
            let data: Value = serde_json::from_str(event.split_once("data: ").context("no data")?.1)?;
            self.skipped += data["skipped"].as_u64().unwrap_or(0);
            if is_last(&data) {
                return Ok(data);
            }
            ensure!(std::time::Instant::now() < deadline, "still waiting after {data}");
        }
    }

    /// Reads from the live view until `count` messages have arrived or been reported as skipped, and returns those that arrived.
    fn take(&mut self, count: u64) -> Result<Vec<Value>> {
        let mut messages = Vec::new();
        let mut skipped = 0;
        self.until(|batch| {
            messages.extend(batch["items"].as_array().into_iter().flatten().cloned());
            skipped += batch["skipped"].as_u64().unwrap_or(0);
            messages.len() as u64 + skipped >= count
        })?;
        Ok(messages)
    }

    fn addresses(&mut self, count: u64) -> Result<Value> {
        Ok(self
            .take(count)?
            .iter()
            .map(|message| message["address"].clone())
            .collect())
    }
}

#[test]
fn a_view_shows_every_node_and_protocol_and_is_no_responder() -> Result<()> {
    let mut nodes = kafka::start_cluster()?;
    let api = Api::new(&nodes[0])?;
    retry(WAIT_TIMEOUT, || {
        api.await_matching("overview", &json!({"nodes": [{}, {}, {}]}))?;
        endpoint(&nodes[0], "app")?
            .connect(Protocol::Kafka)?
            .prepare("news")
    })?;
    let mut view = View::open(&api, "mqtt", "news/#")?;
    for (protocol, node) in Protocol::ALL.into_iter().zip(nodes.iter().cycle()) {
        let name = protocol.name();
        let mut client = endpoint(node, "app")?.connect(protocol)?;
        client.publish(&format!("news.{name}"), &Message::new(name))?;
        let found = view.take(1)?;
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0]["address"], format!("news/{name}"));
        assert_eq!(found[0]["value"]["text"], name);
    }
    for node in &nodes[..2] {
        let refused = Nats::connect(&endpoint(node, "app")?)?.request("news", &Message::new("anyone?"));
        assert!(refused.is_err_and(|error| error.to_string().contains("503")));
        assert_eq!(view.addresses(1)?, json!(["news"]));
    }
    nodes[2].signal(Signal::KILL)?;
    nodes[2].await_exit()?;
    view.until(|batch| batch["missing"] == json!(["n2"]))?;
    Nats::connect(&endpoint(&nodes[1], "app")?)?.publish("news.late", &Message::new("a"))?;
    assert_eq!(view.addresses(1)?, json!(["news/late"]));
    Ok(())
}

#[test]
fn a_view_follows_the_users_current_permissions() -> Result<()> {
    let server = kafka::start(USERS)?;
    let api = Api::new(&server)?;
    let viewer = api.login("viewer");
    for (user, kind, filter, status) in [
        ("app", "subject", "a.>", 403),
        ("viewer", "subject", "a.secret", 403),
        ("viewer", "mqtt", "a/secret", 403),
        ("admin", "subject", "$MQTT.>", 403),
        ("admin", "subject", "a..b", 400),
        ("admin", "mqtt", "a/#/b", 400),
    ] {
        let found = api
            .login(user)
            .refusal_status("GET", &path(kind, filter), &Value::Null)?;
        assert_eq!(found, status, "{user} {filter}");
    }
    let mut view = View::open(&viewer, "subject", ">")?;
    Nats::connect(&endpoint(&server, "tenant")?)?.publish("a.tenant", &Message::new("a"))?;
    let app = endpoint(&server, "app")?;
    // A persistent MQTT session makes the broker store its state and messages on internal subjects.
    let mut client = Mqtt::session(&app, "stored")?;
    client.subscribe("a.open")?;
    let mut publish = |subjects: [&str; 2]| {
        subjects
            .iter()
            .try_for_each(|subject| client.publish(subject, &Message::new("a")))
    };
    publish(["a.secret", "a.open"])?;
    let mut seen = Vec::new();
    view.until(|batch| {
        seen.extend(
            batch["items"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|item| item["address"].to_string()),
        );
        seen.retain(|address| !address.contains("$JS.EVENT.ADVISORY."));
        !seen.is_empty()
    })?;
    assert_eq!(seen, [r#""a.open""#]);

    let reload = |users: String| {
        std::fs::write(server.dir().join("mainstem.yaml"), users)?;
        server.signal(Signal::HUP)
    };
    reload(USERS.replace("a.secret", "a.open"))?;
    server.await_log("Reloaded")?;
    // After the permission change, the live view shows the previously denied subject from its next poll on.
    retry(WAIT_TIMEOUT, || {
        publish(["a.open", "a.secret"])?;
        let batch = view.until(|_| true)?;
        let items = batch["items"].as_array().context("no items")?;
        assert!(items.iter().all(|item| item["address"] != "a.open"), "{batch}");
        ensure!(!items.is_empty());
        Ok(())
    })?;
    assert_eq!(view.skipped, 0);
    reload(USERS.replace("admin_role: viewer, ", ""))?;
    assert_eq!(view.until(|event| event["error"].is_string())?["status"], 403);
    assert!(view.events.read_chunk()?.is_none());
    Ok(())
}

#[test]
fn buffers_and_views_are_bounded() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    let mut view = View::open(&api, "subject", "a")?;
    let mut socket = std::net::TcpStream::connect(server.nats_address()?)?;
    let flood = format!(
        "CONNECT {{\"verbose\":false}}\r\n{}",
        "PUB a 1\r\nx\r\n".repeat(5_000)
    );
    std::io::Write::write_all(&mut socket, flood.as_bytes())?;
    let shown = view.take(5_000)?.len() as u64;
    assert!(view.skipped > 0);
    assert_eq!(shown + view.skipped, 5_000);

    Nats::connect(&endpoint(&server, "app")?)?.publish("a", &Message::new("€".repeat(30_000)))?;
    let value = &view.take(1)?[0]["value"];
    assert_eq!(
        (&value["size"], &value["truncated"]),
        (&json!(90_000), &json!(true))
    );
    assert_eq!(value["text"].as_str().map(str::len), Some(65_535));

    let _others = (1..8)
        .map(|_| View::open(&api, "subject", "b"))
        .collect::<Result<Vec<_>>>()?;
    assert_eq!(
        api.refusal_status("GET", &path("subject", "c"), &Value::Null)?,
        429
    );
    drop(view);
    retry(WAIT_TIMEOUT, || View::open(&api, "subject", "c")).map(drop)
}

#[test]
fn a_restricted_view_has_no_replies_or_api_requests() -> Result<()> {
    let narrow = "    - {name: narrow, password: narrow, admin_role: viewer, permissions: {subscribe: {allow: ['_INBOX.>']}}}\n";
    let server = kafka::start(&format!("{USERS}{narrow}"))?;
    let api = Api::new(&server)?;
    for (user, kind, filter) in [
        ("viewer", "subject", "_INBOX.>"),
        ("viewer", "subject", "$JS.API.*.PRODUCE"),
        ("viewer", "mqtt", "$SYS/#"),
        ("narrow", "subject", "_INBOX.>"),
    ] {
        let status = api
            .login(user)
            .refusal_status("GET", &path(kind, filter), &Value::Null)?;
        assert_eq!(status, 403, "{user} {filter}");
    }
    let mut restricted = View::open(&api.login("viewer"), "subject", ">")?;
    let mut replies = View::open(&api.login("admin"), "subject", "_INBOX.>")?;
    for line in [
        "topic produce a.secret hidden",
        "topic consume a.secret --no-follow",
        "pub a.open shown",
    ] {
        run_ok(&server, &format!("{line} --user app --password app"))?;
    }
    assert_eq!(restricted.addresses(1)?, json!(["a.open"]));
    assert_eq!(restricted.skipped, 0);
    assert!(!replies.take(1)?.is_empty());
    Ok(())
}
