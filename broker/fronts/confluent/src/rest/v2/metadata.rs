//! Brokers, topics and partitions.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use mainstem_topics::broker_id;
use mainstem_topics::records::{BEGINNING, END};
use serde_json::{Value, json};

use crate::rest::cluster::Placement;
use crate::rest::error::{Code, Result};
use crate::rest::request::Context;

pub(super) async fn brokers(context: Context) -> Json<Value> {
    let others = context
        .proxy
        .topics
        .streams()
        .cluster()
        .connected_peers()
        .into_iter()
        .map(|(node, _)| broker_id(node));
    Json(json!({"brokers": others.chain([context.broker_id()]).collect::<BTreeSet<_>>()}))
}

pub(super) async fn topics(context: Context) -> Json<Vec<String>> {
    context.refresh_metadata().await;
    Json(
        context
            .scope()
            .topics()
            .into_iter()
            .map(|topic| topic.name)
            .collect(),
    )
}

pub(super) async fn topic(context: Context) -> Result<Json<Value>> {
    context.refresh_metadata().await;
    let topic = context.topic(Code::UNKNOWN_TOPIC).await?;
    let configs: BTreeMap<_, _> = context
        .topic_configs(&topic)
        .into_iter()
        .map(|config| (config.name, config.value))
        .collect();
    Ok(Json(
        json!({"name": topic.name, "configs": configs, "partitions": context.placements(&topic)}),
    ))
}

pub(super) async fn partitions(context: Context) -> Result<Json<Vec<Placement>>> {
    context.refresh_metadata().await;
    Ok(Json(
        context.placements(&context.topic(Code::TOPIC_NOT_FOUND).await?),
    ))
}

pub(super) async fn partition(context: Context) -> Result<Json<Option<Placement>>> {
    Ok(Json(partitions(context).await?.pop()))
}

pub(super) async fn offsets(context: Context) -> Result<Json<Value>> {
    let topic = context.topic(Code::TOPIC_NOT_FOUND).await?;
    let partition = context.path.partition.unwrap_or_default();
    let beginning = context.scope().offset(&topic.name, partition, BEGINNING).await?;
    let end = context.scope().offset(&topic.name, partition, END).await?;
    Ok(Json(json!({"beginning_offset": beginning, "end_offset": end})))
}
