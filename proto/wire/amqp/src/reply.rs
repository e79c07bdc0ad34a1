//! The reply codes of AMQP 0-9-1.

use std::fmt;

/// The scope that an error closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// `channel.close`: other channels are unaffected.
    Channel,
    /// `connection.close`.
    Connection,
}

macro_rules! reply_codes {
    ($($name:ident = $value:literal, $scope:expr;)*) => {
        #[expect(non_camel_case_types, reason = "they are written so in reply texts")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum ReplyCode {
            $($name = $value,)*
        }

        impl ReplyCode {
            pub const fn from_u16(value: u16) -> Option<Self> {
                match value {
                    $($value => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// The prefix of reply texts, for example `NOT_FOUND`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// The scope that this code closes when a method on a channel is refused; on channel 0 it is always the connection.
            /// `None` for success.
            pub const fn closes(self) -> Option<Scope> {
                match self {
                    $(Self::$name => $scope,)*
                }
            }
        }

        #[cfg(test)]
        const ALL: &[ReplyCode] = &[$(ReplyCode::$name),*];
    };
}

const CHANNEL: Option<Scope> = Some(Scope::Channel);
const CONNECTION: Option<Scope> = Some(Scope::Connection);

reply_codes! {
    REPLY_SUCCESS = 200, None;
    CONTENT_TOO_LARGE = 311, CHANNEL;
    // In `basic.return`: a mandatory message was not routed to any queue.
    NO_ROUTE = 312, CHANNEL;
    // In `basic.return`: no consumer was ready for an immediate message.
    NO_CONSUMERS = 313, CHANNEL;
    // An operator closes the connection, or the server stops.
    CONNECTION_FORCED = 320, CONNECTION;
    INVALID_PATH = 402, CONNECTION;
    ACCESS_REFUSED = 403, CHANNEL;
    NOT_FOUND = 404, CHANNEL;
    RESOURCE_LOCKED = 405, CHANNEL;
    PRECONDITION_FAILED = 406, CHANNEL;
    FRAME_ERROR = 501, CONNECTION;
    SYNTAX_ERROR = 502, CONNECTION;
    COMMAND_INVALID = 503, CONNECTION;
    CHANNEL_ERROR = 504, CONNECTION;
    UNEXPECTED_FRAME = 505, CONNECTION;
    RESOURCE_ERROR = 506, CONNECTION;
    NOT_ALLOWED = 530, CONNECTION;
    NOT_IMPLEMENTED = 540, CONNECTION;
    INTERNAL_ERROR = 541, CONNECTION;
}

impl fmt::Display for ReplyCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_u16_finds_every_code() {
        for value in 0..1000 {
            let expected = ALL.iter().copied().find(|&code| code as u16 == value);
            assert_eq!(ReplyCode::from_u16(value), expected);
        }
        assert_eq!(ALL.len(), 19);
        assert_eq!(ReplyCode::NOT_FOUND.to_string(), "NOT_FOUND");
    }
}
