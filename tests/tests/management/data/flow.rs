//! Tests of the flow view, the admin API's graph of the destinations that a message reaches, on one node and across a cluster.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use mainstem_tests::kafka;
use mainstem_tests::protocols::{Client as _, Mqtt, Nats, Protocol, retry};
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use serde_json::{Value, json};

use super::{User, join_field, start, text};

/// Waits until the flow has exactly these edges, written as `PARENT > KIND NAME TOTAL/LAG`.
fn await_flow(user: &User, query: &str, expected: &[&str]) -> Result<Value> {
    retry(WAIT_TIMEOUT, || {
        let flow = user.get(&format!("flow?{query}"))?;
        let node = |id: &Value| {
            flow["nodes"]
                .as_array()
                .into_iter()
                .flatten()
                .find(|node| node["id"] == *id)
                .unwrap_or(&Value::Null)
        };
        let line = |edge: &Value| {
            let from = node(&edge["from"]);
            let to = node(&edge["to"]);
            let name = if to["kind"] == "subscriber" {
                "protocol"
            } else {
                "name"
            };
            let [kind, name, total, lag] =
                ["kind", name, "total", "lag"].map(|field| text(&to[field]).replace("null", "-"));
            format!("{} > {kind} {name} {total}/{lag}", text(&from["name"]))
        };
        let found: BTreeSet<_> = flow["edges"].as_array().into_iter().flatten().map(line).collect();
        ensure!(
            found
                .iter()
                .map(String::as_str)
                .eq(BTreeSet::from_iter(expected.iter().copied())),
            "{query}: {found:#?} {}",
            flow["warnings"]
        );
        Ok(flow)
    })
}

#[test]
fn a_flow_shows_every_destination_of_a_published_message() -> Result<()> {
    let (_server, admin) = start()?;
    let mut nats = Nats::connect(&admin.endpoint)?;
    admin.create_stream("a", json!({"subject_transform": {"src": "a.*", "dest": "a.in.{{wildcard(1)}}"}, "republish": {"src": ">", "dest": "again.>"}}))?;
    admin.create_stream("mirror", json!({"subjects": [], "mirror": {"name": "a"}}))?;
    admin.create_stream(
        "unrelated",
        json!({"sources": [{"name": "a", "filter_subject": "a.in.y"}]}),
    )?;
    nats.create_consumer("a", "c", json!({"filter_subject": "a.in.x"}))?;
    nats.create_consumer("a", "unrelated", json!({"filter_subject": "a.x"}))?;
    admin.create_topic(
        "t",
        3,
        json!({"mainstem.from": "a.{key}", "mainstem.to": "out.{key}"}),
    )?;
    admin
        .post(
            "offsets/reset",
            json!({"group": "g", "topic": "t", "to": "earliest"}),
        )?
        .ok()?;
    for (protocol, name) in [
        (Protocol::Mqtt, "away"),
        (Protocol::Amqp, "bound"),
        (Protocol::Stomp, "durable"),
    ] {
        admin.endpoint.connect(protocol)?.create_durable(name, "a.>")?;
    }
    admin
        .endpoint
        .connect(Protocol::Mqtt)?
        .create_durable("member", "$share.pool.a.>")?;
    let _consumer = admin.endpoint.resume(Protocol::Amqp, "bound", "")?;
    let mut mqtt = Mqtt::session(&admin.endpoint, "online")?;
    let mut stomp = admin.endpoint.connect(Protocol::Stomp)?;
    mqtt.subscribe("out.>")?;
    stomp.subscribe("again.>")?;
    nats.join_queue_group("a.*", "workers")?;
    admin.send("subject", "a.x", "1")?;

    let edges = [
        "t > group g 0/1",
        "t > group mainstem.to.t 1/0",
        "t > subject out.x -/-",
        "out.x > session online 1/1",
        "a.x > topic t 1/-",
        "a.x > stream a 1/-",
        "a > consumer c 0/1",
        "a > stream mirror 1/0",
        "a > subject again.a.in.x -/-",
        "again.a.in.x > subscriber stomp 1/-",
        "a.x > session away -/1",
        "a.x > shared_subscription pool 0/1",
        "a.x > shared_subscription workers -/-",
        "workers > subscriber nats 1/-",
        "a.x > queue durable 1/1",
        "a.x > queue bound 1/1",
        "bound > subscriber amqp 1/1",
    ];
    await_flow(&admin, "kind=subject&name=a.x", &edges)?;
    await_flow(&admin, "kind=mqtt&name=a/x", &edges)?;
    await_flow(&admin, "kind=topic&name=t&key=x", &edges[..4])?;
    await_flow(&admin, "kind=queue&name=bound", &edges[16..])?;
    let keyless = await_flow(&admin, "kind=topic&name=t", &edges[..2])?;
    assert!(
        keyless["warnings"].to_string().contains("needs a record key"),
        "{keyless}"
    );
    Ok(())
}

#[test]
fn exchanges_route_by_key_and_headers_within_permissions() -> Result<()> {
    let (server, admin) = start()?;
    let mut amqp = admin.declare_dead_lettering_queue("secret")?;
    amqp.declare_exchange("in", "headers", &[("alternate-exchange", "amq.topic")])?;
    admin
        .post(
            "bindings",
            json!({"source": "in", "destination": "dead", "arguments": {"h": "v"}}),
        )?
        .ok()?;
    amqp.bind_queue("secret", "amq.topic", "a.*")?;
    admin.create_topic(
        "checked",
        1,
        json!({"mainstem.from": "a.>", "confluent.value.schema.validation": "true"}),
    )?;
    await_flow(
        &admin,
        "kind=exchange&name=in&key=a.x&headers=%7B%22h%22:%22v%22%7D",
        &["in > queue dead 0/0"],
    )?;
    let edges = [
        "in > subject a.x -/-",
        "a.x > topic checked 0/-",
        "in > queue secret 0/0",
    ];
    await_flow(&admin, "kind=exchange&name=in&key=a.x", &edges)?;

    let limited = User::new(&server, "limited")?;
    assert_ne!(
        await_flow(&limited, "kind=exchange&name=in&key=a.x", &edges[..1])?["warnings"],
        json!([])
    );
    for (query, status) in [
        ("subject&name=a.secret", 403),
        ("queue&name=secret", 403),
        ("subject&name=a.*", 400),
        ("mqtt&name=a/%23", 400),
        ("exchange&name=none", 404),
    ] {
        assert_eq!(
            limited.fetch(&format!("flow?kind={query}"))?.status,
            status,
            "{query}"
        );
    }
    Ok(())
}

#[test]
fn a_bridge_appears_with_its_remote_topic() -> Result<()> {
    let hub = kafka::start("")?;
    let topics = "[{filter: 'a/#', direction: out, qos: 1, remote_prefix: plant/}]";
    let edge = kafka::start(&format!(
        "bridges: [{{name: hub, address: '127.0.0.1:{}', topics: {topics}}}]",
        hub.address("mqtt")?.port()
    ))?;
    let user = User::new(&edge, "admin")?;
    let flow = await_flow(&user, "kind=mqtt&name=a/x", &["a.x > bridge hub 0/0"])?;
    assert_eq!(flow["edges"][0]["label"], "as plant/a/x");
    await_flow(&user, "kind=mqtt&name=b/x", &[]).map(drop)
}

#[test]
fn any_node_serves_cluster_wide_data_even_after_a_node_fails() -> Result<()> {
    let mut nodes = kafka::start_cluster()?;
    let users = nodes
        .iter()
        .map(|node| User::new(node, "admin"))
        .collect::<Result<Vec<_>>>()?;
    // With one replica, the other two nodes must read the stream remotely.
    retry(WAIT_TIMEOUT, || users[0].create_stream("a", json!({})))?;
    retry(WAIT_TIMEOUT, || users[0].declare_dead_lettering_queue("jobs"))?;
    let once = json!({"headers": [{"name": "Nats-Msg-Id", "value": "1"}]});
    retry(WAIT_TIMEOUT, || {
        users[1].publish("subject", "a.x", "1", once.clone())?.ok()
    })?;
    let mut subscriber = Nats::connect(&users[2].endpoint)?;
    subscriber.subscribe("a.>")?;
    for user in &users {
        user.await_messages("kind=stream&name=a", "1")?;
        user.await_messages("kind=topic&name=a", "1")?;
        let reset = retry(WAIT_TIMEOUT, || {
            user.post(
                "offsets/reset",
                json!({"group": "g", "topic": "a", "to": "earliest"}),
            )?
            .ok()
        })?;
        assert_eq!(join_field(&reset, "/after"), "0");
        await_flow(
            user,
            "kind=subject&name=a.x",
            &[
                "a.x > stream a 1/-",
                "a > group g 0/1",
                "a.x > subscriber nats 0/-",
            ],
        )?;
    }
    users[0]
        .publish("queue", "jobs", "late", json!({"expiry_ms": 1}))?
        .ok()?;
    users[1].await_messages("kind=queue&name=dead", "late")?;

    nodes[2].signal(Signal::KILL)?;
    nodes[2].await_exit()?;
    users[1].replay_all_dead_letters()?;
    users[0].await_messages("kind=queue&name=dead", "")?;
    users[0].await_messages("kind=queue&name=jobs", "late")?;
    let flow = await_flow(
        &users[0],
        "kind=subject&name=$QUEUE.jobs",
        &["$QUEUE.jobs > queue jobs 2/1"],
    )?;
    assert!(flow["warnings"].to_string().contains("n2"), "{flow}");
    Ok(())
}

#[test]
fn a_flow_warns_while_groups_have_no_coordinator() -> Result<()> {
    let mut nodes = kafka::start_cluster()?;
    let user = User::new(&nodes[0], "admin")?;
    retry(WAIT_TIMEOUT, || user.create_stream("a", json!({})))?;
    let query = "kind=subject&name=a.x";
    let has_warning = |flow: &Value| flow["warnings"].to_string().contains("coordinator");
    let flow = await_flow(&user, query, &["a.x > stream a 0/-"])?;
    assert!(!has_warning(&flow), "{flow}");
    let reset = json!({"group": "g", "topic": "a", "to": "earliest"});
    retry(WAIT_TIMEOUT, || user.post("offsets/reset", reset.clone())?.ok())?;
    let flow = await_flow(&user, query, &["a.x > stream a 0/-", "a > group g 0/0"])?;
    assert!(!has_warning(&flow), "{flow}");

    for node in &mut nodes[1..] {
        node.signal(Signal::KILL)?;
        node.await_exit()?;
    }
    retry(WAIT_TIMEOUT, || {
        let flow = user.get(&format!("flow?{query}"))?;
        ensure!(has_warning(&flow), "{flow}");
        Ok(())
    })
}
