//! Consumer acknowledgements: the effect of each kind, and redelivery of unacknowledged messages.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::jetstream::{Api, numbered_payloads, payload_texts, start};
use mainstem_tests::server::Server;
use serde_json::{Value, json};

const SECOND: u64 = 1_000_000_000;

/// Starts a broker with a stream `s` holding `count` messages, and a consumer `c` on it.
async fn start_with_consumer(count: usize, mut consumer: Value) -> Result<(Server, Api)> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    api.fill("s.a", count).await?;
    if consumer["ack_policy"].is_null() {
        consumer["ack_policy"] = "explicit".into();
    }
    api.consumer("s", "c", consumer).await?;
    Ok((server, api))
}

fn pull_request(batch: u64) -> Value {
    json!({"batch": batch, "expires": 10 * SECOND})
}

/// Returns `(num_ack_pending, num_redelivered, ack_floor.stream_seq)`.
async fn ack_state(api: &mut Api) -> Result<(u64, u64, u64)> {
    let info = api.consumer_info("s", "c").await?;
    let number = |value: &Value| value.as_u64().with_context(|| info.to_string());
    Ok((
        number(&info["num_ack_pending"])?,
        number(&info["num_redelivered"])?,
        number(&info["ack_floor"]["stream_seq"])?,
    ))
}

#[tokio::test]
async fn the_ack_floor_advances_with_out_of_order_acks() -> Result<()> {
    let (_server, mut api) = start_with_consumer(5, json!({})).await?;
    let (messages, _) = api.fetch("s", "c", pull_request(5)).await?;
    for (index, expected) in [
        (1, (4, 0, 0)),
        (3, (3, 0, 0)),
        (0, (2, 0, 2)),
        (2, (1, 0, 4)),
        (4, (0, 0, 5)),
    ] {
        let confirmed = api.request(&messages[index].reply, &[], b"+ACK").await?;
        ensure!(confirmed.payload.is_empty(), "{confirmed:?}");
        assert_eq!(
            ack_state(&mut api).await?,
            expected,
            "after message {}",
            index + 1
        );
    }
    api.request(&messages[0].reply, &[], b"").await?;
    assert_eq!(
        ack_state(&mut api).await?,
        (0, 0, 5),
        "after a second acknowledgement"
    );
    Ok(())
}

#[tokio::test]
async fn ack_policy_all_covers_earlier_messages() -> Result<()> {
    let (_server, mut api) = start_with_consumer(6, json!({"ack_policy": "all"})).await?;
    let (messages, _) = api.fetch("s", "c", pull_request(6)).await?;
    api.request(&messages[3].reply, &[], b"+ACK").await?;
    assert_eq!(ack_state(&mut api).await?, (2, 0, 4));
    Ok(())
}

#[tokio::test]
async fn ack_policy_none_leaves_no_pending_acks() -> Result<()> {
    let (_server, mut api) = start_with_consumer(6, json!({"ack_policy": "none"})).await?;
    let (messages, _) = api.fetch("s", "c", pull_request(6)).await?;
    assert_eq!(payload_texts(&messages), numbered_payloads(1..=6));
    assert_eq!(ack_state(&mut api).await?, (0, 0, 6));
    Ok(())
}

#[tokio::test]
async fn unacknowledged_messages_are_redelivered_after_ack_wait() -> Result<()> {
    let (_server, mut api) = start_with_consumer(3, json!({"ack_wait": SECOND / 2})).await?;
    let start = Instant::now();
    let (first, _) = api.fetch("s", "c", pull_request(3)).await?;
    api.request(&first[1].reply, &[], b"+ACK").await?;
    let (redelivered, _) = api.fetch("s", "c", pull_request(2)).await?;
    ensure!(
        start.elapsed() >= Duration::from_millis(450),
        "too early: {:?}",
        start.elapsed()
    );
    assert_eq!(payload_texts(&redelivered), ["1", "3"]);
    assert_eq!(
        (
            redelivered[0].delivery_count()?,
            redelivered[0].ack_subject_field(4)?
        ),
        (2, 4),
        "deliveries, consumer sequence"
    );
    assert_eq!(ack_state(&mut api).await?, (2, 2, 0));
    Ok(())
}

#[tokio::test]
async fn a_nak_redelivers_immediately_or_after_its_delay() -> Result<()> {
    let (_server, mut api) = start_with_consumer(2, json!({})).await?;
    let (first, _) = api.fetch("s", "c", pull_request(2)).await?;
    let late = format!(r#"-NAK {{"delay": {}}}"#, SECOND / 2);
    let start = Instant::now();
    api.send(&first[0].reply, late).await?;
    api.send(&first[1].reply, "-NAK").await?;
    let (redelivered, _) = api.fetch("s", "c", pull_request(2)).await?;
    assert_eq!(payload_texts(&redelivered), ["2", "1"]);
    ensure!(
        start.elapsed() >= Duration::from_millis(450),
        "too early: {:?}",
        start.elapsed()
    );
    Ok(())
}

#[tokio::test]
async fn an_in_progress_ack_extends_ack_wait() -> Result<()> {
    let (_server, mut api) = start_with_consumer(1, json!({"ack_wait": 3 * SECOND})).await?;
    let (first, _) = api.fetch("s", "c", pull_request(1)).await?;
    for _ in 0..7 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        api.request(&first[0].reply, &[], b"+WPI").await?;
    }
    let (none, _) = api.fetch("s", "c", json!({"batch": 1, "no_wait": true})).await?;
    assert_eq!(payload_texts(&none), numbered_payloads([]));
    let (redelivered, _) = api.fetch("s", "c", pull_request(1)).await?;
    assert_eq!(redelivered[0].delivery_count()?, 2);
    Ok(())
}

#[tokio::test]
async fn redeliveries_follow_the_backoff_schedule() -> Result<()> {
    let backoff = json!({"backoff": [SECOND / 5, SECOND / 2], "max_deliver": 3});
    let (_server, mut api) = start_with_consumer(1, backoff).await?;
    // Start the clock before the first delivery: observing a delivery late would make the backoff after it look shorter.
    let start = Instant::now();
    let mut times = Vec::new();
    for attempt in 1..=3 {
        let (message, _) = api.fetch("s", "c", pull_request(1)).await?;
        assert_eq!(message[0].delivery_count()?, attempt);
        times.push(start.elapsed());
    }
    ensure!(
        times[1] >= Duration::from_millis(180) && times[2] >= Duration::from_millis(630),
        "{times:?}"
    );
    Ok(())
}

#[tokio::test]
async fn reaching_max_deliver_publishes_an_advisory() -> Result<()> {
    let (_server, mut api) =
        start_with_consumer(1, json!({"ack_wait": SECOND / 5, "max_deliver": 2})).await?;
    let advisories = api
        .subscribe("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.s.c")
        .await?;
    for _ in 0..2 {
        api.fetch("s", "c", pull_request(1)).await?;
    }
    let waiting = api.pull("s", "c", pull_request(1)).await?;
    let advisory: Value = serde_json::from_slice(&api.next(&advisories).await?.payload)?;
    assert_eq!(advisory["type"], "io.nats.jetstream.advisory.v1.max_deliver");
    assert_eq!(
        (&advisory["stream_seq"], &advisory["deliveries"]),
        (&json!(1), &json!(2))
    );
    ensure!(
        api.next_within(&waiting, Duration::from_millis(600))
            .await?
            .is_none(),
        "a third delivery"
    );
    api.publish_stored("s.a", "next").await?;
    assert_eq!(api.next(&waiting).await?.text(), "next");
    Ok(())
}

#[tokio::test]
async fn sample_freq_publishes_ack_latency_metrics() -> Result<()> {
    let (_server, mut api) = start_with_consumer(1, json!({"sample_freq": "100%"})).await?;
    let metrics = api.subscribe("$JS.EVENT.METRIC.CONSUMER.ACK.s.c").await?;
    let (messages, _) = api.fetch("s", "c", pull_request(1)).await?;
    api.request(&messages[0].reply, &[], b"+ACK").await?;
    let metric: Value = serde_json::from_slice(&api.next(&metrics).await?.payload)?;
    assert_eq!(metric["type"], "io.nats.jetstream.metric.v1.consumer_ack");
    assert_eq!(
        (&metric["stream_seq"], &metric["deliveries"]),
        (&json!(1), &json!(1))
    );
    let took_ns = metric["ack_time"].as_u64().context("a time")?;
    ensure!(took_ns < 30 * SECOND, "{took_ns} ns");
    Ok(())
}

#[tokio::test]
async fn term_publishes_an_advisory_and_stops_redelivery() -> Result<()> {
    let (_server, mut api) = start_with_consumer(2, json!({"ack_wait": SECOND / 5})).await?;
    let advisories = api
        .subscribe("$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED.s.c")
        .await?;
    let (messages, _) = api.fetch("s", "c", pull_request(1)).await?;
    api.request(&messages[0].reply, &[], b"+TERM no good").await?;
    let advisory: Value = serde_json::from_slice(&api.next(&advisories).await?.payload)?;
    assert_eq!(
        (&advisory["stream_seq"], &advisory["reason"]),
        (&json!(1), &json!("no good"))
    );
    tokio::time::sleep(Duration::from_millis(500)).await;
    let (next, _) = api.fetch("s", "c", pull_request(1)).await?;
    assert_eq!(
        (next[0].text(), ack_state(&mut api).await?),
        ("2".to_owned(), (1, 0, 1))
    );
    Ok(())
}

#[tokio::test]
async fn max_ack_pending_limits_deliveries() -> Result<()> {
    let (_server, mut api) = start_with_consumer(10, json!({"max_ack_pending": 3})).await?;
    let sid = api.pull("s", "c", pull_request(10)).await?;
    let mut messages = Vec::new();
    for _ in 0..3 {
        messages.push(api.next(&sid).await?);
    }
    ensure!(
        api.next_within(&sid, Duration::from_millis(300)).await?.is_none(),
        "a fourth message"
    );
    api.send(&messages[1].reply, "+ACK").await?;
    assert_eq!(api.next(&sid).await?.text(), "4");
    ensure!(
        api.next_within(&sid, Duration::from_millis(300)).await?.is_none(),
        "a fifth message"
    );
    Ok(())
}

#[tokio::test]
async fn ack_next_requests_the_next_message() -> Result<()> {
    let (_server, mut api) = start_with_consumer(3, json!({})).await?;
    let (first, _) = api.fetch("s", "c", pull_request(1)).await?;
    let inbox = api.subscribe("more").await?;
    let next = format!("PUB {} more 4\r\n+NXT\r\n", first[0].reply);
    api.send_raw(next.as_bytes()).await?;
    let second = api.next(&inbox).await?;
    assert_eq!(second.text(), "2");
    let batch = r#"+NXT {"batch": 1}"#;
    let next = format!("PUB {} more {}\r\n{batch}\r\n", second.reply, batch.len());
    api.send_raw(next.as_bytes()).await?;
    assert_eq!(api.next(&inbox).await?.text(), "3");
    assert_eq!(ack_state(&mut api).await?, (1, 0, 2));
    Ok(())
}

#[tokio::test]
async fn malformed_acks_are_ignored() -> Result<()> {
    let (_server, mut api) = start_with_consumer(2, json!({})).await?;
    let (messages, _) = api.fetch("s", "c", pull_request(2)).await?;
    let reply = messages[0].reply.clone();
    for subject in [
        reply.replace("$JS.ACK.s.c", "$JS.ACK.s.other"),
        reply.replace("$JS.ACK.s.c", "$JS.ACK.other.c"),
        "$JS.ACK.s.c.1.9.9.1.0".to_owned(),
        "$JS.ACK.s.c".to_owned(),
        "$JS.ACK.s.c.x.x.x.x.x".to_owned(),
    ] {
        api.send(&subject, "+ACK").await?;
    }
    api.send(&reply, "what is this").await?;
    api.round_trip().await?;
    assert_eq!(ack_state(&mut api).await?, (2, 0, 0));
    Ok(())
}
