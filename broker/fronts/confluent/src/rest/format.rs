//! Embedded formats: how keys and values in JSON become record bytes.

use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use front_http_common::{Rejection, charge_json};
use mainstem_core::budget::Charge;
use mainstem_schema_registry::{self as registry, Definition, Schema, SchemaId, VersionId};
use serde::{Deserialize, Serialize};

use crate::rest::error::{Code, Result};

pub(crate) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Limit on the encoded size of one request's records. A schema's defaults can make a record far larger than its JSON.
const MAX_ENCODED_BYTES: usize = 128 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Format {
    #[default]
    Binary,
    Json,
    Avro,
    JsonSchema,
    Protobuf,
    /// Only for producing with v3.
    String,
}

impl Format {
    pub(crate) const V2: [Self; 5] = [
        Self::Binary,
        Self::Json,
        Self::Avro,
        Self::JsonSchema,
        Self::Protobuf,
    ];

    pub(crate) fn name(self) -> &'static str {
        ["binary", "json", "avro", "jsonschema", "protobuf", "string"][self as usize]
    }

    pub(crate) fn media_type(self) -> String {
        format!("application/vnd.kafka.{}.v2+json", self.name())
    }

    pub(crate) fn schema_format(self) -> Option<registry::Format> {
        match self {
            Self::Avro => Some(registry::Format::Avro),
            Self::JsonSchema => Some(registry::Format::Json),
            Self::Protobuf => Some(registry::Format::Protobuf),
            Self::Binary | Self::Json | Self::String => None,
        }
    }
}

impl FromStr for Format {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let found = Self::V2
            .into_iter()
            .chain([Self::String])
            .find(|format| format.name().eq_ignore_ascii_case(name));
        found.ok_or("unknown format; supported: binary, json, avro, jsonschema, protobuf")
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Deserialize)]
pub(crate) enum SubjectNameStrategy {
    #[default]
    #[serde(rename = "TOPIC_NAME")]
    Topic,
    #[serde(rename = "RECORD_NAME")]
    Record,
    #[serde(rename = "TOPIC_RECORD_NAME")]
    TopicRecord,
}

/// A request's choice of format and schema for keys or values. Without `id`, `text` or `version`, the subject's latest schema is
/// used.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct SchemaSelector {
    pub(crate) is_key: bool,
    pub(crate) format: Option<Format>,
    pub(crate) subject: Option<String>,
    pub(crate) strategy: SubjectNameStrategy,
    pub(crate) id: Option<u32>,
    pub(crate) text: Option<String>,
    pub(crate) version: Option<u32>,
}

/// Encodes keys or values. Its serialized form is v3's description of a produced key or value.
#[derive(Clone, Serialize)]
pub(crate) struct Encoder {
    #[serde(rename = "type")]
    format: Format,
    #[serde(flatten)]
    pub(crate) schema: Option<RegisteredSchema>,
}

#[derive(Clone, Serialize)]
pub(crate) struct RegisteredSchema {
    subject: String,
    pub(crate) schema_id: u32,
    schema_version: u32,
    #[serde(skip)]
    parsed: Arc<Schema>,
}

impl SchemaSelector {
    /// Returns the encoder for the selected format and schema, registering `text` if it is new. A schema that is named by ID or
    /// version determines the format.
    pub(crate) async fn resolve(&self, registry: &registry::Scope, topic: &str) -> Result<Arc<Encoder>> {
        let expected = self.format.and_then(Format::schema_format);
        if let (Some(format), None) = (self.format, expected) {
            return Ok(Arc::new(Encoder { format, schema: None }));
        }
        let version = if let Some(id) = self.id {
            let subject = self.subject(topic, registry.schema(id).await?.name())?;
            let (_, version) = registry.by_id(SchemaId::Id(id), &subject).await?;
            let version = Some(version).filter(|version| version.subject == subject);
            version.ok_or_else(|| {
                Code::SERIALIZATION.with_message(format!(
                    "schema {id} is not registered under the subject {subject}"
                ))
            })?
        } else if let Some(text) = &self.text {
            let format =
                expected.ok_or_else(|| Code::BAD_REQUEST.with_message("'schema' requires 'type'"))?;
            let subject = match self.strategy {
                SubjectNameStrategy::Topic => self.subject(topic, None)?,
                _ => self.subject(topic, registry.parse(Definition::new(format, text)).await?.name())?,
            };
            registry.register(&subject, Definition::new(format, text)).await?
        } else {
            registry
                .version(
                    &self.subject(topic, None)?,
                    self.version.map_or(VersionId::Latest, VersionId::Number),
                )
                .await?
        };
        let (view, found) = registry.by_id(SchemaId::Id(version.id), &version.subject).await?;
        let parsed = registry::compute(move || view.parse(&found)).await??;
        let format = Format::V2
            .into_iter()
            .find(|format| format.schema_format() == Some(parsed.format()))
            .unwrap_or_default();
        let schema = RegisteredSchema {
            subject: version.subject,
            schema_id: version.id,
            schema_version: version.version,
            parsed,
        };
        Ok(Arc::new(Encoder {
            format,
            schema: Some(schema),
        }))
    }

    fn subject(&self, topic: &str, record: Option<&str>) -> Result<String> {
        match (&self.subject, self.strategy, record) {
            (Some(subject), ..) => Ok(subject.clone()),
            (_, SubjectNameStrategy::Topic, _) => {
                Ok(format!("{topic}-{}", if self.is_key { "key" } else { "value" }))
            }
            (_, SubjectNameStrategy::Record, Some(record)) => Ok(record.to_owned()),
            (_, SubjectNameStrategy::TopicRecord, Some(record)) => Ok(format!("{topic}-{record}")),
            _ => Err(Code::BAD_REQUEST.with_message(
                "this subject_name_strategy requires the 'schema' or 'schema_id' of a named type",
            )),
        }
    }
}

/// A key or value as valid JSON text; `None` is null.
pub(crate) type Datum = Option<(Arc<Encoder>, Bytes)>;

/// Encodes keys and values, off the async runtime if any has a schema. `charge` accounts for the memory needed to parse each
/// one.
pub(crate) async fn encode(data: Vec<Datum>, mut charge: Charge) -> Result<Vec<Result<Option<Bytes>>>> {
    let has_schema = data.iter().flatten().any(|(encoder, _)| encoder.schema.is_some());
    let job = move || {
        let mut total = 0;
        let mut encode_datum = |(encoder, json): (Arc<Encoder>, Bytes)| {
            if total >= MAX_ENCODED_BYTES {
                return Err(Code::TOO_LARGE.with_message("the encoded records are too large"));
            }
            if encoder.schema.is_some() {
                charge_json(&mut charge, &json).map_err(Rejection::from)?;
            }
            encoder.encode(json).inspect(|bytes| total += bytes.len())
        };
        data.into_iter()
            .map(|datum| datum.map(&mut encode_datum).transpose())
            .collect()
    };
    Ok(if has_schema {
        registry::compute(job).await?
    } else {
        job()
    })
}

impl Encoder {
    fn encode(&self, json: Bytes) -> Result<Bytes> {
        let text = || {
            serde_json::from_slice::<String>(&json).map_err(|_| {
                Code::BAD_REQUEST.with_message(format!("{} data must be a JSON string", self.format.name()))
            })
        };
        Ok(match (&self.schema, self.format) {
            (Some(schema), _) => {
                let encoded = schema.parsed.encode_text(schema.schema_id, &minify(json));
                encoded
                    .map_err(|error| Code::BAD_REQUEST.with_message(error))?
                    .into()
            }
            (None, Format::Binary) => {
                // Base64 rarely contains JSON escapes, so the text is first decoded in place.
                let direct = json
                    .strip_prefix(b"\"")
                    .and_then(|rest| BASE64.decode(rest.strip_suffix(b"\"")?).ok());
                direct.map_or_else(|| decode_base64(&text()?), Ok)?.into()
            }
            (None, Format::String) => text()?.into(),
            (None, _) => minify(json),
        })
    }
}

pub(crate) fn decode_base64(text: &str) -> Result<Vec<u8>> {
    BASE64
        .decode(text)
        .map_err(|error| Code::BAD_REQUEST.with_message(format!("invalid base64: {error}")))
}

/// Removes insignificant whitespace, so that equal keys share a partition. Numbers and the order of fields stay as they are.
fn minify(json: Bytes) -> Bytes {
    if json.starts_with(b"\"") || json.iter().copied().min() > Some(b' ') {
        return json;
    }
    let mut text = json.to_vec();
    let mut in_string = false;
    let mut is_escaped = false;
    text.retain(|byte| {
        in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        in_string || *byte > b' '
    });
    text.into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn minified_json_equals_compact_json(key in r#"[a \\"\n]{0,6}"#, text in r#"[é \\"{]{0,6}"#) {
            let value = json!({key: [text, 1.5, {}]});
            prop_assert_eq!(minify(format!("{value:#}").into()), value.to_string());
        }

        #[test]
        fn base64_survives_json_escapes(bytes: Vec<u8>) {
            let json = json!(BASE64.encode(&bytes)).to_string().replace('/', "\\/");
            let encoder = Encoder { format: Format::Binary, schema: None };
            prop_assert_eq!(encoder.encode(json.into()).unwrap(), bytes);
        }
    }
}
