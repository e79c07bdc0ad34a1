//! AMQP 0-9-1 properties. AMQP consumers receive exactly what an AMQP publisher sent, including the types of header values.

mod deaths;

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use wire_amqp::{MAX_SHORT_STRING_BYTES, Properties, ShortBytes, Table, Value};

use crate::block::{self, Header, Tag, Writer};
use crate::table::{
    self, AMQP_PROPERTIES, CONTENT_TYPE, CORRELATION_ID, DEATHS, DELAY, EXCHANGE, EXPIRATION, MESSAGE_ID,
    OFFSET, PRIORITY, REPLY_TO, ROUTING_KEY, USER_ID,
};
use crate::{imported, reply, routing};

const NO_PROPERTIES: [u8; 2] = [0, 0];

/// The exchange and the routing key; `None` for a message published directly to its queue.
pub type ExchangeRoute<'a> = Option<(&'a str, &'a [u8])>;

/// The string properties, each with its cross-protocol header name.
fn string_properties<'p, 'a>(
    properties: &'p mut Properties<'a>,
) -> [(&'static str, &'p mut Option<ShortBytes<'a>>); 10] {
    [
        (CONTENT_TYPE, &mut properties.content_type),
        ("content-encoding", &mut properties.content_encoding),
        (CORRELATION_ID, &mut properties.correlation_id),
        (REPLY_TO, &mut properties.reply_to),
        (EXPIRATION, &mut properties.expiration),
        (MESSAGE_ID, &mut properties.message_id),
        ("type", &mut properties.kind),
        (USER_ID, &mut properties.user_id),
        ("app-id", &mut properties.app_id),
        ("cluster-id", &mut properties.cluster_id),
    ]
}

/// Builds the header block for the encoded properties `raw`. The caller has validated `user_id`.
pub fn encode(route: ExchangeRoute<'_>, raw: &[u8]) -> Vec<u8> {
    let mut writer = Writer::default();
    if raw != NO_PROPERTIES {
        let lines = to_header_block(Properties::parse(raw).unwrap_or_default());
        writer = Writer::without(&lines, |_| false);
        // Earlier releases ignore tags and do not decode binary values.
        let needs_tags = |header: Header<'_>| {
            header.tag == Tag::User && table::is_property(&header.name)
                || std::str::from_utf8(&header.value).is_err()
        };
        if block::headers(&lines).any(needs_tags) || properties_from_headers(&lines) != raw {
            writer.write_plain(AMQP_PROPERTIES, STANDARD_NO_PAD.encode(raw));
        }
    }
    if let Some((exchange, key)) = route {
        writer.write_property(EXCHANGE, exchange);
        writer.write_property(ROUTING_KEY, key);
    }
    writer.finish()
}

/// Builds a header block with one line for each property and table entry that other protocols can read.
fn to_header_block(mut properties: Properties<'_>) -> Vec<u8> {
    let mut writer = Writer::default();
    for (name, value) in string_properties(&mut properties) {
        value
            .iter()
            .for_each(|value| writer.write_property(name, value.0));
    }
    for (name, value) in [
        (PRIORITY, properties.priority.map(u64::from)),
        ("timestamp", properties.timestamp),
    ] {
        value
            .iter()
            .for_each(|value| writer.write_property(name, value.to_string()));
    }
    if let Some(mode) = properties.delivery_mode {
        writer.write_property("persistent", if mode == 2 { "true" } else { "false" });
    }
    for (ShortBytes(name), value) in properties.headers.unwrap_or_default().iter() {
        match to_bytes(name, value) {
            // An ID that is too long for the native field is delivered, and echoed, as a header.
            Some(id) if name == CORRELATION_ID.as_bytes() && id.len() > MAX_SHORT_STRING_BYTES => {
                writer.write_property(CORRELATION_ID, id)
            }
            Some(value) if !name.is_empty() => writer.write_user(name, &value),
            _ => {}
        }
    }
    writer.finish()
}

/// Converts a table value to text. Returns `None` for values without a text form, such as tables.
fn to_bytes<'a>(name: &[u8], value: Value<'a>) -> Option<Cow<'a, [u8]>> {
    let text = match value {
        Value::Text(bytes) | Value::Bytes(bytes) => return Some(bytes.into()),
        Value::Array(array) if name == DEATHS.as_bytes() => deaths::from_array(array)?.to_json(),
        Value::Bool(value) => value.to_string(),
        Value::F32(value) => value.to_string(),
        Value::F64(value) => value.to_string(),
        value => value.integer()?.to_string(),
    };
    Some(text.into_bytes().into())
}

/// The route and properties that an AMQP consumer receives with the body.
#[derive(Debug, PartialEq, Eq)]
pub struct DecodedMessage {
    pub exchange: Vec<u8>,
    pub routing_key: Vec<u8>,
    /// In AMQP's wire encoding.
    pub properties: Vec<u8>,
}

impl DecodedMessage {
    /// Decodes the header block of a message stored in `queue`.
    pub fn read(block: &[u8], queue: &str) -> Self {
        let (exchange, routing_key) = routing::route(block).unwrap_or_else(|| (String::new(), queue.into()));
        Self {
            exchange: exchange.into_bytes(),
            routing_key,
            properties: original_properties(block).unwrap_or_else(|| properties_from_headers(block)),
        }
    }

    /// The properties with `x-delivery-count` set to the number of earlier deliveries.
    pub fn with_delivery_count(&self, earlier_deliveries: u64) -> Vec<u8> {
        let count = Value::I64(i64::try_from(earlier_deliveries).unwrap_or(i64::MAX));
        encode_with_fields(
            Properties::parse(&self.properties).unwrap_or_default(),
            &[(b"x-delivery-count", count)],
        )
    }
}

fn headers_without_route(block: &[u8]) -> Vec<Header<'_>> {
    let mut headers = table::common_headers(block);
    headers.retain(|header| !header.is_trusted(EXCHANGE) && !header.is_trusted(ROUTING_KEY));
    headers
}

/// Decodes the publisher's original properties from the `AMQP-Properties` header, if present, and applies the broker's later
/// changes to the headers and the expiration.
fn original_properties(block: &[u8]) -> Option<Vec<u8>> {
    let raw = STANDARD_NO_PAD
        .decode(block::find_trusted(block, AMQP_PROPERTIES)?.value)
        .ok()?;
    let mut properties = Properties::parse(&raw).ok()?;
    let published = to_header_block(properties);
    let published: HashMap<_, _> = block::headers(&published)
        .map(|header| (header.name, header.value))
        .collect();
    let mut added = headers_without_route(block);
    if !added.iter().any(|header| header.is_trusted(EXPIRATION)) {
        properties.expiration = None;
    }
    added.retain(|header| {
        let is_updated = header.is(OFFSET) || header.is(DELAY) || crate::deaths::is_history(&header.name);
        header.tag.is_trusted()
            && published
                .get(&*header.name)
                .is_none_or(|value| is_updated && *value != header.value)
    });
    Some(encode_with_headers(properties, &added))
}

/// Rewrites the value of an `AMQP-Properties` line as [`imported`] does the other lines. `reply` may be empty.
pub(crate) fn for_other_account(encoded: &[u8], reply: &[u8]) -> Option<String> {
    let raw = STANDARD_NO_PAD.decode(encoded).ok()?;
    let mut properties = Properties::parse(&raw).ok()?;
    let key = reply::to_routing_key(reply);
    properties.reply_to = (!reply.is_empty()).then_some(ShortBytes(&key));
    properties.user_id = None;
    Some(STANDARD_NO_PAD.encode(without_request_info(properties)))
}

/// Encodes the properties without a `Nats-Request-Info` header.
pub fn without_request_info(properties: Properties<'_>) -> Vec<u8> {
    let mut buffer = Vec::new();
    let mut properties = properties;
    if let Some(table) = properties.headers {
        let kept: Vec<_> = table
            .iter()
            .filter(|(name, _)| !imported::is_request_info(name.0))
            .map(|(name, value)| (String::from_utf8_lossy(name.0), value))
            .filter(|(name, _)| name.len() <= MAX_SHORT_STRING_BYTES)
            .collect();
        let kept = kept.iter().map(|(name, value)| (&**name, *value));
        properties.headers = Some(Table::build(&mut buffer, kept));
    }
    encode_with_fields(properties, &[])
}

fn properties_from_headers(block: &[u8]) -> Vec<u8> {
    let mut headers = headers_without_route(block);
    let is_from_amqp =
        reply::native_address(block).is_some_and(|to| to.is(REPLY_TO) && !to.value.starts_with(b"/"));
    if !is_from_amqp && let Some(subject) = reply::subject(block) {
        headers.retain(|header| !header.is(REPLY_TO) || header.tag == Tag::User);
        let name = REPLY_TO.as_bytes().into();
        let value = reply::to_routing_key(&subject).into();
        headers.insert(
            0,
            Header {
                tag: Tag::Property,
                name,
                value,
            },
        );
    }
    let mut properties = Properties::default();
    let mut fields: Vec<_> = headers
        .iter()
        .filter(|&header| !set_property(&mut properties, header))
        .cloned()
        .collect();
    properties.message_id = properties
        .message_id
        .or_else(|| as_short_string(table::message_id(&headers)?));
    fields.retain(|field| {
        !field.is(table::STOMP_MESSAGE_ID) || properties.message_id.is_none_or(|id| *id.0 != *field.value)
    });
    encode_with_headers(properties, &fields)
}

fn as_short_string<'a>(header: &'a Header<'_>) -> Option<ShortBytes<'a>> {
    (header.value.len() <= MAX_SHORT_STRING_BYTES).then_some(ShortBytes(&header.value))
}

/// Sets the AMQP property that has the header's name. Returns false if the header belongs in the `headers` table instead.
fn set_property<'a>(properties: &mut Properties<'a>, header: &'a Header<'_>) -> bool {
    fn set_if_unset<T>(field: &mut Option<T>, value: Option<T>) -> bool {
        field.is_none() && value.map(|value| *field = Some(value)).is_some()
    }
    match &*header.name {
        _ if !header.may_set_property() => false,
        b"priority" => set_if_unset(&mut properties.priority, header.number()),
        b"timestamp" => set_if_unset(&mut properties.timestamp, header.number()),
        b"persistent" => set_if_unset(
            &mut properties.delivery_mode,
            Some(1 + u8::from(header.value.eq_ignore_ascii_case(b"true"))),
        ),
        _ => string_properties(properties)
            .into_iter()
            .any(|(name, field)| header.is(name) && set_if_unset(field, as_short_string(header))),
    }
}

/// Encodes the properties with `headers` added to their table, restoring the AMQP types of the broker's own headers.
fn encode_with_headers(properties: Properties<'_>, headers: &[Header<'_>]) -> Vec<u8> {
    let mut buffer = Vec::new();
    let history = headers.iter().find(|header| header.is_trusted(DEATHS));
    let history = history.and_then(|header| deaths::to_array(&header.value, &mut buffer));
    let mut fields = Vec::new();
    for header in headers {
        let typed = if header.is_trusted(DEATHS) {
            history
        } else if header.is(OFFSET) || header.is(DELAY) {
            header.number().map(Value::I64)
        } else {
            std::str::from_utf8(&header.value)
                .is_err()
                .then_some(Value::Bytes(&header.value))
        };
        fields.push((&*header.name, typed.unwrap_or(Value::Text(&header.value))));
    }
    encode_with_fields(properties, &fields)
}

/// Encodes the properties with `fields` in their table, in place of any entries of the same names.
fn encode_with_fields(properties: Properties<'_>, fields: &[(&[u8], Value<'_>)]) -> Vec<u8> {
    let mut buffer = Vec::new();
    let mut raw = Vec::new();
    let mut headers = properties.headers;
    if !fields.is_empty() {
        let replaced: HashSet<_> = headers
            .iter()
            .flat_map(|_| fields)
            .map(|(name, _)| *name)
            .collect();
        let kept = headers
            .unwrap_or_default()
            .iter()
            .map(|(name, value)| (name.0, value));
        let all = kept
            .filter(|(name, _)| !replaced.contains(name))
            .chain(fields.iter().copied());
        let all: Vec<_> = all
            .map(|(name, value)| (String::from_utf8_lossy(name), value))
            .collect();
        let fitting = all
            .iter()
            .filter(|(name, _)| name.len() <= MAX_SHORT_STRING_BYTES);
        headers = Some(Table::build(
            &mut buffer,
            fitting.map(|(name, value)| (&**name, *value)),
        ));
    }
    wire_amqp::encode::properties(
        &mut raw,
        &Properties {
            headers,
            ..properties
        },
    );
    raw
}

#[cfg(test)]
mod tests;
