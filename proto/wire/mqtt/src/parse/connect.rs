//! Parses CONNECT, which fixes the protocol version of all later packets.

use crate::property::{AllowedProperties, Field, id, properties};
use crate::read::Reader;
use crate::{Connect, Properties, ProtocolError, QoS, ReasonCode, Version, Will, topic};

const RESERVED: u8 = 0b0000_0001;
const CLEAN_START: u8 = 0b0000_0010;
const WILL: u8 = 0b0000_0100;
const WILL_OPTIONS: u8 = 0b0011_1000;
const WILL_RETAIN: u8 = 0b0010_0000;
const PASSWORD: u8 = 0b0100_0000;
const USERNAME: u8 = 0b1000_0000;

/// Bit that mosquitto bridges set in the protocol level.
const BRIDGE: u8 = 0x80;

pub(super) fn connect(first: u8, body: &[u8]) -> Result<Connect<'_>, ProtocolError> {
    let mut reader = Reader::new(body);
    let (version, is_bridge) = read_protocol_version(&mut reader)?;
    parse_after_version(first, reader, version, is_bridge).map_err(|error| ProtocolError {
        version: Some(version),
        ..error
    })
}

fn read_protocol_version(reader: &mut Reader<'_>) -> Result<(Version, bool), ProtocolError> {
    let name = reader.binary()?;
    if !matches!(name, b"MQTT" | b"MQIsdp") {
        return Err(ProtocolError::protocol("invalid protocol name"));
    }
    let level = reader.u8()?;
    let version = match (name, level & !BRIDGE) {
        (b"MQIsdp", 3) => Version::V3_1,
        (b"MQTT", 4) => Version::V3_1_1,
        (b"MQTT", 5) => Version::V5,
        _ => {
            return Err(ProtocolError::new(
                ReasonCode::UNSUPPORTED_PROTOCOL_VERSION,
                "unsupported MQTT version",
            ));
        }
    };
    Ok((version, level & BRIDGE != 0))
}

fn parse_after_version(
    first: u8,
    mut reader: Reader<'_>,
    version: Version,
    is_bridge: bool,
) -> Result<Connect<'_>, ProtocolError> {
    let flags = reader.u8()?;
    check_flags(first, flags, version)?;
    let mut connect = Connect {
        version,
        is_bridge,
        clean_start: flags & CLEAN_START != 0,
        keep_alive_s: reader.u16()?,
        client_id: "",
        will: None,
        username: None,
        password: None,
        session_expiry_s: 0,
        receive_maximum: u16::MAX,
        max_packet_bytes: u32::MAX,
        topic_alias_maximum: 0,
        request_response_information: false,
        request_problem_information: true,
        user_properties: Properties::default(),
        authentication_method: None,
        authentication_data: None,
    };
    if version == Version::V5 {
        read_connect_properties(&mut reader, &mut connect)?;
    }
    connect.client_id = reader.text()?;
    let needs_id = match version {
        Version::V3_1 => true,
        Version::V3_1_1 => !connect.clean_start,
        Version::V5 => false,
    };
    if needs_id && connect.client_id.is_empty() {
        return Err(ProtocolError::new(
            ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
            "client id must not be empty",
        ));
    }
    if flags & WILL != 0 {
        connect.will = Some(read_will(flags, &mut reader, version)?);
    }
    // In 3.1 the user name and password may be missing although their flags are set: the packet length decides.
    let is_present = |reader: &Reader<'_>| version != Version::V3_1 || !reader.is_empty();
    if flags & USERNAME != 0 && is_present(&reader) {
        connect.username = Some(reader.text()?);
    }
    if flags & PASSWORD != 0 && is_present(&reader) {
        connect.password = Some(reader.binary()?);
    }
    reader.end()?;
    Ok(connect)
}

fn check_flags(first: u8, flags: u8, version: Version) -> Result<(), ProtocolError> {
    let what = if version != Version::V3_1 && first & 0x0f != 0 {
        "invalid fixed header flags"
    } else if version != Version::V3_1 && flags & RESERVED != 0 {
        "the reserved flag of a CONNECT is set"
    } else if flags & WILL == 0 && flags & WILL_OPTIONS != 0 {
        "will QoS or will retain is set without the will flag"
    } else if QoS::from_bits(flags >> 3 & 0b11).is_none() {
        "invalid will QoS 3"
    } else if version != Version::V5 && flags & (USERNAME | PASSWORD) == PASSWORD {
        "password without a user name"
    } else {
        return Ok(());
    };
    Err(ProtocolError::malformed(what))
}

fn read_connect_properties<'a>(
    reader: &mut Reader<'a>,
    connect: &mut Connect<'a>,
) -> Result<(), ProtocolError> {
    const ALLOWED: AllowedProperties = AllowedProperties::new(&[
        id::SESSION_EXPIRY,
        id::AUTHENTICATION_METHOD,
        id::AUTHENTICATION_DATA,
        id::REQUEST_PROBLEM_INFORMATION,
        id::REQUEST_RESPONSE_INFORMATION,
        id::RECEIVE_MAXIMUM,
        id::TOPIC_ALIAS_MAXIMUM,
        id::MAXIMUM_PACKET_SIZE,
    ]);

    connect.user_properties = properties(reader, ALLOWED, |field| {
        match field {
            Field::ReceiveMaximum(0) => return Err(ProtocolError::protocol("receive maximum must not be 0")),
            Field::MaximumPacketSize(0) => {
                return Err(ProtocolError::protocol("maximum packet size must not be 0"));
            }
            Field::SessionExpiry(seconds) => connect.session_expiry_s = seconds,
            Field::ReceiveMaximum(messages) => connect.receive_maximum = messages,
            Field::MaximumPacketSize(bytes) => connect.max_packet_bytes = bytes,
            Field::TopicAliasMaximum(alias) => connect.topic_alias_maximum = alias,
            Field::RequestResponseInformation(wanted) => connect.request_response_information = wanted,
            Field::RequestProblemInformation(wanted) => connect.request_problem_information = wanted,
            Field::AuthenticationMethod(name) => connect.authentication_method = Some(name),
            Field::AuthenticationData(data) => connect.authentication_data = Some(data),
            _ => {}
        }
        Ok(())
    })?;
    if connect.authentication_data.is_some() && connect.authentication_method.is_none() {
        return Err(ProtocolError::protocol("authentication data without a method"));
    }
    Ok(())
}

fn read_will<'a>(flags: u8, reader: &mut Reader<'a>, version: Version) -> Result<Will<'a>, ProtocolError> {
    const ALLOWED: AllowedProperties = AllowedProperties::new(&[
        id::PAYLOAD_FORMAT,
        id::MESSAGE_EXPIRY,
        id::CONTENT_TYPE,
        id::RESPONSE_TOPIC,
        id::CORRELATION_DATA,
        id::WILL_DELAY,
    ]);

    let mut delay_s = 0;
    let properties = match version {
        Version::V5 => properties(reader, ALLOWED, |field| {
            if let Field::WillDelay(seconds) = field {
                delay_s = seconds;
            }
            Ok(())
        })?,
        _ => Properties::default(),
    };
    let topic = topic::validate_name(reader.binary()?)?;
    if topic.is_empty() {
        return Err(ProtocolError::protocol("will topic must not be empty"));
    }
    Ok(Will {
        qos: QoS::from_bits(flags >> 3 & 0b11).unwrap_or_default(),
        retain: flags & WILL_RETAIN != 0,
        topic,
        payload: reader.binary()?,
        delay_s,
        properties,
    })
}
