//! The names, kinds and attributes of spans. They follow OpenTelemetry's messaging conventions, and `docs/operate/tracing.md` lists them.

/// The value of `messaging.system`.
pub const MESSAGING_SYSTEM: &str = "mainstem";

/// The values of [`Text::Reason`] that several protocols share. Where RabbitMQ's `x-death` has a name, they use it.
pub mod reason {
    pub const UNROUTABLE: &str = "unroutable";
    pub const EXPIRED: &str = "expired";
    pub const MAX_LENGTH: &str = "maxlen";
    pub const REJECTED: &str = "rejected";
    pub const TOO_LARGE: &str = "too_large";
    pub const NOT_FOUND: &str = "destination_not_found";
    pub const INVALID_DESTINATION: &str = "invalid_destination";
    pub const PERMISSION_DENIED: &str = "permission_denied";
}

/// What the broker did with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Receive,
    Commit,
    Deliver,
    /// The recipient has processed the message.
    Ack,
    /// The recipient asks for another delivery.
    Nack,
    /// The recipient refuses the message for good.
    Reject,
    DeadLetter,
    /// The broker discards a message that a recipient has yet to get.
    Drop,
}

/// OpenTelemetry's span kinds, as far as the broker uses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    Internal,
    Producer,
    Consumer,
}

impl Operation {
    /// The value of `messaging.operation.name`, and the start of the span's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Receive => "receive",
            Self::Commit => "commit",
            Self::Deliver => "deliver",
            Self::Ack => "ack",
            Self::Nack => "nack",
            Self::Reject => "reject",
            Self::DeadLetter => "dead_letter",
            Self::Drop => "drop",
        }
    }

    /// The value of `messaging.operation.type`. The conventions have none for storing or dropping a message.
    pub fn operation_type(self) -> Option<&'static str> {
        match self {
            Self::Receive => Some("receive"),
            Self::Commit | Self::Drop => None,
            Self::Deliver | Self::DeadLetter => Some("send"),
            Self::Ack | Self::Nack | Self::Reject => Some("settle"),
        }
    }

    pub fn kind(self) -> SpanKind {
        match self {
            Self::Receive => SpanKind::Consumer,
            Self::Deliver | Self::DeadLetter => SpanKind::Producer,
            Self::Commit | Self::Ack | Self::Nack | Self::Reject | Self::Drop => SpanKind::Internal,
        }
    }
}

macro_rules! keys {
    ($(#[$meta:meta])* $keys:ident { $($(#[$doc:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $keys {
            $($(#[$doc])* $variant,)*
        }

        impl $keys {
            pub fn key(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

keys! {
    /// The attributes whose values are text.
    Text {
        Account = "mainstem.account",
        /// The client's protocol: `nats`, `mqtt`, `amqp`, `stomp`, `kafka`, `http` or `leafnode`.
        Protocol = "network.protocol.name",
        /// The subject, stream, queue, exchange or topic that the message goes to.
        Destination = "messaging.destination.name",
        Partition = "messaging.destination.partition.id",
        /// A durable consumer or subscription.
        Subscription = "messaging.destination.subscription.name",
        /// A queue group or consumer group.
        ConsumerGroup = "messaging.consumer.group.name",
        MessageId = "messaging.message.id",
        KafkaKey = "messaging.kafka.message.key",
        ClientId = "messaging.client.id",
        ClientAddress = "client.address",
        User = "user.name",
        /// The message's subject, for spans whose destination is not a subject but, for example, a stream.
        Subject = "mainstem.subject",
        Stream = "mainstem.stream",
        /// Why a message was refused, dropped or dead-lettered.
        Reason = "mainstem.reason",
        /// A result that is not an error, such as `duplicate`.
        Outcome = "mainstem.outcome",
        ErrorType = "error.type",
    }
}

keys! {
    /// The attributes whose values are integers.
    Number {
        BodySize = "messaging.message.body.size",
        KafkaOffset = "messaging.kafka.offset",
        Connection = "mainstem.connection.id",
        Sequence = "mainstem.sequence",
        /// The number of times that the message has been delivered, starting at 1.
        DeliveryCount = "mainstem.delivery.count",
        /// The time from storing a message to delivering it, in microseconds.
        WaitMicros = "mainstem.delivery.wait_us",
    }
}
