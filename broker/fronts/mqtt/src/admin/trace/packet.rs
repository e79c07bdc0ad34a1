//! Decodes captured packets for display.

use serde::Serialize;
use wire_mqtt::{ReasonCode, Version};

use super::reader::{Reader, id};

/// The decoded fields of a packet. Those it does not have are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct PacketInfo {
    /// The packet type, such as `PUBLISH`.
    pub(super) packet: &'static str,
    /// Total length, including the fixed header.
    pub(super) bytes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    qos: Option<u8>,
    #[serde(skip_serializing_if = "is_false")]
    dup: bool,
    #[serde(skip_serializing_if = "is_false")]
    retain: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topic_alias: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_bytes: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
    /// Reason codes with their names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    codes: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    filters: Vec<Filter>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session_present: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    connect: Option<Connect>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Filter {
    filter: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    qos: Option<u8>,
}

/// The fields of CONNECT, except the password.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
struct Connect {
    client_id: String,
    protocol: &'static str,
    clean_start: bool,
    keep_alive_s: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    will_topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes it so")]
fn is_false(value: &bool) -> bool {
    !value
}

const PACKET_NAMES: [&str; 16] = [
    "?",
    "CONNECT",
    "CONNACK",
    "PUBLISH",
    "PUBACK",
    "PUBREC",
    "PUBREL",
    "PUBCOMP",
    "SUBSCRIBE",
    "SUBACK",
    "UNSUBSCRIBE",
    "UNSUBACK",
    "PINGREQ",
    "PINGRESP",
    "DISCONNECT",
    "AUTH",
];

pub(crate) fn version_name(version: Version) -> &'static str {
    match version {
        Version::V3_1 => "3.1",
        Version::V3_1_1 => "3.1.1",
        Version::V5 => "5.0",
    }
}

/// Decodes a packet of length `bytes`, given its captured prefix `head`.
pub(super) fn describe(head: &[u8], bytes: usize, version: Version, with_payload: bool) -> PacketInfo {
    let first = head.first().copied().unwrap_or_default();
    let mut info = PacketInfo {
        packet: PACKET_NAMES[usize::from(first >> 4)],
        bytes,
        ..PacketInfo::default()
    };
    let mut reader = Reader(head.get(1..).unwrap_or_default());
    if reader.variable_int().is_some() {
        let missing = bytes - head.len().min(bytes);
        // A truncated packet keeps the fields decoded so far.
        let _ = info.read(first, reader, (version, missing), with_payload);
    }
    info
}

impl PacketInfo {
    fn read(
        &mut self,
        first: u8,
        mut reader: Reader<'_>,
        (version, missing): (Version, usize),
        with_payload: bool,
    ) -> Option<()> {
        let is_v5 = version == Version::V5;
        match first >> 4 {
            1 => self.read_connect(reader)?,
            2 => {
                self.session_present = Some(reader.u8()? & 1 == 1);
                let code = reader.u8()?;
                if is_v5 {
                    self.add_code(code);
                } else {
                    self.codes.push(return_code(code));
                }
                self.read_reason(reader)?;
            }
            3 => {
                let qos = first >> 1 & 3;
                (self.qos, self.dup, self.retain) = (Some(qos), first & 8 != 0, first & 1 != 0);
                self.topic = Some(reader.text()?);
                if qos > 0 {
                    self.id = Some(reader.u16()?);
                }
                if is_v5 {
                    let alias = reader.properties()?.property(id::TOPIC_ALIAS);
                    self.topic_alias = alias.map(|alias| u16::from_be_bytes([alias[0], alias[1]]));
                }
                self.payload_bytes = Some(reader.0.len() + missing);
                self.payload = with_payload.then(|| String::from_utf8_lossy(reader.0).into_owned());
            }
            4..=7 => {
                self.id = Some(reader.u16()?);
                // An omitted reason code means success.
                self.add_code(reader.u8().unwrap_or_default());
                self.read_reason(reader)?;
            }
            8 | 10 => {
                self.id = Some(reader.u16()?);
                if is_v5 {
                    reader.properties()?;
                }
                while !reader.0.is_empty() {
                    let filter = reader.text()?;
                    let qos = match first >> 4 {
                        8 => Some(reader.u8()? & 3),
                        _ => None,
                    };
                    self.filters.push(Filter { filter, qos });
                }
            }
            9 | 11 => {
                self.id = Some(reader.u16()?);
                if is_v5 {
                    reader.properties()?;
                }
                reader.0.iter().for_each(|&code| self.add_code(code));
            }
            14 | 15 => {
                self.add_code(reader.u8().unwrap_or_default());
                self.read_reason(reader)?;
            }
            _ => {}
        }
        Some(())
    }

    fn read_connect(&mut self, mut reader: Reader<'_>) -> Option<()> {
        reader.field()?;
        let protocol = match reader.u8()? & 0x7f {
            3 => "3.1",
            4 => "3.1.1",
            _ => "5.0",
        };
        let flags = reader.u8()?;
        let connect = self.connect.insert(Connect {
            protocol,
            clean_start: flags & 2 != 0,
            ..Connect::default()
        });
        connect.keep_alive_s = reader.u16()?;
        if protocol == "5.0" {
            reader.properties()?;
        }
        connect.client_id = reader.text()?;
        if flags & 4 != 0 {
            if protocol == "5.0" {
                reader.properties()?;
            }
            connect.will_topic = Some(reader.text()?);
            reader.field()?;
        }
        if flags & 0x80 != 0 {
            connect.user = Some(reader.text()?);
        }
        Some(())
    }

    fn read_reason(&mut self, mut reader: Reader<'_>) -> Option<()> {
        let reason = reader.properties()?.property(id::REASON)?;
        self.reason = Some(String::from_utf8_lossy(reason).into_owned());
        Some(())
    }

    fn add_code(&mut self, code: u8) {
        let granted = ["Granted QoS 0", "Granted QoS 1", "Granted QoS 2"];
        let name = match (self.packet, granted.get(usize::from(code))) {
            ("SUBACK", Some(granted)) => *granted,
            _ => ReasonCode::from_u8(code).map_or("unknown", ReasonCode::name),
        };
        self.codes.push(format!("{code:#04x} {name}"));
    }
}

/// Formats a CONNACK return code of MQTT 3, which differs from the reason codes of MQTT 5.
fn return_code(code: u8) -> String {
    let name = match code {
        0 => "Accepted",
        1 => "Unacceptable protocol version",
        2 => "Identifier rejected",
        3 => "Server unavailable",
        4 => "Bad user name or password",
        5 => "Not authorized",
        _ => "unknown",
    };
    format!("{code:#04x} {name}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode(bytes: &[u8], version: Version) -> PacketInfo {
        describe(bytes, bytes.len(), version, true)
    }

    #[test]
    fn publish_fields_are_decoded() {
        let message = decode(b"\x3b\x0d\x00\x03a/b\x00\x07\x03\x23\x00\x05hi", Version::V5);
        assert_eq!(
            message,
            PacketInfo {
                packet: "PUBLISH",
                bytes: 15,
                id: Some(7),
                qos: Some(1),
                dup: true,
                retain: true,
                topic: Some("a/b".into()),
                topic_alias: Some(5),
                payload_bytes: Some(2),
                payload: Some("hi".into()),
                ..PacketInfo::default()
            }
        );
        // Only the beginning of this packet was captured.
        let truncated = describe(b"\x30\xc8\x01\x00\x01a", 203, Version::V3_1_1, false);
        assert_eq!((truncated.payload_bytes, truncated.payload), (Some(197), None));
    }

    #[test]
    fn password_is_never_included() {
        let connect = b"\x10\x19\x00\x04MQTT\x04\xc2\x00\x3c\x00\x02id\x00\x01u\x00\x06secret";
        let json = serde_json::to_string(&decode(connect, Version::V3_1_1)).unwrap_or_default();
        assert!(
            json.contains(r#""user":"u""#) && !json.contains("secret"),
            "{json}"
        );
    }

    #[test]
    fn reason_codes_are_named() {
        let codes = |bytes: &[u8], version| decode(bytes, version).codes;
        assert_eq!(codes(b"\x40\x02\x00\x01", Version::V5), ["0x00 Success"]);
        assert_eq!(
            codes(b"\xe0\x01\x98", Version::V5),
            ["0x98 Administrative action"]
        );
        assert_eq!(
            codes(b"\x20\x02\x00\x05", Version::V3_1_1),
            ["0x05 Not authorized"]
        );
        assert_eq!(
            codes(b"\x90\x05\x00\x01\x00\x01\x87", Version::V5),
            ["0x01 Granted QoS 1", "0x87 Not authorized"]
        );
    }

    proptest! {
        #[test]
        fn any_bytes_are_described(bytes: Vec<u8>, more in 0..100_usize, is_v5: bool) {
            let version = if is_v5 { Version::V5 } else { Version::V3_1 };
            describe(&bytes, bytes.len() + more, version, true);
        }
    }
}
