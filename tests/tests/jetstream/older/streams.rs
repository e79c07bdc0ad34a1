//! Writes and checks streams with different storage modes and limits.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::wire::Message;
use serde_json::{Value, json};

/// Duplicate window that outlasts any archived store.
const CENTURY_NS: u64 = 100 * 365 * 24 * 3600 * 1_000_000_000;

const FILE: &str = "FILE";
const MESSAGES: u64 = 300;
pub const FIRST_HALF: RangeInclusive<u64> = 1..=MESSAGES / 2;
const DELETED_SEQUENCES: [u64; 4] = [3, 4, 150, MESSAGES];

fn subject(sequence: u64) -> String {
    format!("{FILE}.{}", sequence % 7)
}

/// Returns an empty or short payload. Sequence 100 is large enough to get its own log entry.
fn payload(sequence: u64) -> String {
    let length = if sequence == 100 { 200_000 } else { sequence % 50 };
    format!("{sequence} ").repeat(length as usize)
}

/// Name of a stream that keeps the last `MAX_MSGS_PER_SUBJECT` messages on each of `SUBJECT_COUNT` subjects.
const PER_SUBJECT_LIMIT_STREAM: &str = "LATEST";
const SUBJECT_COUNT: u64 = 10;
const MAX_MSGS_PER_SUBJECT: u64 = 2;
/// Name of a stream that refuses publishes beyond `FULL_STREAM_MAX_MSGS`.
const FULL_STREAM: &str = "FULL";
const FULL_STREAM_MAX_MSGS: u64 = 10;
/// Name of a stream that acknowledges messages before they are fsynced. Only standalone stores have it and `MEMORY_STREAM`.
const ASYNC_STREAM: &str = "ASYNC";
const MEMORY_STREAM: &str = "MEMORY";

pub async fn write_first_half(api: &mut Api, replicas: usize) -> Result<()> {
    let config = json!({"allow_direct": true, "duplicate_window": CENTURY_NS, "num_replicas": replicas});
    api.stream(FILE, config).await?;
    publish(api, FIRST_HALF).await?;

    let config =
        json!({"allow_direct": true, "max_msgs_per_subject": MAX_MSGS_PER_SUBJECT, "num_replicas": replicas});
    api.stream(PER_SUBJECT_LIMIT_STREAM, config).await?;
    for number in 1..=100 {
        let subject = format!("{PER_SUBJECT_LIMIT_STREAM}.{}", number % SUBJECT_COUNT);
        api.publish_stored(&subject, number.to_string()).await?;
    }
    let config = json!({"allow_direct": true, "max_msgs": FULL_STREAM_MAX_MSGS, "discard": "new", "num_replicas": replicas});
    api.stream(FULL_STREAM, config).await?;
    api.fill(&format!("{FULL_STREAM}.a"), FULL_STREAM_MAX_MSGS as usize)
        .await?;
    if replicas == 1 {
        let config = json!({"allow_direct": true, "persist_mode": "async"});
        api.stream(ASYNC_STREAM, config).await?;
        api.fill(&format!("{ASYNC_STREAM}.a"), 50).await?;
    }
    Ok(())
}

pub async fn write_second_half(api: &mut Api, replicas: usize) -> Result<()> {
    publish(api, MESSAGES / 2 + 1..=MESSAGES).await?;
    for sequence in DELETED_SEQUENCES {
        // An erasure would flush the state, and leave no tail in the log.
        let body = json!({"seq": sequence, "no_erase": true});
        api.call_ok(&format!("STREAM.MSG.DELETE.{FILE}"), &body).await?;
    }
    if replicas == 1 {
        api.stream(MEMORY_STREAM, json!({"storage": "memory"})).await?;
        api.fill(&format!("{MEMORY_STREAM}.a"), 10).await?;
    }
    Ok(())
}

async fn publish(api: &mut Api, sequences: impl Iterator<Item = u64>) -> Result<()> {
    for sequence in sequences {
        let id = sequence.to_string();
        let headers = [("Nats-Msg-Id", id.as_str()), ("Color", "blue")];
        let ack = api.put(&subject(sequence), &headers, payload(sequence)).await?;
        ensure!(ack["seq"] == sequence, "{ack}");
    }
    Ok(())
}

/// Returns the sequences that the stream `FILE` has after both halves.
pub fn final_sequences() -> Vec<u64> {
    (1..=MESSAGES)
        .filter(|sequence| !DELETED_SEQUENCES.contains(sequence))
        .collect()
}

/// Checks that the stream `FILE` has exactly `sequences`, without writing to it.
pub async fn check_messages(api: &mut Api, sequences: &[u64]) -> Result<()> {
    let messages = read_messages(api, FILE).await?;
    ensure!(messages.keys().eq(sequences), "{:?} are left", messages.keys());
    for (sequence, message) in messages {
        let is_intact = message.header("Nats-Subject") == Some(&subject(sequence))
            && message.header("Color") == Some("blue")
            && message.payload == payload(sequence).as_bytes();
        ensure!(is_intact, "{sequence} is {message:?}");
    }
    Ok(())
}

pub async fn check(api: &mut Api, replicas: usize) -> Result<()> {
    check_messages(api, &final_sequences()).await?;
    let mut replies = Vec::new();
    for sequence in 1..=MESSAGES {
        let id = sequence.to_string();
        let headers = [("Nats-Msg-Id", id.as_str())];
        replies.push(api.send_request(&subject(sequence), &headers, b"again").await?);
    }
    for (sequence, reply) in (1..=MESSAGES).zip(replies) {
        let ack = api.await_response(&reply).await?.json()?;
        ensure!(ack["duplicate"] == true && ack["seq"] == sequence, "{ack}");
    }
    ensure!(api.publish_stored(&subject(1), "new").await? == MESSAGES + 1);

    let latest = 100 - SUBJECT_COUNT * MAX_MSGS_PER_SUBJECT + 1..=100;
    check_numbered_messages(api, PER_SUBJECT_LIMIT_STREAM, latest).await?;
    check_numbered_messages(api, FULL_STREAM, 1..=FULL_STREAM_MAX_MSGS).await?;
    let ack = api.put(&format!("{FULL_STREAM}.a"), &[], "one more").await?;
    ensure!(ack["error"]["err_code"] == 10077, "{ack}");
    if replicas == 1 {
        check_numbered_messages(api, ASYNC_STREAM, 1..=50).await?;
        api.call_refused(10059, &format!("STREAM.INFO.{MEMORY_STREAM}"), &Value::Null)
            .await?;
    }
    Ok(())
}

/// Checks that the stream holds exactly `sequences`, and that each payload is its own sequence number.
pub async fn check_numbered_messages(
    api: &mut Api,
    stream: &str,
    sequences: impl IntoIterator<Item = u64>,
) -> Result<()> {
    let messages = read_messages(api, stream).await?;
    let messages = messages
        .iter()
        .map(|(sequence, message)| (*sequence, message.text()));
    let expected = sequences
        .into_iter()
        .map(|sequence| (sequence, sequence.to_string()));
    let messages: Vec<_> = messages.collect();
    let expected: Vec<_> = expected.collect();
    ensure!(messages == expected, "{stream} has {messages:?}");
    Ok(())
}

/// Reads all messages of a stream, keyed by sequence.
async fn read_messages(api: &mut Api, stream: &str) -> Result<BTreeMap<u64, Message>> {
    let state = api.state(stream).await?;
    let last = state["last_seq"].as_u64().context("a sequence")?;
    let mut messages = BTreeMap::new();
    let subject = format!("$JS.API.DIRECT.GET.{stream}");
    let requests = (1..=last).map(|sequence| json!({"seq": sequence}).to_string());
    for (sequence, response) in (1..).zip(api.request_all(&subject, requests).await?) {
        match response.status() {
            None => messages.insert(sequence, response),
            Some(404) => None,
            Some(_) => anyhow::bail!("{stream} {sequence}: {response:?}"),
        };
    }
    ensure!(
        state["messages"] == messages.len(),
        "{} were found: {state}",
        messages.len()
    );
    Ok(messages)
}
