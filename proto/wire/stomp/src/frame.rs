//! Frames sent by clients. All slices borrow from the parsed buffer.

use std::borrow::Cow;
use std::fmt;

use crate::escape::{HeaderEncoding, unescape};
use crate::{HeartBeat, ProtocolError, Version};

macro_rules! commands {
    ($($name:ident = $text:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Command {
            $($name,)*
        }

        impl Command {
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }

            /// Returns `None` if `name` is not a client command.
            pub(crate) fn from_name(name: &[u8]) -> Option<Self> {
                $(if name == $text.as_bytes() {
                    return Some(Self::$name);
                })*
                None
            }
        }
    };
}

commands! {
    Send = "SEND",
    Ack = "ACK",
    Nack = "NACK",
    Begin = "BEGIN",
    Commit = "COMMIT",
    Abort = "ABORT",
    Subscribe = "SUBSCRIBE",
    Unsubscribe = "UNSUBSCRIBE",
    Connect = "CONNECT",
    // An alias of CONNECT that cannot be confused with HTTP's CONNECT.
    Stomp = "STOMP",
    Disconnect = "DISCONNECT",
}

impl Command {
    pub(crate) fn is_connect(self) -> bool {
        matches!(self, Self::Connect | Self::Stomp)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub command: Command,
    pub headers: Headers<'a>,
    /// Ignored except in SEND.
    pub body: &'a [u8],
}

/// A subscription's `ack` mode, which determines when a message counts as consumed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AckMode {
    /// A message is consumed as soon as it is sent.
    #[default]
    Auto,
    /// A message is consumed when the client acknowledges it or a later message of the same subscription.
    Client,
    /// A message is consumed only when the client acknowledges that message.
    ClientIndividual,
}

impl<'a> Frame<'a> {
    /// # Errors
    /// The header is missing or empty.
    pub fn require(&self, header: &'static str) -> Result<Cow<'a, str>, ProtocolError> {
        let value = self.headers.get(header).filter(|value| !value.is_empty());
        value.ok_or(ProtocolError::Missing {
            command: self.command,
            header,
        })
    }

    /// Negotiates the version from a CONNECT. Returns `None` if the client accepts no supported version.
    pub fn version(&self) -> Option<Version> {
        match self.headers.get("accept-version") {
            Some(accepted) => Version::highest_of(&accepted),
            None => Some(Version::V1_0),
        }
    }

    /// Parses the `heart-beat` header of a CONNECT; without one, heart-beats are disabled.
    ///
    /// # Errors
    /// The header is malformed.
    pub fn heart_beat(&self) -> Result<HeartBeat, ProtocolError> {
        let value = self.headers.get("heart-beat");
        value.map_or(Ok(HeartBeat::default()), |value| HeartBeat::parse(&value))
    }

    /// Parses the `ack` header of a SUBSCRIBE; the default is `auto`.
    ///
    /// # Errors
    /// The header names an unknown mode.
    pub fn ack_mode(&self) -> Result<AckMode, ProtocolError> {
        let value = self.headers.get("ack").unwrap_or("auto".into());
        match &*value {
            "auto" => Ok(AckMode::Auto),
            "client" => Ok(AckMode::Client),
            "client-individual" => Ok(AckMode::ClientIndividual),
            _ => Err(ProtocolError::Value {
                header: "ack",
                value: value.into_owned(),
                expected: "auto, client or client-individual",
            }),
        }
    }

    /// Returns the ID that an ACK or NACK refers to: the MESSAGE's `ack` header in 1.2, and its `message-id` in older versions.
    ///
    /// # Errors
    /// The header is missing.
    pub fn ack_id(&self) -> Result<Cow<'a, str>, ProtocolError> {
        match self.headers.encoding {
            HeaderEncoding::Escaped(Version::V1_2) => self.require("id"),
            _ => self.require("message-id"),
        }
    }

    /// The ID of the RECEIPT to send once the frame is processed. CONNECT never gets one.
    pub fn receipt(&self) -> Option<Cow<'a, str>> {
        if self.command.is_connect() {
            return None;
        }
        self.headers.get("receipt")
    }

    /// The headers of a SEND that are forwarded with the message.
    pub fn message_headers(&self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> + use<'a> {
        self.headers.iter().filter(|(name, _)| !is_frame_header(name))
    }
}

/// Whether a header applies only to its frame, and is not forwarded with the message.
pub(crate) fn is_frame_header(name: &str) -> bool {
    const NAMES: [&str; 7] = [
        "destination",
        "content-length",
        "receipt",
        "transaction",
        "subscription",
        "message-id",
        "ack",
    ];
    NAMES.contains(&name)
}

/// A frame's headers, validated during parsing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Headers<'a> {
    /// The raw header lines, including their line ends.
    text: &'a str,
    encoding: HeaderEncoding,
}

impl<'a> Headers<'a> {
    /// Wraps validated header lines. `version` is the connection's version, or `None` for a CONNECT.
    pub(crate) fn new(text: &'a str, version: Option<Version>) -> Self {
        let encoding = version.map_or(HeaderEncoding::Plain, HeaderEncoding::for_version);
        let mut headers = Self { text, encoding };
        if version.is_none() && headers.get("accept-version").is_none() {
            headers.encoding = HeaderEncoding::Padded;
        }
        headers
    }

    /// Returns the first value of the header `name`.
    pub fn get(&self, name: &str) -> Option<Cow<'a, str>> {
        let is_wanted = |raw: &str| raw == name || (raw.contains('\\') && self.decode(raw) == name);
        let (_, value) = self.lines().find(|(raw, _)| is_wanted(raw))?;
        Some(self.value(value))
    }

    /// Iterates over all headers in wire order, including duplicates.
    pub fn iter(&self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> + use<'a> {
        let headers = *self;
        self.lines()
            .map(move |(name, value)| (headers.decode(name), headers.value(value)))
    }

    fn lines(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        self.text
            .split_terminator('\n')
            .filter_map(|line| line.strip_suffix('\r').unwrap_or(line).split_once(':'))
    }

    fn decode(&self, raw: &'a str) -> Cow<'a, str> {
        match self.encoding {
            HeaderEncoding::Escaped(_) => unescape(raw),
            _ => raw.into(),
        }
    }

    fn value(&self, raw: &'a str) -> Cow<'a, str> {
        match self.encoding {
            HeaderEncoding::Padded => raw.trim_matches([' ', '\t']).into(),
            _ => self.decode(raw),
        }
    }
}

impl fmt::Debug for Headers<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}
