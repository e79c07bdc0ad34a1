//! The key and the headers of a Kafka record.

use std::borrow::Cow;

use crate::block::{self, Tag, Writer};
use crate::escape::{self, Part, is_printable};
use crate::table::{self, CORRELATION_ID, KAFKA_KEY, MQTT_CORRELATION};

/// Builds the header block for a record's key and headers. Null header values become empty.
pub fn encode<'a>(
    key: Option<&[u8]>,
    headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) -> Vec<u8> {
    let mut writer = Writer::default();
    if let Some(key) = key {
        writer.write_property(KAFKA_KEY, key);
    }
    for (name, value) in headers {
        let value = value.unwrap_or_default();
        if name == CORRELATION_ID.as_bytes() {
            writer.write_property(CORRELATION_ID, value);
        } else {
            write_header(&mut writer, name, value);
        }
    }
    writer.finish()
}

/// Adds a user header, which cannot set a property that the broker acts on, such as `expiration` or `user-id`.
pub(crate) fn write_header(writer: &mut Writer, name: &[u8], value: &[u8]) {
    if is_printable(name, Part::Name) && is_printable(value, Part::Value) {
        writer.write_literal(name, value);
    } else {
        writer.write_user(name, value);
    }
}

/// A name and a value.
pub type Header<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>);

/// The key and headers that a Kafka consumer receives with the value.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Decoded<'a> {
    pub key: Option<Cow<'a, [u8]>>,
    pub headers: Vec<Header<'a>>,
}

pub fn decode(block: &[u8]) -> Decoded<'_> {
    let mut decoded = Decoded::default();
    for line in block::lines(block) {
        let mut header = line.decode();
        if header.is(KAFKA_KEY) && decoded.key.is_none() {
            decoded.key = Some(header.value.clone());
        }
        match line.tag() {
            Tag::Plain | Tag::Literal => decoded.headers.push((line.name.into(), line.raw_value().into())),
            Tag::Property if header.is(KAFKA_KEY) || header.is_hidden() => {}
            Tag::Property | Tag::User => {
                let alias = table::alias(block, &header);
                if header.is_trusted(MQTT_CORRELATION) {
                    header.value = escape::encode(&header.value, Part::Value).into_owned().into();
                }
                let both = std::iter::once(header).chain(alias);
                decoded
                    .headers
                    .extend(both.map(|header| (header.name, header.value)));
            }
        }
    }
    decoded
}
