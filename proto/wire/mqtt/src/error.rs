//! Protocol violations in client input.

use thiserror::Error;

use crate::{ReasonCode, Version};

/// A protocol violation. It always closes the connection.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("{what}")]
pub struct ProtocolError {
    /// The MQTT 5 reason code to send in DISCONNECT, or in CONNACK if the packet was a CONNECT.
    pub code: ReasonCode,
    /// Description for the log.
    pub what: &'static str,
    /// The protocol version of an invalid CONNECT, if parsing got that far.
    pub version: Option<Version>,
}

impl ProtocolError {
    pub(crate) const fn new(code: ReasonCode, what: &'static str) -> Self {
        Self {
            code,
            what,
            version: None,
        }
    }

    pub(crate) const fn malformed(what: &'static str) -> Self {
        Self::new(ReasonCode::MALFORMED_PACKET, what)
    }

    pub(crate) const fn protocol(what: &'static str) -> Self {
        Self::new(ReasonCode::PROTOCOL_ERROR, what)
    }

    /// The CONNACK return code for a 3.1 or 3.1.1 client whose CONNECT was invalid. `None` if the connection is closed without a
    /// CONNACK.
    pub fn connack_v3(&self) -> Option<u8> {
        match self.code {
            ReasonCode::UNSUPPORTED_PROTOCOL_VERSION | ReasonCode::CLIENT_IDENTIFIER_NOT_VALID => {
                Some(self.code.connack_v3())
            }
            _ => None,
        }
    }
}
