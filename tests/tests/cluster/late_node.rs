//! Replicas of the topics, queues and internal streams that are created before a cluster's third node has started.

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::python;
use mainstem_tests::cluster::free_ports;
use mainstem_tests::protocols::{Amqp, Endpoint, Message, Nats, Protocol, retry};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{binaries, http, kafka};
use serde_json::{Value, json};

const CONFIG: &str = "auth: {users: [{name: app, password: app, admin_role: administrator}]}";

/// Creates a topic for each replication factor in the arguments.
const CREATE_TOPICS: &str = "
import sys
from confluent_kafka.admin import AdminClient, NewTopic
admin = AdminClient({'bootstrap.servers': sys.argv[1], 'security.protocol': 'SASL_PLAINTEXT',
                     'sasl.mechanism': 'PLAIN', 'sasl.username': 'app', 'sasl.password': 'app'})
for created in admin.create_topics([NewTopic('factor' + factor, 2, int(factor)) for factor in sys.argv[2:]]).values():
    created.result()
";

/// The protocols whose durable destinations are queues, topics or internal streams.
const PROTOCOLS: [Protocol; 3] = [Protocol::Mqtt, Protocol::Amqp, Protocol::Kafka];

fn endpoint(node: &Server) -> Result<Endpoint> {
    let [nats, mqtt, amqp, stomp, kafka] = Protocol::ALL.map(|protocol| node.address(protocol.name()));
    Ok(Endpoint {
        addresses: [nats?, mqtt?, amqp?, stomp?, kafka?],
        gateway: None,
        user: "app".into(),
        password: "app".into(),
        replicas: 1,
        timeout: WAIT_TIMEOUT,
    })
}

/// Checks that each stream has a leader and `count` replicas, and returns the streams' names.
fn check_replicas(node: &Server, count: usize) -> Result<Vec<Value>> {
    let list = Nats::connect(&endpoint(node)?)?.call("STREAM.LIST", &json!({}))?;
    let streams = list["streams"].as_array().context("no streams")?;
    for stream in streams {
        let followers = stream["cluster"]["replicas"].as_array().map_or(0, Vec::len);
        ensure!(
            stream["config"]["num_replicas"] == count && followers + 1 == count,
            "{stream}"
        );
    }
    Ok(streams
        .iter()
        .map(|stream| stream["config"]["name"].clone())
        .collect())
}

#[test]
fn streams_start_on_both_running_nodes_and_grow() -> Result<()> {
    let mut launches = kafka::launch_cluster(&binaries::broker()?, CONFIG)?;
    let first = launches.remove(0).start()?;
    let mut second = launches.remove(0).start()?;
    let app = endpoint(&first)?;
    for protocol in PROTOCOLS {
        retry(WAIT_TIMEOUT, || {
            app.connect(protocol)?
                .create_durable(protocol.name(), "orders.new")
        })?;
    }
    let address = kafka::address(&first)?.to_string();
    kafka::run(python()?.args(["-c", CREATE_TOPICS, &address, "2", "3"]), "")?;
    let api = http::Client::for_api(&first, "console")?.login("app", "app");
    api.json(
        "POST",
        "/api/v1/streams",
        &json!({"name": "plain", "subjects": ["plain"]}),
    )?;
    app.connect(Protocol::Amqp)?
        .store("orders.new", &Message::new("early"))?;
    let names = check_replicas(&first, 2)?;
    for name in [
        "$EXCHANGES",
        "$MQTT_sess",
        "$QUEUE_amqp",
        "kafka",
        "factor2:1",
        "factor3:1",
        "plain",
    ] {
        ensure!(names.contains(&name.into()), "no {name} in {names:?}");
    }

    second.restart(Signal::KILL)?;
    let third = launches.remove(0).start()?;
    retry(WAIT_TIMEOUT * 2, || {
        ensure!(check_replicas(&third, 3)? == names, "streams are missing");
        let overview = api.get("/api/v1/overview")?.ok()?;
        ensure!(overview["replication"]["under_replicated"] == 0, "{overview}");
        Ok(())
    })?;
    drop(first);
    for protocol in PROTOCOLS {
        let message = retry(WAIT_TIMEOUT, || {
            endpoint(&third)?
                .resume(protocol, protocol.name(), "orders.new")?
                .receive()
        })?;
        assert_eq!(message.body, "early");
    }
    Ok(())
}

#[test]
fn a_cluster_that_is_configured_with_two_nodes_uses_one_replica() -> Result<()> {
    let peers: Vec<_> = free_ports(2)?
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    let start = |number: usize| {
        kafka::launch(CONFIG)?
            .args(["--server-name", &format!("n{number}")])
            .args([
                "--cluster-listen",
                &peers[number],
                "--cluster-peers",
                &peers.join(","),
            ])
            .start()
    };
    let nodes = [start(0)?, start(1)?];
    retry(WAIT_TIMEOUT, || {
        Amqp::connect(&endpoint(&nodes[0])?)?.declare_queue("q", &[])
    })?;
    ensure!(check_replicas(&nodes[0], 1)?.contains(&"$QUEUE_q".into()));
    Ok(())
}
