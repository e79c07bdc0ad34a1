//! Close reasons, and their MQTT reason codes.

use std::borrow::Cow;

use front_common::{Close, CommonClose, InputDrain};
use mainstem_core::budget::Exhausted;
use mainstem_streams::Error;
use wire_mqtt::{ProtocolError, ReasonCode};

/// Why a connection was closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    Ended(CommonClose),
    /// The client sent DISCONNECT. Its will is published only if it requested that.
    Disconnected {
        with_will: bool,
    },
    /// The client did not read its output within the write deadline.
    WriteDeadline,
    /// The server closes the connection with a reason code. Once connected, only MQTT 5 clients receive the code.
    WithCode {
        code: ReasonCode,
        text: Cow<'static, str>,
    },
}

/// Close text when another node already owns the session, so that the local state is obsolete.
pub(crate) const TAKEN_OVER_REMOTELY: &str = "session taken over on another node";

/// Close text when another node is waiting for this one to hand the session over.
pub(crate) const HANDED_OVER: &str = "session taken over by a new connection";

impl CloseReason {
    pub(crate) fn with_text(code: ReasonCode, text: impl Into<Cow<'static, str>>) -> Self {
        let text = text.into();
        Self::WithCode { code, text }
    }

    /// A close reason whose text is the code's standard name.
    pub(crate) fn code(code: ReasonCode) -> Self {
        Self::with_text(code, code.name())
    }

    /// The text for logs.
    pub fn name(&self) -> &str {
        match self {
            Self::Ended(CommonClose::Closed) => "closed by the client",
            Self::Ended(CommonClose::Read(text) | CommonClose::Write(text)) => text,
            Self::Ended(CommonClose::SlowConsumer { .. }) => {
                "pending bytes limit exceeded (limits.max_pending or limits.output_budget)"
            }
            Self::Disconnected { .. } => "disconnected",
            Self::WriteDeadline => "write timed out (mqtt.write_deadline)",
            Self::WithCode { text, .. } => text,
        }
    }
}

impl From<CommonClose> for CloseReason {
    fn from(ended: CommonClose) -> Self {
        Self::Ended(ended)
    }
}

impl From<Exhausted> for CloseReason {
    fn from(error: Exhausted) -> Self {
        Self::with_text(ReasonCode::QUOTA_EXCEEDED, error.to_string())
    }
}

impl From<ProtocolError> for CloseReason {
    fn from(error: ProtocolError) -> Self {
        Self::with_text(error.code, error.what)
    }
}

impl Close for CloseReason {
    fn expects_client_to_read(&self) -> bool {
        matches!(self, Self::WithCode { .. })
    }

    fn is_slow_consumer(&self) -> bool {
        matches!(
            self,
            Self::Ended(CommonClose::SlowConsumer { .. }) | Self::WriteDeadline
        )
    }

    fn input_drain(&self) -> InputDrain {
        match self {
            // Handle the remaining input even across pauses: TLS and WebSocket can report the end of input together with packets
            // that cannot be handled yet.
            Self::Ended(CommonClose::Write(_) | CommonClose::Closed) => InputDrain::AcrossPauses,
            Self::WithCode { text, .. } if text == HANDED_OVER => InputDrain::AcrossPauses,
            // Do not wait out a pause: the connection that takes over is waiting for this one to end.
            reason if *reason == Self::code(ReasonCode::SESSION_TAKEN_OVER) => InputDrain::UntilPaused,
            _ => InputDrain::Discard,
        }
    }

    fn websocket_close(&self) -> (u16, &'static str) {
        match self {
            Self::Ended(_) | Self::Disconnected { .. } => (1000, ""),
            Self::WriteDeadline => (1008, "slow consumer"),
            Self::WithCode { code, .. } => match *code {
                ReasonCode::SERVER_SHUTTING_DOWN => (1001, code.name()),
                ReasonCode::MALFORMED_PACKET | ReasonCode::PROTOCOL_ERROR => (1002, code.name()),
                ReasonCode::PACKET_TOO_LARGE => (1009, code.name()),
                code => (1008, code.name()),
            },
        }
    }
}

/// The reason code for a stream error.
pub(crate) fn code_of(error: &Error) -> ReasonCode {
    match error {
        Error::AccountResourcesExceeded
        | Error::InsufficientResources
        | Error::MaximumStreams
        | Error::StorageExceeded
        | Error::MemoryExceeded => ReasonCode::QUOTA_EXCEEDED,
        Error::NotAvailable | Error::OutcomeUnknown => ReasonCode::SERVER_UNAVAILABLE,
        _ => ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR,
    }
}

/// Maps a code to one that is valid in CONNACK. Clients treat DISCONNECT-only codes there as malformed.
pub(crate) fn connack_code(code: ReasonCode) -> ReasonCode {
    match code {
        ReasonCode::SERVER_SHUTTING_DOWN => ReasonCode::SERVER_UNAVAILABLE,
        ReasonCode::SESSION_TAKEN_OVER => ReasonCode::SERVER_BUSY,
        ReasonCode::KEEP_ALIVE_TIMEOUT
        | ReasonCode::ADMINISTRATIVE_ACTION
        | ReasonCode::MAXIMUM_CONNECT_TIME => ReasonCode::UNSPECIFIED_ERROR,
        code => code,
    }
}
