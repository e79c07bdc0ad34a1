//! Subscription IDs, and a no-op encoder for the core. Connections encode deliveries themselves, because delivery tags are per
//! channel.

use mainstem_core::{Encoder, Entry, Run};

/// An encoder that writes nothing, since AMQP connections encode every delivery themselves in `Session::select_deliveries`.
pub(crate) struct NoEncoder(u8);

/// The field makes the type non-zero-sized, so that the static has a unique address.
pub(crate) static NO_ENCODER: NoEncoder = NoEncoder(0);

impl Encoder for NoEncoder {
    fn run(&self, _out: &mut Vec<u8>, _run: &Run<'_>, _id: &[u8]) {
        debug_assert_eq!(self.0, 0, "there is one");
    }

    fn head(&self, _out: &mut Vec<u8>, run: &Run<'_>, entry: &Entry, _id: &[u8]) -> usize {
        run.body(entry).len()
    }

    fn tail(&self) -> &'static [u8] {
        b""
    }
}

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
