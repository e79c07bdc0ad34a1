//! Durable routing when a destination refuses, a publisher retries, or a node misses a new route.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use mainstem_tests::amqp::{self, Event};
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Login, Publish, Version};
use mainstem_tests::protocols::{
    Amqp, Client, Endpoint, Message, Mqtt, Nats, Property, Protocol, Stomp, retry,
};
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use mainstem_tests::watch;
use serde_json::json;

use crate::cross::brokers::{ADMIN, Brokers, in_parallel, user};

const FILTER: &str = "orders.>";
const SUBJECT: &str = "orders.new";
/// Protocols whose durable destination is fed by the routing table. For NATS, a stream captures the subject instead.
const ROUTED_PROTOCOLS: [Protocol; 4] = [Protocol::Mqtt, Protocol::Amqp, Protocol::Stomp, Protocol::Kafka];

fn start(nodes: usize) -> Result<(Brokers, Endpoint)> {
    let brokers = Brokers::start(nodes, &json!({"auth": {"users": [user(ADMIN)]}}))?;
    let node = brokers.endpoint(0, ADMIN);
    Ok((brokers, node))
}

fn create_destinations(node: &Endpoint) -> Result<()> {
    in_parallel(&ROUTED_PROTOCOLS, |reader| {
        node.connect(*reader)?.create_durable(reader.name(), FILTER)
    })
    .into_iter()
    .collect()
}

/// Collects message bodies until "end" arrives.
fn drain(reader: &mut dyn Client) -> Result<Vec<String>> {
    let bodies = std::iter::repeat_with(|| Ok(reader.receive()?.body));
    bodies
        .take_while(|body| !matches!(body, Ok(body) if body == "end"))
        .collect()
}

fn expect_at_every_destination(node: &Endpoint, expected: &[&str]) -> Result<()> {
    Stomp::connect(node)?.store(SUBJECT, &Message::new("end"))?;
    for reader in ROUTED_PROTOCOLS {
        assert_eq!(
            drain(&mut *node.resume(reader, reader.name(), FILTER)?)?,
            expected,
            "{reader}"
        );
    }
    Ok(())
}

fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}

fn address(node: &Endpoint, protocol: Protocol) -> SocketAddr {
    node.addresses[protocol as usize]
}

async fn raw_amqp(node: &Endpoint) -> Result<amqp::Client> {
    let stream = tokio::net::TcpStream::connect(address(node, Protocol::Amqp)).await?;
    amqp::Client::login(stream, amqp::Login::Plain(ADMIN, ADMIN)).await
}

#[test]
fn jetstream_publish_is_routed_once_and_only_if_stored() -> Result<()> {
    let (mut brokers, node) = start(1)?;
    let message = Message::new("retried").with_header("Nats-Msg-Id", "1");
    let mut nats = Nats::connect(&node)?;
    nats.prepare("orders")?;
    // Store the message before the destinations exist, as if the broker had crashed between storing and routing it.
    nats.store(SUBJECT, &message)?;
    create_destinations(&node)?;
    nats.store(
        SUBJECT,
        &Message::new("not stored").with_header("Nats-Msg-Id", "1"),
    )?;
    assert!(
        nats.store(
            SUBJECT,
            &Message::new("refused").with_header("Nats-Expected-Last-Sequence", "7")
        )
        .is_err()
    );
    brokers.crash()?;
    retry(WAIT_TIMEOUT, || Nats::connect(&node)?.store(SUBJECT, &message))?;
    expect_at_every_destination(&node, &["retried"])
}

#[test]
fn atomic_batch_is_routed_only_after_commit() -> Result<()> {
    let (_brokers, node) = start(1)?;
    let mut nats = Nats::connect(&node)?;
    nats.create_stream("orders", json!({"allow_atomic": true}))?;
    create_destinations(&node)?;
    node.connect(Protocol::Mqtt)?.create_durable("online", FILTER)?;
    let mut online = node.resume(Protocol::Mqtt, "online", FILTER)?;
    let member = |id: &str, seq: &str| {
        Message::new(format!("{id} {seq}"))
            .with_header("Nats-Batch-Id", id)
            .with_header("Nats-Batch-Sequence", seq)
    };
    for id in ["open", "other", "orders"] {
        nats.publish(SUBJECT, &member(id, "1"))?;
    }
    for id in ["other", "orders"] {
        let commit = member(id, "2")
            .with_header("Nats-Batch-Commit", "1")
            .with_header("Nats-Expected-Stream", id);
        assert_eq!(nats.store(SUBJECT, &commit).is_ok(), id == "orders");
    }
    let expected = ["orders 1", "orders 2"];
    expect_at_every_destination(&node, &expected)?;
    assert_eq!(drain(&mut *online)?, expected);
    Ok(())
}

#[test]
fn every_protocol_increments_a_counter() -> Result<()> {
    let (_brokers, node) = start(1)?;
    let mut nats = Nats::connect(&node)?;
    nats.create_stream("orders", json!({"allow_msg_counter": true}))?;
    create_destinations(&node)?;
    let increment = Message::default().with_header("Nats-Incr", "2");
    for writer in Protocol::SUBJECT_BASED {
        node.connect(writer)?.store(SUBJECT, &increment)?;
    }
    let ack = nats.request(SUBJECT, &increment)?;
    assert!(ack.contains(r#""val":"10""#), "{ack}");
    assert!(
        Stomp::connect(&node)?
            .store(SUBJECT, &Message::new("end"))
            .is_err()
    );
    for reader in ROUTED_PROTOCOLS {
        assert_eq!(
            drain(&mut *node.resume(reader, reader.name(), FILTER)?)?,
            [""; 5],
            "{reader}"
        );
    }
    Ok(())
}

#[test]
fn a_resent_qos_2_publish_reaches_each_destination_once() -> Result<()> {
    let (mut brokers, node) = start(1)?;
    create_destinations(&node)?;
    let send = |dup| {
        block_on(async {
            let login = Login::v5("sensor").persistent_for(3600).user(ADMIN, ADMIN);
            let mut wire = login.connect(address(&node, Protocol::Mqtt)).await?;
            let publish = Publish {
                packet_id: 1,
                dup,
                ..Publish::new("orders/new", "once").qos(2)
            };
            wire.send(publish.encode(Version::V5)).await?;
            wire.expect_ack(5, 1).await
        })
    };
    assert_eq!(send(false)?, 0);
    brokers.crash()?;
    assert_eq!(retry(WAIT_TIMEOUT, || send(true))?, 0);
    expect_at_every_destination(&node, &["once"])
}

#[test]
fn cc_and_bcc_keys_reach_every_destination() -> Result<()> {
    let (_brokers, node) = start(1)?;
    let mut readers = Vec::new();
    for protocol in Protocol::ALL {
        node.connect(protocol)?.create_durable(protocol.name(), FILTER)?;
        let is_queue = matches!(protocol, Protocol::Amqp | Protocol::Stomp);
        readers.push((
            protocol,
            is_queue,
            node.resume(protocol, protocol.name(), FILTER)?,
        ));
    }
    for protocol in [Protocol::Nats, Protocol::Mqtt] {
        let mut live = node.connect(protocol)?;
        live.subscribe(FILTER)?;
        readers.push((protocol, false, live));
    }
    let mut amqp = Amqp::connect(&node)?;
    let dying = [("x-dead-letter-exchange", "amq.topic")];
    amqp.declare_queue("dying", &dying)?;
    amqp.bind_queue("dying", "amq.fanout", "")?;
    for exchange in ["amq.topic", "amq.fanout"] {
        for (key, cc, bcc, subjects) in [
            ("other", "orders.a", "none", 1),
            ("other", "none", "orders.a", 1),
            ("orders.a", "orders.b", "orders.c", 3),
            ("orders.a", "orders.a", "orders.a", 1),
            ("orders.end", "none", "none", 1),
        ] {
            let body = format!("{exchange} {key} {cc} {bcc}");
            let mut message = Message::new(&body).with_header("CC", cc).with_header("BCC", bcc);
            if exchange == "amq.fanout" {
                message = message.with(Property::Expiry, "0");
            }
            amqp.publish_to(exchange, key, &message)?;
            for (protocol, is_queue, reader) in &mut readers {
                for _ in 0..if *is_queue { 1 } else { subjects } {
                    let got = reader.receive().with_context(|| format!("{protocol}: {body}"))?;
                    assert_eq!(got.body, body, "{protocol}");
                    assert!(
                        got.headers.iter().all(|(name, _)| !name.contains("BCC")),
                        "{protocol}"
                    );
                }
            }
        }
    }
    Ok(())
}

#[test]
fn a_full_destination_refuses_every_publisher() -> Result<()> {
    let (brokers, node) = start(1)?;
    let mut stomp = Stomp::connect(&node)?;
    stomp.command(
        "SEND",
        &[
            ("destination", "/queue/full"),
            ("x-max-length", "1"),
            ("x-overflow", "reject-publish-dlx"),
            ("x-dead-letter-exchange", ""),
            ("x-dead-letter-routing-key", "overflow"),
        ],
    )?;
    let mut amqp = Amqp::connect(&node)?;
    amqp.declare_queue("overflow", &[])?;
    amqp.consume("overflow")?;
    amqp.bind_queue("full", "amq.topic", FILTER)?;
    Nats::connect(&node)?.prepare("orders")?;
    for (writer, text) in
        Protocol::SUBJECT_BASED
            .into_iter()
            .zip(["stored as sequence 1", "0x97", "nack", "maximum messages"])
    {
        let error = node
            .connect(writer)?
            .store(SUBJECT, &Message::default())
            .unwrap_err();
        assert!(format!("{error:#}").contains(text), "{writer}: {error:#}");
        amqp.receive()?;
    }
    brokers.server(0).await_log("failed to store a routed message")?;
    assert!(
        watch::get_text(brokers.server(0), "/metrics")?
            .contains("mainstem_routing_failures_total{reason=\"full\"} 3")
    );
    block_on(async {
        let mut old = Login::new(Version::V3_1_1, "old")
            .user(ADMIN, ADMIN)
            .connect(address(&node, Protocol::Mqtt))
            .await?;
        old.send(
            Publish {
                packet_id: 1,
                ..Publish::new("orders/new", "").qos(1)
            }
            .encode(Version::V3_1_1),
        )
        .await?;
        old.await_close().await.map(drop)
    })
}

#[test]
fn indirect_paths_reach_every_destination() -> Result<()> {
    let (_brokers, node) = start(1)?;
    create_destinations(&node)?;
    let mut amqp = Amqp::connect(&node)?;
    let mut stomp = Stomp::connect(&node)?;
    let mut live = Mqtt::connect(&node)?.qos(0);
    live.subscribe(FILTER)?;
    let mut arrives = |body| live.receive().map(|message| assert_eq!(message.body, body));
    amqp.declare_exchange("fallback", "direct", &[("alternate-exchange", "amq.topic")])?;
    amqp.declare_exchange("later", "x-delayed-message", &[("x-delayed-type", "topic")])?;
    amqp.bind_exchange("amq.topic", "later", FILTER)?;
    amqp.declare_queue(
        "expiring",
        &[
            ("x-dead-letter-exchange", "amq.topic"),
            ("x-dead-letter-routing-key", SUBJECT),
        ],
    )?;

    amqp.publish_to("fallback", SUBJECT, &Message::new("alternate"))?;
    arrives("alternate")?;
    stomp.send("/exchange/later/orders.new", &Message::new("bound"))?;
    arrives("bound")?;
    amqp.publish_to(
        "later",
        SUBJECT,
        &Message::new("delayed").with_header("x-delay", "20"),
    )?;
    arrives("delayed")?;
    amqp.send("expiring", &Message::new("dead").with(Property::Expiry, "1"))?;
    arrives("dead")?;
    Mqtt::with_will(&node, SUBJECT, &Message::new("will"))?.disconnect()?;
    arrives("will")?;
    expect_at_every_destination(&node, &["alternate", "bound", "delayed", "dead", "will"])
}

#[test]
fn transactions_publish_only_when_committed() -> Result<()> {
    let (_brokers, node) = start(1)?;
    create_destinations(&node)?;
    block_on(async {
        let mut amqp = raw_amqp(&node).await?;
        amqp.begin().await?;
        amqp.publish_to_exchange("amq.topic", SUBJECT, "amqp").await?;
        amqp.commit().await?;
        amqp.publish_to_exchange("amq.topic", SUBJECT, "uncommitted")
            .await?;
        amqp.declare("barrier").await
    })?;
    let mut stomp = Stomp::connect(&node)?;
    for end in ["ABORT", "COMMIT"] {
        stomp.command("BEGIN", &[("transaction", "t")])?;
        stomp.publish(SUBJECT, &Message::new(end).with_header("transaction", "t"))?;
        stomp.command(end, &[("transaction", "t")])?;
    }
    expect_at_every_destination(&node, &["amqp", "COMMIT"])
}

#[test]
fn bindings_see_the_headers_of_other_protocols() -> Result<()> {
    let (_brokers, node) = start(1)?;
    let mut amqp = Amqp::connect(&node)?;
    amqp.declare_exchange("spread", "x-consistent-hash", &[("hash-header", "shard")])?;
    amqp.bind_exchange("spread", "amq.topic", FILTER)?;
    for queue in ["a", "b"] {
        amqp.declare_queue(queue, &[])?;
        amqp.bind_queue(queue, "spread", "10")?;
    }
    let mut mqtt = Mqtt::connect(&node)?;
    (0..32).try_for_each(|shard| {
        mqtt.store(
            SUBJECT,
            &Message::default().with_header("shard", &shard.to_string()),
        )
    })?;
    assert!(amqp.declare_queue("a", &[])? > 0 && amqp.declare_queue("b", &[])? > 0);
    Ok(())
}

#[test]
fn mandatory_counts_a_session_only_if_its_filter_matches() -> Result<()> {
    let (_brokers, node) = start(1)?;
    let is_returned = |key| {
        block_on(async {
            let mut amqp = raw_amqp(&node).await?;
            amqp.enable_confirms().await?;
            amqp.mandatory = true;
            amqp.publish_to_exchange("amq.topic", key, "").await?;
            Ok(amqp.next().await? == Event::Returned)
        })
    };
    node.connect(Protocol::Mqtt)?.create_durable("lamp", SUBJECT)?;
    assert!(!is_returned(SUBJECT)? && is_returned("orders.old")?);
    block_on(
        Login::v5("lamp")
            .user(ADMIN, ADMIN)
            .connect(address(&node, Protocol::Mqtt)),
    )?;
    assert!(is_returned(SUBJECT)?, "a clean start ends the session");
    Ok(())
}

#[test]
fn request_routed_only_to_storage_gets_no_responders() -> Result<()> {
    let (_brokers, node) = start(1)?;
    create_destinations(&node)?;
    let error = Nats::connect(&node)?
        .request(SUBJECT, &Message::new("request"))
        .unwrap_err();
    assert!(error.to_string().contains("503"), "{error:#}");
    assert_eq!(Amqp::connect(&node)?.get("amqp")?, "request");
    Ok(())
}

#[test]
fn streams_honor_control_headers_only_from_nats() -> Result<()> {
    let (_brokers, node) = start(1)?;
    node.connect(Protocol::Nats)?.create_durable("reader", FILTER)?;
    let mut inbox = Nats::connect(&node)?;
    inbox.subscribe("answers")?;
    let message = Message::new("stored")
        .with_header("Nats-Expected-Stream", "other")
        .with(Property::ReplyTo, "answers");
    (0..3).try_for_each(|qos| Mqtt::connect(&node)?.qos(qos).publish(SUBJECT, &message))?;
    inbox.store(SUBJECT, &Message::new("end"))?;
    assert_eq!(
        drain(&mut *node.resume(Protocol::Nats, "reader", FILTER)?)?,
        ["stored"; 3]
    );
    inbox.publish("answers", &Message::new("no PubAck"))?;
    assert_eq!(inbox.receive()?.body, "no PubAck");
    Ok(())
}

#[test]
fn a_paused_node_neither_stops_publishing_nor_misses_the_first_routes() -> Result<()> {
    let (brokers, mut node) = start(3)?;
    node.timeout = WAIT_TIMEOUT;
    let mut late = Stomp::connect(&Endpoint {
        timeout: WAIT_TIMEOUT,
        ..brokers.endpoint(2, ADMIN)
    })?;
    late.store("other", &Message::default())?;
    brokers.server(2).pause()?;
    let create = |reader: &Protocol| {
        retry(WAIT_TIMEOUT, || {
            node.connect(*reader)?.create_durable(reader.name(), FILTER)
        })
    };
    in_parallel(&ROUTED_PROTOCOLS, create)
        .into_iter()
        .collect::<Result<()>>()?;
    retry(WAIT_TIMEOUT, || {
        Mqtt::connect(&node)?.store(SUBJECT, &Message::new("during"))
    })?;
    brokers.server(2).signal(Signal::CONT)?;
    // The node may refuse publishes while it catches up, but must not acknowledge one using its stale routing table.
    let after = late.store(SUBJECT, &Message::new("after")).ok().map(|()| "after");
    retry(WAIT_TIMEOUT, || {
        Stomp::connect(&node)?.store(SUBJECT, &Message::new("end"))
    })?;
    for reader in ROUTED_PROTOCOLS {
        let bodies = drain(&mut *retry(WAIT_TIMEOUT, || {
            node.resume(reader, reader.name(), FILTER)
        })?)?;
        for body in after.into_iter().chain(["during"]) {
            ensure!(
                bodies.iter().any(|got| got == body),
                "{reader} lacks {body:?}: {bodies:?}"
            );
        }
    }
    Ok(())
}

#[test]
fn mqtt_message_for_a_topic_is_stored_for_sessions_only_once_one_subscribes() -> Result<()> {
    for nodes in [1, 3] {
        let (brokers, node) = start(nodes)?;
        node.connect(Protocol::Kafka)?.create_durable("topic", FILTER)?;
        let other_node = brokers.endpoint(1, ADMIN);
        let mut expected = Vec::new();
        block_on(async {
            let login = |id| Login::v5(id).user(ADMIN, ADMIN);
            let mut publisher = login("sensor").connect(address(&node, Protocol::Mqtt)).await?;
            let mut publish = async |payload: &str, qos| {
                expected.push(payload.to_owned());
                publisher
                    .publish(&Publish::new("orders/new", payload).qos(qos))
                    .await
            };
            let credentials = format!(r#""user":"{ADMIN}","pass":"{ADMIN}""#);
            let mut api = Api::login_at(address(&node, Protocol::Nats), &credentials).await?;
            // While a node loads the stored sessions, it stores every message for them.
            loop {
                let before = api.state("$MQTT_msgs").await?["last_seq"].clone();
                assert_eq!(
                    (publish("early 1", 1).await?, publish("early 2", 2).await?),
                    (0, 0)
                );
                if api.state("$MQTT_msgs").await?["last_seq"] == before {
                    break;
                }
                ensure!(
                    before.as_u64() < Some(200),
                    "every message is stored for sessions"
                );
            }

            let mut subscriber = login("screen")
                .connect(address(&other_node, Protocol::Mqtt))
                .await?;
            subscriber.subscribe("orders/#", 2).await?;
            for (payload, qos) in [("late 1", 1), ("late 2", 2), ("end", 1)] {
                publish(payload, qos).await?;
                let received = loop {
                    // A subscription on another node may start with a message that was stored just before it.
                    let received = subscriber.receive_and_ack().await?;
                    if !received.payload_text().starts_with("early") {
                        break received;
                    }
                };
                assert_eq!((received.payload_text(), received.qos), (payload, qos));
            }
            Ok(())
        })?;
        expected.pop();
        assert_eq!(
            drain(&mut *node.resume(Protocol::Kafka, "topic", FILTER)?)?,
            expected
        );
    }
    Ok(())
}
