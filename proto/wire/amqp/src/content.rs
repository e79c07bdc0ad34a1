//! Message content, which follows a content-bearing method: a header frame with the properties, then the body frames.

use crate::field::{Field, Reader, Writer};
use crate::{Frame, FrameKind, Method, MethodId, ProtocolError, ReplyCode, ShortBytes, Table};

macro_rules! properties {
    ($($(#[$doc:meta])* $bit:literal $name:ident: $kind:ty,)*) => {
        /// The basic properties of a message. Most are meaningful only to applications.
        #[derive(Clone, Copy, Debug, Default, PartialEq)]
        pub struct Properties<'a> {
            $($(#[$doc])* pub $name: Option<$kind>,)*
        }

        impl<'a> Field<'a> for Properties<'a> {
            #[inline]
            fn read(reader: &mut Reader<'a>) -> Result<Self, ProtocolError> {
                let flags: u16 = reader.field()?;
                let known = $(1 << $bit)|*;
                if flags & !known != 0 {
                    return Err(ProtocolError::frame("the message has an unknown property"));
                }
                Ok(Self {
                    $($name: match flags & 1 << $bit {
                        0 => None,
                        _ => Some(reader.field()?),
                    },)*
                })
            }

            fn write(&self, writer: &mut Writer<'_>) {
                let flags: u16 = $(u16::from(self.$name.is_some()) << $bit)|*;
                flags.write(writer);
                $(if let Some(value) = &self.$name {
                    value.write(writer);
                })*
            }
        }
    };
}

properties! {
    15 content_type: ShortBytes<'a>,
    14 content_encoding: ShortBytes<'a>,
    13 headers: Table<'a>,
    /// 2 means persistent.
    12 delivery_mode: u8,
    11 priority: u8,
    10 correlation_id: ShortBytes<'a>,
    9 reply_to: ShortBytes<'a>,
    /// Message TTL in milliseconds, as a decimal string.
    8 expiration: ShortBytes<'a>,
    7 message_id: ShortBytes<'a>,
    /// Seconds since the Unix epoch.
    6 timestamp: u64,
    5 kind: ShortBytes<'a>,
    /// The server checks that this equals the publisher's user name.
    4 user_id: ShortBytes<'a>,
    3 app_id: ShortBytes<'a>,
    2 cluster_id: ShortBytes<'a>,
}

impl<'a> Properties<'a> {
    /// Parses properties written by [`crate::encode::properties`].
    ///
    /// # Errors
    /// `raw` is not a valid property list.
    pub fn parse(raw: &'a [u8]) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(raw);
        let properties = reader.field()?;
        reader.end()?;
        Ok(properties)
    }
}

/// The payload of a header frame.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ContentHeader<'a> {
    pub body_bytes: u64,
    pub properties: Properties<'a>,
}

impl<'a> ContentHeader<'a> {
    fn parse(payload: &'a [u8], method_id: MethodId) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(payload);
        let class: u16 = reader.field()?;
        let weight: u16 = reader.field()?;
        let body_bytes = reader.field()?;
        if class != method_id.class {
            return Err(unexpected_frame("content header class does not match the method"));
        }
        if weight != 0 {
            return Err(ProtocolError::frame("content header weight must be 0"));
        }
        let properties = reader.field()?;
        reader.end()?;
        Ok(Self {
            body_bytes,
            properties,
        })
    }
}

/// The kind of frame that a channel expects next. Frames of other channels may be interleaved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expected {
    #[default]
    Method,
    /// The content header for this method.
    Header(MethodId),
    Body {
        method_id: MethodId,
        left_bytes: u64,
    },
}

/// The decoded content of one frame.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Part<'a> {
    Method(Method<'a>),
    Header(ContentHeader<'a>),
    /// The next part of the body.
    Body(&'a [u8]),
}

impl Expected {
    /// Decodes the channel's next frame; heartbeats belong to no channel. When the state returns to `Method`, the last method
    /// and its content are complete.
    ///
    /// # Errors
    /// The frame is malformed, or of an unexpected kind.
    #[inline]
    pub fn read<'a>(&mut self, frame: &Frame<'a>) -> Result<Part<'a>, ProtocolError> {
        match (*self, frame.kind) {
            (Self::Method, FrameKind::Method) => {
                let method = Method::parse(frame.payload)?;
                if method.has_content() {
                    *self = Self::Header(method.id());
                }
                Ok(Part::Method(method))
            }
            (Self::Header(method_id), FrameKind::Header) => {
                let header = ContentHeader::parse(frame.payload, method_id)
                    .map_err(|error| error.for_method(method_id))?;
                *self = Self::with_remaining_body(method_id, header.body_bytes);
                Ok(Part::Header(header))
            }
            (
                Self::Body {
                    method_id,
                    left_bytes,
                },
                FrameKind::Body,
            ) => {
                let len = frame.payload.len() as u64;
                let left_bytes = left_bytes.checked_sub(len).ok_or(
                    ProtocolError::frame("body exceeds the size in the content header").for_method(method_id),
                )?;
                *self = Self::with_remaining_body(method_id, left_bytes);
                Ok(Part::Body(frame.payload))
            }
            (Self::Method, _) => Err(unexpected_frame("expected a method frame")),
            (Self::Header(method_id), _) => {
                Err(unexpected_frame("expected a content header frame").for_method(method_id))
            }
            (Self::Body { method_id, .. }, _) => {
                Err(unexpected_frame("expected a content body frame").for_method(method_id))
            }
        }
    }

    fn with_remaining_body(method_id: MethodId, left_bytes: u64) -> Self {
        match left_bytes {
            0 => Self::Method,
            _ => Self::Body {
                method_id,
                left_bytes,
            },
        }
    }
}

const fn unexpected_frame(what: &'static str) -> ProtocolError {
    ProtocolError::new(ReplyCode::UNEXPECTED_FRAME, what)
}
