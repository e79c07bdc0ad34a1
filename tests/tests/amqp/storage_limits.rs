//! Publishers that ask for no acknowledgement wait at a storage limit, or are told.

use anyhow::{Context, Result, bail};
use mainstem_tests::amqp::{Client, Event, address};
use mainstem_tests::amqp10::{self, text_message};
use mainstem_tests::server::Server;
use mainstem_tests::stomp::{self, start, start_cluster_with, start_cluster_with_each};
use mainstem_tests::{binaries, watch};
use wire_amqp10::Transfer;

use crate::amqp::operate::run_json;

const LIMIT: &str = "streams: {max_store: 1MiB}";

fn body(number: usize) -> String {
    format!("{number} {}", "x".repeat(100_000))
}

/// Publishes to the queue `jobs` through `amq.topic` until the limit is reached. Returns the number of stored messages.
async fn fill(server: &Server) -> Result<usize> {
    let mut setup = amqp10::Client::connect(address(server)?)?;
    setup.declare_queue("jobs", &[])?;
    setup.bind_queue("jobs", "amq.topic", "news")?;
    let mut client = Client::connect(address(server)?).await?;
    client.enable_confirms().await?;
    let mut stored = 0;
    loop {
        client
            .publish_to_exchange("amq.topic", "news", &body(stored))
            .await?;
        match client.next().await? {
            Event::Confirm { is_stored: true, .. } => stored += 1,
            Event::Blocked(reason) if reason == "storage limit reached (streams.max_store)" => break,
            other => bail!("{other:?}"),
        }
    }
    drop(client);
    server.await_log("the connection ended while it was blocked")?;
    Ok(stored)
}

/// Returns a connection that is blocked with message `number`, and the tag of its one unacknowledged delivery.
async fn blocked_consumer(server: &Server, number: usize) -> Result<(Client, u64)> {
    let mut client = Client::connect(address(server)?).await?;
    client.consume("jobs", 1).await?;
    let tag = client.next_delivery().await?.tag;
    client.publish("jobs", &body(number)).await?;
    assert!(matches!(client.next().await?, Event::Blocked(_)));
    Ok((client, tag))
}

#[tokio::test]
async fn a_blocked_connection_frees_room_with_its_own_acknowledgements() -> Result<()> {
    let server = start(LIMIT)?;
    let stored = fill(&server).await?;
    let (mut client, tag) = blocked_consumer(&server, stored).await?;
    let total = stored + 5;
    for number in stored + 1..total {
        client.publish("jobs", &body(number)).await?;
    }
    client.ack(tag, false).await?;
    let mut received = 1;
    let mut is_blocked = true;
    while received < total || is_blocked {
        match client.next().await? {
            Event::Delivery(delivery) => {
                assert!(delivery.body == body(received), "message {received} is missing");
                received += 1;
                client.ack(delivery.tag, false).await?;
            }
            Event::Blocked(_) => is_blocked = true,
            Event::Unblocked => is_blocked = false,
            other => bail!("{other:?}"),
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_burst_is_blocked_on_every_node_before_the_leader_refuses_it() -> Result<()> {
    let nodes = start_cluster_with(&binaries::broker()?, LIMIT)?;
    // A node can block only once it has its replicas.
    watch::await_balanced(&nodes)?;
    // Each round has its own queue, so that no earlier consumer takes part.
    for (node, queue) in nodes.iter().zip(["a", "b", "c"]) {
        let mut publisher = Client::connect(address(node)?).await?;
        let mut consumer = Client::connect(address(node)?).await?;
        consumer.declare(queue).await?;
        consumer.consume(queue, 1).await?;
        // The broker reads ahead on a consumer's connection, so the writes below do not block.
        publisher.declare("idle").await?;
        publisher.consume("idle", 1).await?;
        for number in 0..20 {
            publisher.publish(queue, &body(number)).await?;
        }
        assert!(matches!(publisher.next().await?, Event::Blocked(_)));
        consumer.begin().await?;
        for number in 0..20 {
            let delivery = consumer.next_delivery().await?;
            assert!(delivery.body == body(number), "message {number} is missing");
            consumer.ack(delivery.tag, false).await?;
            consumer.commit().await?;
        }
    }
    Ok(())
}

/// A leader finds less room than a follower whenever it counts a removal later. Here, its limit is lower by one message instead.
#[tokio::test]
async fn a_leader_stores_what_a_follower_found_room_for() -> Result<()> {
    let limits = ["streams: {max_store: 1100KiB}", LIMIT, LIMIT];
    let nodes = start_cluster_with_each(&binaries::broker()?, limits)?;
    watch::await_balanced(&nodes)?;
    let follower = watch::get_json(&nodes[0], "/varz")?["server_name"].take();
    let mut client = Client::connect(address(&nodes[0])?).await?;
    client.enable_confirms().await?;
    for queue in ["a", "b", "c", "d", "e", "f"] {
        client.declare(queue).await?;
        if run_json(&nodes[0], &format!("stream info $QUEUE_{queue}"))?["cluster"]["leader"] == follower {
            continue;
        }
        for number in 0..11 {
            client.publish(queue, &body(number)).await?;
            let event = client.next().await?;
            assert!(
                matches!(event, Event::Confirm { is_stored: true, .. }),
                "{number}: {event:?}"
            );
        }
        client.publish(queue, &body(11)).await?;
        assert!(matches!(client.next().await?, Event::Blocked(_)));
        return Ok(());
    }
    bail!("the first node leads every queue")
}

#[tokio::test]
async fn publishes_that_hold_up_acknowledgements_close_their_channel() -> Result<()> {
    let server = start(LIMIT)?;
    let stored = fill(&server).await?;
    let (mut client, _) = blocked_consumer(&server, stored).await?;
    // This exceeds the 16 MiB that a blocked connection holds.
    for number in 0..200 {
        client.publish("jobs", &body(number)).await?;
    }
    let closed = client.next().await.err().context("the channel is open")?;
    assert!(
        closed.to_string().contains("held up acknowledgements"),
        "{closed:#}"
    );
    Ok(())
}

#[tokio::test]
async fn a_message_that_can_never_fit_closes_its_channel() -> Result<()> {
    let server = start(LIMIT)?;
    let mut client = Client::connect(address(&server)?).await?;
    client.declare("jobs").await?;
    client.publish("jobs", &"x".repeat(2 << 20)).await?;
    let closed = client.next().await.err().context("the channel is open")?;
    assert!(
        closed.to_string().contains("insufficient resources"),
        "{closed:#}"
    );
    Ok(())
}

#[tokio::test]
async fn stomp_and_presettled_publishers_get_an_error() -> Result<()> {
    let server = start(LIMIT)?;
    fill(&server).await?;
    for destination in ["/amq/queue/jobs", "/topic/news"] {
        let mut client = stomp::Client::connect(stomp::address(&server)?)?;
        client.send("SEND", &[("destination", destination)], &body(0))?;
        let error = format!("{:?}", client.expect_error()?);
        assert!(error.contains("insufficient resources"), "{error}");
    }
    let mut client = amqp10::Client::connect(address(&server)?)?;
    for address in ["/queues/jobs", "/topic/news"] {
        let sender = client.sender(Some(address))?;
        let transfer = Transfer {
            settled: Some(true),
            ..client.next_transfer(sender)
        };
        client.transfer(transfer, &text_message(&body(0)))?;
        let ending = client.ending(Some(sender));
        assert!(
            ending.contains("detach: amqp:resource-limit-exceeded"),
            "{ending}"
        );
    }
    Ok(())
}
