//! The IDs of a connection's subscriptions in the core.

/// Identifies one of a connection's internal subscriptions in the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubscriptionId {
    /// The inbox of a reader.
    Queue(u32),
    /// A channel's direct reply-to inbox.
    Replies(u16),
    /// The inbox for confirmations of stored acknowledgements.
    Confirmations,
    /// A marker subscription that shows all nodes that this connection, which owns exclusive queues, is still open.
    Owner,
    /// A marker subscription that shows all nodes that this reader is its queue's exclusive consumer.
    ExclusiveConsumer(u32),
}

impl SubscriptionId {
    pub(crate) fn encode(self) -> Vec<u8> {
        match self {
            Self::Queue(number) => [&b"q"[..], &number.to_le_bytes()].concat(),
            Self::Replies(channel) => [&b"r"[..], &channel.to_le_bytes()].concat(),
            Self::Confirmations => b"c".to_vec(),
            Self::Owner => b"o".to_vec(),
            Self::ExclusiveConsumer(number) => [&b"s"[..], &number.to_le_bytes()].concat(),
        }
    }

    pub(crate) fn decode(id: &[u8]) -> Option<Self> {
        let (kind, rest) = id.split_first()?;
        match kind {
            b'q' => Some(Self::Queue(u32::from_le_bytes(rest.try_into().ok()?))),
            b'r' => Some(Self::Replies(u16::from_le_bytes(rest.try_into().ok()?))),
            b'c' => Some(Self::Confirmations),
            b'o' => Some(Self::Owner),
            b's' => Some(Self::ExclusiveConsumer(u32::from_le_bytes(rest.try_into().ok()?))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip() {
        for id in [
            SubscriptionId::Queue(7),
            SubscriptionId::Replies(300),
            SubscriptionId::Confirmations,
            SubscriptionId::Owner,
            SubscriptionId::ExclusiveConsumer(7),
        ] {
            assert_eq!(SubscriptionId::decode(&id.encode()), Some(id));
        }
        assert_eq!(SubscriptionId::decode(b""), None);
    }
}
