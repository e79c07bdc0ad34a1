//! Identifies a connection's internal subscriptions in the core.

use crate::session::LinkId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubscriptionId {
    /// The inbox of a queue reader.
    Queue(u32),
    /// The inbox of a link for direct reply-to.
    Replies(LinkId),
    /// The inbox for confirmations of stored acknowledgements.
    Confirmations,
    /// A subscription that tells all nodes that this connection, which owns exclusive queues, is still open.
    Owner,
    /// A subscription that tells all nodes that this connection has sole use of its container ID.
    Container,
    /// A subscription that tells all nodes that this reader is its queue's exclusive consumer.
    ExclusiveConsumer(u32),
}

impl SubscriptionId {
    pub(crate) fn encode(self) -> Vec<u8> {
        match self {
            Self::Queue(number) => [&b"q"[..], &number.to_le_bytes()].concat(),
            Self::Replies(link) => {
                [&b"r"[..], &link.channel.to_le_bytes(), &link.handle.to_le_bytes()].concat()
            }
            Self::Confirmations => b"c".to_vec(),
            Self::Owner => b"o".to_vec(),
            Self::Container => b"i".to_vec(),
            Self::ExclusiveConsumer(number) => [&b"s"[..], &number.to_le_bytes()].concat(),
        }
    }

    /// Decodes the ID of a subscription that receives messages. Returns `None` for any other ID.
    pub(crate) fn decode(id: &[u8]) -> Option<Self> {
        match *id {
            [b'q', ref number @ ..] => Some(Self::Queue(u32::from_le_bytes(number.try_into().ok()?))),
            [b'r', low, high, ref handle @ ..] => Some(Self::Replies(LinkId {
                channel: u16::from_le_bytes([low, high]),
                handle: u32::from_le_bytes(handle.try_into().ok()?),
            })),
            [b'c'] => Some(Self::Confirmations),
            _ => None,
        }
    }
}
