//! Tests the spans of stored messages: commits, deliveries, acknowledgements and dead letters.

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::installed_command;
use mainstem_tests::otlp::{Receiver, Span, Trace, traceparent};
use mainstem_tests::protocols::{
    Amqp, Client, Endpoint, Kafka, Message, Mqtt, Nats, Property, Protocol, Stomp, block_on,
};
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::wire::Wire;
use mainstem_tests::{kafka, stomp};
use serde_json::json;

use crate::cross::brokers::{ADMIN, Brokers, administrator};

/// The ID of the publisher's span, which test messages carry in their `traceparent` header.
const CREATION: &str = "00f067aa0ba902b7";
pub(super) const TRACED: (&str, &str) = ("mainstem.trace", "true");

pub(super) struct Traced {
    pub(super) brokers: Brokers,
    receiver: Receiver,
}

impl Traced {
    pub(super) fn start(nodes: usize) -> Result<Self> {
        Self::start_with(nodes, json!({}))
    }

    pub(super) fn start_with(nodes: usize, mut config: serde_json::Value) -> Result<Self> {
        let receiver = Receiver::start()?;
        config["auth"]["users"] = json!([administrator()]);
        config["telemetry"]["endpoint"] = receiver.http_endpoint().into();
        config["telemetry"]["traces"]["batch_delay"] = "20ms".into();
        let brokers = Brokers::start(nodes, &config)?;
        Ok(Self { brokers, receiver })
    }

    pub(super) fn node(&self, node: usize) -> Endpoint {
        self.brokers.endpoint(node, ADMIN)
    }

    /// Waits for a trace with exactly these spans, each given as the names on its path from the publisher's span.
    pub(super) fn expect(&self, id: &str, expected: &[impl AsRef<str>]) -> Result<Trace> {
        let mut expected: Vec<_> = expected.iter().map(AsRef::as_ref).collect();
        expected.sort_unstable();
        let has_all = |trace: &Trace| trace.spans.len() >= expected.len();
        let trace = block_on(2 * WAIT_TIMEOUT, self.receiver.await_trace(id, has_all))?;
        let mut paths: Vec<_> = trace.spans.iter().map(|span| path(&trace, span)).collect();
        paths.sort_unstable();
        ensure!(
            paths == expected && trace.is_whole(CREATION),
            "{paths:#?}\n{trace}"
        );
        Ok(trace)
    }

    /// Like [`expect`](Self::expect), for spans that are each the parent of the next.
    pub(super) fn expect_chain(&self, id: &str, names: &[&str]) -> Result<Trace> {
        self.expect(id, &chain("", names))
    }
}

fn path(trace: &Trace, span: &Span) -> String {
    match trace.parent(span) {
        Some(parent) => format!("{}/{}", path(trace, parent), span.name),
        None => span.name.clone(),
    }
}

/// Returns the path below `prefix` of each span in a parent-to-child chain, such as `a`, `a/b` and `a/b/c`.
fn chain(prefix: &str, names: &[&str]) -> Vec<String> {
    let ends = 1..=names.len();
    ends.map(|end| format!("{prefix}{}", names[..end].join("/")))
        .collect()
}

/// Returns the expected span paths for a message's commit, delivery and acknowledgement in one destination.
fn consumed(destination: &str) -> Vec<String> {
    let names = ["commit", "deliver", "ack"].map(|operation| format!("{operation} {destination}"));
    chain("receive/", &names.each_ref().map(String::as_str))
}

fn paths(paths: &[&str]) -> Vec<String> {
    paths.iter().map(ToString::to_string).collect()
}

/// A message in a new trace, and that trace's ID.
pub(super) fn sampled() -> (Message, String) {
    static LAST: AtomicU32 = AtomicU32::new(1);
    let id = format!("{:032x}", LAST.fetch_add(1, Ordering::Relaxed));
    let message = Message::new("order").with_header("traceparent", &traceparent(&id, CREATION));
    (message, id)
}

pub(super) fn named<'a>(trace: &'a Trace, name: &str) -> Result<&'a Span> {
    let span = trace.spans.iter().find(|span| span.name == name);
    span.with_context(|| format!("no {name}:\n{trace}"))
}

fn kcat(node: &Endpoint, arguments: &str, input: &str) -> Result<String> {
    let login = "-X security.protocol=sasl_plaintext -X sasl.mechanism=PLAIN -X sasl.username=admin -X sasl.password=admin";
    let broker = node.address(Protocol::Kafka);
    let arguments = format!("-b {broker} {login} -X client.id=billing {arguments}");
    kafka::run(installed_command("kcat")?.args(arguments.split(' ')), input)
}

#[test]
fn each_destination_has_one_commit_and_its_delivery_is_traced_on_the_recipients_node() -> Result<()> {
    let traced = Traced::start(3)?;
    let readers = [
        (Protocol::Nats, "pull", "shop"),
        (Protocol::Mqtt, "device", "MQTT sessions"),
        (Protocol::Amqp, "bills.eu", "bills.eu"),
        (Protocol::Stomp, "mails", "mails"),
    ];
    for (protocol, name, _) in readers {
        traced.node(0).connect(protocol)?.create_durable(name, "shop.>")?;
    }
    Kafka::connect(&traced.node(0))?.create_topic("audit.log", &[("mainstem.from", "shop.{key}"), TRACED])?;
    let mut nats = Nats::connect(&traced.node(0))?;
    nats.create_stream("copy", json!({"subjects": [], "mirror": {"name": "shop"}}))?;
    nats.create_stream("all", json!({"sources": [{"name": "shop"}]}))?;

    let mut expected = paths(&["receive", "commit copy", "commit all"]);
    expected.extend(chain("receive/", &["commit audit.log", "deliver audit.log"]));
    expected.extend(readers.iter().flat_map(|(.., destination)| consumed(destination)));
    let mut ids = Vec::new();
    for (round, writer) in [Protocol::Nats, Protocol::Amqp].into_iter().enumerate() {
        let (message, id) = sampled();
        traced
            .node(round)
            .connect(writer)?
            .store("shop.order", &message)?;
        ids.push(id);
    }
    let mut clients = vec![traced.node(0).resume(Protocol::Kafka, "audit.log", "shop.>")?];
    for (node, (protocol, name, _)) in readers.into_iter().enumerate() {
        clients.push(traced.node(node + 1).resume(protocol, name, "shop.>")?);
    }
    for client in &mut clients {
        client.receive()?;
        client.receive()?;
    }

    for (round, id) in ids.iter().enumerate() {
        let trace = traced.expect(id, &expected)?;
        for (node, (protocol, _, destination)) in readers.into_iter().enumerate() {
            let commit = named(&trace, &format!("commit {destination}"))?;
            assert_eq!(commit.text("service.instance.id"), format!("n{round}"));
            assert_eq!(commit.attributes["mainstem.sequence"], round + 1, "{destination}");
            let delivery = named(&trace, &format!("deliver {destination}"))?;
            assert_eq!(
                delivery.text("service.instance.id"),
                format!("n{}", (node + 1) % 3)
            );
            assert_eq!(delivery.text("network.protocol.name"), protocol.name());
            assert_eq!(delivery.attributes["mainstem.delivery.count"], 1);
            assert!(delivery.attributes["mainstem.delivery.wait_us"].is_u64());
        }
        assert_eq!(
            named(&trace, "deliver MQTT sessions")?.text("messaging.client.id"),
            "device"
        );
        assert_eq!(
            named(&trace, "deliver shop")?.text("messaging.destination.subscription.name"),
            "pull"
        );
        for name in ["commit audit.log", "deliver audit.log"] {
            assert_eq!(named(&trace, name)?.attributes["messaging.kafka.offset"], round);
            assert_eq!(
                named(&trace, name)?.text("messaging.destination.partition.id"),
                "0"
            );
        }
    }
    Ok(())
}

#[test]
fn streams_trace_duplicates_refusals_batches_and_each_kind_of_acknowledgement() -> Result<()> {
    let mut traced = Traced::start(1)?;
    let mut nats = Nats::connect(&traced.node(0))?;
    nats.create_stream("S", json!({"allow_atomic": true}))?;

    let (first, first_id) = sampled();
    let first = first.with_header("Nats-Msg-Id", "once");
    nats.store("S.plain", &first)?;
    nats.store("S.plain", &first)?;
    let twice = ["receive", "receive", "receive/commit S", "receive/commit S"];
    let trace = traced.expect(&first_id, &twice)?;
    let outcomes = trace
        .operations("commit")
        .into_iter()
        .map(|span| span.text("mainstem.outcome"));
    assert_eq!(Vec::from_iter(outcomes), ["", "duplicate"]);

    for (header, value, error) in [
        ("Nats-Expected-Last-Sequence", "99", "wrong_last_sequence"),
        ("Nats-Rollup", "nonsense", ""),
    ] {
        let (message, id) = sampled();
        assert!(
            nats.store("S.plain", &message.with_header(header, value))
                .is_err()
        );
        let trace = traced.expect_chain(&id, &["receive", "commit S"])?;
        let commit = named(&trace, "commit S")?;
        assert!(
            commit.error.is_some() && commit.text("error.type").starts_with(error),
            "{trace}"
        );
    }

    let [(start, start_id), (end, end_id)] = [sampled(), sampled()];
    let member = |message: Message, seq| {
        message
            .with_header("Nats-Batch-Id", "b")
            .with_header("Nats-Batch-Sequence", seq)
    };
    nats.publish("S.batch", &member(start, "1"))?;
    nats.store("S.batch", &member(end, "2").with_header("Nats-Batch-Commit", "1"))?;
    for (id, seq) in [(&start_id, 2), (&end_id, 3)] {
        let trace = traced.expect_chain(id, &["receive", "commit S"])?;
        assert_eq!(named(&trace, "commit S")?.attributes["mainstem.sequence"], seq);
    }

    let [(exhausted, exhausted_id), (terminated, terminated_id)] = [sampled(), sampled()];
    nats.store("S.work", &exhausted)?;
    nats.store("S.work", &terminated)?;
    let push = json!({"filter_subject": "S.work", "deliver_subject": "push", "max_deliver": 2, "max_ack_pending": 1});
    nats.create_consumer("S", "push", push)?;
    let address = traced.node(0).address(Protocol::Nats);
    block_on(WAIT_TIMEOUT, async {
        let mut wire = Wire::login(address, r#""user":"admin","pass":"admin""#).await?;
        wire.send("SUB push 1\r\n").await?;
        for response in ["-NAK", "-NAK", "+TERM"] {
            let delivery = wire.message().await?;
            wire.publish(&delivery.reply, response).await?;
        }
        wire.round_trip().await
    })?;
    let mut expected = chain("", &["receive", "commit S", "deliver S", "nack S"]);
    expected.extend(chain("receive/commit S/", &["deliver S", "nack S"]));
    expected.push("receive/commit S/deliver S/dead_letter S".to_owned());
    let trace = traced.expect(&exhausted_id, &expected)?;
    let dead = named(&trace, "dead_letter S")?;
    assert_eq!(dead.text("mainstem.reason"), "delivery_limit");
    assert_eq!(dead.text("error.type"), "delivery_limit");
    assert_eq!(
        trace.parent(dead).context("no parent")?.attributes["mainstem.delivery.count"],
        2
    );
    let trace = traced.expect_chain(&terminated_id, &["receive", "commit S", "deliver S", "reject S"])?;
    assert_eq!(named(&trace, "reject S")?.text("error.type"), "rejected");

    // Log replay must not emit spans again. Storing a new message after the restart proves that the replay has finished.
    traced.brokers.restart()?;
    let (message, id) = sampled();
    Nats::connect(&traced.node(0))?.store("S.plain", &message)?;
    traced.expect_chain(&id, &["receive", "commit S"])?;
    traced.expect(&first_id, &twice).map(drop)
}

#[test]
fn queues_trace_dead_letters_and_every_kind_of_reader() -> Result<()> {
    let traced = Traced::start(1)?;
    let node = traced.node(0);
    let mut amqp = Amqp::connect(&node)?;
    amqp.declare_queue("dead", &[])?;
    amqp.declare_queue(
        "work",
        &[
            ("x-dead-letter-exchange", ""),
            ("x-dead-letter-routing-key", "dead"),
        ],
    )?;

    let (message, id) = sampled();
    amqp.send("work", &message.with(Property::Expiry, "1"))?;
    let mut expected = chain("", &["receive", "commit work", "dead_letter work", "commit dead"]);
    let trace = traced.expect(&id, &expected)?;
    assert_eq!(
        named(&trace, "dead_letter work")?.text("mainstem.reason"),
        "expired"
    );
    amqp.get("dead")?;
    expected.extend(chain(
        "receive/commit work/dead_letter work/commit dead/",
        &["deliver dead", "ack dead"],
    ));
    traced.expect(&id, &expected)?;

    let (message, id) = sampled();
    Stomp::connect(&node)?.send("/queue/work", &message)?;
    let mut reader = stomp::Client::open(node.address(Protocol::Stomp))?;
    reader.send(
        "CONNECT",
        &[
            ("accept-version", "1.2"),
            ("host", "/"),
            ("login", ADMIN),
            ("passcode", ADMIN),
        ],
        "",
    )?;
    reader.frame()?;
    reader.subscribe("1", "/queue/work", "client-individual", &[])?;
    for requeue in ["true", "false"] {
        let frame = reader.message()?;
        reader.send("NACK", &[("id", frame.header("ack")), ("requeue", requeue)], "")?;
    }
    let mut expected = chain("", &["receive", "commit work", "deliver work", "nack work"]);
    expected.extend(chain(
        "receive/commit work/",
        &["deliver work", "dead_letter work", "commit dead"],
    ));
    expected.push("receive/commit work/deliver work/reject work".to_owned());
    let trace = traced.expect(&id, &expected)?;
    assert_eq!(
        named(&trace, "dead_letter work")?.text("mainstem.reason"),
        "rejected"
    );

    let gateway = Endpoint {
        gateway: Some(traced.brokers.gateway_address(0)),
        ..node.clone()
    };
    for (protocol, name) in [(Protocol::Nats, "viahttp"), (Protocol::Amqp, "leased")] {
        let filter = format!("{name}.>");
        node.connect(protocol)?.create_durable(name, &filter)?;
        let (message, id) = sampled();
        amqp.publish(&format!("{name}.order"), &message)?;
        let mut reader = gateway.resume(protocol, name, &filter)?;
        reader.receive()?;
        traced.expect(&id, &[paths(&["receive"]), consumed(name)].concat())?;
    }

    let mut member = Mqtt::connect(&node)?.qos(2);
    member.subscribe("$share.workers.jobs.>")?;
    let (message, id) = sampled();
    Mqtt::connect(&node)?.publish("jobs.one", &message)?;
    member.receive()?;
    let trace = traced.expect(&id, &[paths(&["receive"]), consumed("MQTT sessions")].concat())?;
    assert_eq!(
        named(&trace, "deliver MQTT sessions")?.text("messaging.consumer.group.name"),
        "workers"
    );
    Ok(())
}

#[test]
fn a_share_group_has_spans_only_for_the_records_that_it_acquires() -> Result<()> {
    let traced = Traced::start(1)?;
    let node = traced.node(0);
    Kafka::connect(&node)?.create_topic("jobs", &[TRACED])?;
    let (_, id) = sampled();
    let header = format!("traceparent={}", traceparent(&id, CREATION));
    kcat(
        &node,
        &format!("-P -t jobs -X linger.ms=200 -H {header}"),
        "a\nb\nc\n",
    )?;
    let mut member = mainstem_tests::clients::Client::Python.program("kafka_share_traced")?;
    kafka::run(member.arg(node.address(Protocol::Kafka).to_string()), "")?;

    let stored = chain("", &["receive jobs", "commit jobs"]);
    let mut expected = [&stored[..], &stored, &stored].concat();
    for verdict in ["nack jobs", "ack jobs", "reject jobs"] {
        expected.extend(chain("receive jobs/commit jobs/", &["deliver jobs", verdict]));
    }
    let trace = traced.expect(&id, &expected)?;
    for span in trace.operations("deliver") {
        assert_eq!(span.text("messaging.consumer.group.name"), "workers");
    }
    Ok(())
}

#[test]
fn kafka_batches_are_traced_only_in_topics_that_ask_for_it() -> Result<()> {
    let traced = Traced::start(1)?;
    let node = traced.node(0);
    let mut kafka = Kafka::connect(&node)?;
    kafka.create_topic("orders", &[])?;
    assert!(kafka.configure("orders", "mainstem.trace", "perhaps").is_err());
    let (ignored, ignored_id) = sampled();
    kafka.send("orders", &ignored)?;
    kafka.configure("orders", TRACED.0, TRACED.1)?;

    let run = |arguments: &str, input: &str| kcat(&node, arguments, input);
    let (_, id) = sampled();
    let header = format!("traceparent={}", traceparent(&id, CREATION));
    let values = format!("{}\n{}\n", "a".repeat(1000), "b".repeat(1000));
    run(
        &format!("-P -t orders -z gzip -X linger.ms=200 -H {header}"),
        &values,
    )?;
    assert_eq!(run("-G accounting -o 1 -c 2 orders", "")?, values);
    let one = chain(
        "",
        &["receive orders", "commit orders", "deliver orders", "ack orders"],
    );
    let trace = traced.expect(&id, &[&one[..], &one].concat())?;
    let mut offsets = Vec::new();
    for ack in trace.operations("ack") {
        assert_eq!(ack.text("messaging.consumer.group.name"), "accounting");
        let delivery = trace.parent(ack).context("no delivery")?;
        assert_eq!(delivery.text("messaging.client.id"), "billing");
        offsets.push(delivery.attributes["messaging.kafka.offset"].as_u64());
    }
    offsets.sort_unstable();
    assert_eq!(offsets, [Some(1), Some(2)]);
    assert!(
        traced
            .receiver
            .spans()
            .iter()
            .all(|span| span.trace_id != ignored_id)
    );

    Nats::connect(&node)?.prepare("shop")?;
    kafka.create_topic("out", &[("mainstem.to", "shop.{key}"), TRACED])?;
    let (message, id) = sampled();
    kafka.send("out", &message.with(Property::Key, "order"))?;
    let rest = traced.brokers.http("rest", &node)?;
    let v2 = rest.with_header("content-type", "application/vnd.kafka.v2+json");
    let post = |path: &str, body: serde_json::Value| {
        let response = v2.send(
            "POST",
            &format!("/consumers/web{path}"),
            body.to_string().as_bytes(),
        )?;
        response.ok()
    };
    post(
        "",
        json!({"name": "one", "auto.offset.reset": "earliest", "auto.commit.enable": "false"}),
    )?;
    post(
        "/instances/one/assignments",
        json!({"partitions": [{"topic": "out", "partition": 0}]}),
    )?;
    rest.get("/consumers/web/instances/one/records?timeout=30000")?
        .ok()?;
    post(
        "/instances/one/offsets",
        json!({"offsets": [{"topic": "out", "partition": 0, "offset": 0}]}),
    )?;
    let mut expected = chain("", &["receive out", "commit out", "deliver out", "ack out"]);
    expected.push("commit shop".to_owned());
    let trace = traced.expect(&id, &expected)?;
    assert_eq!(
        named(&trace, "deliver out")?.text("network.protocol.name"),
        "http"
    );
    assert_eq!(
        named(&trace, "deliver out")?.text("messaging.consumer.group.name"),
        "web"
    );
    Ok(())
}

#[test]
fn an_offset_commit_has_one_span_whichever_node_leads_the_partition() -> Result<()> {
    let traced = Traced::start(3)?;
    let node = traced.node(0);
    let topics = ["a", "b", "c", "d", "e", "f"];
    let mut ids = Vec::new();
    for topic in topics {
        let mut kafka = Kafka::connect(&node)?;
        kafka.create_topic(topic, &[TRACED])?;
        let (message, id) = sampled();
        kafka.send(topic, &message)?;
        ids.push(id);
    }
    kcat(
        &node,
        &format!("-G accounting -o beginning -c 6 {}", topics.join(" ")),
        "",
    )?;
    for (topic, id) in topics.iter().zip(&ids) {
        let names = ["receive", "commit", "deliver", "ack"].map(|operation| format!("{operation} {topic}"));
        traced.expect_chain(id, &names.each_ref().map(String::as_str))?;
    }
    Ok(())
}
