//! Copying consumers, and the positions of those that serve mirrors and sources (holds).

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

use super::api::{self, STREAM_NOT_FOUND, items, number, text};
use super::stream::{Task, is_complete};
use crate::Server;

pub(super) async fn list(server: &Server, stream: &str) -> Result<Vec<Value>> {
    api::list(server, &format!("CONSUMER.LIST.{stream}"), "consumers").await
}

/// The stream that a consumer copies messages for.
fn holder(consumer: &Value) -> Option<&str> {
    ["_nats.src.stream", "_nats.mirror.stream", "mainstem.held_for"]
        .into_iter()
        .find_map(|key| consumer["config"]["metadata"][key].as_str())
}

/// Whether it belongs to a client. The target makes its own consumers for mirrors and sources.
fn is_ordinary(consumer: &&Value) -> bool {
    let config = &consumer["config"];
    config["sourcing"] != true
        && config["direct"] != true
        && config["metadata"]["mainstem.held_for"].is_null()
}

/// The sequences up to which everything is acknowledged.
fn floor(consumer: &Value) -> &Value {
    if number(&consumer["num_ack_pending"]) == 0 {
        &consumer["delivered"]
    } else {
        &consumer["ack_floor"]
    }
}

pub(super) fn floor_seq(consumer: &Value) -> u64 {
    number(&floor(consumer)["stream_seq"])
}

/// A consumer as `STREAM.IMPORT` takes it, for a copy that ends at `last_seq`.
fn encode(consumer: &Value, last_seq: u64) -> Value {
    let mut config = consumer["config"].clone();
    config["name"] = consumer["name"].clone();
    config["num_replicas"] = 0.into();
    json!({
        "config": config,
        "created": consumer["created"],
        "stream_seq": floor_seq(consumer).min(last_seq),
        "consumer_seq": number(&floor(consumer)["consumer_seq"]),
    })
}

/// Gives the copy the original's consumers and no others. Returns notes on what could not be carried over.
pub(super) async fn copy(
    task: &Task<'_>,
    config: &Value,
    consumers: &[Value],
    last_seq: u64,
) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    // Deleting a consumer of an interest stream removes what no other one needs, so the others must be there first. In a work queue,
    // an obsolete consumer would conflict with its successor.
    let is_interest = config["retention"] == "interest";
    if !is_interest {
        delete_obsolete(task, consumers).await?;
    }
    for consumer in consumers.iter().filter(is_ordinary) {
        let name = &consumer["name"];
        task.import(&json!({"consumer": encode(consumer, last_seq)}))
            .await
            .with_context(|| format!("consumer {name}"))?;
        let unacknowledged = number(&consumer["num_ack_pending"]);
        if unacknowledged > 0 {
            notes.push(format!(
                "consumer {name} has {unacknowledged} unacknowledged messages, and gets everything after its ack floor ({}) again",
                floor_seq(consumer).min(last_seq)
            ));
        }
    }
    for hold in holds(consumers) {
        if !import_hold(task.target, task.stream, hold, last_seq).await? {
            notes.push(format!(
                "consumer {} is not copied: the target does not have the mirror or source that it serves",
                hold["name"]
            ));
        }
    }
    if is_interest {
        delete_obsolete(task, consumers).await?;
    }
    Ok(notes)
}

/// Imports this stream's holds into those of its origins that were completed before the target had this stream.
pub(super) async fn copy_holds_in_origins(task: &Task<'_>, config: &Value) -> Result<()> {
    for source in items(&config["sources"]).iter().chain([&config["mirror"]]) {
        let Some(name) = source["name"].as_str() else {
            continue;
        };
        let copy = api::find(task.target, name).await?;
        let Some(copy) = copy.filter(|copy| is_complete(copy) && copy["config"]["retention"] != "limits")
        else {
            continue;
        };
        let consumers = match list(task.origin, name).await {
            Err(error) if api::code(&error) == Some(STREAM_NOT_FOUND) => continue,
            consumers => consumers?,
        };
        for hold in holds(&consumers) {
            if holder(hold) == Some(task.stream) {
                import_hold(task.target, name, hold, number(&copy["state"]["last_seq"])).await?;
            }
        }
    }
    Ok(())
}

/// The lowest floor comes first, and so applies if two consumers match one source.
fn holds(consumers: &[Value]) -> Vec<&Value> {
    let mut holds: Vec<_> = consumers
        .iter()
        .filter(|consumer| !is_ordinary(consumer))
        .collect();
    holds.sort_by_key(|hold| floor_seq(hold));
    holds
}

/// Returns whether the target has the mirror or source.
async fn import_hold(target: &Server, stream: &str, hold: &Value, last_seq: u64) -> Result<bool> {
    let Some(holder) = holder(hold) else {
        return Ok(false);
    };
    // The copy has no message that the hold still needs.
    if floor_seq(hold) > last_seq {
        return Ok(true);
    }
    let head = json!({"hold": {"stream": holder, "consumer": encode(hold, last_seq)}});
    match api::import(target, stream, &head).await {
        Ok(()) => Ok(true),
        Err(error) if api::code(&error) == Some(STREAM_NOT_FOUND) => Ok(false),
        Err(error) => Err(error).with_context(|| format!("consumer {} of {stream:?}", hold["name"])),
    }
}

async fn delete_obsolete(task: &Task<'_>, consumers: &[Value]) -> Result<()> {
    for old in list(task.target, task.stream).await?.iter().filter(is_ordinary) {
        if consumers.iter().all(|new| new["name"] != old["name"]) {
            let subject = format!("CONSUMER.DELETE.{}.{}", task.stream, text(&old["name"]));
            api::send(task.target, &subject, Vec::new()).await?;
        }
    }
    Ok(())
}

/// Fails if a client has acknowledged messages since `copied` was listed: it would get them again from the copy.
pub(super) async fn check_stopped(task: &Task<'_>, copied: &[Value], last_seq: u64) -> Result<()> {
    for now in list(task.origin, task.stream).await?.iter().filter(is_ordinary) {
        // A mirror or source acknowledges for such a consumer, and has a position of its own.
        if now["config"]["ack_policy"] == "flow_control" {
            continue;
        }
        // A floor can also pass deleted messages, without a delivery.
        let has_moved = |before: &Value| {
            floor_seq(now).min(last_seq) > floor_seq(before)
                && floor(now)["consumer_seq"] != floor(before)["consumer_seq"]
        };
        if copied
            .iter()
            .find(|before| before["name"] == now["name"])
            .is_none_or(has_moved)
        {
            bail!(
                "consumer {} was in use during the copy: stop the consumers, or use --keep-open",
                now["name"]
            );
        }
    }
    Ok(())
}
