//! Handles messages that reach the original stream during the final run. Publishers must have stopped, but the server also
//! generates messages itself.

use anyhow::{Result, ensure};
use mainstem_record::headers::value;
use mainstem_streams_model::matching::{has_wildcard, overlap};
use mainstem_streams_model::timed::{NEXT_HEADER, ROLLUP_HEADER, SCHEDULER_HEADER};
use serde_json::{Value, json};

use super::api;
use super::reader::Message;
use super::stream::StreamTask;
use crate::jetstream::{StreamConfig, StreamState};

/// The subject on which the server records API requests, including those of the migration.
const AUDIT_SUBJECT: &str = "$JS.EVENT.ADVISORY.API";

/// Server-generated messages that the original stored after the snapshot.
pub(super) struct Growth {
    /// The original's state, including these messages.
    pub(super) state: StreamState,
    /// The stream captures advisories. More will follow, so the copy cannot catch up.
    pub(super) has_advisories: bool,
}

pub(super) fn captures_audit(config: &StreamConfig) -> bool {
    config
        .subjects
        .iter()
        .any(|filter| overlap(filter, AUDIT_SUBJECT))
}

/// Whether the message is an advisory or an API request. Advisories are recognized by payload, which a subject transform does
/// not change.
fn is_advisory(message: &Message) -> Result<bool> {
    // The payload can be anything that a client published.
    let body: Value = serde_json::from_slice(&message.payload()?).unwrap_or_default();
    let is_event = body["type"]
        .as_str()
        .is_some_and(|kind| kind.starts_with("io.nats."));
    Ok(is_event || message.subject.starts_with("$JS.API."))
}

/// Whether the headers mark a message produced by a schedule, or a delete marker.
fn is_timer_generated(headers: &[u8]) -> bool {
    value(headers, SCHEDULER_HEADER).is_some() || value(headers, "Nats-Marker-Reason").is_some()
}

/// Whether the server generates this message itself, without any client publishing.
pub(super) fn is_generated(message: &Message) -> Result<bool> {
    Ok(is_timer_generated(&message.headers()?) || is_advisory(message)?)
}

/// Examines the messages that the original stored after `last_seq`, and purges the messages that they replace from the copy.
/// Fails if a client published any.
pub(super) async fn check_growth(
    task: &StreamTask<'_>,
    config: &StreamConfig,
    last_seq: u64,
) -> Result<Option<Growth>> {
    let state = api::info(task.origin, task.stream).await?.state;
    let end = state.last_seq;
    ensure!(end >= last_seq, "the original was replaced during the copy");
    if end == last_seq {
        return Ok(None);
    }
    let arrived = format!(
        "{} messages arrived during the copy: stop the publishers, or use --keep-open",
        end - last_seq
    );
    let mut has_advisories = captures_audit(config);
    // Only schedules and advisories explain a higher last sequence without any new message, as on an interest stream that keeps
    // none.
    let mut is_explained = config.allow_msg_schedules || has_advisories;
    let mut reader = task.reader(task.origin, last_seq, end);
    while let Some(message) = reader.next().await? {
        ensure!(is_generated(&message)?, arrived);
        let headers = message.headers()?;
        is_explained = true;
        has_advisories |= !is_timer_generated(&headers);
        let Some(schedule) = value(&headers, SCHEDULER_HEADER) else {
            continue;
        };
        if config.allow_msg_schedules && value(&headers, NEXT_HEADER) == Some(b"purge") {
            purge(task, &String::from_utf8_lossy(schedule), message.seq).await?;
        }
        if config.allow_rollup_hdrs && value(&headers, ROLLUP_HEADER) == Some(b"sub") {
            purge(task, &message.subject, message.seq).await?;
        }
    }
    ensure!(is_explained, arrived);
    Ok(Some(Growth {
        state,
        has_advisories,
    }))
}

/// Removes the copy's messages on one subject below a sequence.
async fn purge(task: &StreamTask<'_>, subject: &str, below_seq: u64) -> Result<()> {
    if !has_wildcard(subject) {
        let request = json!({"filter": subject, "seq": below_seq}).to_string();
        api::send(
            task.target,
            &format!("STREAM.PURGE.{}", task.stream),
            request.into(),
        )
        .await?;
    }
    Ok(())
}
