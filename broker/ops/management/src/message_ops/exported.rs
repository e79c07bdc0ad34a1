//! Converts an exported message for import into a stream, topic, queue or bucket, whichever kind it was exported from.

use std::collections::BTreeMap;
use std::str::FromStr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use mainstem_message::{amqp, kafka};
use wire_amqp::{MAX_SHORT_STRING_BYTES, Properties, ShortBytes, Table, Value};

use super::model::{ExportedData, ExportedMessage};
use super::require;
use crate::{Kind, Result};

type Header = (String, Option<Vec<u8>>);

pub(super) struct Exported {
    pub(super) partition: Option<i32>,
    pub(super) address: String,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    headers: Vec<Header>,
    properties: BTreeMap<String, String>,
    amqp_properties: Option<Vec<u8>>,
    header_block: Option<Vec<u8>>,
}

impl Exported {
    pub(super) fn decode(message: ExportedMessage) -> Result<Self> {
        let headers = message
            .headers
            .into_iter()
            .map(|header| Ok((header.name, decode_data(header.value)?)));
        Ok(Self {
            partition: message.partition,
            address: message.address,
            key: decode_data(message.key)?,
            value: decode_data(message.value)?,
            headers: headers.collect::<Result<_>>()?,
            properties: message.properties,
            amqp_properties: message
                .amqp_properties
                .as_deref()
                .map(decode_base64)
                .transpose()?,
            header_block: message.header_block.as_deref().map(decode_base64).transpose()?,
        })
    }

    pub(super) fn payload(&self) -> &[u8] {
        self.value.as_deref().unwrap_or_default()
    }

    /// The message's exchange: present only for a queue's message, and empty for the default exchange.
    pub(super) fn exchange(&self) -> Option<&str> {
        self.properties.get("exchange").map(String::as_str)
    }

    pub(super) fn numeric_property<T: FromStr>(&self, property: &str) -> Result<Option<T>> {
        let invalid = |_| Kind::Invalid.with(format!("{property} must be an integer in its valid range"));
        let text = self.properties.get(property);
        text.map(|text| text.parse().map_err(invalid)).transpose()
    }

    /// Builds the header block. It is untrusted client input: convert or sanitize it before storing it.
    pub(super) fn to_header_block(&self) -> Result<Vec<u8>> {
        Ok(match &self.header_block {
            Some(to_header_block) => to_header_block.clone(),
            None if self.exchange().is_some() => amqp::encode(None, &self.amqp_properties()?),
            None => kafka::encode(self.key.as_deref(), self.plain_headers()),
        })
    }

    /// The headers for a Kafka record. They include the properties of a queue's message.
    pub(super) fn record_headers(&self) -> Result<Vec<Header>> {
        if self.exchange().is_none() {
            return Ok(self.headers.clone());
        }
        let to_header_block = self.to_header_block()?;
        let headers = kafka::decode(&to_header_block).headers.into_iter();
        Ok(headers
            .map(|(name, value)| (super::lossy_text(&name), Some(value.into_owned())))
            .collect())
    }

    /// The encoded properties for a queue.
    pub(super) fn amqp_properties(&self) -> Result<Vec<u8>> {
        match &self.amqp_properties {
            Some(encoded) => {
                Properties::parse(encoded)
                    .map_err(|error| Kind::Invalid.with(format!("invalid amqp_properties: {error}")))?;
                Ok(encoded.clone())
            }
            None if self.exchange().is_some() => self.rebuild_amqp_properties(),
            None => Ok(amqp::DecodedMessage::read(&self.to_header_block()?, "").properties),
        }
    }

    /// Rebuilds AMQP properties from the listed `properties` and `headers`, for an export that lacks `amqp_properties`. Header
    /// types are lost.
    fn rebuild_amqp_properties(&self) -> Result<Vec<u8>> {
        let binary_id = self.properties.get("correlation_id_base64");
        let binary_id = binary_id.map(|id| decode_base64(id)).transpose()?;
        let text = |name: &str| {
            self.properties
                .get(name)
                .map(|text| short_bytes(text.as_bytes()))
                .transpose()
        };
        let mut fields = Vec::new();
        for (name, value) in &self.headers {
            short_bytes(name.as_bytes())?;
            let value = match value {
                Some(bytes) if str::from_utf8(bytes).is_ok() => Value::Text(bytes),
                Some(bytes) => Value::Bytes(bytes),
                None => Value::Void,
            };
            fields.push((name.as_str(), value));
        }
        let mut table = Vec::new();
        let persistent = self.properties.get("persistent");
        let properties = Properties {
            content_type: text("content_type")?,
            content_encoding: text("content_encoding")?,
            headers: Some(Table::build(&mut table, fields)).filter(|table| !table.is_empty()),
            delivery_mode: persistent.map(|flag| if flag == "true" { 2 } else { 1 }),
            priority: self.numeric_property("priority")?,
            correlation_id: match &binary_id {
                Some(id) => Some(short_bytes(id)?),
                None => text("correlation_id")?,
            },
            reply_to: text("reply_to")?,
            expiration: text("expiration")?,
            message_id: text("message_id")?,
            timestamp: self.numeric_property("timestamp")?,
            kind: text("type")?,
            user_id: text("user_id")?,
            app_id: text("app_id")?,
            cluster_id: None,
        };
        let mut encoded = Vec::new();
        wire_amqp::encode::properties(&mut encoded, &properties);
        Ok(encoded)
    }

    fn plain_headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.headers
            .iter()
            .map(|(name, value)| (name.as_bytes(), value.as_deref()))
    }
}

fn decode_data(data: Option<ExportedData>) -> Result<Option<Vec<u8>>> {
    let Some(data) = data else { return Ok(None) };
    require(
        !data.truncated,
        "the message is truncated: import an export, not a page",
    )?;
    match (data.base64, data.text) {
        (Some(encoded), _) => decode_base64(&encoded).map(Some),
        (None, Some(text)) => Ok(Some(text.into_bytes())),
        (None, None) => Err(Kind::Invalid.with("a key, value or header needs text or base64")),
    }
}

fn decode_base64(text: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD
        .decode(text)
        .map_err(|error| Kind::Invalid.with(format!("invalid base64: {error}")))
}

pub(super) fn short_bytes(bytes: &[u8]) -> Result<ShortBytes<'_>> {
    require(
        bytes.len() <= MAX_SHORT_STRING_BYTES,
        "an AMQP name or property is longer than 255 bytes",
    )?;
    Ok(ShortBytes(bytes))
}
