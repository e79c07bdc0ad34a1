//! Queue arguments: length limits, TTLs, priorities and dead-lettering.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use mainstem_tests::clients::natscli;
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::pause;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::stomp::{Client, Frame, address, start, start_cluster};

type Headers<'a> = &'a [(&'a str, &'a str)];

fn connect(server: &Server) -> Result<Client> {
    Client::connect(address(server)?)
}

fn send(client: &mut Client, queue: &str, arguments: Headers<'_>, body: &str) -> Result<()> {
    client.send_with_receipt("SEND", &[&[("destination", queue)], arguments].concat(), body)
}

fn fill(client: &mut Client, queue: &str, arguments: Headers<'_>, count: usize) -> Result<()> {
    (1..=count).try_for_each(|number| send(client, queue, arguments, &number.to_string()))
}

fn header_values(message: &Frame, names: [&str; 3]) -> String {
    names.map(|name| message.header(name)).join(" ")
}

#[test]
fn queue_arguments_persist_and_mismatches_are_refused() -> Result<()> {
    let mut server = start("")?;
    send(
        &mut connect(&server)?,
        "/queue/q",
        &[("x-message-ttl", "600000")],
        "a",
    )?;
    server.restart(Signal::KILL)?;
    for (arguments, expected_error) in [
        (
            ("x-message-ttl", "5"),
            "inequivalent arg 'x-message-ttl' for queue 'q': received the value '5' but current is the value '600000'",
        ),
        (
            ("x-max-length", "5"),
            "inequivalent arg 'x-max-length' for queue 'q': received the value '5' but current is none",
        ),
        (
            ("x-max-length", "many"),
            "invalid arg 'x-max-length': 'many' is not a number of at least 0",
        ),
        (
            ("x-max-age", "5D"),
            "invalid arg 'x-max-age': requires 'x-queue-type: stream'",
        ),
    ] {
        let mut client = connect(&server)?;
        client.send("SEND", &[("destination", "/queue/q"), arguments], "")?;
        assert_eq!(
            client.expect_error()?.header("message").replace("\\c", ":"),
            expected_error
        );
    }
    let mut client = connect(&server)?;
    client.subscribe("0", "/queue/q", "auto", &[])?;
    assert_eq!(client.message()?.body, "a");
    Ok(())
}

#[test]
fn higher_priorities_are_delivered_first() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    for (priority, body) in [("0", "a"), ("4", "b"), ("9", "c"), ("4", "d")] {
        let arguments = [("x-max-priority", "5"), ("priority", priority)];
        send(&mut client, "/queue/q", &arguments, body)?;
    }
    client.subscribe("0", "/queue/q", "auto", &[])?;
    assert_eq!(client.next_bodies(4)?, ["c", "b", "d", "a"]);
    Ok(())
}

#[test]
fn a_stream_queue_is_read_from_the_requested_offset() -> Result<()> {
    let mut server = start("")?;
    fill(
        &mut connect(&server)?,
        "/queue/q",
        &[("x-queue-type", "stream")],
        5,
    )?;
    server.restart(Signal::KILL)?;
    let mut client = connect(&server)?;
    for (offset, first) in [("first", 1), ("offset=2", 3), ("last", 5), ("1h", 1)] {
        let arguments = [("x-stream-offset", offset), ("prefetch-count", "2")];
        client.subscribe(offset, "/queue/q", "client", &arguments)?;
        for number in first..=5 {
            let message = client.message()?;
            let expected_offset = (number - 1).to_string();
            assert_eq!(
                (&*message.body, message.header("x-stream-offset")),
                (&*number.to_string(), &*expected_offset)
            );
            client.send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
        }
        client.send_with_receipt("UNSUBSCRIBE", &[("id", offset)], "")?;
    }
    client.send(
        "SUBSCRIBE",
        &[
            ("id", "0"),
            ("destination", "/queue/q"),
            ("x-stream-offset", "soon"),
        ],
        "",
    )?;
    assert!(
        client
            .expect_error()?
            .header("message")
            .contains("x-stream-offset")
    );
    Ok(())
}

#[test]
fn max_length_drops_the_oldest_messages() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    fill(&mut client, "/queue/q", &[("x-max-length", "3")], 10)?;
    client.subscribe("0", "/queue/q", "client", &[("prefetch-count", "3")])?;
    assert_eq!(client.next_bodies(2)?, ["8", "9"]);
    let last = client.message()?;
    // Unacknowledged deliveries do not count toward the length limit.
    fill(&mut client, "/queue/q", &[], 4)?;
    client.send_with_receipt("ACK", &[("id", last.header("ack"))], "")?;
    assert_eq!(
        (&*last.body, client.next_bodies(3)?),
        ("10", vec!["2".into(), "3".into(), "4".into()])
    );
    Ok(())
}

#[test]
fn a_full_queue_refuses_messages() -> Result<()> {
    let server = start("")?;
    let arguments = [("x-max-length", "2"), ("x-overflow", "reject-publish")];
    let mut client = connect(&server)?;
    fill(&mut client, "/queue/q", &arguments, 2)?;
    // Without a `receipt` header, the message is dropped silently.
    client.send("SEND", &[("destination", "/queue/q")], "lost")?;
    client.put("/queue/other", "")?;
    client.send(
        "SEND",
        &[("destination", "/queue/q"), ("receipt", "r")],
        "refused",
    )?;
    let error = client.expect_error()?;
    assert_eq!(error.header("receipt-id"), "r");
    ensure!(error.header("message").contains("maximum messages"), "{error:?}");
    let mut client = connect(&server)?;
    client.subscribe("0", "/queue/q", "client", &[])?;
    assert_eq!(client.message()?.body, "1");
    let last = client.message()?;
    client.send_with_receipt("ACK", &[("id", last.header("ack"))], "")?;
    assert_eq!(last.body, "2");
    client.put("/queue/q", "room")?;
    assert_eq!(client.message()?.body, "room");
    Ok(())
}

/// Messages wait in a queue without consumers, and are dead-lettered to the work queue when they expire.
#[test]
fn ttl_with_dead_lettering_delays_messages() -> Result<()> {
    let mut server = start("")?;
    let arguments = [
        ("x-message-ttl", "1500"),
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "work"),
    ];
    let mut client = connect(&server)?;
    client.subscribe("0", "/queue/work", "auto", &[])?;
    fill(&mut client, "/queue/wait", &arguments, 3)?;
    client.expect_silence(Duration::from_millis(100))?;
    let late = client.message()?;
    assert_eq!(late.body, "1");
    let first = [
        "x-first-death-queue",
        "x-first-death-reason",
        "x-first-death-exchange",
    ];
    assert_eq!(header_values(&late, first), "wait expired ");
    assert_eq!(client.next_bodies(2)?, ["2", "3"]);
    client.send_with_receipt("UNSUBSCRIBE", &[("id", "0")], "")?;
    fill(&mut client, "/queue/wait", &[], 300)?;
    server.restart(Signal::KILL)?;
    let mut client = connect(&server)?;
    client.subscribe("0", "/queue/work", "auto", &[])?;
    let expected: Vec<String> = (1..=300).map(|number| number.to_string()).collect();
    assert_eq!(client.next_bodies(300)?, expected);
    Ok(())
}

#[test]
fn per_message_expiration_dead_letters_the_message() -> Result<()> {
    let server = start("")?;
    // Declare the target first: dead letters for a queue that does not exist are dropped.
    let mut reader = connect(&server)?;
    reader.subscribe("0", "/queue/dead", "auto", &[])?;
    let arguments = [
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "dead"),
    ];
    send(
        &mut connect(&server)?,
        "/queue/q",
        &[&arguments[..], &[("expiration", "50")]].concat(),
        "short",
    )?;
    let dead = reader.message()?;
    assert_eq!((&*dead.body, dead.header("expiration")), ("short", ""));
    ensure!(
        dead.header("x-death")
            .contains("\"original-expiration\"\\c\"50\""),
        "{dead:?}"
    );
    Ok(())
}

/// Rejected messages return through a delay queue, and `x-death` counts the rounds.
#[test]
fn rounds_of_a_retry_loop_are_counted() -> Result<()> {
    let server = start("")?;
    let work = [
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "retry"),
    ];
    let retry = [
        ("x-message-ttl", "20"),
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "work"),
    ];
    let mut client = connect(&server)?;
    client.subscribe("0", "/queue/work", "client-individual", &work)?;
    send(&mut client, "/queue/retry", &retry, "a")?;
    for round in 0..4 {
        let message = client.message()?;
        let deaths = message.header("x-death").replace("\\c", ":");
        let expired = format!(
            "{{\"count\":{},\"reason\":\"expired\",\"queue\":\"retry\"",
            round + 1
        );
        ensure!(deaths.contains(&expired), "round {round}: {deaths}");
        let rejected = format!("{{\"count\":{round},\"reason\":\"rejected\",\"queue\":\"work\"");
        ensure!(
            round == 0 || deaths.contains(&rejected),
            "round {round}: {deaths}"
        );
        assert_eq!(message.header("x-first-death-queue"), "retry");
        client.send_with_receipt("NACK", &[("id", message.header("ack")), ("requeue", "false")], "")?;
    }
    Ok(())
}

#[test]
fn a_poison_message_is_dead_lettered_at_the_delivery_limit() -> Result<()> {
    let server = start("")?;
    let arguments = [
        ("x-delivery-limit", "2"),
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "dead"),
    ];
    let mut reader = connect(&server)?;
    reader.subscribe("0", "/queue/dead", "auto", &[])?;
    reader.send_with_receipt(
        "SEND",
        &[&[("destination", "/queue/q")], &arguments[..]].concat(),
        "poison",
    )?;
    for before in ["", "1", "2"] {
        let mut client = connect(&server)?;
        client.subscribe("0", "/queue/q", "client", &[])?;
        assert_eq!(client.message()?.header("x-delivery-count"), before);
    }
    let dead = reader.message()?;
    let last = [
        "x-last-death-queue",
        "x-last-death-reason",
        "x-last-death-exchange",
    ];
    assert_eq!(
        (&*dead.body, &*header_values(&dead, last)),
        ("poison", "q delivery_limit ")
    );
    Ok(())
}

/// Dead letters stay in the source queue while the target queue is full.
#[test]
fn dead_letters_wait_for_a_full_target_queue() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    let small = [("x-max-length", "1"), ("x-overflow", "reject-publish")];
    send(&mut client, "/queue/dead", &small, "first")?;
    let arguments = [
        ("x-max-length", "1"),
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "dead"),
    ];
    fill(&mut client, "/queue/q", &arguments, 4)?;
    let mut reader = connect(&server)?;
    reader.subscribe("0", "/queue/dead", "client", &[("prefetch-count", "1")])?;
    for body in ["first", "1", "2", "3"] {
        let message = reader.message()?;
        assert_eq!(message.body, body);
        reader.send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
    }
    reader.subscribe("1", "/queue/q", "auto", &[])?;
    assert_eq!(reader.message()?.body, "4");
    Ok(())
}

#[test]
fn an_unused_queue_expires() -> Result<()> {
    let server = start("")?;
    let arguments = [("x-expires", "300")];
    let mut reader = connect(&server)?;
    reader.subscribe("0", "/queue/q", "auto", &arguments)?;
    reader.expect_silence(Duration::from_millis(1500))?;
    reader.put("/amq/queue/q", "still here")?;
    assert_eq!(reader.message()?.body, "still here");
    reader.send_with_receipt("UNSUBSCRIBE", &[("id", "0")], "")?;
    let mut list = natscli(&format!("nats://{}", server.nats_address()?))?;
    list.args(["stream", "ls", "-a", "-n"]);
    let began = Instant::now();
    while String::from_utf8_lossy(&list.timed_output()?.stdout).contains("$QUEUE_q") {
        ensure!(began.elapsed() < WAIT_TIMEOUT, "it is still there");
        pause(Duration::from_millis(200));
    }
    Ok(())
}

#[test]
fn only_the_single_active_consumer_receives_messages() -> Result<()> {
    let server = start("")?;
    let arguments = [("x-single-active-consumer", "true")];
    let mut clients = [connect(&server)?, connect(&server)?];
    for client in &mut clients {
        client.subscribe("0", "/queue/q", "client-individual", &arguments)?;
    }
    let [mut first, mut second] = clients;
    fill(&mut connect(&server)?, "/queue/q", &arguments, 4)?;
    assert_eq!(first.next_bodies(4)?, ["1", "2", "3", "4"]);
    second.expect_silence(Duration::from_millis(200))?;
    drop(first);
    assert_eq!(second.next_bodies(4)?, ["1", "2", "3", "4"]);
    Ok(())
}

/// Messages that are in the delay queue when nodes are killed are delivered exactly once after they expire.
#[test]
fn delayed_messages_survive_node_crashes() -> Result<()> {
    let mut nodes = start_cluster()?;
    let arguments = [
        ("x-message-ttl", "2000"),
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "work"),
    ];
    connect(&nodes[0])?.subscribe("0", "/queue/work", "auto", &[])?;
    for victim in 0..3 {
        let mut client = connect(&nodes[(victim + 1) % 3])?;
        for number in 0..100 {
            send(
                &mut client,
                "/queue/wait",
                &arguments,
                &format!("{victim}.{number:02}"),
            )?;
        }
        nodes[victim].restart(Signal::KILL)?;
    }
    let mut reader = connect(&nodes[0])?;
    reader.subscribe("0", "/queue/work", "auto", &[])?;
    let mut bodies = reader.next_bodies(300)?;
    bodies.sort();
    let expected = (0..300).map(|number| format!("{}.{:02}", number / 100, number % 100));
    assert_eq!(bodies, expected.collect::<Vec<_>>());
    reader.put("/queue/work", "end")?;
    assert_eq!(reader.message()?.body, "end", "nothing came twice");
    Ok(())
}
