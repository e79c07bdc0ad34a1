//! Properties of MQTT 5 packets.

use anyhow::{Result, bail};

use super::packet::{Reader, text, write_var_int};

/// Property identifiers, named as in the specification.
pub mod id {
    pub const PAYLOAD_FORMAT: u8 = 0x01;
    pub const MESSAGE_EXPIRY: u8 = 0x02;
    pub const CONTENT_TYPE: u8 = 0x03;
    pub const RESPONSE_TOPIC: u8 = 0x08;
    pub const CORRELATION_DATA: u8 = 0x09;
    pub const SUBSCRIPTION_ID: u8 = 0x0B;
    pub const SESSION_EXPIRY: u8 = 0x11;
    pub const ASSIGNED_CLIENT_ID: u8 = 0x12;
    pub const SERVER_KEEP_ALIVE: u8 = 0x13;
    pub const AUTH_METHOD: u8 = 0x15;
    pub const AUTH_DATA: u8 = 0x16;
    pub const WILL_DELAY: u8 = 0x18;
    pub const RECEIVE_MAXIMUM: u8 = 0x21;
    pub const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
    pub const TOPIC_ALIAS: u8 = 0x23;
    pub const USER_PROPERTY: u8 = 0x26;
    pub const MAXIMUM_PACKET_SIZE: u8 = 0x27;
}

/// A property value. The property's identifier determines the variant and the width of a number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Number(u32),
    Bytes(Vec<u8>),
    Pair(String, String),
}

impl From<u32> for Value {
    fn from(number: u32) -> Self {
        Self::Number(number)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Bytes(text.into())
    }
}

impl From<&[u8]> for Value {
    fn from(bytes: &[u8]) -> Self {
        Self::Bytes(bytes.into())
    }
}

impl From<(&str, &str)> for Value {
    fn from((name, value): (&str, &str)) -> Self {
        Self::Pair(name.into(), value.into())
    }
}

/// The properties of a packet, in wire order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties(pub Vec<(u8, Value)>);

impl Properties {
    #[must_use]
    pub fn with(mut self, id: u8, value: impl Into<Value>) -> Self {
        self.0.push((id, value.into()));
        self
    }

    /// Returns all values of a property. Most properties may appear only once.
    #[must_use]
    pub fn all(&self, id: u8) -> Vec<&Value> {
        let same = self.0.iter().filter(|(other, _)| *other == id);
        same.map(|(_, value)| value).collect()
    }

    #[must_use]
    pub fn number(&self, id: u8) -> Option<u32> {
        match self.all(id)[..] {
            [Value::Number(number)] => Some(*number),
            _ => None,
        }
    }

    #[must_use]
    pub fn bytes(&self, id: u8) -> Option<&[u8]> {
        match self.all(id)[..] {
            [Value::Bytes(bytes)] => Some(bytes),
            _ => None,
        }
    }

    /// Encodes the properties with their length prefix.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut all = Vec::new();
        for (id, value) in &self.0 {
            all.push(*id);
            match value {
                Value::Number(number) => match number_width(*id) {
                    0 => write_var_int(&mut all, *number as usize),
                    width => all.extend(&number.to_be_bytes()[4 - width..]),
                },
                Value::Bytes(bytes) => all.extend(text(bytes)),
                Value::Pair(name, value) => all.extend([text(name), text(value)].concat()),
            }
        }
        let mut encoded = Vec::new();
        write_var_int(&mut encoded, all.len());
        encoded.extend(all);
        encoded
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self> {
        let length = reader.read_var_int()?;
        let mut reader = Reader(reader.take(length)?);
        let mut properties = Self::default();
        while !reader.0.is_empty() {
            let id = reader.byte()?;
            let value = match id {
                0x03 | 0x08 | 0x09 | 0x12 | 0x15 | 0x16 | 0x1A | 0x1C | 0x1F => {
                    Value::Bytes(reader.bytes()?.to_vec())
                }
                id::USER_PROPERTY => Value::Pair(reader.text()?, reader.text()?),
                0x01 | 0x02 | 0x0B | 0x11 | 0x13 | 0x17..=0x19 | 0x21..=0x25 | 0x27..=0x2A => {
                    Value::Number(match number_width(id) {
                        0 => u32::try_from(reader.read_var_int()?)?,
                        width => reader
                            .take(width)?
                            .iter()
                            .fold(0, |sum, byte| sum << 8 | u32::from(*byte)),
                    })
                }
                _ => bail!("no property {id:#x}"),
            };
            properties.0.push((id, value));
        }
        Ok(properties)
    }
}

/// Returns the width in bytes of a numeric property; 0 means a variable byte integer.
fn number_width(id: u8) -> usize {
    match id {
        id::SUBSCRIPTION_ID => 0,
        id::SERVER_KEEP_ALIVE | id::RECEIVE_MAXIMUM | id::TOPIC_ALIAS_MAXIMUM | id::TOPIC_ALIAS => 2,
        id::MESSAGE_EXPIRY | id::SESSION_EXPIRY | id::WILL_DELAY | id::MAXIMUM_PACKET_SIZE => 4,
        _ => 1,
    }
}
