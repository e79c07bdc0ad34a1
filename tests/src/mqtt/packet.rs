//! Encodes client packets and decodes server packets of MQTT.

use anyhow::{Context, Result, bail, ensure};

use super::{Properties, Value, Version};

/// A packet received from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    Connack {
        session_present: bool,
        code: u8,
        properties: Properties,
    },
    Publish(Publish),
    /// PUBACK (4), PUBREC (5), PUBREL (6) or PUBCOMP (7).
    Ack {
        kind: u8,
        packet_id: u16,
        code: u8,
    },
    /// SUBACK (9) or UNSUBACK (11). Before MQTT 5, UNSUBACK has no reason codes.
    SubscriptionAck {
        kind: u8,
        packet_id: u16,
        codes: Vec<u8>,
    },
    Pong,
    Disconnect {
        code: u8,
        properties: Properties,
    },
    Auth {
        code: u8,
        properties: Properties,
    },
}

/// A PUBLISH packet, sent or received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publish {
    pub topic: String,
    pub payload: Vec<u8>,
    pub qos: u8,
    pub retain: bool,
    pub dup: bool,
    /// Zero at QoS 0, and until the packet is sent.
    pub packet_id: u16,
    pub properties: Properties,
}

impl Publish {
    #[must_use]
    pub fn new(topic: &str, payload: impl AsRef<[u8]>) -> Self {
        Self {
            topic: topic.to_owned(),
            payload: payload.as_ref().to_vec(),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn qos(self, qos: u8) -> Self {
        Self { qos, ..self }
    }

    #[must_use]
    pub fn retained(self) -> Self {
        Self { retain: true, ..self }
    }

    #[must_use]
    pub fn with(mut self, id: u8, value: impl Into<Value>) -> Self {
        self.properties = self.properties.with(id, value);
        self
    }

    /// Returns the payload as text, or a placeholder if it is not UTF-8.
    #[must_use]
    pub fn payload_text(&self) -> &str {
        std::str::from_utf8(&self.payload).unwrap_or("(no text)")
    }

    #[must_use]
    pub fn encode(&self, version: Version) -> Vec<u8> {
        let mut body = text(&self.topic);
        if self.qos > 0 {
            body.extend(self.packet_id.to_be_bytes());
        }
        if version == Version::V5 {
            body.extend(self.properties.encode());
        }
        body.extend(&self.payload);
        let flags = u8::from(self.dup) << 3 | self.qos << 1 | u8::from(self.retain);
        frame(0x30 | flags, &body)
    }

    fn decode(flags: u8, mut reader: Reader, version: Version) -> Result<Self> {
        let qos = flags >> 1 & 3;
        ensure!(qos < 3, "QoS 3");
        Ok(Self {
            topic: reader.text()?,
            packet_id: if qos > 0 { reader.read_u16()? } else { 0 },
            properties: reader.properties(version)?,
            payload: reader.0.to_vec(),
            qos,
            retain: flags & 1 == 1,
            dup: flags & 8 == 8,
        })
    }
}

impl Packet {
    pub(super) fn decode(first: u8, body: &[u8], version: Version) -> Result<Self> {
        let mut reader = Reader(body);
        let kind = first >> 4;
        let flags = first & 0xF;
        ensure!(
            kind == 3 || flags == if kind == 6 { 2 } else { 0 },
            "flags {flags} of packet {kind}"
        );
        let packet = match kind {
            2 => Self::Connack {
                session_present: reader.byte()? == 1,
                code: reader.byte()?,
                properties: reader.properties(version)?,
            },
            3 => return Publish::decode(flags, reader, version).map(Self::Publish),
            4..=7 => {
                let packet_id = reader.read_u16()?;
                let (code, _) = reader.read_reason_and_properties(version)?;
                Self::Ack {
                    kind,
                    packet_id,
                    code,
                }
            }
            9 | 11 => {
                let packet_id = reader.read_u16()?;
                reader.properties(version)?;
                let codes = std::mem::take(&mut reader.0).to_vec();
                Self::SubscriptionAck {
                    kind,
                    packet_id,
                    codes,
                }
            }
            13 => Self::Pong,
            14 | 15 => {
                ensure!(version == Version::V5, "packet {kind} before MQTT 5");
                let (code, properties) = reader.read_reason_and_properties(version)?;
                match kind {
                    14 => Self::Disconnect { code, properties },
                    _ => Self::Auth { code, properties },
                }
            }
            _ => bail!("a server sends no packet {kind}"),
        };
        ensure!(reader.0.is_empty(), "{} bytes behind {packet:?}", reader.0.len());
        Ok(packet)
    }
}

/// Encodes a packet from its first byte (type and flags) and its body.
#[must_use]
pub fn frame(first: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![first];
    write_var_int(&mut bytes, body.len());
    bytes.extend(body);
    bytes
}

/// Encodes a length-prefixed string or binary field, truncating it to 65,535 bytes.
#[must_use]
pub fn text(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let bytes = bytes.as_ref();
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes(), &bytes[..length.into()]].concat()
}

pub(super) fn write_var_int(bytes: &mut Vec<u8>, mut length: usize) {
    while length > 0x7F {
        bytes.push(0x80 | (length & 0x7F) as u8);
        length >>= 7;
    }
    bytes.push(length as u8);
}

/// Cursor over the unread bytes of a packet.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        let (taken, rest) = self
            .0
            .split_at_checked(count)
            .context("the packet ends too early")?;
        self.0 = rest;
        Ok(taken)
    }

    pub(super) fn byte(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    fn read_u16(&mut self) -> Result<u16> {
        Ok(u16::from_be_bytes([self.byte()?, self.byte()?]))
    }

    pub(super) fn read_var_int(&mut self) -> Result<usize> {
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            length |= usize::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(length);
            }
        }
        bail!("a length of more than four bytes")
    }

    pub(super) fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = self.read_u16()?;
        self.take(length.into())
    }

    pub(super) fn text(&mut self) -> Result<String> {
        Ok(std::str::from_utf8(self.bytes()?)?.to_owned())
    }

    fn properties(&mut self, version: Version) -> Result<Properties> {
        match version {
            Version::V5 => Properties::decode(self),
            _ => Ok(Properties::default()),
        }
    }

    /// Reads a reason code and properties, either of which may be omitted at the end of a packet.
    fn read_reason_and_properties(&mut self, version: Version) -> Result<(u8, Properties)> {
        if version < Version::V5 || self.0.is_empty() {
            return Ok((0, Properties::default()));
        }
        let code = self.byte()?;
        let properties = match self.0 {
            [] => Properties::default(),
            _ => Properties::decode(self)?,
        };
        Ok((code, properties))
    }
}
