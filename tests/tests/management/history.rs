//! Tests that the history of rates and backlogs is recorded without any viewer, and is combined across nodes.

use anyhow::{Context, Result, ensure};
use mainstem_tests::kafka::{self, kcat};
use mainstem_tests::protocols::{Amqp, Client, Message, Mqtt, Nats, retry};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use serde_json::{Value, json};

use crate::management::support::{Api, endpoint};

const USERS: &str = "
auth:
  no_auth_user: app
  accounts: [{name: B}]
  users:
    - {name: app, password: app, admin_role: administrator}
    - {name: viewer, password: viewer, admin_role: viewer}
    - {name: tenant, password: tenant, admin_role: viewer, account: B}
    - {name: sys, password: sys, account: $SYS}
    - name: limited
      password: limited
      admin_role: viewer
      permissions: {publish: {allow: [other]}, subscribe: {allow: [other]}}
";

/// Sums a rate series into a message count. In a history of up to 15 minutes, each point covers five seconds.
fn total(history: &Value, rate: &str) -> u64 {
    let rates = history["rates"][rate].as_array().into_iter().flatten();
    (rates.filter_map(Value::as_f64).sum::<f64>() * 5.0).round() as u64
}

fn backlog(history: &Value) -> Vec<u64> {
    let values = history["backlog"].as_array().into_iter().flatten();
    values.filter_map(Value::as_u64).collect()
}

/// Waits until the rates add up to `totals`, and the latest backlog is `latest`.
fn await_history(api: &Api, of: &str, totals: &[(&str, u64)], latest: Option<u64>) -> Result<Value> {
    retry(WAIT_TIMEOUT, || {
        let history = api.get(&format!("history?seconds=900&{of}"))?;
        ensure!(
            totals.iter().all(|(rate, sum)| total(&history, rate) == *sum)
                && history["backlog"].as_array().and_then(|all| all.last()?.as_u64()) == latest,
            "{of}: expected {totals:?} and {latest:?} in {history}"
        );
        Ok(history)
    })
}

fn produce(node: &Server, partition: usize, records: usize) -> Result<()> {
    let partition = partition.to_string();
    kcat(node, &["-t", "t", "-p", &partition, "-P"], &"x\n".repeat(records)).map(drop)
}

fn commit(api: &Api, offset: u64) -> Result<()> {
    let reset = json!({"group": "g", "topic": "t", "to": "position", "position": offset});
    retry(WAIT_TIMEOUT, || api.create("offsets/reset", &reset))
}

#[test]
fn rates_and_backlog_follow_each_kind_of_resource() -> Result<()> {
    let mut server = kafka::start(USERS)?;
    let api = Api::new(&server)?.login("app");
    let app = endpoint(&server, "app")?;
    let message = Message::new("x");
    let mut amqp = Amqp::connect(&app)?;
    for name in ["jobs", "purged", "again", "idle"] {
        api.create("queues", &json!({"name": name}))?;
    }
    for name in ["jobs", "purged", "again"] {
        (0..4).try_for_each(|_| amqp.send(name, &message))?;
    }
    let mut nats = Nats::connect(&app)?;
    nats.create_stream("orders", json!({}))?;
    (0..3).try_for_each(|_| nats.store("orders.new", &message))?;
    let mut mqtt = Mqtt::connect(&app)?;
    (0..2).try_for_each(|_| mqtt.publish("news", &message))?;
    api.create("topics", &json!({"name": "t", "partitions": 2}))?;
    produce(&server, 0, 5)?;
    produce(&server, 1, 5)?;
    commit(&api, 1)?;

    let traffic = [
        ("amqp.messages_in", 12),
        ("mqtt.messages_in", 2),
        ("kafka.messages_in", 10),
    ];
    let viewer = api.login("viewer");
    let history = await_history(&viewer, "", &traffic, None)?;
    assert!(total(&history, "nats.messages_in") >= 3, "{history}");
    assert_eq!(history["gaps"][0]["reason"], "started");
    await_history(&api.login("sys"), "", &traffic, None)?;
    await_history(
        &api.login("tenant"),
        "",
        &traffic.map(|(rate, _)| (rate, 0)),
        None,
    )?;
    await_history(&viewer, "kind=queue&name=idle", &[("in", 0)], Some(0))?;
    await_history(&viewer, "kind=queue&name=purged", &[("in", 4)], Some(4))?;
    await_history(
        &viewer,
        "kind=stream&name=orders",
        &[("in", 3), ("out", 0)],
        Some(3),
    )?;
    await_history(&viewer, "kind=group&name=g", &[("out", 0)], Some(8))?;

    amqp.resume("jobs", "")?;
    (0..4).try_for_each(|_| amqp.receive().map(drop))?;
    api.call("POST", "queue/purge?name=purged")?;
    api.call("DELETE", "queue?name=again")?;
    api.create("queues", &json!({"name": "again"}))?;
    amqp.send("again", &message)?;
    kcat(&server, &["-t", "t", "-p", "1", "-C", "-e"], "")?;
    // Produce more records while the consumer group is idle, so that its lag grows.
    produce(&server, 0, 7)?;
    await_history(&viewer, "kind=queue&name=jobs", &[("in", 4), ("out", 4)], Some(0))?;
    let history = await_history(
        &viewer,
        "kind=queue&name=purged",
        &[("in", 4), ("out", 0)],
        Some(0),
    )?;
    assert!(backlog(&history).contains(&4), "{history}");
    await_history(&viewer, "kind=queue&name=again", &[("in", 1)], Some(1))?;
    await_history(&viewer, "kind=topic&name=t", &[("in", 17), ("out", 5)], Some(17))?;
    let history = await_history(&viewer, "kind=group&name=g", &[("out", 0)], Some(15))?;
    assert!(backlog(&history).contains(&8), "{history}");

    for (user, query, status) in [
        ("tenant", "kind=queue&name=jobs", 404),
        ("tenant", "kind=group&name=g", 404),
        ("limited", "kind=topic&name=t", 403),
        ("viewer", "kind=stream&name=absent", 404),
        ("viewer", "kind=queue", 400),
        ("viewer", "kind=other&name=jobs", 400),
        ("viewer", "name=jobs", 400),
        ("viewer", "seconds=3601", 400),
    ] {
        let response = api.login(user).0.get(&format!("/api/v1/history?{query}"))?;
        assert_eq!(response.status, status, "{user} {query}: {}", response.text());
    }
    // A group's history covers only the topics that the user can see in the group.
    let hidden = api.login("limited").get("history?kind=group&name=g");
    assert_eq!(hidden.map_or(0, |history| backlog(&history).len()), 0);

    // Messages replayed from the log after a restart must not count as traffic.
    server.restart(Signal::KILL)?;
    let api = Api::new(&server)?.login("viewer");
    await_history(&api, "kind=topic&name=t", &[("in", 0)], Some(17))?;
    await_history(&api, "kind=group&name=g", &[("in", 0), ("out", 0)], Some(15)).map(drop)
}

#[test]
fn the_history_of_a_cluster_spans_leaders_and_names_a_missing_node() -> Result<()> {
    let nodes = kafka::start_cluster()?;
    let api = Api::new(&nodes[0])?;
    retry(WAIT_TIMEOUT, || {
        api.create("topics", &json!({"name": "t", "partitions": 3}))
            .or_else(|_| api.get("topic?name=t").map(drop))
    })?;
    (0..3).try_for_each(|partition| produce(&nodes[0], partition, 4))?;
    commit(&api, 1)?;
    await_history(&api, "kind=topic&name=t", &[("in", 12)], Some(12))?;
    await_history(&api, "kind=group&name=g", &[("out", 0)], Some(9))?;

    let leader = || {
        let topic = api.get("topic?name=t")?;
        let name = topic["partition_list"][0]["stats"]["leader"].as_str();
        let number = name.and_then(|name| name[1..].parse::<usize>().ok());
        number.with_context(|| format!("no leader in {topic}"))
    };
    let first = retry(WAIT_TIMEOUT, leader)?;
    let nats = || Nats::connect(&endpoint(&nodes[0], "app")?);
    produce(&nodes[0], 0, 2)?;
    let second = retry(WAIT_TIMEOUT, || {
        let now = leader()?;
        if now == first {
            nats()?.call("STREAM.LEADER.STEPDOWN.t", &json!({}))?;
        }
        ensure!(now != first, "n{first} still leads");
        Ok(now)
    })?;
    produce(&nodes[0], 0, 3)?;
    commit(&api, 3)?;
    for node in &nodes {
        let api = Api::new(node)?;
        await_history(&api, "kind=topic&name=t", &[("in", 17)], Some(17))?;
        await_history(&api, "kind=group&name=g", &[("out", 6)], Some(8))?;
        await_history(&api, "", &[("kafka.messages_in", 17)], None)?;
    }

    nodes[second].signal(Signal::KILL)?;
    let api = Api::new(&nodes[(second + 1) % 3])?;
    let history = await_history(&api, "kind=topic&name=t", &[], Some(17))?;
    assert_eq!(history["missing"], json!([format!("n{second}")]));
    assert!(total(&history, "in") < 17, "{history}");
    await_history(&api, "kind=group&name=g", &[], Some(8)).map(drop)
}
