//! A full dead-letter queue does not stop the queue in front of it.

use anyhow::Result;
use mainstem_tests::stomp::{Client, address, start};

/// More than the dead-letter queue takes, and the queue tracks, together.
const EXPIRED: usize = 2000;

#[test]
fn fresh_messages_pass_expired_ones_and_no_dead_letter_is_lost() -> Result<()> {
    let server = start("")?;
    let mut client = Client::connect(address(&server)?)?;
    let dead = [
        ("destination", "/queue/dead"),
        ("x-max-length", "500"),
        ("x-overflow", "reject-publish"),
    ];
    client.send_with_receipt("SEND", &dead, "first")?;
    let jobs = [
        ("destination", "/queue/jobs"),
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "dead"),
    ];
    let expiring = [&jobs[..], &[("expiration", "0")]].concat();
    let expired = Vec::from_iter((0..EXPIRED).map(|number| number.to_string()));
    for body in &expired {
        client.send("SEND", &expiring, body)?;
    }
    client.send_with_receipt("SEND", &jobs, "fresh")?;

    // A message that has only just expired still reaches a new subscriber, so wait for a later one to expire.
    let timer = [
        ("destination", "/queue/timer"),
        ("expiration", "200"),
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "elapsed"),
    ];
    client.subscribe("2", "/queue/elapsed", "auto", &[])?;
    client.send_with_receipt("SEND", &timer, "elapsed")?;
    assert_eq!(client.message()?.body, "elapsed");

    client.subscribe("0", "/queue/jobs", "auto", &[])?;
    assert_eq!(client.message()?.body, "fresh");

    client.subscribe("1", "/queue/dead", "auto", &[])?;
    assert_eq!(client.message()?.body, "first");
    let mut letters = client.next_bodies(expired.len())?;
    letters.sort_by_key(|body| body.parse::<usize>().ok());
    assert_eq!(letters, expired);
    Ok(())
}

#[test]
fn dead_letters_that_fill_a_storage_limit_still_move() -> Result<()> {
    let server = start("streams: {max_store: 1MiB}")?;
    let mut client = Client::connect(address(&server)?)?;
    client.subscribe("dead", "/queue/dead", "auto", &[])?;
    let jobs = [
        ("destination", "/queue/jobs"),
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", "dead"),
    ];
    // The limit has room for these messages, but not for a copy of any.
    let bodies = ["a", "b", "c"].map(|letter| letter.repeat(300_000));
    for body in &bodies {
        client.send_with_receipt("SEND", &jobs, body)?;
    }
    let mut worker = Client::connect(address(&server)?)?;
    worker.subscribe("0", "/amq/queue/jobs", "client-individual", &[])?;
    for _ in &bodies {
        let job = worker.message()?;
        worker.send("NACK", &[("id", job.header("ack")), ("requeue", "false")], "")?;
    }
    assert!(client.next_bodies(bodies.len())? == bodies);
    Ok(())
}
