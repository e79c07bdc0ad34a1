//! The sections of a message (section 3.2 of the specification).

use crate::composite::{WRONG_TYPE, composites};
use crate::encode::{write_map, write_variable};
use crate::{DecodeError, Described, Descriptor, Field, Map, Result, Symbol, Timestamp, Value};

composites! {
    Header = 0x70 "amqp:header:list" {
        durable: bool,
        priority: Option<u8>,
        /// In milliseconds.
        ttl: Option<u32>,
        first_acquirer: bool,
        /// The number of earlier deliveries that failed.
        delivery_count: Option<u32>,
    }

    Properties<'a> = 0x73 "amqp:properties:list" {
        message_id: Value<'a>,
        user_id: Option<&'a [u8]>,
        to: Option<&'a str>,
        subject: Option<&'a str>,
        reply_to: Option<&'a str>,
        correlation_id: Value<'a>,
        content_type: Option<Symbol<'a>>,
        content_encoding: Option<Symbol<'a>>,
        absolute_expiry_time: Option<Timestamp>,
        creation_time: Option<Timestamp>,
        group_id: Option<&'a str>,
        group_sequence: Option<u32>,
        reply_to_group_id: Option<&'a str>,
    }
}

/// The kinds of sections, in the order that they must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    Header,
    DeliveryAnnotations,
    MessageAnnotations,
    Properties,
    ApplicationProperties,
    Data,
    Sequence,
    Value,
    Footer,
}

const SECTIONS: [(Section, &str); 9] = [
    (Section::Header, Header::DESCRIPTOR.name),
    (Section::DeliveryAnnotations, "amqp:delivery-annotations:map"),
    (Section::MessageAnnotations, "amqp:message-annotations:map"),
    (Section::Properties, Properties::DESCRIPTOR.name),
    (Section::ApplicationProperties, "amqp:application-properties:map"),
    (Section::Data, "amqp:data:binary"),
    (Section::Sequence, "amqp:amqp-sequence:list"),
    (Section::Value, "amqp:amqp-value:*"),
    (Section::Footer, "amqp:footer:map"),
];

impl Section {
    fn descriptor(self) -> Descriptor {
        Descriptor {
            code: Header::DESCRIPTOR.code + self as u64,
            name: SECTIONS[self as usize].1,
        }
    }

    fn of(described: Described<'_>) -> Option<Self> {
        let descriptor = described.descriptor();
        let mut sections = SECTIONS.iter().map(|(section, _)| *section);
        sections.find(|section| section.descriptor().matches(descriptor))
    }

    /// Appends a section of this kind.
    pub fn write(self, out: &mut Vec<u8>, value: Value<'_>) {
        self.descriptor().write(out);
        value.write(out);
    }

    /// Appends a section of this kind with a map, unless that would be empty.
    pub fn write_map<'v>(self, out: &mut Vec<u8>, entries: impl IntoIterator<Item = (Value<'v>, Value<'v>)>) {
        let mut entries = entries.into_iter().peekable();
        if entries.peek().is_some() {
            self.descriptor().write(out);
            write_map(out, entries);
        }
    }
}

/// A message's body sections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Body<'a> {
    #[default]
    Missing,
    /// A single data section, or a value that is binary or a string.
    Plain {
        /// The section's descriptor, and the format code of its value.
        constructor: &'a [u8],
        bytes: &'a [u8],
    },
    /// The encoded section of a null value.
    Null(&'a [u8]),
    /// Any other body, encoded. The values inside it are not validated.
    Sections(&'a [u8]),
}

impl<'a> Body<'a> {
    /// A data section.
    pub const fn data(bytes: &'a [u8]) -> Self {
        Self::Plain {
            constructor: b"\x00\x53\x75\xa0",
            bytes,
        }
    }

    fn new(section: Section, described: Described<'a>, encoded: &'a [u8]) -> Result<Self> {
        match (section, described.try_value()?) {
            (Section::Data | Section::Value, Value::Binary(bytes)) => Ok(bytes),
            (Section::Value, Value::String(text)) => Ok(text.as_bytes()),
            (Section::Value, Value::Null) => return Ok(Self::Null(encoded)),
            (Section::Value, _) | (Section::Sequence, Value::List(_)) => return Ok(Self::Sections(encoded)),
            _ => Err(WRONG_TYPE),
        }
        .map(|bytes| Self::Plain {
            constructor: &encoded[..encoded.len() - described.data.len()],
            bytes,
        })
    }

    /// Appends the sections. A parsed body is written exactly as it was read.
    pub fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Missing => {}
            Self::Plain { constructor, bytes } => {
                if let Some((&code, descriptor)) = constructor.split_last() {
                    out.extend_from_slice(descriptor);
                    write_variable(out, code, bytes);
                }
            }
            Self::Null(encoded) | Self::Sections(encoded) => out.extend_from_slice(encoded),
        }
    }

    /// Decodes the value of the first section; null if there is none.
    ///
    /// # Errors
    /// The value is malformed.
    pub fn value(self) -> Result<Value<'a>> {
        match self {
            Self::Missing | Self::Null(_) => Ok(Value::Null),
            Self::Plain { bytes, .. } => Ok(Value::Binary(bytes)),
            Self::Sections(mut encoded) => match Value::parse(&mut encoded)? {
                Value::Described(described) => Ok(described.value()),
                _ => Err(WRONG_TYPE),
            },
        }
    }
}

/// A parsed message. Its delivery annotations are left out, because they are meant for one hop.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Message<'a> {
    pub header: Header,
    pub annotations: Map<'a>,
    pub properties: Properties<'a>,
    pub application_properties: Map<'a>,
    /// The sections of `properties` and `application_properties`, as the sender encoded them.
    pub encoded_properties: &'a [u8],
    pub body: Body<'a>,
    /// The encoded footer section.
    pub footer: &'a [u8],
}

impl<'a> Message<'a> {
    /// Parses all sections in `encoded`.
    ///
    /// # Errors
    /// A section is malformed, unknown, repeated or out of order.
    pub fn parse(encoded: &'a [u8]) -> Result<Self> {
        let mut message = Self::default();
        let mut rest = encoded;
        let mut previous = None;
        let mut body_start = 0;
        while !rest.is_empty() {
            let start = encoded.len() - rest.len();
            let value = Value::parse_shallow(&mut rest)?;
            let end = encoded.len() - rest.len();
            let unknown = DecodeError::Malformed("a message has an unknown section");
            let Value::Described(described) = value else {
                return Err(unknown);
            };
            let section = Section::of(described).ok_or(unknown)?;
            let is_body = (Section::Data..=Section::Value).contains(&section);
            let is_repeated = previous == Some(section) && is_body && section != Section::Value;
            let follows_other_body = is_body && message.body != Body::Missing;
            if !is_repeated && (previous >= Some(section) || follows_other_body) {
                return Err(DecodeError::Malformed(
                    "a message's sections are repeated or out of order",
                ));
            }
            previous = Some(section);
            if !is_body {
                value.validate(0)?;
            }
            match section {
                Section::Header => message.header = Header::decode(value)?,
                Section::DeliveryAnnotations => {}
                Section::MessageAnnotations => message.annotations = Map::decode(described.value())?,
                Section::Properties => {
                    message.properties = Properties::decode(value)?;
                    message.encoded_properties = &encoded[start..end];
                }
                Section::ApplicationProperties => {
                    message.application_properties = Map::decode(described.value())?;
                    message.encoded_properties = &encoded[start - message.encoded_properties.len()..end];
                }
                Section::Data | Section::Sequence | Section::Value => {
                    message.body = Body::new(section, described, &encoded[start..end])?;
                    if is_repeated {
                        message.body = Body::Sections(&encoded[body_start..end]);
                    } else {
                        body_start = start;
                    }
                }
                Section::Footer => message.footer = &encoded[start..end],
            }
        }
        Ok(message)
    }
}
