//! Parses PUBLISH; this is the hot path.

use crate::property::{AllowedProperties, Field, id, properties};
use crate::read::Reader;
use crate::{Properties, ProtocolError, Publish, QoS, ReasonCode, Version, topic};

const DUP: u8 = 0b1000;
const RETAIN: u8 = 0b0001;

#[inline]
pub(super) fn check_flags(first: u8) -> Result<(), ProtocolError> {
    match QoS::from_bits(first >> 1 & 0b11) {
        None => Err(ProtocolError::malformed("invalid QoS 3")),
        Some(QoS::AtMostOnce) if first & DUP != 0 => {
            Err(ProtocolError::malformed("DUP flag must not be set for QoS 0"))
        }
        Some(_) => Ok(()),
    }
}

#[inline]
pub(super) fn publish(first: u8, body: &[u8], version: Version) -> Result<Publish<'_>, ProtocolError> {
    let mut reader = Reader::new(body);
    let topic = topic::validate_name(reader.binary()?)?;
    let qos = QoS::from_bits(first >> 1 & 0b11).unwrap_or_default();
    let id = match qos {
        QoS::AtMostOnce => 0,
        _ => reader.packet_id()?,
    };
    let (properties, topic_alias) = match version {
        Version::V5 => message_properties(&mut reader)?,
        _ => (Properties::default(), 0),
    };
    if topic.is_empty() && topic_alias == 0 {
        return Err(ProtocolError::protocol("topic name must not be empty"));
    }
    Ok(Publish {
        dup: first & DUP != 0,
        qos,
        retain: first & RETAIN != 0,
        topic,
        id,
        topic_alias,
        properties,
        payload: reader.rest(),
    })
}

/// Returns the properties and the topic alias (0 if absent).
#[inline]
fn message_properties<'a>(reader: &mut Reader<'a>) -> Result<(Properties<'a>, u16), ProtocolError> {
    if reader.rest().first() == Some(&0) {
        reader.u8()?;
        return Ok((Properties::default(), 0));
    }
    non_empty_properties(reader)
}

#[inline(never)]
fn non_empty_properties<'a>(reader: &mut Reader<'a>) -> Result<(Properties<'a>, u16), ProtocolError> {
    const ALLOWED: AllowedProperties = AllowedProperties::new(&[
        id::PAYLOAD_FORMAT,
        id::MESSAGE_EXPIRY,
        id::CONTENT_TYPE,
        id::RESPONSE_TOPIC,
        id::CORRELATION_DATA,
        id::SUBSCRIPTION_ID,
        id::TOPIC_ALIAS,
    ]);

    let mut topic_alias = 0;
    let properties = properties(reader, ALLOWED, |field| match field {
        Field::TopicAlias(0) => Err(ProtocolError::new(
            ReasonCode::TOPIC_ALIAS_INVALID,
            "topic alias must not be 0",
        )),
        Field::TopicAlias(alias) => {
            topic_alias = alias;
            Ok(())
        }
        Field::SubscriptionId(_) => Err(ProtocolError::protocol(
            "PUBLISH from a client must not have a subscription identifier",
        )),
        _ => Ok(()),
    })?;
    Ok((properties, topic_alias))
}
