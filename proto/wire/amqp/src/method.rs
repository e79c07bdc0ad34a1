//! The methods of AMQP 0-9-1, including RabbitMQ's extensions.
//!
//! Names, IDs and types follow RabbitMQ's machine-readable specification, `amqp-rabbitmq-0.9.1.json`.

use std::fmt;

use crate::field::{Field, Reader, Writer};
use crate::{ProtocolError, ReplyCode, ShortBytes, Table};

/// Class ID and method ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct MethodId {
    pub class: u16,
    pub method: u16,
}

impl MethodId {
    /// Sent in `close` when no method caused the error.
    pub const NONE: Self = Self { class: 0, method: 0 };
}

macro_rules! methods {
    ($(
        $class:literal $method:literal $name:literal
        $type:ident $(<$life:lifetime>)? { $($field:ident: $kind:ty),* }
    )*) => {
        $(
            #[doc = concat!("`", $name, "`")]
            #[derive(Clone, Copy, Debug, PartialEq)]
            pub struct $type $(<$life>)? {
                $(pub $field: $kind,)*
            }

            impl<'a> From<$type $(<$life>)?> for Method<'a> {
                fn from(method: $type $(<$life>)?) -> Self {
                    Self::$type(method)
                }
            }
        )*

        #[derive(Clone, Copy, Debug, PartialEq)]
        pub enum Method<'a> {
            $($type($type $(<$life>)?),)*
        }

        impl<'a> Method<'a> {
            pub const fn id(&self) -> MethodId {
                match self {
                    $(Self::$type(_) => MethodId { class: $class, method: $method },)*
                }
            }

            /// The name in the specification, for example `basic.publish`.
            pub const fn name(&self) -> &'static str {
                match self {
                    $(Self::$type(_) => $name,)*
                }
            }

            #[inline]
            fn read(id: MethodId, reader: &mut Reader<'a>) -> Result<Self, ProtocolError> {
                match (id.class, id.method) {
                    $(($class, $method) => Ok(Self::$type($type {
                        $($field: reader.field()?,)*
                    })),)*
                    _ => Err(UNKNOWN_METHOD),
                }
            }

            #[inline]
            fn write_fields(&self, writer: &mut Writer<'_>) {
                match self {
                    $(Self::$type($type { $($field),* }) => {
                        $($field.write(writer);)*
                    })*
                }
            }
        }

        /// Class ID, method ID, name and fields of each method.
        #[cfg(test)]
        pub(crate) const ALL: &[(u16, u16, &str, &[(&str, &str)])] = &[
            $(($class, $method, $name, &[$((stringify!($field), stringify!($kind))),*]),)*
        ];
    };
}

const UNKNOWN_METHOD: ProtocolError = ProtocolError::new(ReplyCode::NOT_IMPLEMENTED, "unknown method");

// `ticket` is obsolete since 0-9-1.
methods! {
    10 10 "connection.start" ConnectionStart<'a> {
        version_major: u8, version_minor: u8, server_properties: Table<'a>, mechanisms: &'a [u8], locales: &'a [u8]
    }
    10 11 "connection.start-ok" ConnectionStartOk<'a> {
        client_properties: Table<'a>, mechanism: &'a str, response: &'a [u8], locale: &'a str
    }
    10 20 "connection.secure" ConnectionSecure<'a> { challenge: &'a [u8] }
    10 21 "connection.secure-ok" ConnectionSecureOk<'a> { response: &'a [u8] }
    10 30 "connection.tune" ConnectionTune { channel_max: u16, frame_max: u32, heartbeat: u16 }
    10 31 "connection.tune-ok" ConnectionTuneOk { channel_max: u16, frame_max: u32, heartbeat: u16 }
    10 40 "connection.open" ConnectionOpen<'a> { virtual_host: &'a str, capabilities: &'a str, insist: bool }
    10 41 "connection.open-ok" ConnectionOpenOk<'a> { known_hosts: &'a str }
    10 50 "connection.close" ConnectionClose<'a> {
        reply_code: u16, reply_text: &'a str, class_id: u16, method_id: u16
    }
    10 51 "connection.close-ok" ConnectionCloseOk {}
    10 60 "connection.blocked" ConnectionBlocked<'a> { reason: &'a str }
    10 61 "connection.unblocked" ConnectionUnblocked {}
    10 70 "connection.update-secret" ConnectionUpdateSecret<'a> { new_secret: &'a [u8], reason: &'a str }
    10 71 "connection.update-secret-ok" ConnectionUpdateSecretOk {}

    20 10 "channel.open" ChannelOpen<'a> { out_of_band: &'a str }
    20 11 "channel.open-ok" ChannelOpenOk<'a> { channel_id: &'a [u8] }
    20 20 "channel.flow" ChannelFlow { active: bool }
    20 21 "channel.flow-ok" ChannelFlowOk { active: bool }
    20 40 "channel.close" ChannelClose<'a> {
        reply_code: u16, reply_text: &'a str, class_id: u16, method_id: u16
    }
    20 41 "channel.close-ok" ChannelCloseOk {}

    30 10 "access.request" AccessRequest<'a> {
        realm: &'a str, exclusive: bool, passive: bool, active: bool, write: bool, read: bool
    }
    30 11 "access.request-ok" AccessRequestOk { ticket: u16 }

    40 10 "exchange.declare" ExchangeDeclare<'a> {
        ticket: u16, exchange: &'a str, kind: &'a str, passive: bool, durable: bool, auto_delete: bool,
        internal: bool, no_wait: bool, arguments: Table<'a>
    }
    40 11 "exchange.declare-ok" ExchangeDeclareOk {}
    40 20 "exchange.delete" ExchangeDelete<'a> { ticket: u16, exchange: &'a str, if_unused: bool, no_wait: bool }
    40 21 "exchange.delete-ok" ExchangeDeleteOk {}
    40 30 "exchange.bind" ExchangeBind<'a> {
        ticket: u16, destination: &'a str, source: &'a str, routing_key: &'a str, no_wait: bool, arguments: Table<'a>
    }
    40 31 "exchange.bind-ok" ExchangeBindOk {}
    40 40 "exchange.unbind" ExchangeUnbind<'a> {
        ticket: u16, destination: &'a str, source: &'a str, routing_key: &'a str, no_wait: bool, arguments: Table<'a>
    }
    40 51 "exchange.unbind-ok" ExchangeUnbindOk {}

    50 10 "queue.declare" QueueDeclare<'a> {
        ticket: u16, queue: &'a str, passive: bool, durable: bool, exclusive: bool, auto_delete: bool,
        no_wait: bool, arguments: Table<'a>
    }
    50 11 "queue.declare-ok" QueueDeclareOk<'a> { queue: &'a str, message_count: u32, consumer_count: u32 }
    50 20 "queue.bind" QueueBind<'a> {
        ticket: u16, queue: &'a str, exchange: &'a str, routing_key: &'a str, no_wait: bool, arguments: Table<'a>
    }
    50 21 "queue.bind-ok" QueueBindOk {}
    50 30 "queue.purge" QueuePurge<'a> { ticket: u16, queue: &'a str, no_wait: bool }
    50 31 "queue.purge-ok" QueuePurgeOk { message_count: u32 }
    50 40 "queue.delete" QueueDelete<'a> {
        ticket: u16, queue: &'a str, if_unused: bool, if_empty: bool, no_wait: bool
    }
    50 41 "queue.delete-ok" QueueDeleteOk { message_count: u32 }
    50 50 "queue.unbind" QueueUnbind<'a> {
        ticket: u16, queue: &'a str, exchange: &'a str, routing_key: &'a str, arguments: Table<'a>
    }
    50 51 "queue.unbind-ok" QueueUnbindOk {}

    60 10 "basic.qos" BasicQos { prefetch_size: u32, prefetch_count: u16, global: bool }
    60 11 "basic.qos-ok" BasicQosOk {}
    60 20 "basic.consume" BasicConsume<'a> {
        ticket: u16, queue: &'a str, consumer_tag: &'a str, no_local: bool, no_ack: bool, exclusive: bool,
        no_wait: bool, arguments: Table<'a>
    }
    60 21 "basic.consume-ok" BasicConsumeOk<'a> { consumer_tag: &'a str }
    60 30 "basic.cancel" BasicCancel<'a> { consumer_tag: &'a str, no_wait: bool }
    60 31 "basic.cancel-ok" BasicCancelOk<'a> { consumer_tag: &'a str }
    60 40 "basic.publish" BasicPublish<'a> {
        ticket: u16, exchange: ShortBytes<'a>, routing_key: ShortBytes<'a>, mandatory: bool, immediate: bool
    }
    60 50 "basic.return" BasicReturn<'a> {
        reply_code: u16, reply_text: &'a str, exchange: ShortBytes<'a>, routing_key: ShortBytes<'a>
    }
    60 60 "basic.deliver" BasicDeliver<'a> {
        consumer_tag: &'a str, delivery_tag: u64, redelivered: bool, exchange: ShortBytes<'a>,
        routing_key: ShortBytes<'a>
    }
    60 70 "basic.get" BasicGet<'a> { ticket: u16, queue: &'a str, no_ack: bool }
    60 71 "basic.get-ok" BasicGetOk<'a> {
        delivery_tag: u64, redelivered: bool, exchange: ShortBytes<'a>, routing_key: ShortBytes<'a>,
        message_count: u32
    }
    60 72 "basic.get-empty" BasicGetEmpty<'a> { cluster_id: &'a str }
    60 80 "basic.ack" BasicAck { delivery_tag: u64, multiple: bool }
    60 90 "basic.reject" BasicReject { delivery_tag: u64, requeue: bool }
    60 100 "basic.recover-async" BasicRecoverAsync { requeue: bool }
    60 110 "basic.recover" BasicRecover { requeue: bool }
    60 111 "basic.recover-ok" BasicRecoverOk {}
    60 120 "basic.nack" BasicNack { delivery_tag: u64, multiple: bool, requeue: bool }

    85 10 "confirm.select" ConfirmSelect { no_wait: bool }
    85 11 "confirm.select-ok" ConfirmSelectOk {}

    90 10 "tx.select" TxSelect {}
    90 11 "tx.select-ok" TxSelectOk {}
    90 20 "tx.commit" TxCommit {}
    90 21 "tx.commit-ok" TxCommitOk {}
    90 30 "tx.rollback" TxRollback {}
    90 31 "tx.rollback-ok" TxRollbackOk {}
}

impl<'a> Method<'a> {
    /// Parses the payload of a method frame.
    ///
    /// # Errors
    /// The method is unknown or malformed. The error carries its class and method IDs.
    #[inline]
    pub fn parse(payload: &'a [u8]) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(payload);
        let id = MethodId {
            class: reader.field()?,
            method: reader.field()?,
        };
        let method = Self::read(id, &mut reader).and_then(|method| reader.end().map(|()| method));
        method.map_err(|error| error.for_method(id))
    }

    pub(crate) fn write(&self, writer: &mut Writer<'_>) {
        let MethodId { class, method } = self.id();
        class.write(writer);
        method.write(writer);
        self.write_fields(writer);
    }

    /// Whether a content header and a body follow this method.
    pub const fn has_content(&self) -> bool {
        matches!(
            self,
            Self::BasicPublish(_) | Self::BasicReturn(_) | Self::BasicDeliver(_) | Self::BasicGetOk(_)
        )
    }
}

impl fmt::Display for MethodId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.class, self.method)
    }
}
