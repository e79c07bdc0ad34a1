//! Turns keys and values into text, through the schema registry where they name a schema.

use std::collections::HashMap;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use mainstem_auth::Actor;
use mainstem_core::telemetry::{self, TRACEPARENT, TraceContext};
use mainstem_schema_registry::{Code, Error, Format, Schema, SchemaId, View, compute};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::entry::Entry;
use super::model::{Data, DataFormat, Header, Message, MessageQuery, MessageTrace};
use crate::model::U64;
use crate::{Result, Service};

/// Limit on decoded bytes per response: a schema can expand a few bytes to megabytes.
const MAX_DECODED_BYTES: usize = 64 << 20;
const MAX_SCHEMAS: usize = 128;

/// Whether a [`RecordField`] is a key or a value, and the header that can carry its schema ID.
pub(super) struct FieldKind {
    pub(super) role: &'static str,
    pub(super) header: &'static str,
}

pub(super) const KEY: FieldKind = FieldKind {
    role: "key",
    header: "__key_schema_id",
};
pub(super) const VALUE: FieldKind = FieldKind {
    role: "value",
    header: "__value_schema_id",
};

/// What to do with data that names a schema.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Decoding {
    Off,
    /// The format's own JSON encoding, as the REST proxy returns it.
    Standard,
    Readable,
}

impl Decoding {
    pub(super) fn requested(query: &MessageQuery, default: Decoding) -> Decoding {
        match (query.decode, query.readable) {
            (Some(false), _) => Decoding::Off,
            (_, Some(false)) => Decoding::Standard,
            (_, Some(true)) => Decoding::Readable,
            (_, None) => default,
        }
    }
}

impl Service {
    pub(super) async fn render(
        &self,
        actor: &Actor,
        entries: Vec<Entry>,
        max_bytes: usize,
        decoding: Decoding,
    ) -> Result<Vec<Message>> {
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let names_schema = entries
            .iter()
            .flat_map(key_and_value)
            .flatten()
            .any(|part| part.schema_id().is_some());
        let registry = if decoding != Decoding::Off && names_schema {
            Some(self.schema_registry(actor)?.view().await)
        } else {
            None
        };
        let mut renderer = Renderer::new(registry, decoding, max_bytes);
        Ok(compute(move || {
            entries
                .into_iter()
                .map(|entry| renderer.message(entry))
                .collect::<Vec<_>>()
        })
        .await?)
    }
}

/// A key or a value.
pub(super) struct RecordField<'a> {
    pub(super) role: &'static str,
    /// The schema ID, if a header carries it instead of the data's own prefix.
    pub(super) prefix: Option<&'a [u8]>,
    pub(super) bytes: &'a [u8],
}

fn key_and_value(entry: &Entry) -> [Option<RecordField<'_>>; 2] {
    [(KEY, &entry.key), (VALUE, &entry.value)].map(|(FieldKind { role, header }, bytes)| {
        Some(RecordField {
            role,
            prefix: entry.header(header),
            bytes: bytes.as_deref()?,
        })
    })
}

/// As for spans, only the first `traceparent` counts, whatever the case of its name.
fn trace(entry: &Entry) -> Option<MessageTrace> {
    let mut headers = entry.headers.iter();
    let (_, value) = headers.find(|(name, _)| name.eq_ignore_ascii_case(TRACEPARENT))?;
    let context = TraceContext::parse(value.as_deref()?)?;
    Some(MessageTrace {
        id: context.trace.to_string(),
        sampled: context.is_sampled(),
        url: telemetry::settings().link(context.trace),
    })
}

impl RecordField<'_> {
    pub(super) fn schema_id(&self) -> Option<SchemaId> {
        let (id, _) = SchemaId::split(self.prefix.unwrap_or(self.bytes)).ok()?;
        // Ignore ID 0: small big-endian integers, which are common keys, start with the same bytes.
        (id != SchemaId::Id(0)).then_some(id)
    }
}

pub(super) struct Renderer {
    registry: Option<Result<View, Error>>,
    decoding: Decoding,
    schemas: HashMap<SchemaId, (u32, Arc<Schema>)>,
    max_bytes: usize,
    decoded_bytes: usize,
}

impl Renderer {
    pub(super) fn new(registry: Option<Result<View, Error>>, decoding: Decoding, max_bytes: usize) -> Self {
        Self {
            registry,
            decoding,
            schemas: HashMap::new(),
            max_bytes,
            decoded_bytes: 0,
        }
    }

    /// Decodes for a caller that drops the text at once, so that a response's limits do not add up.
    pub(super) fn decoded_text(
        &mut self,
        part: &RecordField<'_>,
        topic: Option<&str>,
    ) -> Result<Option<(DataFormat, String)>, Error> {
        self.decoded_bytes = 0;
        if self.schemas.len() > MAX_SCHEMAS {
            self.schemas.clear();
        }
        Ok(self
            .decode(part, topic)?
            .and_then(|data| Some((data.format, data.text?))))
    }

    fn message(&mut self, entry: Entry) -> Message {
        let topic = entry.partition.map(|_| &*entry.address);
        let [key, value] = key_and_value(&entry).map(|part| Some(self.data(&part?, topic)));
        let trace = trace(&entry);
        let headers = entry.headers.into_iter().map(|(name, value)| Header {
            name,
            value: value.map(|value| render_plain(&value, self.max_bytes)),
        });
        let encoded = |bytes: Option<Vec<u8>>| {
            let bytes = bytes.filter(|bytes| bytes.len() <= self.max_bytes)?;
            Some(BASE64_STANDARD.encode(bytes))
        };
        Message {
            position: U64(entry.position),
            partition: entry.partition,
            time: jiff::Timestamp::from_nanosecond(entry.time_ns)
                .unwrap_or_default()
                .to_string(),
            address: entry.address,
            key,
            value,
            headers: headers.collect(),
            properties: entry.properties,
            dead_letter: entry.dead_letter,
            trace,
            amqp_properties: encoded(entry.amqp_properties),
            header_block: encoded(entry.header_block),
        }
    }

    fn data(&mut self, part: &RecordField<'_>, topic: Option<&str>) -> Data {
        match self.decode(part, topic) {
            Ok(Some(data)) => data,
            other => Data {
                error: other.err().map(|error| error.message),
                ..render_plain(part.bytes, self.max_bytes)
            },
        }
    }

    fn decode(&mut self, part: &RecordField<'_>, topic: Option<&str>) -> Result<Option<Data>, Error> {
        let (Some(registry), Some(id)) = (&self.registry, part.schema_id()) else {
            return Ok(None);
        };
        if self.decoded_bytes > MAX_DECODED_BYTES || self.schemas.len() > MAX_SCHEMAS {
            return Err(Code::TooLarge.with_message("too much to decode at once: read fewer messages"));
        }
        let (number, schema) = match self.schemas.get(&id) {
            Some(known) => known.clone(),
            None => {
                let view = registry.as_ref().map_err(Error::clone)?;
                let version = view.find(
                    id,
                    &topic
                        .map(|topic| format!("{topic}-{}", part.role))
                        .unwrap_or_default(),
                )?;
                self.schemas
                    .entry(id)
                    .or_insert((version.id, view.parse(&version)?))
                    .clone()
            }
        };
        let framed = [part.prefix.unwrap_or_default(), part.bytes].concat();
        let format = match schema.format() {
            Format::Avro => DataFormat::Avro,
            Format::Protobuf => DataFormat::Protobuf,
            Format::Json => DataFormat::Json,
        };
        let json = if self.decoding == Decoding::Readable {
            schema.decode_readable(&framed)?
        } else {
            schema.decode_text(&framed)?
        };
        self.decoded_bytes += json.len();
        Ok(Some(Data {
            format,
            text: Some(truncate_text(&json, self.max_bytes)),
            truncated: json.len().max(part.bytes.len()) > self.max_bytes,
            schema_id: Some(number),
            ..render_binary(part.bytes, self.max_bytes)
        }))
    }
}

fn render_plain(bytes: &[u8], max_bytes: usize) -> Data {
    let is_printable = |text: &&str| {
        text.bytes()
            .all(|byte| byte >= b' ' || byte.is_ascii_whitespace())
    };
    let Some(text) = std::str::from_utf8(bytes).ok().filter(is_printable) else {
        return render_binary(bytes, max_bytes);
    };
    let is_json = text.trim_start().starts_with(['{', '['])
        && front_http_common::parse_json::<IgnoredAny>(bytes).is_ok();
    Data {
        size: bytes.len(),
        format: if is_json {
            DataFormat::Json
        } else {
            DataFormat::Text
        },
        text: Some(truncate_text(text, max_bytes)),
        truncated: bytes.len() > max_bytes,
        ..Data::default()
    }
}

fn render_binary(bytes: &[u8], max_bytes: usize) -> Data {
    Data {
        size: bytes.len(),
        base64: Some(BASE64_STANDARD.encode(bytes.get(..max_bytes).unwrap_or(bytes))),
        truncated: bytes.len() > max_bytes,
        ..Data::default()
    }
}

fn truncate_text(text: &str, max_bytes: usize) -> String {
    (0..=max_bytes.min(text.len()))
        .rev()
        .find_map(|end| text.get(..end))
        .unwrap_or_default()
        .to_owned()
}
