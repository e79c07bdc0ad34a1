//! Copies consumers. A consumer that feeds a mirror or sourcing stream is called a hold, and only its position is copied.

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

use super::api::{self, quoted};
use super::stream::{StreamTask, is_complete};
use crate::Server;
use crate::jetstream::{ConsumerConfig, ConsumerInfo, STREAM_NOT_FOUND, Sequences, StreamConfig};
use crate::response::none_if;

/// Metadata key of a hold on Mainstem. Its value names the stream that the hold feeds.
const HELD_FOR_KEY: &str = "mainstem.held_for";

pub(super) async fn list(server: &Server, stream: &str) -> Result<Vec<ConsumerInfo>> {
    api::list(server, &format!("CONSUMER.LIST.{stream}"), "consumers").await
}

/// The name of the mirror or sourcing stream that this consumer feeds, if any.
fn downstream_stream(consumer: &ConsumerInfo) -> Option<&str> {
    ["_nats.src.stream", "_nats.mirror.stream", HELD_FOR_KEY]
        .into_iter()
        .find_map(|key| consumer.config.metadata.get(key).map(String::as_str))
}

/// Whether the consumer belongs to a client. The target creates its own consumers for mirrors and sources.
fn is_client_consumer(consumer: &&ConsumerInfo) -> bool {
    let config = &consumer.config;
    !config.sourcing && !config.direct && !config.metadata.contains_key(HELD_FOR_KEY)
}

/// The consumer's ack floor: the stream and consumer sequences up to which everything is acknowledged.
pub(super) fn ack_floor(consumer: &ConsumerInfo) -> Sequences {
    if consumer.num_ack_pending == 0 {
        consumer.delivered
    } else {
        consumer.ack_floor
    }
}

/// Encodes a consumer for `STREAM.IMPORT`, for a copy that ends at `last_seq`.
fn encode(consumer: &ConsumerInfo, last_seq: u64) -> Value {
    let config = ConsumerConfig {
        name: consumer.name.clone(),
        num_replicas: 0,
        ..consumer.config.clone()
    };
    let floor = ack_floor(consumer);
    json!({
        "config": config,
        "created": consumer.created,
        "stream_seq": floor.stream_seq.min(last_seq),
        "consumer_seq": floor.consumer_seq,
    })
}

/// Makes the copy's consumers match the original's. Returns notes on state that could not be migrated.
pub(super) async fn copy(
    task: &StreamTask<'_>,
    config: &StreamConfig,
    consumers: &[ConsumerInfo],
    last_seq: u64,
) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    // On an interest stream, deleting a consumer removes the messages that no other consumer needs, so import before deleting.
    // On a work queue, delete first: an obsolete consumer would conflict with its replacement.
    let is_interest = config.retention == "interest";
    if !is_interest {
        delete_obsolete(task, consumers).await?;
    }
    for consumer in consumers.iter().filter(is_client_consumer) {
        let name = quoted(&consumer.name);
        task.import(&json!({"consumer": encode(consumer, last_seq)}))
            .await
            .with_context(|| format!("consumer {name}"))?;
        let unacknowledged = consumer.num_ack_pending;
        if unacknowledged > 0 {
            notes.push(format!(
                "consumer {name} has {unacknowledged} unacknowledged messages, and gets everything after its ack floor ({}) again",
                ack_floor(consumer).stream_seq.min(last_seq)
            ));
        }
    }
    for hold in sourcing_consumers(consumers) {
        if !import_hold(task.target, task.stream, hold, last_seq).await? {
            notes.push(format!(
                "consumer {} is not copied: the target does not have the mirror or source that it serves",
                quoted(&hold.name)
            ));
        }
    }
    if is_interest {
        delete_obsolete(task, consumers).await?;
    }
    Ok(notes)
}

/// Imports the holds (consumers that feed this stream) into upstream streams whose copies were completed before this stream
/// existed on the target.
pub(super) async fn copy_upstream_holds(task: &StreamTask<'_>, config: &StreamConfig) -> Result<()> {
    for name in config.local_upstreams().map(|source| &source.name) {
        let copy = api::find(task.target, name).await?;
        let Some(copy) = copy.filter(|copy| is_complete(copy) && copy.config.removes_acknowledged()) else {
            continue;
        };
        let consumers = none_if(STREAM_NOT_FOUND, list(task.origin, name).await)?.unwrap_or_default();
        for hold in sourcing_consumers(&consumers) {
            if downstream_stream(hold) == Some(task.stream) {
                import_hold(task.target, name, hold, copy.state.last_seq).await?;
            }
        }
    }
    Ok(())
}

/// Returns the consumers that feed mirrors and sources, lowest ack floor first, so that the lowest applies if two match one
/// source.
fn sourcing_consumers(consumers: &[ConsumerInfo]) -> Vec<&ConsumerInfo> {
    let mut holds: Vec<_> = consumers
        .iter()
        .filter(|consumer| !is_client_consumer(consumer))
        .collect();
    holds.sort_by_key(|hold| ack_floor(hold).stream_seq);
    holds
}

/// Imports the position of a hold, which is a consumer that feeds a mirror or sourcing stream. Returns `false` if the target
/// lacks that stream.
async fn import_hold(target: &Server, stream: &str, hold: &ConsumerInfo, last_seq: u64) -> Result<bool> {
    let Some(holder) = downstream_stream(hold) else {
        return Ok(false);
    };
    // The consumer has acknowledged past the end of the copy, so no message needs to be retained for it.
    if ack_floor(hold).stream_seq > last_seq {
        return Ok(true);
    }
    let head = json!({"hold": {"stream": holder, "consumer": encode(hold, last_seq)}});
    let imported = none_if(STREAM_NOT_FOUND, api::import(target, stream, &head).await)
        .with_context(|| format!("consumer {} of {stream:?}", quoted(&hold.name)))?;
    Ok(imported.is_some())
}

async fn delete_obsolete(task: &StreamTask<'_>, consumers: &[ConsumerInfo]) -> Result<()> {
    for old in list(task.target, task.stream)
        .await?
        .iter()
        .filter(is_client_consumer)
    {
        if consumers.iter().all(|new| new.name != old.name) {
            let subject = format!("CONSUMER.DELETE.{}.{}", task.stream, old.name);
            api::send(task.target, &subject, Vec::new()).await?;
        }
    }
    Ok(())
}

/// Fails if a client has acknowledged messages since `copied` was listed: it would get them again from the copy.
pub(super) async fn check_consumers_stopped(
    task: &StreamTask<'_>,
    copied: &[ConsumerInfo],
    last_seq: u64,
) -> Result<()> {
    for now in list(task.origin, task.stream)
        .await?
        .iter()
        .filter(is_client_consumer)
    {
        // A mirror or source acknowledges on behalf of a flow-control consumer, and tracks its own position.
        if now.config.ack_policy == "flow_control" {
            continue;
        }
        // The ack floor can also advance past deleted messages without any delivery.
        let has_moved = |before: &ConsumerInfo| {
            ack_floor(now).stream_seq.min(last_seq) > ack_floor(before).stream_seq
                && ack_floor(now).consumer_seq != ack_floor(before).consumer_seq
        };
        if copied
            .iter()
            .find(|before| before.name == now.name)
            .is_none_or(has_moved)
        {
            bail!(
                "consumer {} was in use during the copy: stop the consumers, or use --keep-open",
                quoted(&now.name)
            );
        }
    }
    Ok(())
}
