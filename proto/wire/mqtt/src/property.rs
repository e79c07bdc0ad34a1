//! MQTT 5 properties.

use std::fmt;

use crate::ProtocolError;
use crate::read::Reader;
use crate::topic;

/// A packet's message properties (payload format, expiry, content type, response topic, correlation data and user properties),
/// validated during parsing. Packets without a message have only user properties. Empty for 3.x.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Properties<'a> {
    /// All properties of the packet.
    raw: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property<'a> {
    PayloadIsText(bool),
    /// Message expiry interval in seconds.
    ExpiryS(u32),
    ContentType(&'a str),
    ResponseTopic(&'a str),
    CorrelationData(&'a [u8]),
    User(&'a str, &'a str),
}

impl<'a> Properties<'a> {
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// Iterates in wire order, skipping properties that are not forwarded with the message, such as the topic alias and will
    /// delay.
    pub fn iter(&self) -> impl Iterator<Item = Property<'a>> + use<'a> {
        let mut reader = Reader::new(self.raw);
        std::iter::from_fn(move || {
            while !reader.is_empty() {
                if let Field::Message(property) = read(&mut reader).ok()?.1 {
                    return Some(property);
                }
            }
            None
        })
    }
}

impl fmt::Debug for Properties<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// Property identifiers.
pub(crate) mod id {
    pub const PAYLOAD_FORMAT: u8 = 0x01;
    pub const MESSAGE_EXPIRY: u8 = 0x02;
    pub const CONTENT_TYPE: u8 = 0x03;
    pub const RESPONSE_TOPIC: u8 = 0x08;
    pub const CORRELATION_DATA: u8 = 0x09;
    pub const SUBSCRIPTION_ID: u8 = 0x0b;
    pub const SESSION_EXPIRY: u8 = 0x11;
    pub const ASSIGNED_CLIENT_ID: u8 = 0x12;
    pub const SERVER_KEEP_ALIVE: u8 = 0x13;
    pub const AUTHENTICATION_METHOD: u8 = 0x15;
    pub const AUTHENTICATION_DATA: u8 = 0x16;
    pub const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
    pub const WILL_DELAY: u8 = 0x18;
    pub const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
    pub const RESPONSE_INFORMATION: u8 = 0x1a;
    pub const SERVER_REFERENCE: u8 = 0x1c;
    pub const REASON: u8 = 0x1f;
    pub const RECEIVE_MAXIMUM: u8 = 0x21;
    pub const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
    pub const TOPIC_ALIAS: u8 = 0x23;
    pub const MAXIMUM_QOS: u8 = 0x24;
    pub const RETAIN_AVAILABLE: u8 = 0x25;
    pub const USER: u8 = 0x26;
    pub const MAXIMUM_PACKET_SIZE: u8 = 0x27;
}

/// A property that a client may send.
pub(crate) enum Field<'a> {
    Message(Property<'a>),
    SubscriptionId(u32),
    SessionExpiry(u32),
    AuthenticationMethod(&'a str),
    AuthenticationData(&'a [u8]),
    RequestProblemInformation(bool),
    WillDelay(u32),
    RequestResponseInformation(bool),
    ServerReference,
    Reason(&'a str),
    ReceiveMaximum(u16),
    TopicAliasMaximum(u16),
    TopicAlias(u16),
    MaximumPacketSize(u32),
}

/// Bit set of the property IDs allowed in a packet type. User properties are always allowed.
#[derive(Clone, Copy)]
pub(crate) struct AllowedProperties(u64);

impl AllowedProperties {
    pub(crate) const fn new(ids: &[u8]) -> Self {
        let mut set = 1 << id::USER;
        let mut at = 0;
        while at < ids.len() {
            set |= 1 << ids[at];
            at += 1;
        }
        Self(set)
    }
}

/// Reads and validates a packet's length-prefixed properties, calling `on_property` for each.
pub(crate) fn properties<'a>(
    reader: &mut Reader<'a>,
    allowed: AllowedProperties,
    mut on_property: impl FnMut(Field<'a>) -> Result<(), ProtocolError>,
) -> Result<Properties<'a>, ProtocolError> {
    let len = reader.var_int()?;
    let raw = reader.bytes(len as usize)?;
    let mut rest = Reader::new(raw);
    let mut seen = 0;
    while !rest.is_empty() {
        let (id, field) = read(&mut rest)?;
        let bit = 1 << id;
        if allowed.0 & bit == 0 {
            return Err(ProtocolError::malformed(
                "property is not valid for this packet type",
            ));
        }
        if seen & bit != 0 && id != id::USER {
            return Err(ProtocolError::protocol("duplicate property"));
        }
        seen |= bit;
        on_property(field)?;
    }
    Ok(Properties { raw })
}

/// Callback for packets in which the server needs no properties except user properties.
pub(crate) fn ignore_property(_: Field<'_>) -> Result<(), ProtocolError> {
    Ok(())
}

fn read<'a>(reader: &mut Reader<'a>) -> Result<(u8, Field<'a>), ProtocolError> {
    let id = reader.u8()?;
    let field = match id {
        id::PAYLOAD_FORMAT => Field::Message(Property::PayloadIsText(read_bool(reader)?)),
        id::MESSAGE_EXPIRY => Field::Message(Property::ExpiryS(reader.u32()?)),
        id::CONTENT_TYPE => Field::Message(Property::ContentType(reader.text()?)),
        id::RESPONSE_TOPIC => Field::Message(Property::ResponseTopic(response_topic(reader)?)),
        id::CORRELATION_DATA => Field::Message(Property::CorrelationData(reader.binary()?)),
        id::USER => Field::Message(Property::User(reader.text()?, reader.text()?)),
        id::SUBSCRIPTION_ID => Field::SubscriptionId(reader.var_int()?),
        id::SESSION_EXPIRY => Field::SessionExpiry(reader.u32()?),
        id::AUTHENTICATION_METHOD => Field::AuthenticationMethod(reader.text()?),
        id::AUTHENTICATION_DATA => Field::AuthenticationData(reader.binary()?),
        id::REQUEST_PROBLEM_INFORMATION => Field::RequestProblemInformation(read_bool(reader)?),
        id::WILL_DELAY => Field::WillDelay(reader.u32()?),
        id::REQUEST_RESPONSE_INFORMATION => Field::RequestResponseInformation(read_bool(reader)?),
        id::SERVER_REFERENCE => reader.text().map(|_| Field::ServerReference)?,
        id::REASON => Field::Reason(reader.text()?),
        id::RECEIVE_MAXIMUM => Field::ReceiveMaximum(reader.u16()?),
        id::TOPIC_ALIAS_MAXIMUM => Field::TopicAliasMaximum(reader.u16()?),
        id::TOPIC_ALIAS => Field::TopicAlias(reader.u16()?),
        id::MAXIMUM_PACKET_SIZE => Field::MaximumPacketSize(reader.u32()?),
        _ => {
            return Err(ProtocolError::malformed("unknown or server-only property"));
        }
    };
    Ok((id, field))
}

fn read_bool(reader: &mut Reader<'_>) -> Result<bool, ProtocolError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(ProtocolError::protocol("property value must be 0 or 1")),
    }
}

fn response_topic<'a>(reader: &mut Reader<'a>) -> Result<&'a str, ProtocolError> {
    let text = reader.text()?;
    if text.is_empty() || topic::validate_name(text.as_bytes()).is_err() {
        return Err(ProtocolError::protocol(
            "the response topic is empty or has a wildcard",
        ));
    }
    Ok(text)
}
