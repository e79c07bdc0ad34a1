//! Credit, windows, outcomes and filters of consumers.

use anyhow::Result;
use mainstem_tests::amqp10::{Client, Delivery};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use mainstem_tests::stomp::{start, start_cluster};
use wire_amqp10::{
    Attach, DeliveryState, Disposition, Encoded, Flow, Map, Modified, Open, Performative, Rejected, Released,
    Role, SenderSettleMode, Source, Value,
};

use super::{ACCEPTED, assert_contains, assert_fails, connect, send_all, texts};

const RELEASED: DeliveryState<'static> = DeliveryState::Released(Released {});

fn next(client: &mut Client, receiver: u32) -> Result<Delivery> {
    client.grant(receiver, 1)?;
    client.receive(Some(receiver))
}

fn receiving(address: &str) -> Attach<'_> {
    let source = Source {
        address: Some(address),
        ..Source::default()
    };
    Attach {
        role: Role::Receiver,
        source: Some(source),
        ..Attach::default()
    }
}

fn modified(delivery_failed: bool, message_annotations: Map<'_>) -> DeliveryState<'_> {
    DeliveryState::Modified(Modified {
        delivery_failed,
        undeliverable_here: false,
        message_annotations,
    })
}

#[test]
fn a_link_takes_no_more_than_its_credit() -> Result<()> {
    let nodes = start_cluster()?;
    for (number, node) in nodes.iter().enumerate() {
        let queue = format!("q{number}");
        let mut client = connect(node)?;
        let [limited, paused, other] = [
            client.receiver(&queue)?,
            client.receiver(&queue)?,
            client.receiver(&queue)?,
        ];
        client.grant(paused, 10)?;
        assert!(client.drain(other, 10)?.is_empty());
        client.grant(paused, 0)?;
        send_all(&mut client, &queue, &["a", "b", "c"])?;
        let first = next(&mut client, limited)?;
        // Settling grants no credit.
        client.settle(first.id, ACCEPTED)?;
        let mut rest = [
            next(&mut client, other)?.text()?,
            next(&mut client, other)?.text()?,
            first.text()?,
        ];
        rest.sort();
        assert_eq!(rest, ["a", "b", "c"]);
        assert_eq!(client.synchronize()?, 0);
    }
    Ok(())
}

#[test]
fn a_session_window_stops_a_message_halfway() -> Result<()> {
    let server = start("")?;
    let long = "x".repeat(3000);
    send_all(&mut connect(&server)?, "q", &[&long, "next"])?;
    let mut client = Client::open(server.address("amqp")?)?;
    client.window = 2;
    client.begin(&Open {
        max_frame_size: Some(512),
        ..Open::default()
    })?;
    let receiver = client.receiver("q")?;
    client.grant(receiver, 2)?;
    client.wait_for_transfers(2)?;
    client.window = 0;
    assert_eq!(client.synchronize()?, 2);
    client.window = 100;
    client.flow(Flow::default())?;
    assert_eq!(client.receive(Some(receiver))?.text()?, long);
    assert_eq!(client.receive(Some(receiver))?.text()?, "next");
    Ok(())
}

#[test]
fn a_closed_session_window_leaves_the_backlog_to_other_consumers() -> Result<()> {
    const COUNT: usize = 120;
    let server = start("")?;
    let long = "x".repeat(50_000);
    let mut other = connect(&server)?;
    send_all(&mut other, "q", &[long.as_str(); COUNT])?;
    let mut stalled = Client::open(server.address("amqp")?)?;
    stalled.window = 1;
    stalled.begin(&Open::default())?;
    let receiver = stalled.receiver("q")?;
    stalled.grant(receiver, 1000)?;
    stalled.wait_for_transfers(1)?;

    let other_receiver = other.receiver("q")?;
    let taken = other.drain(other_receiver, 1000)?.len();
    assert!(taken > COUNT / 2, "the other consumer got {taken} messages");
    send_all(&mut other, "q", &["last"])?;
    stalled.window = 1000;
    stalled.flow(Flow::default())?;
    for _ in taken..COUNT {
        assert_eq!(stalled.receive(Some(receiver))?.text()?, long);
    }
    assert_eq!(stalled.receive(Some(receiver))?.text()?, "last");
    Ok(())
}

#[test]
fn only_failures_count_as_deliveries_and_annotations_survive_a_kill() -> Result<()> {
    let mut server = start("")?;
    let mut client = connect(&server)?;
    let dead_letters = [
        ("x-dead-letter-exchange", Value::String("")),
        ("x-dead-letter-routing-key", Value::String("dead")),
    ];
    client.declare_queue("q", &dead_letters)?;
    client.declare_queue("dead", &[])?;
    send_all(&mut client, "q", &["m"])?;
    let receiver = client.receiver("q")?;
    let first = Encoded::fields([("x-opt-a", Value::Int(1)), ("x-opt-b", Value::Int(1))]);
    let second = Encoded::fields([("x-opt-b", Value::Int(2))]);
    for (is_first, failures, outcome) in [
        (true, None, RELEASED),
        (false, None, modified(false, first.as_map())),
        (false, None, modified(true, second.as_map())),
        (false, Some(1), RELEASED),
    ] {
        let delivery = next(&mut client, receiver)?;
        let header = delivery.message()?.header;
        assert_eq!(
            (header.first_acquirer, header.delivery_count),
            (is_first, failures)
        );
        client.send(&Disposition {
            role: Role::Receiver,
            first: delivery.id,
            last: None,
            settled: false,
            state: Some(outcome),
        })?;
        // The broker settles a delivery once its outcome is stored.
        client.wait(
            Some(receiver),
            |frame| matches!(frame, Performative::Disposition(own) if own.role == Role::Sender),
        )?;
    }

    server.restart(Signal::KILL)?;
    let mut client = connect(&server)?;
    for queue in ["q", "dead"] {
        let receiver = client.receiver(queue)?;
        let delivery = next(&mut client, receiver)?;
        let message = delivery.message()?;
        let annotations = ["x-opt-a", "x-opt-b"].map(|name| message.annotations.get(name));
        assert_eq!(annotations, [Value::Int(1), Value::Int(2)], "{queue}");
        if queue == "q" {
            assert_eq!(message.header.delivery_count, Some(1));
            client.settle(delivery.id, DeliveryState::Rejected(Rejected::default()))?;
        } else {
            assert_eq!(
                message.annotations.get("x-first-death-reason").text(),
                Some("rejected")
            );
            assert_eq!(message.annotations.get("x-opt-deaths").multiple().count(), 1);
        }
    }
    Ok(())
}

#[test]
fn invalid_annotations_end_the_session_and_lose_no_message() -> Result<()> {
    let server = start("")?;
    send_all(&mut connect(&server)?, "q", &["m"])?;
    let long = "x".repeat(5000);
    for (name, value, expected) in [
        ("reserved", "", "must start with x-"),
        ("x-long", &long, "limited to 4096 bytes"),
    ] {
        let mut client = connect(&server)?;
        let receiver = client.receiver("q")?;
        let id = next(&mut client, receiver)?.id;
        client.settle(
            id,
            modified(false, Encoded::fields([(name, Value::String(value))]).as_map()),
        )?;
        assert_contains(&client.ending(None), expected);
    }
    let mut client = connect(&server)?;
    let receiver = client.receiver("q")?;
    assert_eq!(next(&mut client, receiver)?.text()?, "m");
    Ok(())
}

#[test]
fn detaching_requeues_what_is_unsettled() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    send_all(&mut client, "q", &["presettled", "a", "b", "unsettled"])?;
    let (presettled, _) = client.attach(Attach {
        snd_settle_mode: SenderSettleMode::Settled,
        ..receiving("q")
    })?;
    assert_eq!(next(&mut client, presettled)?.text()?, "presettled");
    client.detach(presettled)?;

    let receiver = client.receiver("q")?;
    let deliveries = client.drain(receiver, 3)?;
    // The range wraps, and has a billion IDs that were never used.
    client.send(&Disposition {
        role: Role::Receiver,
        first: u32::MAX - (1 << 30),
        last: Some(deliveries[1].id),
        settled: true,
        state: Some(ACCEPTED),
    })?;
    client.detach(receiver)?;
    let receiver = client.receiver("q")?;
    let delivery = next(&mut client, receiver)?;
    assert_eq!(delivery.text()?, "unsettled");
    assert_eq!(delivery.message()?.header.delivery_count, None);
    assert!(client.drain(receiver, 9)?.is_empty());

    // Only a consumer that is lost counts as a failure.
    drop(client);
    let mut client = connect(&server)?;
    let receiver = client.receiver("q")?;
    assert_eq!(
        next(&mut client, receiver)?.message()?.header.delivery_count,
        Some(1)
    );
    Ok(())
}

#[test]
fn prefetching_does_not_use_up_the_delivery_limit() -> Result<()> {
    let nodes = start_cluster()?;
    let limited = [
        ("x-queue-type", Value::String("quorum")),
        ("x-delivery-limit", Value::Long(1)),
    ];
    connect(&nodes[0])?.declare_queue("q", &limited)?;
    let expected = ["a", "b", "c", "d", "e", "f"];
    send_all(&mut connect(&nodes[0])?, "q", &expected)?;
    let mut received = Vec::new();
    for node in nodes.iter().cycle().take(expected.len()) {
        let mut client = connect(node)?;
        let receiver = client.receiver("q")?;
        client.grant(receiver, 100)?;
        let delivery = client.receive(Some(receiver))?;
        received.push(delivery.text()?);
        client.settle(delivery.id, ACCEPTED)?;
        client.detach(receiver)?;
    }
    received.sort();
    assert_eq!(received, expected);
    Ok(())
}

#[test]
fn a_named_subscription_needs_only_permission_for_its_topic() -> Result<()> {
    let rules = "{publish: {allow: ['orders.>']}, subscribe: {allow: ['orders.>']}}";
    let server = start(&format!(
        "auth: {{users: [{{name: app, password: app, permissions: {rules}}}]}}"
    ))?;
    let mut client = Client::open(server.address("amqp")?)?;
    client.log_in("app", "app")?;
    client.begin(&Open::default())?;
    for durable in [0, 2] {
        let (receiver, _) = client.attach_receiver(Source {
            address: Some("/topic/orders.*"),
            durable: Some(durable),
            capabilities: Value::Symbol("shared"),
            ..Source::default()
        })?;
        send_all(&mut client, "/topic/orders.new", &["m"])?;
        assert_eq!(next(&mut client, receiver)?.text()?, "m");
    }
    Ok(())
}

#[test]
fn a_message_beyond_the_links_size_ends_the_link_and_stays() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    send_all(&mut client, "q", &[&"x".repeat(2000)])?;
    let (small, _) = client.attach(Attach {
        max_message_size: Some(1000),
        ..receiving("q")
    })?;
    assert_fails(
        next(&mut client, small),
        "detach: amqp:link:message-size-exceeded",
    );
    let receiver = client.receiver("q")?;
    assert!(next(&mut client, receiver)?.message()?.header.first_acquirer);
    Ok(())
}

#[test]
fn a_single_active_consumer_stays_active_without_credit() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    client.declare_queue("q", &[("x-single-active-consumer", Value::Bool(true))])?;
    let [active, waiting] = [client.receiver("q")?, client.receiver("q")?];
    send_all(&mut client, "q", &["a", "b", "c"])?;
    for text in ["a", "b"] {
        assert!(client.drain(waiting, 5)?.is_empty());
        let delivery = next(&mut client, active)?;
        assert_eq!(delivery.text()?, text);
        client.settle(delivery.id, ACCEPTED)?;
    }
    client.detach(active)?;
    assert_eq!(next(&mut client, waiting)?.text()?, "c");
    Ok(())
}

#[test]
fn a_stream_is_read_from_an_offset_and_within_credit() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    client.declare_queue("s", &[("x-queue-type", Value::String("stream"))])?;
    send_all(&mut client, "s", &["a", "b", "c", "d"])?;
    let filter = Encoded::fields([("rabbitmq:stream-offset-spec", Value::Symbol("first"))]);
    let source = |address| Source {
        address: Some(address),
        filter: filter.as_map(),
        ..Source::default()
    };
    let (receiver, _) = client.attach_receiver(source("s"))?;
    assert_eq!(texts(&client.drain(receiver, 3)?)?, ["a", "b", "c"]);
    assert_eq!(texts(&client.drain(receiver, 3)?)?, ["d"]);
    assert!(client.drain(receiver, 3)?.is_empty());

    assert_fails(client.attach_receiver(source("q")), "except on stream queues");
    let unknown = Encoded::fields([("com.example:filter", Value::Bool(true))]);
    let filtered = Source {
        filter: unknown.as_map(),
        ..source("s")
    };
    assert_fails(client.attach_receiver(filtered), "detach: amqp:not-implemented");
    Ok(())
}

#[test]
fn a_dynamic_queue_is_private_and_ends_with_its_link() -> Result<()> {
    let server = start("")?;
    let (mut owner, mut other) = (connect(&server)?, connect(&server)?);
    let (receiver, address) = owner.attach_receiver(Source {
        dynamic: true,
        ..Source::default()
    })?;
    assert_fails(other.receiver(&address), "detach: amqp:resource-locked");
    send_all(&mut other, &address, &["reply"])?;
    assert_eq!(next(&mut owner, receiver)?.text()?, "reply");
    owner.detach(receiver)?;
    retry(WAIT_TIMEOUT, || match other.sender(Some(&address)) {
        Err(error) if error.to_string().contains("amqp:not-found") => Ok(()),
        other => anyhow::bail!("{other:?}"),
    })
}
