//! The bodies of frames: the performatives of part 2 of the specification, and those of SASL in part 5.

use crate::composite::{choice, composites, field};
use crate::{DeliveryState, Field, Map, Result, Source, Symbol, TargetKind, Value};

/// The side of a link that an endpoint is on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Sender,
    Receiver,
}

field!(
    Role,
    |value| match value {
        Value::Bool(false) => Some(Role::Sender),
        Value::Bool(true) => Some(Role::Receiver),
        _ => None,
    },
    |role| Value::Bool(role == Role::Receiver)
);

/// Whether a link's sender settles its deliveries as it sends them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SenderSettleMode {
    Unsettled = 0,
    Settled = 1,
    #[default]
    Mixed = 2,
}

field!(
    SenderSettleMode,
    |value| match Option::<u8>::decode(value).ok()? {
        Some(0) => Some(SenderSettleMode::Unsettled),
        Some(1) => Some(SenderSettleMode::Settled),
        Some(2) | None => Some(SenderSettleMode::Mixed),
        Some(_) => None,
    },
    |mode| Value::UByte(mode as u8)
);

composites! {
    Open<'a> = 0x10 "amqp:open:list" {
        container_id: &'a str,
        hostname: Option<&'a str>,
        max_frame_size: Option<u32>,
        channel_max: Option<u16>,
        /// In milliseconds.
        idle_time_out: Option<u32>,
        outgoing_locales: Value<'a>,
        incoming_locales: Value<'a>,
        offered_capabilities: Value<'a>,
        desired_capabilities: Value<'a>,
        properties: Map<'a>,
    }

    Begin = 0x11 "amqp:begin:list" {
        remote_channel: Option<u16>,
        next_outgoing_id: u32,
        incoming_window: u32,
        outgoing_window: u32,
        handle_max: Option<u32>,
    }

    Attach<'a> = 0x12 "amqp:attach:list" {
        name: &'a str,
        handle: u32,
        role: Role,
        snd_settle_mode: SenderSettleMode,
        /// 0 if the receiver settles first, 1 if it waits for the sender to settle.
        rcv_settle_mode: Option<u8>,
        source: Option<Source<'a>>,
        target: Option<TargetKind<'a>>,
        /// The deliveries to resume from an earlier attachment.
        unsettled: Map<'a>,
        incomplete_unsettled: bool,
        initial_delivery_count: Option<u32>,
        max_message_size: Option<u64>,
        offered_capabilities: Value<'a>,
        desired_capabilities: Value<'a>,
        properties: Map<'a>,
    }

    Flow<'a> = 0x13 "amqp:flow:list" {
        next_incoming_id: Option<u32>,
        incoming_window: u32,
        next_outgoing_id: u32,
        outgoing_window: u32,
        handle: Option<u32>,
        delivery_count: Option<u32>,
        link_credit: Option<u32>,
        available: Option<u32>,
        drain: bool,
        echo: bool,
        properties: Map<'a>,
    }

    Transfer<'a> = 0x14 "amqp:transfer:list" {
        handle: u32,
        delivery_id: Option<u32>,
        delivery_tag: Option<&'a [u8]>,
        message_format: Option<u32>,
        settled: Option<bool>,
        more: bool,
        rcv_settle_mode: Option<u8>,
        state: Option<DeliveryState<'a>>,
        resume: bool,
        aborted: bool,
    }

    Disposition<'a> = 0x15 "amqp:disposition:list" {
        role: Role,
        first: u32,
        last: Option<u32>,
        settled: bool,
        state: Option<DeliveryState<'a>>,
    }

    Detach<'a> = 0x16 "amqp:detach:list" {
        handle: u32,
        closed: bool,
        error: Option<Error<'a>>,
    }

    End<'a> = 0x17 "amqp:end:list" {
        error: Option<Error<'a>>,
    }

    Close<'a> = 0x18 "amqp:close:list" {
        error: Option<Error<'a>>,
    }

    Error<'a> = 0x1d "amqp:error:list" {
        condition: Symbol<'a>,
        description: Option<&'a str>,
        info: Map<'a>,
    }

    SaslMechanisms<'a> = 0x40 "amqp:sasl-mechanisms:list" {
        mechanisms: Value<'a>,
    }

    SaslInit<'a> = 0x41 "amqp:sasl-init:list" {
        mechanism: Symbol<'a>,
        initial_response: Option<&'a [u8]>,
    }

    SaslChallenge<'a> = 0x42 "amqp:sasl-challenge:list" {
        challenge: &'a [u8],
    }

    SaslResponse<'a> = 0x43 "amqp:sasl-response:list" {
        response: &'a [u8],
    }

    SaslOutcome = 0x44 "amqp:sasl-outcome:list" {
        code: u8,
    }
}

impl SaslOutcome {
    pub const OK: Self = Self { code: 0 };
    pub const AUTHENTICATION_FAILED: Self = Self { code: 1 };
    pub const TEMPORARY_FAILURE: Self = Self { code: 4 };
}

choice! {
    /// The most frequent variants come first, because their descriptors are compared in this order.
    #[allow(clippy::large_enum_variant, reason = "there is one at a time, and not for long")]
    Performative {
        Transfer(Transfer<'a>),
        Disposition(Disposition<'a>),
        Flow(Flow<'a>),
        Attach(Attach<'a>),
        Detach(Detach<'a>),
        Begin(Begin),
        End(End<'a>),
        Open(Open<'a>),
        Close(Close<'a>),
        SaslMechanisms(SaslMechanisms<'a>),
        SaslInit(SaslInit<'a>),
        SaslChallenge(SaslChallenge<'a>),
        SaslResponse(SaslResponse<'a>),
        SaslOutcome(SaslOutcome),
    }
}

impl<'a> Performative<'a> {
    /// Takes the performative from a frame's body. What remains is a transfer's payload.
    ///
    /// # Errors
    /// The body does not start with a valid performative.
    pub fn parse(body: &mut &'a [u8]) -> Result<Self> {
        Self::decode(Value::parse(body)?)
    }
}
