//! Conditions on the sections of a message: JMS selectors, SQL filters and property filters.

use std::collections::HashMap;
use std::sync::Arc;

use mainstem_message::amqp10::{StoredMessage, named_entries};
use mainstem_queues::MAX_SELECTOR_BYTES;
use mainstem_selector::{CURRENT_TIME, Dialect, Value as Operand};
use mainstem_streams::{Selector, TrustedClock};
use wire_amqp10::{Encoded, Map, Message, Properties, Value};

use crate::error::Refusal;

/// The prefix that marks a JMS selector in a queue reader's inbox subject. No STOMP selector can start with this prefix.
const JMS_MARKER: &str = ":";
const MAX_EXPRESSION_CHARS: usize = 4096;
/// Maximum number of fields in a property filter.
const MAX_FILTER_FIELDS: usize = 16;
const DEFAULT_PRIORITY: u8 = 4;

/// Returns the `properties` field called `name`, or `None` if AMQP defines no such field. `name` may use `_` in place of `-`.
fn property<'a>(properties: &Properties<'a>, name: &str) -> Option<Value<'a>> {
    let value = match &*name.replace('_', "-") {
        "message-id" => Some(properties.message_id),
        "user-id" => properties.user_id.map(Value::Binary),
        "to" => properties.to.map(Value::String),
        "subject" => properties.subject.map(Value::String),
        "reply-to" => properties.reply_to.map(Value::String),
        "correlation-id" => Some(properties.correlation_id),
        "content-type" => properties.content_type.map(|symbol| Value::Symbol(symbol.0)),
        "content-encoding" => properties.content_encoding.map(|symbol| Value::Symbol(symbol.0)),
        "absolute-expiry-time" => properties
            .absolute_expiry_time
            .map(|time| Value::Timestamp(time.0)),
        "creation-time" => properties.creation_time.map(|time| Value::Timestamp(time.0)),
        "group-id" => properties.group_id.map(Value::String),
        "group-sequence" => properties.group_sequence.map(Value::UInt),
        "reply-to-group-id" => properties.reply_to_group_id.map(Value::String),
        _ => return None,
    };
    Some(value.unwrap_or_default())
}

/// Converts an AMQP value to a selector operand. `as_text` builds the operand for a string or symbol.
fn to_operand<'a>(value: Value<'a>, as_text: fn(&'a str) -> Operand<'a>) -> Option<Operand<'a>> {
    Some(match value {
        Value::Null => return None,
        Value::Bool(flag) => Operand::Bool(flag),
        Value::String(text) | Value::Symbol(text) => as_text(text),
        Value::Binary(bytes) => std::str::from_utf8(bytes).map_or(Operand::Opaque, Operand::Text),
        Value::Float(number) => Operand::Float(number.into()),
        Value::Double(number) => Operand::Float(number),
        Value::Timestamp(time_ms) => Operand::Integer(time_ms),
        other => match other.integer() {
            Some(number) => number
                .try_into()
                .map_or(Operand::Float(number as f64), Operand::Integer),
            None => Operand::Opaque,
        },
    })
}

/// A message with its application properties indexed by name, because a selector can reference hundreds of properties.
struct Indexed<'a> {
    message: Message<'a>,
    application_properties: HashMap<&'a str, Value<'a>>,
    /// Whether the message came from a protocol whose headers are all strings. If so, a selector converts each string property to
    /// the type of the value that the property is compared with.
    is_untyped: bool,
}

impl<'a> Indexed<'a> {
    fn new(stored: &'a StoredMessage) -> Self {
        let message = stored.sections();
        Self {
            message,
            application_properties: named_entries(message.application_properties).collect(),
            is_untyped: !stored.is_native(),
        }
    }

    fn priority(&self) -> Operand<'a> {
        Operand::Integer(self.message.header.priority.unwrap_or(DEFAULT_PRIORITY).into())
    }

    fn application_property(&self, name: &str, as_text: fn(&'a str) -> Operand<'a>) -> Option<Operand<'a>> {
        let as_text = if self.is_untyped { Operand::Header } else { as_text };
        to_operand(*self.application_properties.get(name)?, as_text)
    }

    fn jms_value(&self, name: &str) -> Option<Operand<'a>> {
        let field = match name {
            "JMSPriority" => return Some(self.priority()),
            "JMSDeliveryMode" if self.message.header.durable => return Some(Operand::Text("PERSISTENT")),
            "JMSDeliveryMode" => return Some(Operand::Text("NON_PERSISTENT")),
            "JMSMessageID" => "message-id",
            "JMSCorrelationID" => "correlation-id",
            "JMSType" => "subject",
            "JMSTimestamp" => "creation-time",
            "JMSExpiration" => "absolute-expiry-time",
            "JMSXUserID" => "user-id",
            "JMSXGroupID" => "group-id",
            "JMSXGroupSeq" => "group-sequence",
            _ => return self.application_property(name, Operand::Text),
        };
        to_operand(property(&self.message.properties, field)?, Operand::Text)
    }

    fn sql_value(&self, name: &str) -> Option<Operand<'a>> {
        match SqlName::parse(name)? {
            SqlName::Priority => Some(self.priority()),
            SqlName::Property(field) => {
                to_operand(property(&self.message.properties, field)?, Operand::OrderedText)
            }
            SqlName::ApplicationProperty(name) => self.application_property(name, Operand::OrderedText),
        }
    }
}

enum SqlName<'a> {
    Priority,
    Property(&'a str),
    ApplicationProperty(&'a str),
}

impl<'a> SqlName<'a> {
    /// Parses an identifier in an SQL filter. Returns `None` if it names a section or field that does not support filtering.
    fn parse(name: &'a str) -> Option<Self> {
        match name.split_once('.') {
            Some(("h" | "header", field)) => (field == "priority").then_some(Self::Priority),
            Some(("p" | "properties", field)) => {
                property(&Properties::default(), field).map(|_| Self::Property(field))
            }
            Some(("a" | "application_properties", name)) => Some(Self::ApplicationProperty(name)),
            Some(("d" | "delivery_annotations" | "m" | "message_annotations" | "f" | "footer", _)) => None,
            _ => Some(Self::ApplicationProperty(name)),
        }
    }
}

fn parse(text: &str, dialect: Dialect) -> Result<mainstem_selector::Selector, Refusal> {
    if text.chars().count() > MAX_EXPRESSION_CHARS {
        return Err(Refusal::invalid(format!(
            "a selector is limited to {MAX_EXPRESSION_CHARS} characters"
        )));
    }
    mainstem_selector::Selector::parse_dialect(text, dialect)
        .map_err(|error| Refusal::invalid(error.to_string()))
}

fn on_message(selects: impl Fn(&Indexed<'_>) -> bool + Send + Sync + 'static) -> Selector {
    Selector::new(move |block| selects(&Indexed::new(&StoredMessage::read(block, ""))))
}

pub(super) fn jms(text: &str) -> Result<Selector, Refusal> {
    let selector = parse(text, Dialect::Jms)?;
    Ok(on_message(move |message| {
        selector.matches_typed(|name| message.jms_value(name))
    }))
}

/// Encodes a JMS selector in the form that a queue reader passes to the queue's leader.
pub(super) fn for_leader(text: &str) -> Result<String, Refusal> {
    if text.len() > MAX_SELECTOR_BYTES {
        return Err(Refusal::invalid(format!(
            "a selector on a queue is limited to {MAX_SELECTOR_BYTES} bytes"
        )));
    }
    Ok([JMS_MARKER, text].concat())
}

/// Parses the JMS selector embedded in a queue reader's inbox subject, so that the queue's leader can apply the selector. Returns
/// `None` if the subject contains no valid JMS selector.
pub fn selector_of(inbox: &[u8]) -> Option<Selector> {
    jms(mainstem_queues::selector_of(inbox)?.strip_prefix(JMS_MARKER)?).ok()
}

pub(super) fn sql(text: &str, clock: &Arc<TrustedClock>) -> Result<Selector, Refusal> {
    let selector = parse(text, Dialect::Amqp)?;
    if let Some(name) = selector.names().find(|name| SqlName::parse(name).is_none()) {
        return Err(Refusal::unsupported(&format!("filtering on {name:?}")));
    }
    let clock = Arc::clone(clock);
    Ok(on_message(move |message| {
        selector.matches_typed(|name| match name {
            CURRENT_TIME => Some(Operand::Integer(clock.wall_ms() as i64)),
            _ => message.sql_value(name),
        })
    }))
}

/// Whether a message's `value` matches a property filter's `reference` value. A string reference that starts with `&p:` matches a
/// prefix, and one that starts with `&s:` matches a suffix.
fn matches_reference(value: Value<'_>, reference: Value<'_>) -> bool {
    if let (Some(text), Some(reference)) = (value.text(), reference.text()) {
        return match reference.split_at_checked(3) {
            Some(("&p:", prefix)) => text.starts_with(prefix),
            Some(("&s:", suffix)) => text.ends_with(suffix),
            _ if reference.starts_with("&&") => text == &reference[1..],
            _ => text == reference,
        };
    }
    match (value.integer(), reference.integer()) {
        (Some(number), Some(reference)) => number == reference,
        _ => value == reference || (reference == Value::Null && value != Value::Null),
    }
}

fn check_fields(filter: Map<'_>) -> Result<Encoded, Refusal> {
    if filter.iter().count() > MAX_FILTER_FIELDS || filter.iter().any(|(name, _)| name.text().is_none()) {
        return Err(Refusal::invalid(format!(
            "a property filter is limited to {MAX_FILTER_FIELDS} named fields"
        )));
    }
    Ok(Encoded::new(&filter))
}

pub(super) fn properties(filter: Map<'_>) -> Result<Selector, Refusal> {
    if let Some((name, _)) =
        named_entries(filter).find(|(name, _)| property(&Properties::default(), name).is_none())
    {
        return Err(Refusal::invalid(format!(
            "a message's properties have no field {name:?}"
        )));
    }
    let filter = check_fields(filter)?;
    Ok(on_message(move |indexed| {
        named_entries(filter.as_map()).all(|(name, reference)| {
            matches_reference(
                property(&indexed.message.properties, name).unwrap_or_default(),
                reference,
            )
        })
    }))
}

pub(super) fn application_properties(filter: Map<'_>) -> Result<Selector, Refusal> {
    let filter = check_fields(filter)?;
    Ok(on_message(move |indexed| {
        named_entries(filter.as_map()).all(|(name, reference)| {
            let value = indexed.application_properties.get(name);
            value.is_some_and(|value| matches_reference(*value, reference))
        })
    }))
}
