//! The topic settings `mainstem.from` and `mainstem.to`.

use anyhow::Result;
use mainstem_tests::clients::Client::Python;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::{kcat, on_standalone_and_cluster, start, start_cluster};
use mainstem_tests::protocols::{Amqp, Client, Kafka, Message, Property, Protocol, retry};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::kafka::common::{await_metric, endpoint, reload};

/// Runs checks of `clients/python/kafka_routes.py`, with the protocols spread over the nodes.
fn run_python_checks(checks: &[&str]) -> Result<()> {
    on_standalone_and_cluster(|nodes| {
        let mut arguments = Vec::new();
        for (protocol, node) in ["kafka", "mqtt", "amqp", "stomp"]
            .into_iter()
            .zip(nodes.iter().cycle())
        {
            arguments.push(node.address(protocol)?.port().to_string());
        }
        arguments.extend(checks.iter().map(ToString::to_string));
        Python.run_checks("kafka_routes", &arguments, checks)
    })
}

#[test]
fn stock_clients_cross_protocols_with_one_setting() -> Result<()> {
    run_python_checks(&["sensors", "orders", "commands", "browser"])
}

#[test]
fn routes_handle_aborted_records_positions_and_chains() -> Result<()> {
    run_python_checks(&["aborted", "position", "chains"])
}

#[test]
fn crashes_neither_lose_nor_duplicate() -> Result<()> {
    for mut nodes in [vec![start("")?], start_cluster()?] {
        let guest = endpoint(&nodes[0], "guest");
        let readers = [Protocol::Amqp, Protocol::Mqtt, Protocol::Kafka];
        for protocol in readers {
            guest.connect(protocol)?.create_durable("reader", "out.>")?;
        }
        Kafka::connect(&guest)?.create_topic("t", &[("mainstem.to", "out.x")])?;
        let mut sent = String::new();
        for round in 0..4 {
            let victim = round % nodes.len();
            // The forwarder commits its position periodically, so after many small batches the crash leaves it behind the last
            // forwarded record.
            let lines: String = (0..100).map(|number| format!("{round}-{number}\n")).collect();
            kcat(
                &nodes[victim],
                &[
                    "-t",
                    "t",
                    "-P",
                    "-m",
                    "30",
                    "-X",
                    "enable.idempotence=true",
                    "-X",
                    "batch.num.messages=5",
                ],
                &lines,
            )?;
            sent += &lines;
            if round < 3 {
                nodes[victim].restart(Signal::KILL)?;
            }
        }
        for protocol in readers {
            let mut reader = retry(WAIT_TIMEOUT, || {
                endpoint(&nodes[0], "guest").resume(protocol, "reader", "out.>")
            })?;
            let mut seen = Vec::new();
            for line in sent.lines() {
                let mut message = reader.receive()?;
                let deadline = Deadline::start();
                // Leader balancing can redeliver a message that was stored only once.
                while message.redelivered && seen.contains(&message.body) {
                    deadline.check()?;
                    message = reader.receive()?;
                }
                assert_eq!(message.body, line, "{protocol}, {} nodes", nodes.len());
                seen.push(message.body);
            }
        }
    }
    Ok(())
}

#[test]
fn routes_follow_the_permissions_of_their_owner() -> Result<()> {
    let users = |denied: &str| {
        let rules = json!({"publish": {"deny": [denied]}, "subscribe": {"deny": [denied]}});
        json!({"auth": {"users": [{"name": "root", "password": "root"}, {"name": "owner", "password": "owner", "permissions": rules}]}}).to_string()
    };
    let mut server = start(&users("secret.x"))?;
    let mut owner = Kafka::connect(&endpoint(&server, "owner"))?;
    for setting in ["mainstem.from", "mainstem.to"] {
        let refused = owner.create_topic("t", &[(setting, "secret.{key}")]).unwrap_err();
        assert!(format!("{refused:#}").contains("error 29"), "{refused:#}");
    }
    owner.create_topic("t", &[("mainstem.from", "in.*"), ("mainstem.to", "out.x")])?;
    reload(&server, &users("*.x"))?;
    server.await_log("mainstem.to is suspended")?;
    server.restart(Signal::KILL)?;
    await_metric(&server, "suspended_routes 2")?;
    let root = endpoint(&server, "root");
    let mut publisher = root.connect(Protocol::Mqtt)?;
    let mut reader = root.connect(Protocol::Nats)?;
    reader.subscribe("out.>")?;
    publisher.publish("in.x", &Message::new("not captured"))?;
    Kafka::connect(&root)?.send("t", &Message::new("held"))?;
    publisher.publish("out.x", &Message::new("direct"))?;
    assert_eq!(reader.receive()?.body, "direct");
    reload(&server, &users("secret.x"))?;
    publisher.publish("in.x", &Message::new("captured"))?;
    assert_eq!(
        [reader.receive()?.body, reader.receive()?.body],
        ["held", "captured"]
    );
    await_metric(&server, "suspended_routes 0")
}

#[test]
fn a_full_destination_stalls_and_skips_are_counted() -> Result<()> {
    let server = start("")?;
    let runtime = Runtime::new()?;
    let mut api = runtime.block_on(Api::open(&server))?;
    runtime.block_on(api.stream(
        "OUT",
        json!({"subjects": ["out.*"], "max_msgs": 1, "discard": "new"}),
    ))?;
    Kafka::connect(&endpoint(&server, "guest"))?.create_topic("t", &[("mainstem.to", "out.{key}")])?;
    kcat(
        &server,
        &["-t", "t", "-P", "-K", ":"],
        "no key\nk:a\nk:b\nk:c\nk:d\n",
    )?;
    await_metric(&server, "forwarded_records_total 1")?;
    await_metric(&server, "stalled_forwarders 1")?;
    await_metric(&server, r#"skipped_records_total{reason="no_key"} 1"#)?;
    server.await_log("no_key")?;
    runtime.block_on(api.call_ok("STREAM.PURGE.t", &json!({"keep": 1})))?;
    await_metric(&server, r#"skipped_records_total{reason="retention"} 2"#)?;
    runtime.block_on(api.call_ok("STREAM.PURGE.OUT", &Value::Null))?;
    await_metric(&server, "forwarded_records_total 2")?;
    assert_eq!(kcat(&server, &["-t", "OUT", "-C", "-e", "-q"], "")?, "d\n");
    await_metric(&server, "stalled_forwarders 0")
}

#[test]
fn a_cycle_that_bypasses_validation_is_suspended() -> Result<()> {
    let server = start("")?;
    let mut admin = Kafka::connect(&endpoint(&server, "guest"))?;
    admin.create_topic("a", &[("mainstem.to", "x")])?;
    admin.create_topic("b", &[("mainstem.from", "x"), ("mainstem.to", "y")])?;
    set_metadata(&server, "a", "mainstem.from", "y")?;
    await_metric(&server, "suspended_routes 2")?;
    admin.send("a", &Message::new("once"))?;
    admin.configure("a", "mainstem.from", "")?;
    await_metric(&server, "forwarded_records_total 2")
}

#[test]
fn a_missing_partition_refuses_publishers_until_creation_is_retried() -> Result<()> {
    let server = start("")?;
    let guest = endpoint(&server, "guest");
    let settings = [("mainstem.from", "in.{key}")];
    let mut admin = Kafka::connect(&guest)?;
    let mut publisher = guest.connect(Protocol::Amqp)?;
    admin.create_topic("t", &settings)?;
    set_metadata(&server, "t", "mainstem.partitions", "4")?;
    let mut publish =
        || (0..8).try_for_each(|key| publisher.publish(&format!("in.{key}"), &Message::new("x")));
    assert!(publish().is_err());
    // Simulate the metadata that an interrupted topic creation leaves behind.
    set_metadata(&server, "t", "mainstem.incomplete", "true")?;
    publish()?;
    assert!(admin.create_topic("t", &settings).is_err());
    guest
        .connect(Protocol::Mqtt)?
        .publish("in.0", &Message::new("captured"))?;
    publish()?;
    assert!(kcat(&server, &["-t", "t", "-C", "-e", "-q"], "")?.contains("captured"));
    Ok(())
}

#[test]
fn a_record_that_returns_as_a_dead_letter_is_not_forwarded_again() -> Result<()> {
    let server = start("")?;
    let guest = endpoint(&server, "guest");
    let mut kafka = Kafka::connect(&guest)?;
    let mut amqp = Amqp::connect(&guest)?;
    amqp.declare_queue(
        "q",
        &[
            ("x-dead-letter-exchange", "amq.topic"),
            ("x-dead-letter-routing-key", "in.dead"),
        ],
    )?;
    kafka.create_topic("t", &[("mainstem.from", "in.*"), ("mainstem.to", "$QUEUE.q")])?;
    amqp.publish("in.new", &Message::new("x").with(Property::Expiry, "1"))?;
    await_metric(&server, r#"skipped_records_total{reason="loop"} 1"#)?;
    let headers = kcat(&server, &["-t", "t", "-C", "-e", "-q", "-o", "1", "-f", "%h"], "")?;
    let mark = headers
        .split(',')
        .find(|header| header.starts_with("Mainstem-Via="))
        .unwrap();
    kcat(&server, &["-t", "t", "-P", "-H", mark], "copied\n")?;
    await_metric(&server, "forwarded_records_total 2")
}

fn set_metadata(server: &Server, stream: &str, key: &str, value: &str) -> Result<Value> {
    Runtime::new()?.block_on(async {
        let mut api = Api::open(server).await?;
        let mut info = api
            .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await?;
        info["config"]["metadata"][key] = value.into();
        api.call_ok(&format!("STREAM.UPDATE.{stream}"), &info["config"])
            .await
    })
}
