//! Converts between the sections of AMQP 1.0 and the properties of AMQP 0-9-1, through which all other protocols see a message.

use std::borrow::Cow;

use wire_amqp::{Array, MAX_SHORT_STRING_BYTES, ShortBytes, Table, Value as Field};
use wire_amqp10::{Body, Encoded, Field as _, Map, Message, Properties, Section, Symbol, Timestamp, Value};

use super::Address;
use crate::deaths::is_history;
use crate::table::OFFSET;

/// The `type` of a message whose body is encoded AMQP 1.0 sections.
const ENCODED_BODY_TYPE: &[u8] = b"amqp-1.0";
const TYPE_ANNOTATION: &str = "x-basic-type";
/// Holds the headers that cannot be application properties, because they are tables or arrays.
const COMPOUND_HEADERS_ANNOTATION: &str = "x-opt-headers";
/// The prefix of the annotations with which Qpid JMS describes a message to itself.
const JMS_ANNOTATION_PREFIX: &str = "x-opt-jms-";
const UUID_PREFIX: &str = "urn:uuid:";
const PERSISTENT: u8 = 2;
/// The priority of a JMS message whose header names none.
const DEFAULT_JMS_PRIORITY: u8 = 4;

/// Whether a JMS annotation such as `x-opt-jms-dest` marks its destination as a topic or a temporary topic.
pub fn is_jms_topic(message: &Message<'_>, annotation: &str) -> bool {
    matches!(message.annotations.get(annotation).integer(), Some(1 | 3))
}

/// The message's priority in a queue.
pub fn priority(message: &Message<'_>) -> Option<u8> {
    let is_jms = || message.annotations.get("x-opt-jms-msg-type") != Value::Null;
    message
        .header
        .priority
        .or_else(|| is_jms().then_some(DEFAULT_JMS_PRIORITY))
}

fn format_uuid(bytes: [u8; 16]) -> String {
    format!("{UUID_PREFIX}{}", uuid::Uuid::from_bytes(bytes))
}

/// Reverses [`format_uuid`], for exactly the text that it writes.
fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    let bytes = uuid::Uuid::try_parse(text.strip_prefix(UUID_PREFIX)?)
        .ok()?
        .into_bytes();
    (format_uuid(bytes) == text).then_some(bytes)
}

/// The text or bytes of a value that AMQP 0-9-1 has no type for, or of a message ID.
fn to_bytes(value: Value<'_>) -> Option<Cow<'_, [u8]>> {
    let text = match value {
        Value::String(text) | Value::Symbol(text) => return Some(text.as_bytes().into()),
        Value::Binary(bytes) => return Some(bytes.into()),
        Value::Uuid(bytes) => format_uuid(bytes),
        Value::Char(character) => character.to_string(),
        number => number.integer()?.to_string(),
    };
    Some(text.into_bytes().into())
}

/// Converts a value. The result may borrow from `buffer`.
fn to_field<'a>(value: Value<'a>, buffer: &'a mut Vec<u8>) -> Field<'a> {
    match value {
        Value::Null => Field::Void,
        Value::Bool(flag) => Field::Bool(flag),
        Value::UByte(number) => Field::U8(number),
        Value::UShort(number) => Field::U16(number),
        Value::UInt(number) => Field::U32(number),
        Value::ULong(number) if i64::try_from(number).is_ok() => Field::I64(number as i64),
        Value::Byte(number) => Field::I8(number),
        Value::Short(number) => Field::I16(number),
        Value::Int(number) => Field::I32(number),
        Value::Long(number) => Field::I64(number),
        Value::Float(number) => Field::F32(number),
        Value::Double(number) => Field::F64(number),
        Value::Timestamp(time_ms) => Field::Timestamp(to_seconds(time_ms)),
        Value::Binary(bytes) | Value::Decimal(bytes) => Field::Bytes(bytes),
        Value::String(text) | Value::Symbol(text) => Field::Text(text.as_bytes()),
        Value::ULong(_) | Value::Char(_) | Value::Uuid(_) => {
            *buffer = to_bytes(value).unwrap_or_default().into_owned();
            Field::Text(buffer)
        }
        Value::Described(described) => to_field(described.value(), buffer),
        Value::Map(map) => Field::Table(to_table(named_entries(map), buffer)),
        Value::List(_) | Value::Array(_) => {
            let mut buffers = vec![Vec::new(); value.multiple().count()];
            let elements = value.multiple().zip(&mut buffers);
            Field::Array(Array::build(
                buffer,
                elements.map(|(value, buffer)| to_field(value, buffer)),
            ))
        }
    }
}

fn to_seconds(time_ms: i64) -> u64 {
    u64::try_from(time_ms / 1000).unwrap_or_default()
}

fn to_milliseconds(seconds: u64) -> i64 {
    i64::try_from(seconds.saturating_mul(1000)).unwrap_or(i64::MAX)
}

/// The entries whose keys are text.
pub fn named_entries(map: Map<'_>) -> impl Iterator<Item = (&str, Value<'_>)> {
    map.iter().filter_map(|(key, value)| Some((key.text()?, value)))
}

/// Builds a table in `buffer`, from the entries whose names are short enough for one.
pub fn to_table<'a, 'v>(
    entries: impl Iterator<Item = (&'v str, Value<'v>)>,
    buffer: &'a mut Vec<u8>,
) -> Table<'a> {
    let entries: Vec<_> = entries
        .filter(|(name, _)| name.len() <= MAX_SHORT_STRING_BYTES)
        .collect();
    let mut buffers = vec![Vec::new(); entries.len()];
    let fields = entries.into_iter().zip(&mut buffers);
    Table::build(
        buffer,
        fields.map(|((name, value), buffer)| (name, to_field(value, buffer))),
    )
}

fn short(bytes: Option<&[u8]>) -> Option<ShortBytes<'_>> {
    bytes
        .filter(|bytes| bytes.len() <= MAX_SHORT_STRING_BYTES)
        .map(ShortBytes)
}

fn short_text(text: Option<&str>) -> Option<ShortBytes<'_>> {
    short(text.map(str::as_bytes))
}

/// Returns the message's encoded AMQP 0-9-1 properties.
pub fn to_basic_properties(message: &Message<'_>) -> Vec<u8> {
    let properties = &message.properties;
    let message_id = match properties.message_id {
        Value::Binary(_) => None,
        id => to_bytes(id),
    };
    let message_id = short(message_id.as_deref());
    // A binary correlation ID stays in its field, because an MQTT requester needs it back.
    let correlation_id = to_bytes(properties.correlation_id);
    let correlation_id = short(correlation_id.as_deref());
    let reply_key = properties.reply_to.and_then(|text| {
        let address = Address::parse(text, is_jms_topic(message, "x-opt-jms-reply-to"));
        address.ok()?.to_reply_key()
    });
    let expiration = message.header.ttl.map(|ttl_ms| ttl_ms.to_string());

    let mut headers: Vec<_> = named_entries(message.application_properties).collect();
    headers.extend(named_entries(message.annotations).filter(|(name, _)| {
        name.starts_with("x-") && !name.starts_with(JMS_ANNOTATION_PREFIX) && *name != TYPE_ANNOTATION
    }));
    for (name, id, converted) in [
        ("x-message-id", properties.message_id, message_id),
        ("x-correlation-id", properties.correlation_id, correlation_id),
    ] {
        if id != Value::Null && converted.is_none() {
            headers.push((name, id));
        }
    }
    let mut table = Vec::new();
    let basic = wire_amqp::Properties {
        content_type: short_text(properties.content_type.map(|symbol| symbol.0)),
        content_encoding: short_text(properties.content_encoding.map(|symbol| symbol.0)),
        headers: Some(to_table(headers.into_iter(), &mut table)).filter(|table| !table.is_empty()),
        delivery_mode: message.header.durable.then_some(PERSISTENT),
        priority: priority(message),
        correlation_id,
        reply_to: short(reply_key.as_deref()).or(short_text(properties.reply_to)),
        expiration: short_text(expiration.as_deref()),
        message_id,
        timestamp: properties.creation_time.map(|time| to_seconds(time.0)),
        kind: match message.body {
            Body::Sections(_) => Some(ShortBytes(ENCODED_BODY_TYPE)),
            _ => short_text(message.annotations.get(TYPE_ANNOTATION).text()),
        },
        user_id: short(properties.user_id),
        app_id: short_text(properties.group_id),
        cluster_id: None,
    };
    let mut encoded = Vec::new();
    wire_amqp::encode::properties(&mut encoded, &basic);
    encoded
}

fn text_or_binary(bytes: &[u8]) -> Value<'_> {
    std::str::from_utf8(bytes).map_or(Value::Binary(bytes), Value::String)
}

fn from_field(field: Field<'_>) -> Encoded {
    Encoded::new(&match field {
        Field::Void => Value::Null,
        Field::Bool(flag) => Value::Bool(flag),
        Field::U8(number) => Value::UByte(number),
        Field::U16(number) => Value::UShort(number),
        Field::U32(number) => Value::UInt(number),
        Field::I8(number) => Value::Byte(number),
        Field::I16(number) => Value::Short(number),
        Field::I32(number) => Value::Int(number),
        Field::I64(number) => Value::Long(number),
        Field::F32(number) => Value::Float(number),
        Field::F64(number) => Value::Double(number),
        Field::Decimal { scale, value } => Value::Double(f64::from(value) / 10_f64.powi(scale.into())),
        Field::Timestamp(seconds) => Value::Timestamp(to_milliseconds(seconds)),
        Field::Text(bytes) => text_or_binary(bytes),
        Field::Bytes(bytes) => Value::Binary(bytes),
        Field::Table(table) => return from_table(table),
        Field::Array(array) => {
            let elements: Vec<_> = array.iter().map(from_field).collect();
            return Encoded::list(elements.iter().map(Encoded::value));
        }
    })
}

/// Converts a table to a map with strings as keys.
pub fn from_table(table: Table<'_>) -> Encoded {
    let entries: Vec<_> = table
        .iter()
        .map(|(name, field)| (String::from_utf8_lossy(name.0), from_field(field)))
        .collect();
    Encoded::map(
        entries
            .iter()
            .map(|(name, value)| (Value::String(name), value.value())),
    )
}

fn from_id(id: Option<ShortBytes<'_>>) -> Value<'_> {
    let value = id.map_or(Value::Null, |id| text_or_binary(id.0));
    value.text().and_then(parse_uuid).map_or(value, Value::Uuid)
}

fn as_text(bytes: Option<ShortBytes<'_>>) -> Option<&str> {
    std::str::from_utf8(bytes?.0).ok()
}

/// Builds the [stored sections](super::stored_sections) for a message that another protocol has published.
pub(super) fn from_basic_properties(basic: &wire_amqp::Properties<'_>) -> Vec<u8> {
    let reply_to = basic.reply_to.map(|key| Address::of_reply_key(key.0));
    let mut properties = Properties {
        message_id: from_id(basic.message_id),
        user_id: basic.user_id.map(|user| user.0),
        reply_to: reply_to.as_deref(),
        correlation_id: from_id(basic.correlation_id),
        content_type: as_text(basic.content_type).map(Symbol),
        content_encoding: as_text(basic.content_encoding).map(Symbol),
        creation_time: basic.timestamp.map(|seconds| Timestamp(to_milliseconds(seconds))),
        group_id: as_text(basic.app_id),
        ..Properties::default()
    };
    let headers = from_table(basic.headers.unwrap_or_default());
    let mut headers: Vec<_> = named_entries(headers.as_map()).collect();
    // The keys of a map must be unique, whereas other protocols may repeat a header. The first one wins.
    headers.sort_by_key(|(name, _)| *name);
    headers.dedup_by_key(|(name, _)| *name);

    let mut annotations = Vec::new();
    let mut application_properties = Vec::new();
    let mut compound_headers = Vec::new();
    for (name, value) in headers {
        match (name, value) {
            ("x-message-id", Value::String(_) | Value::Binary(_)) if basic.message_id.is_none() => {
                properties.message_id = value;
            }
            ("x-correlation-id", Value::String(_) | Value::Binary(_)) if basic.correlation_id.is_none() => {
                properties.correlation_id = value;
            }
            // Each delivery adds the first two in their AMQP 1.0 form, and the others are added below.
            _ if is_history(name.as_bytes()) => {}
            (OFFSET | TYPE_ANNOTATION | COMPOUND_HEADERS_ANNOTATION, _) => {}
            _ if name.starts_with("x-") => annotations.push((Value::Symbol(name), value)),
            (_, Value::List(_) | Value::Map(_)) => compound_headers.push((Value::String(name), value)),
            _ => application_properties.push((Value::String(name), value)),
        }
    }
    let is_body_encoded = basic.kind == Some(ShortBytes(ENCODED_BODY_TYPE));
    if !is_body_encoded && let Some(kind) = as_text(basic.kind) {
        annotations.push((Value::Symbol(TYPE_ANNOTATION), Value::String(kind)));
    }
    let compound_headers = Encoded::map(compound_headers);
    if !compound_headers.as_map().is_empty() {
        annotations.push((
            Value::Symbol(COMPOUND_HEADERS_ANNOTATION),
            compound_headers.value(),
        ));
    }

    let mut sections = Vec::new();
    Section::MessageAnnotations.write_map(&mut sections, annotations);
    if properties != Properties::default() {
        properties.encode(&mut sections);
    }
    Section::ApplicationProperties.write_map(&mut sections, application_properties);
    if !is_body_encoded {
        Body::data(b"").write(&mut sections);
    }
    sections
}
