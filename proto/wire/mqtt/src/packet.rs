//! Packets sent by clients. All slices borrow from the parsed buffer.

use crate::{Properties, ReasonCode};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    V3_1,
    V3_1_1,
    V5,
}

/// Delivery guarantee of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QoS {
    #[default]
    AtMostOnce = 0,
    AtLeastOnce = 1,
    ExactlyOnce = 2,
}

impl QoS {
    /// Returns `None` for values above 2.
    pub const fn from_bits(bits: u8) -> Option<Self> {
        match bits {
            0 => Some(Self::AtMostOnce),
            1 => Some(Self::AtLeastOnce),
            2 => Some(Self::ExactlyOnce),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packet<'a> {
    Connect(Connect<'a>),
    Publish(Publish<'a>),
    PubAck(Ack),
    PubRec(Ack),
    PubRel(Ack),
    PubComp(Ack),
    Subscribe(Subscribe<'a>),
    Unsubscribe(Unsubscribe<'a>),
    PingReq,
    Disconnect(Disconnect<'a>),
    /// 5.0 only.
    Auth(Auth<'a>),
}

/// Body of a PUBACK, PUBREC, PUBREL or PUBCOMP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    pub id: u16,
    /// `SUCCESS` for 3.x.
    pub code: ReasonCode,
}

/// A CONNECT packet. For 3.x, fields that exist only in 5.0 have their 5.0 defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connect<'a> {
    pub version: Version,
    /// The client is another broker's bridge and needs the retain flag preserved (a mosquitto extension).
    pub is_bridge: bool,
    /// "Clean session" in 3.x, where the session also ends with the connection.
    pub clean_start: bool,
    pub keep_alive_s: u16,
    /// If empty, the server assigns an ID.
    pub client_id: &'a str,
    pub will: Option<Will<'a>>,
    pub username: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    /// 0: the session ends with the connection; `u32::MAX`: never. Always 0 for 3.x, where `clean_start` decides.
    pub session_expiry_s: u32,
    /// Maximum number of unacknowledged QoS 1 and 2 messages that the client accepts; never 0.
    pub receive_maximum: u16,
    /// Maximum packet size that the client accepts; never 0.
    pub max_packet_bytes: u32,
    /// The highest topic alias that the client accepts; 0 disallows aliases.
    pub topic_alias_maximum: u16,
    pub request_response_information: bool,
    /// Whether the client accepts reason strings and user properties in packets other than PUBLISH, CONNACK and DISCONNECT.
    pub request_problem_information: bool,
    pub user_properties: Properties<'a>,
    pub authentication_method: Option<&'a str>,
    /// Present only with `authentication_method`.
    pub authentication_data: Option<&'a [u8]>,
}

/// The will message, published when a client disconnects abnormally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Will<'a> {
    pub qos: QoS,
    pub retain: bool,
    pub topic: &'a str,
    pub payload: &'a [u8],
    pub delay_s: u32,
    pub properties: Properties<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    pub dup: bool,
    pub qos: QoS,
    pub retain: bool,
    /// Empty only if `topic_alias` is set.
    pub topic: &'a str,
    /// Packet ID; 0 if and only if the QoS is 0.
    pub id: u16,
    /// Topic Alias property; 0 if absent.
    pub topic_alias: u16,
    pub properties: Properties<'a>,
    pub payload: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subscribe<'a> {
    pub id: u16,
    /// Subscription Identifier property; 0 if absent.
    pub subscription_id: u32,
    pub user_properties: Properties<'a>,
    pub(crate) filters: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filter<'a> {
    /// The filter as sent, including the `$share/NAME/` prefix of a shared subscription (see [`crate::shared`]).
    pub filter: &'a str,
    /// The maximum QoS requested.
    pub qos: QoS,
    pub no_local: bool,
    pub retain_as_published: bool,
    pub retain_handling: RetainHandling,
}

/// Whether retained messages are sent on subscribing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RetainHandling {
    #[default]
    Send = 0,
    SendIfNew = 1,
    DontSend = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unsubscribe<'a> {
    pub id: u16,
    pub user_properties: Properties<'a>,
    pub(crate) filters: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disconnect<'a> {
    pub code: ReasonCode,
    pub session_expiry_s: Option<u32>,
    /// Reason string; empty if absent.
    pub reason: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Auth<'a> {
    pub code: ReasonCode,
    pub method: &'a str,
    pub data: &'a [u8],
}
