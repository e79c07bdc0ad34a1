//! Avro, JSON Schema and Protobuf: parsing, compatibility and conversion to and from JSON.
//!
//! Schemas and data are untrusted, so every operation has a limit on its depth and its work. The crate does no I/O: references
//! resolve only to the given [`Dependency`] list and to built-in Protobuf files.

mod avro;
mod budget;
mod json;
mod protobuf;
mod readable;
#[cfg(test)]
mod tests;
mod wire;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::avro::Strictness;
pub use self::avro::resolve as resolve_avro;
use self::budget::Budget;
pub use self::wire::{Guid, SchemaId, schema_id};

/// Maximum size of a schema's text.
pub const MAX_SCHEMA_BYTES: usize = 1 << 20;
/// Maximum total size of a schema's dependencies.
pub const MAX_DEPENDENCY_BYTES: usize = 4 << 20;
/// A stack of this size suffices for any input.
pub const STACK_SIZE: usize = 32 << 20;
/// Maximum length of a name. Qualified names repeat their prefix, so long ones would multiply a schema's size.
const MAX_NAME_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    #[default]
    Avro,
    Json,
    Protobuf,
}

impl Format {
    pub const ALL: [Self; 3] = [Self::Json, Self::Protobuf, Self::Avro];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Format {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self, Error> {
        let format = Self::ALL.into_iter().find(|format| format.as_str() == name);
        format.ok_or_else(|| invalid(format!("unknown schema type {name}")))
    }
}

/// A referenced schema. `name` is the Avro type name, the `$ref` URL or the import path.
#[derive(Clone, Debug)]
pub struct Dependency {
    pub name: String,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("invalid schema: {0}")]
    InvalidSchema(String),
    #[error("data does not match the schema: {0}")]
    InvalidData(String),
    #[error("schema exceeds {MAX_SCHEMA_BYTES} bytes, or its references exceed {MAX_DEPENDENCY_BYTES} bytes")]
    TooLarge,
    #[error("schema or data is too deeply nested or too complex")]
    TooComplex,
}

fn invalid(reason: impl fmt::Display) -> Error {
    Error::InvalidSchema(format!("{:.400}", reason.to_string()))
}

/// How JSON Schema compatibility treats properties that only one side declares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Policy {
    /// Adding a property to an open object is incompatible, because old data may hold any value under that name.
    #[default]
    Strict,
    /// Optional properties may be added and removed.
    Lenient,
}

/// A parsed schema with its references resolved.
#[derive(Debug)]
pub struct Schema {
    text: String,
    parsed: Parsed,
    names: Vec<String>,
    source_bytes: usize,
}

#[derive(Debug)]
enum Parsed {
    Avro(avro::Schema),
    Json(json::Schema),
    Protobuf(protobuf::Schema),
}

impl Schema {
    /// Parses a schema. `dependencies` must be transitive, and list each schema after those that it uses. A Protobuf schema is
    /// `.proto` text or a base64 `FileDescriptorProto`.
    pub fn parse(format: Format, text: &str, dependencies: &[Dependency]) -> Result<Self, Error> {
        let dependency_bytes: usize = dependencies.iter().map(|dependency| dependency.text.len()).sum();
        if text.len() > MAX_SCHEMA_BYTES || dependency_bytes > MAX_DEPENDENCY_BYTES {
            return Err(Error::TooLarge);
        }
        let (parsed, text) = match format {
            Format::Avro => {
                avro::parse(text, dependencies).map(|(schema, text)| (Parsed::Avro(schema), text))?
            }
            Format::Json => (Parsed::Json(json::parse(text, dependencies)?), json::minify(text)),
            Format::Protobuf => {
                protobuf::parse(text, dependencies).map(|(schema, text)| (Parsed::Protobuf(schema), text))?
            }
        };
        if text.len() > MAX_SCHEMA_BYTES {
            return Err(Error::TooLarge);
        }
        let names = match &parsed {
            Parsed::Avro(schema) => vec![schema.name().to_owned()],
            Parsed::Json(schema) => schema.title.iter().cloned().collect(),
            Parsed::Protobuf(schema) => protobuf::messages(&schema.file)
                .iter()
                .map(|message| message.full_name().to_owned())
                .collect(),
        };
        Ok(Self {
            source_bytes: text.len() + dependency_bytes,
            text,
            parsed,
            names,
        })
    }

    pub fn format(&self) -> Format {
        match self.parsed {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Json(_) => Format::Json,
            Parsed::Protobuf(_) => Format::Protobuf,
        }
    }

    /// The canonical text, which does not depend on whitespace, comments or redundant Avro namespaces.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The canonical text with insignificant order removed and Protobuf type names fully qualified.
    pub fn normalized(&self) -> Result<String, Error> {
        match &self.parsed {
            Parsed::Avro(_) => Ok(self.text.clone()),
            Parsed::Json(_) => json::normalize(&self.text),
            Parsed::Protobuf(schema) => schema.normalize(),
        }
    }

    /// A base64 `FileDescriptorProto` for Protobuf, otherwise the text.
    pub fn serialized(&self) -> String {
        match &self.parsed {
            Parsed::Protobuf(schema) => schema.serialize(),
            _ => self.text.clone(),
        }
    }

    /// The record name: Avro's full name, JSON Schema's title, or the first Protobuf message.
    pub fn name(&self) -> Option<&str> {
        self.names.first().map(String::as_str)
    }

    /// The names of all record types that this schema's data can have.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Enforces the rules that only a new schema must meet. Parsing does not, and must never get stricter: stored and imported
    /// schemas stay usable.
    pub fn check_new(&self) -> Result<(), Error> {
        match &self.parsed {
            Parsed::Avro(schema) => schema.check_new(&Budget::for_input(self.source_bytes)),
            Parsed::Json(schema) => schema.check_patterns(),
            Parsed::Protobuf(_) => self.check_linked(),
        }
    }

    /// Fails for a Protobuf file that parses, but that `protoc` would refuse.
    pub fn check_linked(&self) -> Result<(), Error> {
        match &self.parsed {
            Parsed::Protobuf(schema) => schema.check_linked(),
            _ => Ok(()),
        }
    }

    /// Whether [`with_format_checks`](Self::with_format_checks) changes which values are valid.
    pub fn has_formats(&self) -> bool {
        matches!(&self.parsed, Parsed::Json(schema) if schema.has_formats)
    }

    /// Makes encoding check JSON Schema's `format`, which is otherwise an annotation.
    pub fn with_format_checks(mut self) -> Self {
        if let Parsed::Json(schema) = &mut self.parsed {
            schema.checks_formats = true;
        }
        self
    }

    /// Estimated memory use, for bounding caches.
    pub fn memory_bytes(&self) -> usize {
        match &self.parsed {
            Parsed::Avro(_) => 1024 + 64 * self.source_bytes,
            Parsed::Json(schema) => self.source_bytes + schema.memory_bytes,
            Parsed::Protobuf(schema) => {
                64 * self.source_bytes + 8192 * (1 + schema.file.parent_pool().all_messages().len())
            }
        }
    }

    /// Returns the first reason why this schema cannot read data written with `writer`, or `None` if it can.
    pub fn incompatibility(&self, writer: &Self, policy: Policy) -> Result<Option<String>, Error> {
        let budget = Budget::for_input(self.source_bytes + writer.source_bytes);
        let outcome = match (&self.parsed, &writer.parsed) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => avro::compare(reader, writer, &budget),
            (Parsed::Json(reader), Parsed::Json(writer)) => json::compare(reader, writer, policy, &budget),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => {
                protobuf::compare(&reader.file, &writer.file, &budget)
            }
            _ => return Ok(Some("the schema types differ".into())),
        };
        budget.check()?;
        Ok(outcome.err().map(|mismatch| mismatch.to_string()))
    }

    /// Converts JSON to Confluent's wire format. Avro accepts its JSON encoding, and also bare union values and omitted fields
    /// that have defaults. As in Java, it drops unknown members and takes `4.0` for an integer. Protobuf uses the first message.
    pub fn encode(&self, id: u32, value: &Value) -> Result<Vec<u8>, Error> {
        self.encode_with(id, None, value, Strictness::Lenient)
    }

    /// Like [`encode`](Self::encode), for the Protobuf message with this full or simple name. It is for values that people
    /// write, so an unknown member is an error in Avro too.
    pub fn encode_message(&self, id: u32, message: Option<&str>, value: &Value) -> Result<Vec<u8>, Error> {
        self.encode_with(id, message, value, Strictness::Strict)
    }

    /// Like [`encode`](Self::encode), from JSON text. JSON Schema keeps that text, so no number is rounded.
    pub fn encode_text(&self, id: u32, text: &[u8]) -> Result<Vec<u8>, Error> {
        let Parsed::Json(schema) = &self.parsed else {
            let value = parse_value(text).map_err(|error| Error::InvalidData(error.to_string()))?;
            return self.encode(id, &value);
        };
        let mut out = wire::header(id);
        json::encode(schema, text, &mut out).map(|()| out)
    }

    fn encode_with(
        &self,
        id: u32,
        message: Option<&str>,
        value: &Value,
        strictness: Strictness,
    ) -> Result<Vec<u8>, Error> {
        let budget = Budget::for_value(value)?;
        let mut out = wire::header(id);
        let outcome = match &self.parsed {
            Parsed::Avro(schema) => avro::encode(schema, value, &Value::Null, strictness, &budget, &mut out),
            Parsed::Json(_) => return self.encode_text(id, value.to_string().as_bytes()),
            Parsed::Protobuf(schema) => {
                protobuf::encode(schema.convertible()?, message, value, &budget, &mut out)
            }
        };
        budget.finish(outcome).map(|()| out)
    }

    /// Converts Confluent's wire format, including its header, to JSON.
    pub fn decode(&self, framed: &[u8]) -> Result<Value, Error> {
        let (_, body) = SchemaId::split(framed)?;
        let budget = Budget::for_input(body.len());
        budget.finish(match &self.parsed {
            Parsed::Avro(schema) => avro::decode(schema, body, &budget),
            Parsed::Json(_) => json::decode(body, &budget),
            Parsed::Protobuf(schema) => {
                protobuf::decode(schema.convertible()?, body, &budget).map(|(_, value)| value)
            }
        })
    }

    /// Like [`decode`](Self::decode), as JSON text. JSON Schema's data keeps its own text, so no number is rounded.
    pub fn decode_text(&self, framed: &[u8]) -> Result<String, Error> {
        let Parsed::Json(_) = &self.parsed else {
            return self.decode(framed).map(|value| value.to_string());
        };
        let (_, body) = SchemaId::split(framed)?;
        let budget = Budget::for_input(body.len());
        budget.finish(json::decode_text(body, &budget))
    }

    /// Like [`decode`](Self::decode), as JSON text with fields in the schema's order. Avro's decimals are exact numbers, and its
    /// dates, times and UUIDs are strings.
    pub fn decode_readable(&self, framed: &[u8]) -> Result<String, Error> {
        let (_, body) = SchemaId::split(framed)?;
        let budget = Budget::for_input(body.len());
        let mut out = String::new();
        let outcome = match &self.parsed {
            Parsed::Avro(schema) => {
                readable::print(Some(schema.shape()), &self.decode(framed)?, &budget, &mut out)
            }
            Parsed::Json(_) => return self.decode_text(framed),
            Parsed::Protobuf(schema) => {
                let file = schema.convertible()?;
                let decoding = Budget::for_input(body.len());
                let (message, value) = decoding.finish(protobuf::decode(file, body, &decoding))?;
                readable::print(Some(message), &value, &budget, &mut out)
            }
        };
        budget.finish(outcome).map(|()| out)
    }

    /// Like [`encode_message`](Self::encode_message), but also accepts what [`decode_readable`](Self::decode_readable) returns. `text` is the
    /// JSON that `value` was parsed from, whose numbers have not been rounded.
    pub fn encode_readable(&self, id: u32, value: &Value, text: &[u8]) -> Result<Vec<u8>, Error> {
        match &self.parsed {
            Parsed::Avro(schema) if schema.has_logical_types() => {
                let budget = Budget::for_value(value)?;
                let literal =
                    readable::parse_literals(text).map_err(|error| Error::InvalidData(error.to_string()))?;
                let mut out = wire::header(id);
                let outcome = avro::encode(schema, value, &literal, Strictness::Strict, &budget, &mut out);
                budget.finish(outcome).map(|()| out)
            }
            Parsed::Json(_) => self.encode_text(id, text),
            _ => self.encode_message(id, None, value),
        }
    }
}

/// Parses JSON that may come from a client.
fn parse_value(json: impl AsRef<[u8]>) -> serde_json::Result<Value> {
    mainstem_text::json::from_slice(json.as_ref())
}

/// Parses a schema document. serde_json limits nesting to 128 levels, and sorts keys.
fn parse_json(text: &str) -> Result<Value, Error> {
    parse_value(text).map_err(invalid)
}
