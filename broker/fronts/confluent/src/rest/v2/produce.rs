//! Producing a batch. Nothing is stored unless every record can be encoded; after that, each has its own outcome.

use std::sync::Arc;

use axum::Json;
use bytes::Bytes;
use front_http_common::trace_context;
use mainstem_topics::error::Refused;
use mainstem_topics::records::Produced;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use wire_kafka::{ErrorCode, RecordContents};

use crate::rest::error::{Code, Error, Result};
use crate::rest::format::{self, Encoder, Format, SchemaSelector};
use crate::rest::request::{BoundedList, Context, Lenient, parse};

/// Estimated memory of a record in flight, besides its key and value.
const RECORD_OVERHEAD_BYTES: usize = 512;

#[derive(Deserialize)]
struct Request<'a> {
    #[serde(borrow)]
    records: BoundedList<Record<'a>, 100_000>,
    key_schema: Option<String>,
    key_schema_id: Option<Lenient<u32>>,
    value_schema: Option<String>,
    value_schema_id: Option<Lenient<u32>>,
}

/// Rejects unknown fields, so that a misspelled `value` does not become a tombstone.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Record<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    partition: Option<Lenient<i32>>,
}

#[derive(Serialize)]
pub(super) struct Response {
    offsets: Vec<Outcome>,
    key_schema_id: Option<u32>,
    value_schema_id: Option<u32>,
}

#[derive(Default, Serialize)]
struct Outcome {
    partition: Option<i32>,
    offset: Option<i64>,
    error_code: Option<Code>,
    error: Option<String>,
}

pub(super) async fn produce(context: Context, body: Bytes) -> Result<Json<Response>> {
    let format = super::content_format(&context.headers)?;
    if body.is_empty() {
        return Err(Code::INVALID_PAYLOAD.with_message("the request body is empty"));
    }
    let request: Request<'_> = parse(&body)?;
    let records = request.records.0;
    let keys = selector(format, true, request.key_schema_id, request.key_schema);
    let values = selector(format, false, request.value_schema_id, request.value_schema);
    if records.is_empty() {
        return Err(Code::UNPROCESSABLE.with_message("records must not be empty"));
    } else if keys.is_none() && records.iter().any(|record| record.key.is_some()) {
        return Err(
            Code::KEY_SCHEMA_MISSING.with_message("records with keys require key_schema or key_schema_id")
        );
    } else if values.is_none() && records.iter().any(|record| record.value.is_some()) {
        return Err(Code::VALUE_SCHEMA_MISSING
            .with_message("records with values require value_schema or value_schema_id"));
    }
    let mut charge = context.caller.charge();
    charge.set(records.len() * RECORD_OVERHEAD_BYTES);
    if let Err(error) = charge.require_room() {
        return Err(Code::TOO_MANY_REQUESTS.with_message(error));
    }
    let topic = context.writable_topic(Code::TOPIC_NOT_FOUND).await?;
    context.caller.admit_messages(records.len(), body.len()).await?;
    let keys = resolve_encoder(&context, keys).await?;
    let values = resolve_encoder(&context, values).await?;
    let mut data = Vec::with_capacity(2 * records.len());
    for record in &records {
        for (encoder, json) in [(&keys, record.key), (&values, record.value)] {
            data.push(json.and_then(|json| Some((encoder.clone()?, body.slice_ref(json.get().as_bytes())))));
        }
    }
    let mut encoded = Vec::with_capacity(data.len());
    for (index, datum) in format::encode(data, context.caller.charge())
        .await?
        .into_iter()
        .enumerate()
    {
        encoded.push(datum.map_err(|error| {
            error.code.with_message(format!(
                "records[{}].{}: {}",
                index / 2,
                ["key", "value"][index % 2],
                error.message
            ))
        })?);
    }
    charge
        .set(records.len() * RECORD_OVERHEAD_BYTES + encoded.iter().flatten().map(Bytes::len).sum::<usize>());
    let timestamp_ms = context.proxy.topics.now_ms();
    let mut entries = Vec::with_capacity(records.len());
    for (record, [key, value]) in records.iter().zip(encoded.as_chunks().0) {
        let partition = record
            .partition
            .map(|partition| partition.0)
            .or(context.path.partition);
        entries.push((
            partition,
            RecordContents {
                timestamp_ms,
                key: key.as_deref(),
                value: value.as_deref(),
                headers: &[],
            },
        ));
    }
    let stored = context
        .scope()
        .produce_for_request(&topic, &entries, &trace_context(&context.headers))
        .await
        .wait_for_commit()
        .await;
    let [key_schema_id, value_schema_id] =
        [keys, values].map(|encoder| Some(encoder?.schema.as_ref()?.schema_id));
    Ok(Json(Response {
        offsets: stored.into_iter().map(record_outcome).collect(),
        key_schema_id,
        value_schema_id,
    }))
}

/// Returns the schema selector for keys or values; `None` if the format needs a schema and the request has none.
fn selector(
    format: Format,
    is_key: bool,
    id: Option<Lenient<u32>>,
    text: Option<String>,
) -> Option<SchemaSelector> {
    (format.schema_format().is_none() || id.is_some() || text.is_some()).then(|| SchemaSelector {
        is_key,
        format: Some(format),
        id: id.map(|id| id.0),
        text,
        ..SchemaSelector::default()
    })
}

async fn resolve_encoder(
    context: &Context,
    selector: Option<SchemaSelector>,
) -> Result<Option<Arc<Encoder>>> {
    match selector {
        Some(selector) => selector
            .resolve(&context.registry(), &context.path.topic)
            .await
            .map(Some),
        None => Ok(None),
    }
}

fn record_outcome(stored: Result<Produced, Refused>) -> Outcome {
    match stored {
        Ok(produced) => Outcome {
            partition: Some(produced.partition),
            offset: Some(produced.offset),
            ..Outcome::default()
        },
        Err(refused) => {
            let may_appear = refused.0 == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
            let Error { code, message } = refused.into();
            let code = if may_appear || code == Code::RETRIABLE {
                Code::RETRIABLE
            } else {
                Code::KAFKA_ERROR
            };
            Outcome {
                error_code: Some(code),
                error: Some(message),
                ..Outcome::default()
            }
        }
    }
}
