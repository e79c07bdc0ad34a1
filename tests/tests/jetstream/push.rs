//! Push consumers: deliver subjects and groups, flow control and deliver policies.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::{Api, consumer_config, numbered_payloads, start};
use mainstem_tests::wire::{Message, WAIT_TIMEOUT};
use serde_json::{Value, json};

const SECOND: u64 = 1_000_000_000;

/// Returns the next data message, skipping heartbeats and replying to flow control requests.
async fn next_message(api: &mut Api, sid: &str) -> Result<Message> {
    let deadline = Deadline::start();
    loop {
        deadline.check()?;
        let message = api.next(sid).await?;
        match (message.status(), message.reply.as_str()) {
            (None, _) => return Ok(message),
            (Some(100), "") => {}
            (Some(100), reply) => api.send(reply, "").await?,
            (Some(_), _) => anyhow::bail!("{message:?}"),
        }
    }
}

#[tokio::test]
async fn delivery_waits_for_a_subscriber() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    api.fill("s.a", 3).await?;
    let info = api
        .consumer(
            "s",
            "c",
            json!({"deliver_subject": "d", "ack_policy": "explicit"}),
        )
        .await?;
    assert_eq!(
        (&info["num_pending"], &info["delivered"]["stream_seq"]),
        (&json!(3), &json!(0))
    );
    ensure!(info["push_bound"].as_bool() != Some(true), "{info}");
    let sid = api.subscribe("d").await?;
    for expected in numbered_payloads(1..=3) {
        let message = api.next(&sid).await?;
        assert_eq!((message.text(), message.subject.as_str()), (expected, "s.a"));
    }
    assert_eq!(api.consumer_info("s", "c").await?["push_bound"], true);
    api.unsubscribe(&sid).await?;
    api.round_trip().await?;
    api.publish_stored("s.a", "4").await?;
    let new_sid = api.subscribe("d").await?;
    assert_eq!(api.next(&new_sid).await?.text(), "4");
    Ok(())
}

#[tokio::test]
async fn a_deliver_group_shares_messages_among_its_members() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    let mut members = Vec::new();
    for _ in 0..3 {
        let mut member = Api::open(&server).await?;
        member.send_raw(b"SUB d workers 900\r\n").await?;
        member.round_trip().await?;
        members.push(member);
    }
    let config = json!({"deliver_subject": "d", "deliver_group": "workers", "ack_policy": "none"});
    api.consumer("s", "c", config).await?;
    api.fill("s.a", 90).await?;
    let mut received = Vec::new();
    let mut shares = [0; 3];
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while received.len() < 90 && Instant::now() < deadline {
        for (member, share) in members.iter_mut().zip(&mut shares) {
            while let Some(message) = member.next_within("900", Duration::from_millis(500)).await? {
                received.push(message.ack_subject_field(3)?);
                *share += 1;
            }
        }
    }
    ensure!(!shares.contains(&0), "a member got nothing: {shares:?}");
    received.sort_unstable();
    assert_eq!(received, (1..=90).collect::<Vec<u64>>());
    Ok(())
}

#[tokio::test]
async fn an_idle_consumer_sends_heartbeats() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    api.fill("s.a", 2).await?;
    let sid = api.subscribe("d").await?;
    let config = json!({"deliver_subject": "d", "ack_policy": "none", "idle_heartbeat": SECOND / 4});
    api.consumer("s", "c", config).await?;
    for expected in numbered_payloads(1..=2) {
        assert_eq!(next_message(&mut api, &sid).await?.text(), expected);
    }
    let heartbeat = api.next(&sid).await?;
    assert_eq!(
        (heartbeat.status(), heartbeat.description()),
        (Some(100), "Idle Heartbeat")
    );
    assert_eq!(
        (
            heartbeat.header("Nats-Last-Consumer"),
            heartbeat.header("Nats-Last-Stream")
        ),
        (Some("2"), Some("2"))
    );
    Ok(())
}

#[tokio::test]
async fn flow_control_pauses_delivery_until_the_client_replies() -> Result<()> {
    const COUNT: u64 = 4000;
    let server = start("")?;
    let mut api = Api::with_filled_stream(&server, COUNT).await?;
    let sid = api.subscribe("d").await?;
    let config = json!({
        "deliver_subject": "d", "ack_policy": "none", "flow_control": true, "idle_heartbeat": 5 * SECOND,
    });
    api.consumer("s", "c", config).await?;
    let mut received = 0;
    let mut flow_control_replies = Vec::new();
    let deadline = Deadline::start();
    while let Some(message) = api.next_within(&sid, Duration::from_millis(1500)).await? {
        deadline.check()?;
        match message.status() {
            None => received += 1,
            Some(_) => flow_control_replies.push(message.reply),
        }
    }
    ensure!(received < COUNT, "all {received} came at once");
    let reply = flow_control_replies
        .pop()
        .context("nobody asked for a sign of life")?;
    ensure!(!reply.is_empty(), "a heartbeat instead");
    api.send(&reply, "").await?;
    while received < COUNT {
        let message = next_message(&mut api, &sid).await?;
        received += 1;
        assert_eq!(message.ack_subject_field(3)?, received);
    }
    Ok(())
}

#[tokio::test]
async fn deliver_policy_selects_the_start_sequence() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    for subject in ["s.a", "s.b", "s.a"] {
        api.publish_stored(subject, "old").await?;
    }
    let third = api.call_ok("STREAM.MSG.GET.s", &json!({"seq": 3})).await?;
    let time = third["message"]["time"].as_str().context("a time")?.to_owned();
    api.publish_stored("s.b", "old").await?;
    let policies = [
        (json!({}), vec![1, 2, 3, 4, 5]),
        (json!({"deliver_policy": "all"}), vec![1, 2, 3, 4, 5]),
        (json!({"deliver_policy": "last"}), vec![4, 5]),
        (
            json!({"deliver_policy": "last", "filter_subject": "s.a"}),
            vec![3],
        ),
        (json!({"deliver_policy": "new"}), vec![5]),
        (
            json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 3}),
            vec![3, 4, 5],
        ),
        (
            json!({"deliver_policy": "by_start_time", "opt_start_time": time}),
            vec![3, 4, 5],
        ),
        (
            json!({"deliver_policy": "last_per_subject", "filter_subject": "s.*"}),
            vec![3, 4, 5],
        ),
    ];
    let mut expected = BTreeMap::new();
    for (number, (mut config, sequences)) in policies.into_iter().enumerate() {
        let name = format!("c{number}");
        config["deliver_subject"] = format!("d.{name}").into();
        config["ack_policy"] = "none".into();
        let sid = api.subscribe(&format!("d.{name}")).await?;
        api.consumer("s", &name, config.clone()).await?;
        expected.insert(sid, (config, sequences));
    }
    api.publish_stored("s.b", "new").await?;
    for (sid, (config, sequences)) in expected {
        for seq in sequences {
            let message = api.next(&sid).await.with_context(|| format!("{config}, {seq}"))?;
            assert_eq!(message.ack_subject_field(3)?, seq, "{config}");
        }
        ensure!(
            api.next_within(&sid, Duration::from_millis(50)).await?.is_none(),
            "{config}: one too many"
        );
    }
    Ok(())
}

#[tokio::test]
async fn headers_only_delivery_reports_the_payload_size() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    api.put("s.a", &[("Kind", "test")], "12345").await?;
    let sid = api.subscribe("d").await?;
    let config = json!({"deliver_subject": "d", "ack_policy": "none", "headers_only": true});
    api.consumer("s", "c", config).await?;
    let message = api.next(&sid).await?;
    ensure!(message.payload.is_empty(), "{message:?}");
    assert_eq!(
        (message.header("Nats-Msg-Size"), message.header("Kind")),
        (Some("5"), Some("test"))
    );
    Ok(())
}

#[tokio::test]
async fn invalid_consumer_configs_are_refused() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    let invalid: [(u64, Value); 7] = [
        (
            10094,
            json!({"deliver_policy": "by_start_sequence", "ack_policy": "none"}),
        ),
        (
            10094,
            json!({"deliver_policy": "last_per_subject", "ack_policy": "none", "opt_start_seq": 1}),
        ),
        (
            10080,
            json!({"deliver_subject": "d", "ack_policy": "none", "max_waiting": 5}),
        ),
        (
            10108,
            json!({"deliver_subject": "d", "ack_policy": "none", "flow_control": true}),
        ),
        (
            10116,
            json!({"ack_policy": "explicit", "backoff": [1000, 2000], "max_deliver": 1}),
        ),
        (
            10138,
            json!({"ack_policy": "none", "filter_subjects": ["s.a", "s.>"]}),
        ),
        (
            10136,
            json!({"ack_policy": "none", "filter_subjects": ["s.a"], "filter_subject": "s.b"}),
        ),
    ];
    for (err_code, config) in invalid {
        let body = consumer_config("s", "c", config);
        let response = api.call("CONSUMER.CREATE.s.c", &body).await?;
        assert_eq!(response["error"]["err_code"], err_code, "{body}: {response}");
    }
    assert_eq!(api.state("s").await?["consumer_count"], 0);
    Ok(())
}
