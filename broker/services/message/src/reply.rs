//! Reply addresses. Each is a subject, which MQTT writes as a topic, STOMP as a destination and AMQP as a routing key.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstem_core::address;
use mainstem_core::subject::{CORRELATED_PREFIX, is_reserved, is_valid_literal, split_correlated};

use crate::block::{self, Header, Tag, Writer};
use crate::escape;
use crate::table::{self, CORRELATION_ID, MQTT_CORRELATION, MQTT_RESPONSE_TOPIC, REPLY_TO};

/// Prefix of the `reply_to` of an AMQP channel that uses direct reply-to.
const DIRECT_REPLY_KEY_PREFIX: &str = "amq.rabbitmq.reply-to.";
/// Prefix of the subject that such a channel subscribes to.
pub const DIRECT_REPLY_INBOX_PREFIX: &str = "_INBOX.amqp.";
/// Prefix of a `reply_to` that holds a subject. No queue has such a name, and AMQP frameworks pass it on unparsed.
const SUBJECT_KEY_PREFIX: &str = "amq.rabbitmq.reply-to.subject.";
const QUEUE_SUBJECT_PREFIX: &[u8] = b"$QUEUE.";

/// The longest reply subject that every protocol can express.
const MAX_SUBJECT_BYTES: usize = wire_amqp::MAX_SHORT_STRING_BYTES - SUBJECT_KEY_PREFIX.len();
/// The longest correlation ID that a reply subject carries.
const MAX_CORRELATION_BYTES: usize = 256;

/// Returns the reply subject that a header block specifies.
pub fn subject(block: &[u8]) -> Option<Vec<u8>> {
    resolve(block, b"")
}

/// Returns the reply subject, by precedence: from the publisher protocol's own reply field, from `live` (the core NATS reply
/// subject), or from a user header.
pub(crate) fn resolve(block: &[u8], live: &[u8]) -> Option<Vec<u8>> {
    let live = split_correlated(live).map_or(live, |(_, subject)| subject);
    match native_address(block) {
        Some(header) => subject_of_header(&header),
        None if is_allowed(live) => Some(live.to_vec()),
        None => address_headers(block).find_map(|header| subject_of_header(&header)),
    }
}

/// Returns the reply address header, if the publisher set it in its protocol's own reply field instead of a user header.
pub(crate) fn native_address(block: &[u8]) -> Option<Header<'_>> {
    address_headers(block).find(|header| header.tag == Tag::Property)
}

fn address_headers(block: &[u8]) -> impl Iterator<Item = Header<'_>> {
    block::lines(block)
        .filter(|line| line.is(REPLY_TO) || line.is(MQTT_RESPONSE_TOPIC))
        .map(block::Line::decode)
}

fn subject_of_header(header: &Header<'_>) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(&header.value)
        .ok()
        .filter(|text| !text.is_empty())?;
    let subject = match header.tag {
        Tag::Plain | Tag::User => return None,
        _ if header.is(MQTT_RESPONSE_TOPIC) => prefixed_subject(b"", text, address::to_subject),
        _ if text.starts_with('/') => of_destination(text)?,
        Tag::Literal => return None,
        Tag::Property => match (
            text.strip_prefix(SUBJECT_KEY_PREFIX),
            text.strip_prefix(DIRECT_REPLY_KEY_PREFIX),
        ) {
            (Some(subject), _) => subject.into(),
            (_, Some(channel)) => [DIRECT_REPLY_INBOX_PREFIX, channel].concat().into(),
            _ => prefixed_subject(QUEUE_SUBJECT_PREFIX, text, address::to_stream_name),
        },
    };
    (subject.len() <= MAX_SUBJECT_BYTES && is_allowed(&subject)).then_some(subject)
}

pub(crate) fn of_destination(destination: &str) -> Option<Vec<u8>> {
    let after = |prefixes: &[&str]| {
        prefixes
            .iter()
            .find_map(|prefix| destination.strip_prefix(prefix))
    };
    if let Some(queue) = after(&["/queue/", "/amq/queue/"]) {
        return Some(prefixed_subject(
            QUEUE_SUBJECT_PREFIX,
            &queue.replace("%2F", "/"),
            address::to_stream_name,
        ));
    }
    let topic = after(&["/topic/", "/reply-queue/", "/exchange/amq.topic/"])?;
    (!topic.is_empty()).then(|| prefixed_subject(b"", topic, address::dotted_to_subject))
}

fn prefixed_subject(prefix: &[u8], name: &str, convert: fn(&[u8], &mut Vec<u8>)) -> Vec<u8> {
    let mut subject = prefix.to_vec();
    convert(name.as_bytes(), &mut subject);
    subject
}

/// Rejects subjects through which a response could acknowledge a delivery, call an API or impersonate a server.
fn is_allowed(subject: &[u8]) -> bool {
    let is_system = subject.starts_with(b"$") || subject.starts_with(b"_GR_.");
    is_valid_literal(subject) && !is_reserved(subject) && (!is_system || queue_of(subject).is_some())
}

fn queue_of(subject: &[u8]) -> Option<String> {
    let token = subject
        .strip_prefix(QUEUE_SUBJECT_PREFIX)
        .filter(|token| !token.contains(&b'.'))?;
    String::from_utf8(escape::decode(token).into_owned()).ok()
}

/// Converts a reply subject to an MQTT Response Topic.
pub(crate) fn to_topic(subject: &[u8]) -> Option<String> {
    let mut topic = Vec::new();
    (address::to_topic(subject, &mut topic) && !topic.is_empty()).then(|| escape::to_text(topic).into_owned())
}

/// Converts a reply subject to a STOMP `reply-to` destination.
pub fn to_destination(subject: &[u8]) -> String {
    if let Some(queue) = queue_of(subject) {
        return format!("/amq/queue/{}", queue.replace('/', "%2F"));
    }
    let mut destination = b"/reply-queue/".to_vec();
    address::subject_to_dotted(subject, &mut destination);
    escape::to_text(destination).into_owned()
}

/// Converts a reply subject to an AMQP `reply_to`: a routing key for the default exchange.
pub(crate) fn to_routing_key(subject: &[u8]) -> Vec<u8> {
    queue_of(subject).map_or_else(|| wrap_subject(subject), String::into_bytes)
}

/// The default-exchange routing key that stands for a subject.
pub(crate) fn wrap_subject(subject: &[u8]) -> Vec<u8> {
    [SUBJECT_KEY_PREFIX.as_bytes(), subject].concat()
}

/// Converts a default-exchange routing key that wraps a subject (see [`to_routing_key`]) to that subject's `amq.topic` routing
/// key. Returns `None` for other keys.
pub fn topic_key(routing_key: &[u8]) -> Option<Vec<u8>> {
    let mut key = Vec::new();
    address::subject_to_dotted(routing_key.strip_prefix(SUBJECT_KEY_PREFIX.as_bytes())?, &mut key);
    Some(key)
}

/// Adds the block's correlation ID to its reply subject, for a responder whose protocol cannot echo it.
/// `None` if there is no such ID, or `reply` is something else, such as the acknowledgement subject of a delivery.
pub fn correlate(block: &[u8], reply: &[u8]) -> Option<Vec<u8>> {
    let id = table::native_correlation(block)?.value;
    ((1..=MAX_CORRELATION_BYTES).contains(&id.len()) && subject(block)? == reply).then(|| {
        [
            CORRELATED_PREFIX,
            URL_SAFE_NO_PAD.encode(id).as_bytes(),
            b".",
            reply,
        ]
        .concat()
    })
}

/// The target of a response that was sent to a subject from [`correlate`]. Permissions apply to the real subject.
#[derive(Debug, PartialEq, Eq)]
pub struct CorrelatedReply {
    pub subject: Vec<u8>,
    id: Vec<u8>,
}

impl CorrelatedReply {
    pub fn from_subject(subject: &[u8]) -> Option<Self> {
        let (id, subject) = split_correlated(subject).filter(|(_, subject)| is_allowed(subject))?;
        Some(Self {
            subject: subject.to_vec(),
            id: URL_SAFE_NO_PAD.decode(id).ok()?,
        })
    }

    pub fn from_destination(destination: &str) -> Option<Self> {
        let name = destination.strip_prefix("/reply-queue/")?;
        Self::from_subject(&prefixed_subject(b"", name, address::dotted_to_subject))
    }

    /// Sets the correlation ID in the response's block.
    pub fn apply(&self, block: &[u8]) -> Vec<u8> {
        let mut writer = Writer::without(block, |line| line.is(CORRELATION_ID) || line.is(MQTT_CORRELATION));
        writer.write_property(MQTT_CORRELATION, &self.id);
        writer.finish()
    }
}
