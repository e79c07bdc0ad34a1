//! Delivery pacing: rate limits, replay at the original rate, flow control and idle heartbeats.
//!
//! Timing assertions are lower bounds, so a loaded machine cannot make them fail.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::{Api, numbered_payloads, payload_texts, start};
use mainstem_tests::wire::Message;
use serde_json::{Value, json};

const SECOND: u64 = 1_000_000_000;

/// Creates push consumer `c` on stream `s`, and returns the subscription ID of its deliver subject.
async fn create_push_consumer(api: &mut Api, mut config: Value) -> Result<String> {
    let sid = api.subscribe("d").await?;
    config["deliver_subject"] = "d".into();
    config["ack_policy"] = "none".into();
    api.consumer("s", "c", config).await?;
    Ok(sid)
}

fn is_heartbeat(message: &Message) -> bool {
    (message.status(), message.description()) == (Some(100), "Idle Heartbeat")
}

#[tokio::test]
async fn a_rate_limit_throttles_delivery() -> Result<()> {
    const BYTES: usize = 2000;
    const COUNT: usize = 10;
    // Ten messages a second.
    const BITS_PER_SECOND: usize = BYTES * 10 * 8;
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    for _ in 0..COUNT {
        api.publish_stored("s.a", [b'x'; BYTES]).await?;
    }
    let started = Instant::now();
    let sid = create_push_consumer(&mut api, json!({"rate_limit_bps": BITS_PER_SECOND})).await?;
    for seq in 1..=COUNT as u64 {
        assert_eq!(api.next(&sid).await?.ack_subject_field(3)?, seq);
    }
    // The first one or two messages are not delayed.
    let elapsed = started.elapsed();
    ensure!(
        elapsed >= Duration::from_millis(750),
        "all came within {elapsed:?}"
    );
    Ok(())
}

#[tokio::test]
async fn replay_policy_original_keeps_the_publish_intervals() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    for number in numbered_payloads(1..=4) {
        api.publish_stored("s.a", number).await?;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let started = Instant::now();
    let sid = create_push_consumer(&mut api, json!({"replay_policy": "original"})).await?;
    let mut times = Vec::new();
    for expected in numbered_payloads(1..=4) {
        let message = api.next(&sid).await?;
        assert_eq!(message.text(), expected);
        times.push(message.ack_subject_field(5)?);
    }
    let published = Duration::from_nanos(times[3] - times[0]);
    let elapsed = started.elapsed();
    ensure!(
        elapsed >= published,
        "what was published within {published:?} came within {elapsed:?}"
    );
    // Once the consumer has caught up, a new message is delivered despite the long gap since the previous publish.
    api.publish_stored("s.a", "5").await?;
    assert_eq!(api.next(&sid).await?.text(), "5");

    let config = json!({"ack_policy": "explicit", "replay_policy": "original"});
    let started = Instant::now();
    api.consumer("s", "pull", config).await?;
    let (messages, _) = api
        .fetch("s", "pull", json!({"batch": 4, "expires": 20 * SECOND}))
        .await?;
    assert_eq!(payload_texts(&messages), numbered_payloads(1..=4));
    ensure!(started.elapsed() >= published, "pulled faster than published");
    Ok(())
}

#[tokio::test]
async fn idle_heartbeats_are_sent_before_and_after_the_first_delivery() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    let sid = create_push_consumer(&mut api, json!({"idle_heartbeat": SECOND / 5})).await?;
    let last_sequences = |heartbeat: &Message| {
        let last = |name| heartbeat.header(name).map(str::to_owned);
        (last("Nats-Last-Consumer"), last("Nats-Last-Stream"))
    };
    let both = |number: &str| (Some(number.to_owned()), Some(number.to_owned()));
    for _ in 0..3 {
        let heartbeat = api.next(&sid).await?;
        ensure!(is_heartbeat(&heartbeat), "{heartbeat:?}");
        assert_eq!(last_sequences(&heartbeat), both("0"));
    }
    api.publish_stored("s.a", "1").await?;
    let mut message = api.next(&sid).await?;
    let deadline = Deadline::start();
    while is_heartbeat(&message) {
        deadline.check()?;
        message = api.next(&sid).await?;
    }
    assert_eq!(message.text(), "1");
    for _ in 0..3 {
        let heartbeat = api.next(&sid).await?;
        ensure!(is_heartbeat(&heartbeat), "{heartbeat:?}");
        assert_eq!(last_sequences(&heartbeat), both("1"));
    }
    // Delivery and heartbeats resume after an unsubscribe and a new subscription.
    api.unsubscribe(&sid).await?;
    api.round_trip().await?;
    api.publish_stored("s.a", "2").await?;
    let new_sid = api.subscribe("d").await?;
    let mut message = api.next(&new_sid).await?;
    let deadline = Deadline::start();
    while is_heartbeat(&message) {
        deadline.check()?;
        message = api.next(&new_sid).await?;
    }
    assert_eq!(message.text(), "2");
    ensure!(is_heartbeat(&api.next(&new_sid).await?), "no more signs of life");
    Ok(())
}

#[tokio::test]
async fn a_stalled_consumer_reports_its_flow_control_subject_in_heartbeats() -> Result<()> {
    const COUNT: u64 = 4000;
    let server = start("")?;
    let mut api = Api::with_filled_stream(&server, COUNT).await?;
    let sid = create_push_consumer(
        &mut api,
        json!({"flow_control": true, "idle_heartbeat": SECOND / 4}),
    )
    .await?;
    // Leave flow control requests unanswered until a heartbeat reports the stall.
    let mut received = 0;
    let mut flow_control_reply = None;
    let deadline = Deadline::start();
    let stalled = loop {
        deadline.check()?;
        let message = api.next(&sid).await?;
        match message.status() {
            None => received += 1,
            Some(_) if !is_heartbeat(&message) => flow_control_reply = Some(message.reply),
            Some(_) => {
                if let Some(stalled) = message.header("Nats-Consumer-Stalled") {
                    break stalled.to_owned();
                }
            }
        }
    };
    ensure!(received < COUNT, "all {received} came at once");
    assert_eq!(Some(&stalled), flow_control_reply.as_ref());
    // A reply to an unknown flow control subject is ignored; a reply to the stalled one resumes delivery.
    api.send("$JS.FC.s.c.999999", "").await?;
    api.send(&stalled, "").await?;
    let deadline = Deadline::start();
    while received < COUNT {
        deadline.check()?;
        let message = api
            .next(&sid)
            .await
            .with_context(|| format!("after {received}"))?;
        match message.status() {
            None => {
                received += 1;
                assert_eq!(message.ack_subject_field(3)?, received);
            }
            Some(_) if !is_heartbeat(&message) => api.send(&message.reply, "").await?,
            Some(_) => {}
        }
    }
    Ok(())
}
