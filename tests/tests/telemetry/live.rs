//! The spans of receiving a message, and of delivering it to live subscribers.

use anyhow::{Result, ensure};
use mainstem_tests::otlp::{Receiver, Span, Trace, traceparent};
use mainstem_tests::protocols::{Client, Endpoint, Message, Mqtt, Nats, Protocol, block_on};
use mainstem_tests::server::{Launch, WAIT_TIMEOUT};
use mainstem_tests::{binaries, cluster, watch, wire};
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers, user};
use crate::leaf::support as leaf;

pub const PARENT: &str = "00f067aa0ba902b7";

/// Starts nodes that export to `receiver`, and sample by `rules`.
pub fn start(nodes: usize, receiver: &Receiver, rules: &Value, auth: &Value) -> Result<Brokers> {
    let traces = json!({"batch_delay": "20ms", "sample": rules});
    let config = json!({
        "auth": auth,
        "rest": {"port": 0},
        "telemetry": {"endpoint": receiver.http_endpoint(), "traces": traces},
    });
    Brokers::start(nodes, &config)
}

pub fn trace_id(number: usize) -> String {
    format!("{:032x}", number + 1)
}

pub fn sampled(trace: &str) -> Message {
    Message::new("order").with_header("traceparent", &traceparent(trace, PARENT))
}

/// Returns a trace, once each node has exported the spans that it has finished so far.
pub fn exported(brokers: &Brokers, receiver: &Receiver, trace: &str) -> Result<Trace> {
    for node in 0..brokers.node_count() {
        let marker = format!("{:032x}", u128::MAX - (receiver.spans().len() as u128));
        Nats::connect(&brokers.endpoint(node, ADMIN))?.publish("marker", &sampled(&marker))?;
        block_on(WAIT_TIMEOUT, receiver.await_span(|span| span.trace_id == marker))?;
    }
    let has_receive = |trace: &Trace| !trace.operations("receive").is_empty();
    block_on(WAIT_TIMEOUT, receiver.await_trace(trace, has_receive))
}

pub fn protocol(span: &Span) -> &str {
    span.text("network.protocol.name")
}

#[test]
fn a_message_has_one_receive_span_and_one_span_per_live_recipient_on_three_nodes() -> Result<()> {
    let receiver = Receiver::start()?;
    let brokers = start(3, &receiver, &json!([]), &json!({"users": [user(ADMIN)]}))?;
    let mut readers: Vec<Box<dyn Client>> = vec![
        Box::new(Nats::connect(&brokers.endpoint(0, ADMIN))?),
        Box::new(Mqtt::connect(&brokers.endpoint(1, ADMIN))?.qos(0)),
        brokers.endpoint(2, ADMIN).connect(Protocol::Stomp)?,
    ];
    for reader in &mut readers {
        reader.subscribe("orders.>")?;
    }
    let mut members = Nats::connect(&brokers.endpoint(1, ADMIN))?;
    members.join_queue_group("orders.>", "packers")?;
    members.join_queue_group("orders.>", "packers")?;
    readers.push(Box::new(members));
    brokers.propagate_interest()?;

    let writers = [false, true].map(|is_http| Protocol::SUBJECT_BASED.map(|writer| (writer, is_http)));
    let writers = writers.concat().into_iter().chain([(Protocol::Amqp10, false)]);
    for (number, (writer, is_http)) in writers.enumerate() {
        let id = trace_id(number);
        let endpoint = Endpoint {
            gateway: is_http.then(|| brokers.gateway_address(number)),
            ..brokers.endpoint(number, ADMIN)
        };
        endpoint.connect(writer)?.publish("orders.new", &sampled(&id))?;
        for reader in &mut readers {
            reader.receive()?;
        }
        let trace = exported(&brokers, &receiver, &id)?;
        ensure!(trace.is_whole(PARENT), "{trace}");
        let [receive] = trace.operations("receive")[..] else {
            panic!("{writer}: {trace}");
        };
        assert_eq!(protocol(receive), if is_http { "http" } else { writer.name() });
        assert_eq!(receive.text("messaging.destination.name"), "orders.new");
        assert_eq!(receive.text("user.name"), ADMIN);
        assert_eq!(receive.attributes["messaging.message.body.size"], 5);
        assert_eq!(receive.error, None);

        let node = |span: &Span| span.text("service.instance.id").to_owned();
        let mut recipients = Vec::new();
        for span in trace.operations("deliver") {
            let is_local = node(span) == node(receive);
            assert_eq!(
                span.parent_id,
                if is_local { &receive.span_id } else { PARENT },
                "{trace}"
            );
            let group = span.text("messaging.consumer.group.name");
            recipients.push(format!("{} {} {group}", node(span), protocol(span)));
        }
        recipients.sort();
        let expected = ["n0 nats ", "n1 mqtt ", "n1 nats packers", "n2 stomp "];
        assert_eq!(recipients, expected, "{writer}: {trace}");
    }
    Ok(())
}

#[test]
fn refusals_imports_runs_and_fan_out() -> Result<()> {
    let receiver = Receiver::start()?;
    let mut guest = user("guest");
    guest["permissions"] = json!({"publish": {"allow": ["open.>"]}});
    let member = |name| json!({"name": name, "password": name, "account": name});
    let auth = json!({
        "users": [user(ADMIN), guest, member("shop"), member("books")],
        "accounts": [
            {"name": "shop", "exports": [{"stream": "sales.>"}]},
            {"name": "books", "imports": [{"stream": "sales.>", "account": "shop", "to": "in.>"}]},
        ],
    });
    let brokers = start(1, &receiver, &json!([]), &auth)?;

    for (number, writer) in Protocol::SUBJECT_BASED_VERSIONS.into_iter().enumerate() {
        let id = trace_id(number);
        let refused = brokers
            .endpoint(0, "guest")
            .connect(writer)?
            .publish("closed.x", &sampled(&id));
        ensure!(refused.is_err(), "{writer}");
        let trace = exported(&brokers, &receiver, &id)?;
        let [span] = &trace.spans[..] else {
            panic!("{trace}")
        };
        ensure!(span.error.is_some(), "{trace}");
        assert_eq!(span.text("error.type"), "permission_denied", "{writer}");
    }

    let id = trace_id(10);
    let mut importer = Nats::connect(&brokers.endpoint(0, "books"))?;
    importer.subscribe("in.>")?;
    Nats::connect(&brokers.endpoint(0, "shop"))?.publish("sales.x", &sampled(&id))?;
    importer.receive()?;
    let trace = exported(&brokers, &receiver, &id)?;
    let [deliver] = trace.operations("deliver")[..] else {
        panic!("{trace}")
    };
    assert_eq!(deliver.text("mainstem.account"), "books");
    assert_eq!(deliver.text("messaging.destination.name"), "in.x");
    assert_eq!(
        trace.parent(deliver).map(|span| span.text("mainstem.account")),
        Some("shop")
    );

    // Send a sampled message between other messages in one socket write. The first subscription ends before the sampled message.
    let id = trace_id(11);
    let bodies = block_on(WAIT_TIMEOUT, async {
        let address = brokers.endpoint(0, ADMIN).address(Protocol::Nats);
        let mut client = wire::Wire::login(address, r#""user":"admin","pass":"admin""#).await?;
        let mut input: String = (0..=200).map(|sid| format!("SUB run {sid}\r\n")).collect();
        input += "UNSUB 0 1\r\nPUB run 1\r\na\r\n";
        for (flags, body) in [("00", "b"), ("01", "c")] {
            let headers = format!("NATS/1.0\r\nTraceparent: 00-{id}-{PARENT}-{flags}\r\n\r\n");
            input += &format!(
                "HPUB run {} {}\r\n{headers}{body}\r\n",
                headers.len(),
                headers.len() + 1
            );
        }
        client.send(input + "PUB run 1\r\nd\r\n").await?;
        let received = client.round_trip().await?;
        let of = |sid| {
            received
                .iter()
                .filter(|message| message.sid == sid)
                .map(wire::Message::text)
                .collect()
        };
        Ok::<[String; 2], _>(["0", "200"].map(of))
    })?;
    assert_eq!(bodies, ["a", "abcd"]);
    let trace = exported(&brokers, &receiver, &id)?;
    assert_eq!(
        (
            trace.operations("receive").len(),
            trace.operations("deliver").len()
        ),
        (1, 128)
    );
    let metrics = watch::get_text(brokers.server(0), "/metrics")?;
    ensure!(
        metrics
            .lines()
            .any(|line| line.contains(r#"reason="fan_out""#) && line.ends_with(" 72"))
    );
    Ok(())
}

#[tokio::test]
async fn a_leaf_link_carries_the_context_and_has_a_span_on_each_side() -> Result<()> {
    let receiver = Receiver::start()?;
    let port = cluster::free_ports(1)?[0];
    let start = |name: &str, config: String| {
        Launch::jetstream(&binaries::broker()?, &format!("server_name: {name}\n{config}"))?
            .env("OTEL_EXPORTER_OTLP_ENDPOINT", receiver.http_endpoint())
            .env("OTEL_BSP_SCHEDULE_DELAY", "20")
            .start()
    };
    let servers = [
        start("hub", leaf::listener(port, ""))?,
        start("edge", leaf::remote(port, "", ""))?,
    ];
    let mut reader = leaf::client(&servers[0], "").await?;
    let mut writer = leaf::client(&servers[1], "").await?;
    reader.send("SUB orders 1\r\n").await?;
    leaf::await_reach(&mut writer, &mut reader).await?;

    let id = trace_id(0);
    let headers = format!(
        "NATS/1.0\r\ntraceparent: {}\r\ntracestate: a=%20\r\n\r\n",
        traceparent(&id, PARENT)
    );
    writer
        .send(format!("HPUB orders {0} {0}\r\n{headers}\r\n", headers.len()))
        .await?;
    assert_eq!(reader.message().await?.headers, headers.as_bytes());
    let trace = receiver.await_trace(&id, |trace| trace.spans.len() >= 4).await?;
    ensure!(trace.is_whole(PARENT), "{trace}");
    let describe = |span: &Span| {
        let [node, client] = ["service.instance.id", "messaging.client.id"].map(|key| span.text(key));
        format!("{node} {} {} {client}", span.operation(), protocol(span))
    };
    let mut spans: Vec<_> = trace.spans.iter().map(describe).collect();
    spans.sort();
    let expected = [
        "edge deliver leafnode hub",
        "edge receive nats ",
        "hub deliver nats ",
        "hub receive leafnode edge",
    ];
    assert_eq!(spans, expected);
    Ok(())
}
