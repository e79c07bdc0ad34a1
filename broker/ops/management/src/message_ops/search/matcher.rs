//! A search's conditions, and whether a message meets them.
//!
//! This crate is compiled with little optimization, so `regex` does every pass over a payload. JSON is parsed only if it can
//! contain the wanted value.

use std::ops::Range;

use regex::bytes::Regex;
use serde::{Deserialize, Serialize};

use super::field::{Field, has_value};
use super::text::Text;
use crate::message_ops::payload::{Decoding, FieldKind, KEY, RecordField, Renderer, VALUE};
use crate::message_ops::{parse_time, require};
use crate::model::messages::{DataFormat, MessageQuery, ScanCounts};
use crate::{Kind, Result};

const MAX_CONDITION_BYTES: usize = 1024;

/// The conditions of a message search. Adding a field requires renaming the inter-node call, because an older node would ignore
/// the field and return wrong matches.
#[derive(Clone, Deserialize, Serialize)]
pub(in crate::message_ops) struct Conditions {
    text: Option<String>,
    key: Option<String>,
    header: Option<Named>,
    field: Option<Named>,
    pub(super) since_ns: Option<u64>,
    pub(super) until_ns: Option<u64>,
    pub(super) decoding: Decoding,
}

/// A condition on a header or a JSON field, written as `NAME` or `NAME=VALUE`.
#[derive(Clone, Deserialize, Serialize)]
struct Named {
    name: String,
    value: Option<String>,
}

impl Conditions {
    /// Parses a query's search conditions. Returns `None` if the query has no condition.
    pub(in crate::message_ops) fn from_query(query: &MessageQuery) -> Result<Option<Self>> {
        let given = [
            &query.search,
            &query.key,
            &query.header,
            &query.field,
            &query.since,
            &query.until,
        ]
        .map(|text| text.as_deref().filter(|text| !text.is_empty()));
        if given.iter().all(Option::is_none) {
            return Ok(None);
        }
        require(
            given
                .iter()
                .flatten()
                .all(|text| text.len() <= MAX_CONDITION_BYTES),
            &format!("search, key, header and field must each be at most {MAX_CONDITION_BYTES} bytes"),
        )?;
        let [text, key, header, field, since, until] = given;
        let conditions = Self {
            text: text.map(str::to_owned),
            key: key.map(str::to_owned),
            header: header.map(Named::parse).transpose()?,
            field: field.map(Named::parse).transpose()?,
            since_ns: since.map(parse_time).transpose()?,
            until_ns: until.map(parse_time).transpose()?,
            decoding: Decoding::requested(query, Decoding::Readable),
        };
        require(
            conditions.until_ns.is_none() || conditions.since_ns <= conditions.until_ns,
            "the time range ends before it begins",
        )?;
        Ok(Some(conditions))
    }

    /// Whether the search examines message keys or values, which may need schemas to decode.
    pub(super) fn reads_data(&self) -> bool {
        self.text.is_some() || self.key.is_some() || self.field.is_some()
    }
}

impl Named {
    fn parse(text: &str) -> Result<Self> {
        let (name, value) = text
            .split_once('=')
            .map_or((text, None), |(name, value)| (name, Some(value)));
        require(!name.is_empty(), "header and field must be NAME or NAME=VALUE")?;
        Ok(Self {
            name: name.to_owned(),
            value: value.map(str::to_owned),
        })
    }
}

/// A message to test against the search conditions, before schema decoding.
pub(super) struct Candidate<'a> {
    pub(super) time_ns: i128,
    /// The message's address, such as its subject. `None` for a Kafka record.
    pub(super) address: Option<&'a [u8]>,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    /// The names and values of the message's headers and properties.
    pub(super) headers: &'a [(&'a [u8], &'a [u8])],
}

pub(super) struct Matcher {
    conditions: Conditions,
    period: Range<i128>,
    text: Option<Text>,
    /// A prefilter for the field condition: JSON is parsed only if it contains the wanted value or an escape sequence.
    field_hint: Option<Regex>,
    renderer: Renderer,
    topic: Option<String>,
}

impl Matcher {
    pub(super) fn new(conditions: Conditions, renderer: Renderer, topic: Option<String>) -> Result<Self> {
        let invalid = |error| Kind::Invalid.with(format!("invalid search: {error}"));
        let text = conditions.text.as_deref();
        let field_value = conditions.field.as_ref().and_then(|field| field.value.as_deref());
        Ok(Self {
            period: conditions.since_ns.map_or(i128::MIN, i128::from)
                ..conditions.until_ns.map_or(i128::MAX, i128::from),
            text: text.map(Text::new).transpose().map_err(invalid)?,
            field_hint: field_value
                .map(|value| Regex::new(&format!(r"{}|\\", regex::escape(value))))
                .transpose()
                .map_err(invalid)?,
            conditions,
            renderer,
            topic,
        })
    }

    /// Adds a message to the scan statistics, and returns whether it meets all search conditions.
    pub(super) fn examine(&mut self, message: &Candidate<'_>, counts: &mut ScanCounts) -> bool {
        let mut bytes = message.key.map_or(0, <[u8]>::len) + message.value.map_or(0, <[u8]>::len);
        for (name, value) in message.headers {
            bytes += name.len() + value.len();
        }
        counts.messages += 1;
        counts.bytes += bytes as u64;
        let mut is_undecoded = false;
        let is_match = self.period.contains(&message.time_ns)
            && self.has_header(message)
            && self.has_data(message, &mut is_undecoded);
        counts.undecoded += u64::from(is_undecoded);
        is_match
    }

    fn has_header(&self, message: &Candidate<'_>) -> bool {
        self.conditions.header.as_ref().is_none_or(|wanted| {
            message.headers.iter().any(|(name, value)| {
                name.eq_ignore_ascii_case(wanted.name.as_bytes())
                    && wanted.value.as_ref().is_none_or(|text| text.as_bytes() == *value)
            })
        })
    }

    fn has_data(&mut self, message: &Candidate<'_>, is_undecoded: &mut bool) -> bool {
        let Conditions { key, field, .. } = &self.conditions;
        let mut decode = |FieldKind { role, header }, bytes: Option<&[u8]>, is_needed: bool| {
            if !is_needed {
                return None;
            }
            let prefix = message
                .headers
                .iter()
                .rfind(|(name, _)| *name == header.as_bytes());
            let part = RecordField {
                role,
                prefix: prefix.map(|(_, value)| *value),
                bytes: bytes?,
            };
            part.schema_id()?;
            let decoded = self.renderer.decoded_text(&part, self.topic.as_deref());
            *is_undecoded |= decoded.is_err();
            decoded.ok()?
        };
        // Test the key, then the text, then the JSON field. The value is decoded only if the key matches.
        let decoded_key = decode(KEY, message.key, key.is_some() || self.text.is_some());
        if let Some(key) = key
            && ![message.key, message.address].contains(&Some(key.as_bytes()))
            && !decoded_key.as_ref().is_some_and(|(_, json)| has_value(json, key))
        {
            return false;
        }
        let decoded_value = decode(VALUE, message.value, field.is_some() || self.text.is_some());
        let value = shown(decoded_value.as_ref(), message.value);
        if let Some(text) = &self.text {
            let contains = |part: &[u8]| !part.is_empty() && text.is_in(part);
            let is_found = contains(value)
                || contains(shown(decoded_key.as_ref(), message.key))
                || message.address.is_some_and(contains)
                || message.headers.iter().any(|(_, value)| contains(value));
            if !is_found {
                return false;
            }
        }
        field.as_ref().is_none_or(|wanted| {
            let field = Field {
                expected: wanted.value.as_deref(),
                has_unions: matches!(decoded_value, Some((DataFormat::Avro, _))),
            };
            self.field_hint.as_ref().is_none_or(|hint| hint.is_match(value))
                && str::from_utf8(value).is_ok_and(|json| field.is_in(json, &wanted.name))
        })
    }
}

fn shown<'a>(decoded: Option<&'a (DataFormat, String)>, stored: Option<&'a [u8]>) -> &'a [u8] {
    decoded.map_or(stored.unwrap_or_default(), |(_, json)| json.as_bytes())
}
