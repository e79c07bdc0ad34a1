//! Renders the JSON body of a poll's response.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine as _;
use mainstem_schema_registry::{Schema, compute, schema_id};
use mainstem_topics::records::{Cursor, PartitionRecords, Record};
use serde::Serialize;
use serde_json::value::RawValue;

use super::stored::Partition;
use crate::rest::error::{Code, Error, Result};
use crate::rest::format::{BASE64, Format};
use crate::rest::request::Context;

/// Decoding can expand records, so their JSON has its own limit.
const MAX_BODY_BYTES: usize = 16 << 20;
/// Maximum number of distinct schema IDs per response.
const MAX_SCHEMAS: usize = 128;

pub(super) struct RenderedPoll {
    /// The JSON body, or the error for a single undecodable record, which `positions` then skips.
    pub(super) body: Result<Vec<u8>>,
    pub(super) positions: Vec<(Partition, i64)>,
}

#[derive(Serialize)]
struct OutputRecord<'a> {
    topic: &'a str,
    key: Option<Datum>,
    value: Option<Datum>,
    partition: i32,
    offset: i64,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Datum {
    Base64(String),
    Json(Box<RawValue>),
}

struct Decoder {
    format: Format,
    schemas: HashMap<u32, Result<Arc<Schema>>>,
}

/// Returns the combined size of key and value, at least 1.
pub(super) fn record_bytes(record: &Record) -> usize {
    record
        .key
        .iter()
        .chain(&record.value)
        .map(|bytes| bytes.len())
        .sum::<usize>()
        .max(1)
}

fn schema_ids(record: &Record) -> Vec<u32> {
    record
        .key
        .iter()
        .chain(&record.value)
        .filter_map(|bytes| schema_id(bytes).ok())
        .collect()
}

/// Renders the records as a JSON array. An error means that nothing was consumed.
pub(super) async fn render(
    context: &Context,
    format: Format,
    mut found: Vec<(Cursor, PartitionRecords)>,
    max_bytes: usize,
) -> Result<RenderedPoll> {
    let mut decoder = Decoder {
        format,
        schemas: HashMap::new(),
    };
    if format.schema_format().is_none() {
        return decoder.render(found, max_bytes);
    }
    let registry = context.registry();
    for (_, found) in &mut found {
        for (index, record) in found.records.iter().enumerate() {
            if decoder.schemas.len() >= MAX_SCHEMAS {
                found.next_offset = record.offset;
                found.records.truncate(index);
                break;
            }
            for id in schema_ids(record) {
                if let std::collections::hash_map::Entry::Vacant(entry) = decoder.schemas.entry(id) {
                    match registry.schema(id).await.map_err(Error::from) {
                        Err(error) if error.code == Code::RETRIABLE => return Err(error),
                        schema => entry.insert(schema),
                    };
                }
            }
        }
    }
    compute(move || decoder.render(found, max_bytes)).await?
}

impl Decoder {
    fn render(&self, found: Vec<(Cursor, PartitionRecords)>, max_bytes: usize) -> Result<RenderedPoll> {
        let mut body = Vec::new();
        let mut positions = Vec::new();
        let mut bytes = 0;
        for (Cursor { topic, partition, .. }, mut found) in found {
            for record in &found.records {
                let offset = record.offset;
                let fits = body.is_empty()
                    || (bytes + record_bytes(record) <= max_bytes && body.len() < MAX_BODY_BYTES);
                let value = match fits.then(|| self.decode(record.value.as_deref())) {
                    Some(Ok(value)) => value,
                    Some(Err(error)) if body.is_empty() => {
                        let format = self.format.name();
                        let message = format!(
                            "value deserialization error for format {format}; skipped {topic}-{partition} at offset {offset}: {}",
                            error.message
                        );
                        return Ok(RenderedPoll {
                            body: Err(Code::SERIALIZATION.with_message(message)),
                            positions: vec![((topic, partition), offset + 1)],
                        });
                    }
                    _ => {
                        found.next_offset = offset;
                        break;
                    }
                };
                // Keys are often plain text even when values have a schema, so fall back to base64.
                let key = self
                    .decode(record.key.as_deref())
                    .unwrap_or_else(|_| record.key.as_deref().map(base64));
                body.push(if body.is_empty() { b'[' } else { b',' });
                serde_json::to_writer(
                    &mut body,
                    &OutputRecord {
                        topic: &topic,
                        key,
                        value,
                        partition,
                        offset,
                    },
                )?;
                bytes += record_bytes(record);
            }
            positions.push(((topic, partition), found.next_offset));
        }
        body.extend_from_slice(if body.is_empty() { b"[]" } else { b"]" });
        Ok(RenderedPoll {
            body: Ok(body),
            positions,
        })
    }

    fn decode(&self, bytes: Option<&[u8]>) -> Result<Option<Datum>> {
        let json = match (self.format, bytes) {
            (Format::Binary, bytes) => return Ok(bytes.map(base64)),
            (_, None | Some([])) => return Ok(None),
            (Format::Json, Some(bytes)) => front_http_common::parse_json(bytes)?,
            (_, Some(bytes)) => {
                let schema = schema_id(bytes)
                    .ok()
                    .and_then(|id| self.schemas.get(&id).cloned());
                let schema = schema
                    .ok_or_else(|| Code::SERIALIZATION.with_message("the record has no schema ID"))??;
                RawValue::from_string(
                    schema
                        .decode_text(bytes)
                        .map_err(|error| Code::SERIALIZATION.with_message(error))?,
                )?
            }
        };
        Ok(Some(Datum::Json(json)))
    }
}

fn base64(bytes: &[u8]) -> Datum {
    Datum::Base64(BASE64.encode(bytes))
}
