//! AMQP 1.0 messages. An AMQP 1.0 consumer receives the publisher's bare message and footer byte for byte, except that a dead
//! letter loses its expiry.
//!
//! A message is stored like one of AMQP 0-9-1: its [converted properties](to_basic_properties) are the header block, and its
//! [plain body](payload) is the payload. One more line, which no other protocol sees, holds its [other sections](stored_sections).

mod address;
mod convert;
mod delivery;
#[cfg(test)]
mod tests;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use wire_amqp10::{Body, Field, Message, Properties, Section, Value};

pub use self::address::{Address, InvalidAddress, decode_segment, encode_segment};
pub use self::convert::{from_table, is_jms_topic, named_entries, priority, to_basic_properties, to_table};
pub use self::delivery::{Acquisition, StoredMessage};
use crate::block::Writer;
use crate::table::{AMQP_ANNOTATIONS, AMQP_SECTIONS};
use crate::{imported, reply};

/// What the other protocols receive as the body: the bytes of data, of a binary or of a string, or else the encoded sections.
pub fn payload(body: Body<'_>) -> &[u8] {
    match body {
        Body::Missing | Body::Null(_) => b"",
        Body::Plain { bytes, .. } | Body::Sections(bytes) => bytes,
    }
}

/// Encodes the message without its header and its [`payload`]. A plain body remains as an empty section of the same type.
pub fn stored_sections(message: &Message<'_>) -> Vec<u8> {
    let mut sections = Vec::new();
    if !message.annotations.is_empty() {
        Section::MessageAnnotations.write(&mut sections, Value::Map(message.annotations));
    }
    sections.extend_from_slice(message.encoded_properties);
    match message.body {
        Body::Plain { constructor, .. } => Body::Plain {
            constructor,
            bytes: b"",
        }
        .write(&mut sections),
        Body::Null(_) => message.body.write(&mut sections),
        Body::Missing | Body::Sections(_) => {}
    }
    sections.extend_from_slice(message.footer);
    sections
}

fn with_binary_line(block: &[u8], name: &str, value: &[u8]) -> Vec<u8> {
    let mut writer = Writer::without(block, |line| line.is_trusted(name));
    writer.write_base64(name, &STANDARD_NO_PAD.encode(value));
    writer.finish()
}

/// Adds the [`stored_sections`] to a header block (format 7).
pub fn with_sections(block: &[u8], sections: &[u8]) -> Vec<u8> {
    with_binary_line(block, AMQP_SECTIONS, sections)
}

/// Sets the encoded map of annotations that consumers have added to a message (format 7).
pub fn with_annotations(block: &[u8], annotations: &[u8]) -> Vec<u8> {
    with_binary_line(block, AMQP_ANNOTATIONS, annotations)
}

/// Applies `edit` to the properties in [`stored_sections`], and removes `Nats-Request-Info`. The bare message is encoded again
/// only if that changes it.
fn rewrite<'a>(sections: &'a [u8], edit: impl FnOnce(&mut Properties<'a>)) -> Option<Vec<u8>> {
    let message = Message::parse(sections).ok()?;
    let mut properties = message.properties;
    edit(&mut properties);
    let is_request_info = |key: Value<'_>| {
        key.text()
            .is_some_and(|name| imported::is_request_info(name.as_bytes()))
    };
    let entries = message.application_properties.iter();
    if properties == message.properties && !entries.clone().any(|(key, _)| is_request_info(key)) {
        return Some(sections.to_vec());
    }
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    Section::ApplicationProperties.write_map(&mut encoded, entries.filter(|(key, _)| !is_request_info(*key)));
    Some(stored_sections(&Message {
        encoded_properties: &encoded,
        ..message
    }))
}

/// Removes the application property `Nats-Request-Info` from [`stored_sections`].
pub fn without_request_info(sections: &[u8]) -> Option<Vec<u8>> {
    rewrite(sections, |_| {})
}

/// Removes `absolute-expiry-time` from [`stored_sections`]. Returns `None` if they have none.
fn without_expiry(sections: &[u8]) -> Option<Vec<u8>> {
    let message = Message::parse(sections).ok()?;
    let mut properties = message.properties;
    properties.absolute_expiry_time.take()?;
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    Section::ApplicationProperties.write_map(&mut encoded, message.application_properties.iter());
    Some(stored_sections(&Message {
        encoded_properties: &encoded,
        ..message
    }))
}

/// Rewrites the value of an `AMQP-Sections` line as [`imported`] does the other lines. `reply` may be empty.
pub(crate) fn for_other_account(encoded: &[u8], reply: &[u8]) -> Option<String> {
    let address = (!reply.is_empty()).then(|| Address::of_reply_key(&reply::to_routing_key(reply)));
    let sections = STANDARD_NO_PAD.decode(encoded).ok()?;
    let rewritten = rewrite(&sections, |properties| {
        properties.reply_to = address.as_deref();
        properties.user_id = None;
    })?;
    Some(STANDARD_NO_PAD.encode(rewritten))
}
