//! Selectors: subscriptions that receive only the matching messages of a queue.

use anyhow::Result;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::stomp::{Client, address, start, start_cluster};

const QUEUE: &str = "/queue/q";

fn connect(server: &Server) -> Result<Client> {
    Client::connect(address(server)?)
}

/// Sends a message whose body is `kind` followed by `number`.
fn send(
    client: &mut Client,
    destination: &str,
    (kind, number): (&str, usize),
    extra_headers: &[(&str, &str)],
) -> Result<()> {
    let headers = [&[("destination", destination), ("kind", kind)], extra_headers].concat();
    client.send_with_receipt("SEND", &headers, &format!("{kind}{number}"))
}

/// Subscribes to the queue with a prefetch count of 1.
fn connect_subscriber(server: &Server, extra_headers: &[(&str, &str)]) -> Result<Client> {
    let mut client = connect(server)?;
    client.subscribe(
        "0",
        QUEUE,
        "client-individual",
        &[&[("prefetch-count", "1")], extra_headers].concat(),
    )?;
    Ok(client)
}

/// Receives and acknowledges `count` messages, asserting that none is a redelivery.
fn receive_and_ack(client: &mut Client, count: usize) -> Result<Vec<String>> {
    let one = |_| {
        let message = client.message()?;
        client.send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
        assert_eq!(message.header("redelivered"), "false", "{message:?}");
        Ok(message.body)
    };
    (0..count).map(one).collect()
}

#[test]
fn unselected_messages_stay_queued_for_other_consumers() -> Result<()> {
    for nodes in [vec![start("")?], start_cluster()?] {
        let node = |number: usize| &nodes[number % nodes.len()];
        let mut sender = connect(node(0))?;
        for message in ["a", "b", "c", "b", "a", "c"].into_iter().zip(1..) {
            send(&mut sender, QUEUE, message, &[])?;
        }
        let mut b_reader = connect_subscriber(node(1), &[("selector", "kind = 'b'")])?;
        let mut c_reader = connect_subscriber(node(2), &[("selector", "kind = 'c'"), ("x-priority", "3")])?;
        assert_eq!(receive_and_ack(&mut c_reader, 2)?, ["c3", "c6"]);
        assert_eq!(receive_and_ack(&mut b_reader, 2)?, ["b2", "b4"]);
        for message in [("a", 7), ("b", 8)] {
            send(&mut sender, QUEUE, message, &[])?;
        }
        let nacked = b_reader.message()?;
        b_reader.send_with_receipt("NACK", &[("id", nacked.header("ack"))], "")?;
        assert_eq!(b_reader.message()?.body, "b8");
        assert_eq!(
            receive_and_ack(&mut connect_subscriber(node(0), &[])?, 3)?,
            ["a1", "a5", "a7"]
        );
    }
    Ok(())
}

#[test]
fn skipped_messages_survive_a_restart() -> Result<()> {
    for signal in [Signal::TERM, Signal::KILL] {
        let mut server = start("")?;
        let mut sender = connect(&server)?;
        // Send more messages than the broker examines in one selector scan, or reserves for delivery at once.
        for number in 0..3_000 {
            sender.send(
                "SEND",
                &[("destination", QUEUE), ("kind", "a")],
                &format!("a{number}"),
            )?;
        }
        send(&mut sender, QUEUE, ("b", 0), &[])?;
        assert_eq!(
            receive_and_ack(
                &mut connect_subscriber(&server, &[("selector", "kind = 'b'")])?,
                1
            )?,
            ["b0"]
        );
        server.restart(signal)?;
        let mut client = connect(&server)?;
        send(&mut client, QUEUE, ("a", 3_000), &[])?;
        client.subscribe("0", QUEUE, "auto", &[])?;
        let all: Vec<_> = (0..=3_000).map(|number| format!("a{number}")).collect();
        assert_eq!(client.next_bodies(all.len())?, all);
    }
    Ok(())
}

#[test]
fn equal_selectors_share_messages_and_respect_priorities() -> Result<()> {
    let server = start("")?;
    let mut sender = connect(&server)?;
    let max_priority = ("x-max-priority", "5");
    for (number, (kind, priority)) in [("a", "1"), ("b", "5"), ("a", "4"), ("a", "0")]
        .into_iter()
        .enumerate()
    {
        send(
            &mut sender,
            QUEUE,
            (kind, number),
            &[max_priority, ("priority", priority)],
        )?;
    }
    let selector = [("selector", "kind = 'a'")];
    let mut first = connect(&server)?;
    first.subscribe("0", QUEUE, "auto", &selector)?;
    assert_eq!(first.next_bodies(3)?, ["a2", "a0", "a3"]);
    let mut second = connect(&server)?;
    second.subscribe("0", QUEUE, "auto", &selector)?;
    for number in 4..24 {
        send(&mut sender, QUEUE, ("a", number), &[])?;
    }
    assert!(first.message()?.body != second.message()?.body);
    Ok(())
}

#[test]
fn private_and_stream_queues_skip_unselected_messages() -> Result<()> {
    let server = start("")?;
    let log = [("x-queue-type", "stream"), ("x-stream-offset", "first")];
    let destinations: [(&str, &[(&str, &str)]); 3] = [
        ("/topic/t", &[("durable", "true")]),
        ("/exchange/amq.fanout", &[]),
        ("/queue/log", &log),
    ];
    for (destination, extra_headers) in destinations {
        let mut client = connect(&server)?;
        let own = [("selector", "kind = 'b'"), ("prefetch-count", "1")];
        client.subscribe(
            "0",
            destination,
            "client-individual",
            &[extra_headers, &own].concat(),
        )?;
        for message in ["a", "a", "b", "a", "b"].into_iter().zip(1..) {
            send(&mut client, destination, message, &[])?;
        }
        assert_eq!(receive_and_ack(&mut client, 2)?, ["b3", "b5"], "{destination}");
    }
    Ok(())
}

#[test]
fn queue_selector_length_is_limited() -> Result<()> {
    let nodes = start_cluster()?;
    // Use a separate kind for each reader: a message in flight to a reader that has just unsubscribed would be marked as
    // redelivered.
    for (node, kind) in nodes.iter().zip(["a", "b", "c"]) {
        let selector = |len: usize| format!("kind IN ('{kind}', '{}')", "x".repeat(len - 17));
        let mut client = connect_subscriber(node, &[("selector", &selector(1024))])?;
        send(&mut client, QUEUE, (kind, 1), &[])?;
        assert_eq!(receive_and_ack(&mut client, 1)?, [format!("{kind}1")]);
        client.send_with_receipt("UNSUBSCRIBE", &[("id", "0")], "")?;
        client.send(
            "SUBSCRIBE",
            &[("id", "1"), ("destination", QUEUE), ("selector", &selector(1025))],
            "",
        )?;
        assert!(
            client
                .expect_error()?
                .header("message")
                .contains("exceeds the limit of 1024")
        );
    }
    Ok(())
}
