//! Queues keep their messages until they are acknowledged.

use std::time::Duration;

use anyhow::Result;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::stomp::{Client, address, start};

fn connect(server: &Server) -> Result<Client> {
    Client::connect(address(server)?)
}

fn fill(server: &Server, queue: &str, count: usize) -> Result<()> {
    let mut sender = connect(server)?;
    (1..=count).try_for_each(|number| sender.put(queue, &number.to_string()))
}

fn numbered_bodies(numbers: impl IntoIterator<Item = u32>) -> Vec<String> {
    numbers.into_iter().map(|number| number.to_string()).collect()
}

#[test]
fn a_receipt_means_that_the_message_is_on_disk() -> Result<()> {
    let mut server = start("")?;
    fill(&server, "/queue/a b/c", 20)?;
    server.restart(Signal::KILL)?;
    let mut client = connect(&server)?;
    client.subscribe("0", "/queue/a b%2Fc", "client-individual", &[])?;
    assert_eq!(client.next_bodies(19)?, numbered_bodies(1..=19));
    let last = client.message()?;
    client.send_with_receipt("ACK", &[("id", last.header("ack"))], "")?;
    drop(client);
    server.restart(Signal::KILL)?;
    let mut client = connect(&server)?;
    client.subscribe("0", "/amq/queue/a b/c", "auto", &[])?;
    let again = client.message()?;
    assert_eq!((&*again.body, again.header("redelivered")), ("1", "true"));
    assert_eq!(again.header("destination"), "/amq/queue/a b/c");
    assert_eq!(client.next_bodies(18)?, numbered_bodies(2..=19));
    client.put("/queue/a b/c", "end")?;
    assert_eq!(client.message()?.body, "end", "the last one was acknowledged");
    Ok(())
}

#[test]
fn unacknowledged_messages_are_requeued_at_the_front_in_order() -> Result<()> {
    let server = start("")?;
    fill(&server, "/queue/q", 10)?;
    let mut lost = connect(&server)?;
    lost.subscribe("0", "/queue/q", "client", &[("prefetch-count", "5")])?;
    let got: Vec<_> = (0..5).map(|_| lost.message()).collect::<Result<_>>()?;
    // In `client` mode, an ACK is cumulative.
    lost.send_with_receipt("ACK", &[("id", got[1].header("ack"))], "")?;
    assert_eq!(lost.next_bodies(2)?, numbered_bodies(6..=7));
    lost.send_with_receipt("UNSUBSCRIBE", &[("id", "0")], "")?;
    let mut next = connect(&server)?;
    next.subscribe("0", "/queue/q", "client", &[])?;
    assert_eq!(next.next_bodies(8)?, numbered_bodies(3..=10));
    // A dropped connection also requeues its messages, once the broker notices.
    drop(next);
    let mut last = connect(&server)?;
    last.subscribe("0", "/queue/q", "auto", &[])?;
    assert_eq!(last.next_bodies(8)?, numbered_bodies(3..=10));
    Ok(())
}

#[test]
fn competing_consumers_share_the_messages() -> Result<()> {
    let server = start("")?;
    let mut clients = [connect(&server)?, connect(&server)?];
    for client in &mut clients {
        client.subscribe("0", "/queue/q", "client-individual", &[("prefetch-count", "1")])?;
    }
    let mut sender = connect(&server)?;
    for round in 0..10 {
        for number in 0..2 {
            sender.put("/queue/q", &format!("{round}.{number}"))?;
        }
        // With a prefetch count of 1, each consumer gets one message.
        for client in &mut clients {
            let message = client.message()?;
            assert!(
                message.body.starts_with(&format!("{round}.")),
                "{message:?} in round {round}"
            );
            client.send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
        }
    }
    Ok(())
}

#[test]
fn nack_requeues_or_discards() -> Result<()> {
    let server = start("")?;
    fill(&server, "/queue/q", 4)?;
    let mut client = connect(&server)?;
    client.subscribe("0", "/queue/q", "client-individual", &[("prefetch-count", "3")])?;
    let got: Vec<_> = (0..3).map(|_| client.message()).collect::<Result<_>>()?;
    client.send_with_receipt("NACK", &[("id", got[0].header("ack")), ("requeue", "false")], "")?;
    assert_eq!(client.message()?.body, "4");
    client.send_with_receipt("NACK", &[("id", got[1].header("ack"))], "")?;
    let again = client.message()?;
    assert_eq!((&*again.body, again.header("redelivered")), ("2", "true"));
    client.send_with_receipt("UNSUBSCRIBE", &[("id", "0")], "")?;
    client.subscribe("1", "/queue/q", "auto", &[])?;
    assert_eq!(client.next_bodies(3)?, numbered_bodies(2..=4));
    Ok(())
}

#[test]
fn a_queue_is_listed_as_a_jetstream_stream() -> Result<()> {
    let server = start("")?;
    fill(&server, "/queue/orders.new", 2)?;
    let mut list = mainstem_tests::clients::natscli(&format!("nats://{}", server.nats_address()?))?;
    let output = list.args(["stream", "ls", "-a", "-n"]).timed_output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        stdout.lines().any(|line| line == "$QUEUE_orders%2Enew"),
        "{stdout}"
    );
    Ok(())
}

#[test]
fn messages_expire() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    client.send_with_receipt(
        "SEND",
        &[("destination", "/queue/q"), ("expiration", "0")],
        "late",
    )?;
    client.send_with_receipt(
        "SEND",
        &[("destination", "/queue/q"), ("expiration", "600000")],
        "fresh",
    )?;
    client.subscribe("0", "/queue/q", "auto", &[])?;
    assert_eq!(client.message()?.body, "fresh");
    Ok(())
}

#[test]
fn an_expiration_is_a_number() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    client.send("SEND", &[("destination", "/queue/q"), ("expiration", "soon")], "")?;
    assert!(client.expect_error()?.header("message").contains("milliseconds"));
    Ok(())
}

#[test]
fn a_stalled_consumer_does_not_block_other_clients() -> Result<()> {
    let server = start("")?;
    let mut stalled = connect(&server)?;
    stalled.subscribe("0", "/queue/q", "auto", &[])?;
    let mut sender = connect(&server)?;
    let body = "x".repeat(100_000);
    for _ in 0..200 {
        sender.put("/queue/q", &body)?;
    }
    let mut reader = connect(&server)?;
    reader.subscribe("0", "/queue/other", "auto", &[])?;
    reader.put("/queue/other", "still here")?;
    assert_eq!(reader.message()?.body, "still here");
    assert_eq!(stalled.next_bodies(200)?.len(), 200);
    Ok(())
}

#[test]
fn a_queue_stays_when_its_readers_leave() -> Result<()> {
    let server = start("")?;
    fill(&server, "/queue/q", 2)?;
    for _ in 0..2 {
        let mut client = connect(&server)?;
        client.subscribe("0", "/queue/q", "client", &[])?;
        assert_eq!(client.next_bodies(2)?, numbered_bodies(1..=2));
        // A durable UNSUBSCRIBE deletes only the queue of a topic subscription.
        client.send_with_receipt("UNSUBSCRIBE", &[("id", "0"), ("durable", "true")], "")?;
    }
    Ok(())
}

/// Long enough for the queue reader to renew its pull request, and for the first request to expire.
const IDLE_PERIOD: Duration = Duration::from_secs(12);

#[test]
fn messages_after_an_idle_period_are_not_marked_redelivered() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    client.subscribe("0", "/queue/q", "client-individual", &[("prefetch-count", "4")])?;
    client.expect_silence(IDLE_PERIOD)?;
    fill(&server, "/queue/q", 12)?;
    for body in numbered_bodies(1..=12) {
        let message = client.message()?;
        assert_eq!((&message.body, message.header("redelivered")), (&body, "false"));
        client.send("ACK", &[("id", message.header("ack"))], "")?;
    }
    Ok(())
}

/// Each burst exceeds a connection's limit of 4,096 pending publishes.
#[test]
fn the_end_of_a_burst_is_stored_although_nothing_follows() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    client.put("/queue/q", "")?;
    for _ in 0..10 {
        let burst = "SEND\ndestination:/queue/q\n\n\0".repeat(4_200);
        client.send_raw(format!("{burst}SEND\ndestination:/queue/q\nreceipt:end\n\n\0").as_bytes())?;
        assert_eq!(client.frame()?.header("receipt-id"), "end");
    }
    Ok(())
}
