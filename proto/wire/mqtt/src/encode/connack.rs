//! Encodes CONNACK and its properties.

use super::{
    bytes_property, packet, u16_property, u32_property, with_length, write_reason_and_server_reference,
};
use crate::property::id;
use crate::{ReasonCode, Version};

/// CONNACK properties, sent only to 5.0 clients. The default value encodes no properties.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnAck<'a> {
    pub session_expiry_s: Option<u32>,
    pub receive_maximum: Option<u16>,
    /// 0 or 1; `None` means that QoS 2 is supported.
    pub maximum_qos: Option<u8>,
    pub retain_available: Option<bool>,
    pub max_packet_bytes: Option<u32>,
    pub assigned_client_id: Option<&'a str>,
    /// Omitted if 0, which disallows topic aliases.
    pub topic_alias_maximum: u16,
    /// Omitted if empty.
    pub reason: &'a str,
    pub server_keep_alive_s: Option<u16>,
    pub response_information: Option<&'a str>,
    pub server_reference: Option<&'a str>,
    pub authentication_method: Option<&'a str>,
    pub authentication_data: Option<&'a [u8]>,
}

/// Encodes a CONNACK. For 3.x, `code` is mapped to the closest return code.
pub fn connack(
    out: &mut Vec<u8>,
    version: Version,
    session_present: bool,
    code: ReasonCode,
    properties: &ConnAck<'_>,
) {
    let is_present = session_present && !code.is_error() && version != Version::V3_1;
    if version != Version::V5 {
        out.extend_from_slice(&[0x20, 2, u8::from(is_present), code.connack_v3()]);
        return;
    }
    packet(out, 0x20, |out| {
        out.extend_from_slice(&[u8::from(is_present), code as u8]);
        with_length(out, |out| connack_properties(out, properties));
    });
}

/// Writes the properties in mosquitto's order, because its tests compare bytes.
fn connack_properties(out: &mut Vec<u8>, properties: &ConnAck<'_>) {
    if let Some(seconds) = properties.server_keep_alive_s {
        u16_property(out, id::SERVER_KEEP_ALIVE, seconds);
    }
    if properties.topic_alias_maximum > 0 {
        u16_property(out, id::TOPIC_ALIAS_MAXIMUM, properties.topic_alias_maximum);
    }
    if let Some(client_id) = properties.assigned_client_id {
        bytes_property(out, id::ASSIGNED_CLIENT_ID, client_id.as_bytes());
    }
    if let Some(method) = properties.authentication_method {
        bytes_property(out, id::AUTHENTICATION_METHOD, method.as_bytes());
    }
    if let Some(data) = properties.authentication_data {
        bytes_property(out, id::AUTHENTICATION_DATA, data);
    }
    if let Some(is_available) = properties.retain_available {
        out.extend_from_slice(&[id::RETAIN_AVAILABLE, u8::from(is_available)]);
    }
    if let Some(bytes) = properties.max_packet_bytes {
        u32_property(out, id::MAXIMUM_PACKET_SIZE, bytes);
    }
    if let Some(messages) = properties.receive_maximum {
        u16_property(out, id::RECEIVE_MAXIMUM, messages);
    }
    if let Some(qos) = properties.maximum_qos {
        out.extend_from_slice(&[id::MAXIMUM_QOS, qos]);
    }
    if let Some(seconds) = properties.session_expiry_s {
        u32_property(out, id::SESSION_EXPIRY, seconds);
    }
    if let Some(information) = properties.response_information {
        bytes_property(out, id::RESPONSE_INFORMATION, information.as_bytes());
    }
    write_reason_and_server_reference(out, properties.reason, properties.server_reference);
}

#[cfg(test)]
mod tests {
    use super::super::tests::written;
    use super::*;

    #[test]
    fn connack_properties_follow_mosquitto_order() {
        let properties = ConnAck {
            topic_alias_maximum: 10,
            receive_maximum: Some(20),
            ..ConnAck::default()
        };
        let out = written(|out| connack(out, Version::V5, true, ReasonCode::SUCCESS, &properties));
        assert_eq!(out, b"\x20\x09\x01\x00\x06\x22\x00\x0a\x21\x00\x14");
    }

    #[test]
    fn connacks_of_3_x() {
        let none = ConnAck::default();
        for (version, code, expected) in [
            (Version::V3_1, ReasonCode::SUCCESS, [0x20, 2, 0, 0]),
            (Version::V3_1_1, ReasonCode::SUCCESS, [0x20, 2, 1, 0]),
            (Version::V3_1_1, ReasonCode::NOT_AUTHORIZED, [0x20, 2, 0, 5]),
        ] {
            assert_eq!(written(|out| connack(out, version, true, code, &none)), expected);
        }
    }
}
