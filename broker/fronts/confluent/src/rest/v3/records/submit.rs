//! Encodes and submits v3 record objects, and builds their receipts.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use front_http_common::trace_context;
use mainstem_topics::records::PendingProduce;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use wire_kafka::{ErrorCode, RecordContents};

use crate::rest::error::{Code, Error, Result};
use crate::rest::format::{self, Datum, Encoder, Format, SchemaSelector, SubjectNameStrategy};
use crate::rest::request::{BoundedList, Context, Lenient, Millis, parse};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Record<'a> {
    #[serde(rename = "id")]
    _id: Option<IgnoredAny>,
    partition_id: Option<Lenient<i32>>,
    #[serde(default)]
    headers: BoundedList<Header>,
    #[serde(borrow)]
    key: Option<DatumSpec<'a>>,
    #[serde(borrow)]
    value: Option<DatumSpec<'a>>,
    timestamp: Option<Lenient<Millis>>,
}

#[derive(Deserialize)]
struct Header {
    name: String,
    value: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DatumSpec<'a> {
    #[serde(rename = "type")]
    format: Option<Lenient<Format>>,
    subject: Option<String>,
    subject_name_strategy: Option<SubjectNameStrategy>,
    schema_id: Option<Lenient<u32>>,
    schema_version: Option<Lenient<u32>>,
    schema: Option<String>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
}

#[derive(Serialize)]
pub(super) struct Receipt {
    cluster_id: String,
    topic_name: String,
    partition_id: i32,
    offset: i64,
    #[serde(serialize_with = "serialize_rfc_3339")]
    timestamp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<EncodedDatumInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<EncodedDatumInfo>,
}

#[derive(Serialize)]
struct EncodedDatumInfo {
    #[serde(flatten)]
    encoder: Encoder,
    size: usize,
}

fn serialize_rfc_3339<S: Serializer>(millis: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&jiff::Timestamp::from_millisecond(*millis).unwrap_or_default())
}

struct PreparedRecord {
    partition: Option<i32>,
    timestamp_ms: i64,
    headers: Vec<(String, Option<Vec<u8>>)>,
    /// The key and the value: first as JSON, then encoded.
    data: [Datum; 2],
}

pub(super) struct PendingReceipts {
    /// One entry per record. Each `Ok` entry awaits its outcome from `producing`.
    receipts: Vec<Result<Receipt>>,
    producing: PendingProduce,
}

type Encoders = HashMap<SchemaSelector, Result<Arc<Encoder>>>;

pub(super) async fn submit(context: &Context, objects: Vec<Bytes>) -> PendingReceipts {
    try_submit(context, &objects)
        .await
        .unwrap_or_else(|error| PendingReceipts::failed(&error, objects.len()))
}

async fn try_submit(context: &Context, objects: &[Bytes]) -> Result<PendingReceipts> {
    let topic = context.writable_topic(Code::UNKNOWN_TOPIC).await?;
    let mut records = Vec::new();
    let mut encoders = Encoders::new();
    for object in objects {
        records.push(prepare(context, object, &mut encoders).await);
    }
    let data = records
        .iter()
        .flatten()
        .flat_map(|record| record.data.clone())
        .collect();
    let mut encoded = format::encode(data, context.caller.charge()).await?.into_iter();
    let encode = |record: Result<PreparedRecord>| -> Result<PreparedRecord> {
        let mut record = record?;
        for (datum, bytes) in record.data.iter_mut().zip([encoded.next(), encoded.next()]) {
            *datum = datum
                .take()
                .map(|(encoder, _)| encoder)
                .zip(bytes.transpose()?.flatten());
        }
        Ok(record)
    };
    let records: Vec<_> = records.into_iter().map(encode).collect();
    let headers: Vec<Vec<_>> = records
        .iter()
        .flatten()
        .map(|record| {
            record
                .headers
                .iter()
                .map(|(name, value)| (name.as_bytes(), value.as_deref()))
                .collect()
        })
        .collect();
    let mut entries = Vec::new();
    for (record, headers) in records.iter().flatten().zip(&headers) {
        let [key, value] = record
            .data
            .each_ref()
            .map(|datum| datum.as_ref().map(|(_, bytes)| &bytes[..]));
        entries.push((
            record.partition,
            RecordContents {
                timestamp_ms: record.timestamp_ms,
                key,
                value,
                headers,
            },
        ));
    }
    let request = trace_context(&context.headers);
    let producing = context
        .scope()
        .produce_for_request(&topic, &entries, &request)
        .await;
    let receipt = |record: PreparedRecord| {
        let [key, value] = record.data.map(|datum| {
            datum.map(|(encoder, bytes)| EncodedDatumInfo {
                encoder: Encoder::clone(&encoder),
                size: bytes.len(),
            })
        });
        Receipt {
            cluster_id: context.proxy.topics.cluster_id(),
            topic_name: topic.name.clone(),
            partition_id: -1,
            offset: -1,
            timestamp: record.timestamp_ms,
            key,
            value,
        }
    };
    Ok(PendingReceipts {
        receipts: records.into_iter().map(|record| record.map(receipt)).collect(),
        producing,
    })
}

async fn prepare(context: &Context, object: &Bytes, encoders: &mut Encoders) -> Result<PreparedRecord> {
    let record: Record<'_> = parse(object).map_err(|error| Code::BAD_REQUEST.with_message(error.message))?;
    let mut headers = Vec::new();
    for Header { name, value } in record.headers.0 {
        headers.push((name, value.as_deref().map(format::decode_base64).transpose()?));
    }
    let mut data = [None, None];
    for (index, given) in [record.key, record.value].into_iter().enumerate() {
        let Some((json, given)) = given.and_then(|given| Some((given.data?, given))) else {
            continue;
        };
        let selector = given.selector(index == 0)?;
        if !encoders.contains_key(&selector) {
            encoders.insert(
                selector.clone(),
                selector.resolve(&context.registry(), &context.path.topic).await,
            );
        }
        data[index] = Some((
            encoders[&selector].clone()?,
            object.slice_ref(json.get().as_bytes()),
        ));
    }
    let timestamp_ms = record
        .timestamp
        .map_or_else(|| context.proxy.topics.now_ms(), |time| time.0.0);
    Ok(PreparedRecord {
        partition: record.partition_id.map(|id| id.0),
        timestamp_ms,
        headers,
        data,
    })
}

impl DatumSpec<'_> {
    fn selector(self, is_key: bool) -> Result<SchemaSelector> {
        let format = self.format.map(|format| format.0);
        let schemas = u8::from(self.schema.is_some())
            + u8::from(self.schema_id.is_some())
            + u8::from(self.schema_version.is_some());
        let subjects = u8::from(self.subject.is_some()) + u8::from(self.subject_name_strategy.is_some());
        if schemas > 1 || subjects > 1 {
            return Err(Code::BAD_REQUEST.with_message("use only one of schema, schema_id and schema_version, and one of subject and subject_name_strategy"));
        } else if schemas + subjects > 0 && format.is_some_and(|format| format.schema_format().is_none()) {
            return Err(Code::BAD_REQUEST.with_message("this type cannot have a schema or subject"));
        }
        Ok(SchemaSelector {
            is_key,
            format,
            subject: self.subject,
            strategy: self.subject_name_strategy.unwrap_or_default(),
            id: self.schema_id.map(|id| id.0),
            text: self.schema,
            version: self.schema_version.map(|version| version.0),
        })
    }
}

impl PendingReceipts {
    pub(super) fn failed(error: &Error, count: usize) -> Self {
        Self {
            receipts: (0..count).map(|_| Err(error.clone())).collect(),
            producing: PendingProduce::default(),
        }
    }

    pub(super) async fn outcomes(self) -> Vec<Result<Receipt>> {
        let mut stored = self.producing.wait_for_commit().await.into_iter();
        let complete = |receipt: Result<Receipt>| {
            let receipt = receipt?;
            let produced = stored.next().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)??;
            Ok(Receipt {
                partition_id: produced.partition,
                offset: produced.offset,
                timestamp: produced.append_time_ms.unwrap_or(receipt.timestamp),
                ..receipt
            })
        };
        self.receipts.into_iter().map(complete).collect()
    }
}
