//! Writes and checks consumers that have consumed part of their stream.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::{Api, numbered_payloads};
use mainstem_tests::wire::Message;
use serde_json::json;

use super::streams::check_numbered_messages;

const SECOND_NS: u64 = 1_000_000_000;

/// Pairs of retention policy and stream name. Each stream gets `MESSAGES` messages, and a consumer that has received `DELIVERED`
/// of them.
const STREAMS: [(&str, &str); 3] = [
    ("limits", "HALF"),
    ("workqueue", "WORK"),
    ("interest", "INTEREST"),
];
const CONSUMER: &str = "half";
const MESSAGES: u64 = 40;
const DELIVERED: u64 = 20;
const ACKNOWLEDGED: [u64; 6] = [1, 2, 3, 5, 8, 13];
const ACK_FLOOR: u64 = 3;

/// Name of a push consumer that has received and acknowledged the first `DELIVERED` messages.
const PUSH_CONSUMER: &str = "pushed";
const DELIVER_SUBJECT: &str = "push.to";

pub async fn write(api: &mut Api, replicas: usize) -> Result<()> {
    for (retention, stream) in STREAMS {
        let config = json!({"retention": retention, "allow_direct": true, "num_replicas": replicas});
        api.stream(stream, config).await?;
        let config = json!({"durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": SECOND_NS});
        api.consumer(stream, CONSUMER, config).await?;
        api.fill(&format!("{stream}.a"), MESSAGES as usize).await?;
        for message in fetch(api, stream, DELIVERED).await? {
            if ACKNOWLEDGED.contains(&message.ack_subject_field(3)?) {
                acknowledge(api, &message).await?;
            }
        }
    }
    let stream = STREAMS[0].1;
    let config = json!({
        "durable_name": PUSH_CONSUMER, "deliver_subject": DELIVER_SUBJECT, "ack_policy": "explicit", "max_ack_pending": DELIVERED,
    });
    let sid = api.subscribe(DELIVER_SUBJECT).await?;
    api.consumer(stream, PUSH_CONSUMER, config).await?;
    let mut delivered = Vec::new();
    for _ in 0..DELIVERED {
        delivered.push(api.next(&sid).await?);
    }
    api.unsubscribe(&sid).await?;
    for message in delivered {
        acknowledge(api, &message).await?;
    }
    Ok(())
}

pub async fn check(api: &mut Api, replicas: usize) -> Result<()> {
    for (retention, stream) in STREAMS {
        let info = api.consumer_info(stream, CONSUMER).await?;
        let state_matches = info["delivered"]["stream_seq"] == DELIVERED
            && info["ack_floor"]["stream_seq"] == ACK_FLOOR
            && info["num_ack_pending"] == DELIVERED - ACKNOWLEDGED.len() as u64
            && info["num_pending"] == MESSAGES - DELIVERED;
        ensure!(state_matches, "{stream}: {info}");

        let unacked = (1..=MESSAGES).filter(|sequence| !ACKNOWLEDGED.contains(sequence));
        if retention == "limits" {
            check_numbered_messages(api, stream, 1..=MESSAGES).await?;
        } else {
            check_numbered_messages(api, stream, unacked.clone()).await?;
        }
        // Unacknowledged deliveries are past their `ack_wait`, so they are redelivered.
        let expected: BTreeMap<_, _> = unacked
            .map(|sequence| (sequence, if sequence <= DELIVERED { 2 } else { 1 }))
            .collect();
        let mut deliveries = BTreeMap::new();
        for message in fetch(api, stream, expected.len() as u64).await? {
            deliveries.insert(message.ack_subject_field(3)?, message.delivery_count()?);
            acknowledge(api, &message).await?;
        }
        // Nodes that stop together may not release their delivery reservations, and reserved messages count as delivered.
        let was_reserved = replicas > 1
            && deliveries.keys().eq(expected.keys())
            && deliveries.values().all(|count| *count == 2);
        ensure!(deliveries == expected || was_reserved, "{stream}: {deliveries:?}");
        let kept = if retention == "limits" { MESSAGES } else { 0 };
        api.until_state(stream, |state| state["messages"] == kept).await?;
    }
    let sid = api.subscribe(DELIVER_SUBJECT).await?;
    for expected in numbered_payloads(DELIVERED + 1..=MESSAGES) {
        let message = api.next(&sid).await?;
        ensure!(
            message.text() == expected,
            "{message:?} in the place of {expected}"
        );
    }
    Ok(())
}

async fn fetch(api: &mut Api, stream: &str, count: u64) -> Result<Vec<Message>> {
    let request = json!({"batch": count, "expires": 10 * SECOND_NS});
    let (messages, status) = api.fetch(stream, CONSUMER, request).await?;
    ensure!(
        status == 200,
        "{stream} gave {} of {count}, and {status}",
        messages.len()
    );
    Ok(messages)
}

async fn acknowledge(api: &mut Api, message: &Message) -> Result<()> {
    let response = api.request(&message.reply, &[], b"+ACK").await?;
    ensure!(response.status().is_none(), "{response:?}");
    Ok(())
}
