//! What the core calls subscriptions. Each connection writes its deliveries itself: they have numbers of their channels.

use mainstem_core::{Encoder, Entry, Run};

/// Writes nothing: connections pick all that they get.
pub(crate) struct NoEncoder(u8);

/// It has a value, so that it has an address of its own.
pub(crate) static NONE: NoEncoder = NoEncoder(0);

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

/// A subscription, as the core knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Id {
    /// The inbox of a reader.
    Queue(u32),
    /// Answers to requests of a channel.
    Replies(u16),
    /// Where acknowledgements are confirmed.
    Confirmations,
    /// The connection has exclusive queues.
    Owner,
    /// This reader is the only one of its queue.
    Sole(u32),
}

impl Id {
    pub(crate) fn write(self) -> Vec<u8> {
        match self {
            Self::Queue(number) => [&b"q"[..], &number.to_le_bytes()].concat(),
            Self::Replies(channel) => [&b"r"[..], &channel.to_le_bytes()].concat(),
            Self::Confirmations => b"c".to_vec(),
            Self::Owner => b"o".to_vec(),
            Self::Sole(number) => [&b"s"[..], &number.to_le_bytes()].concat(),
        }
    }

    pub(crate) fn read(id: &[u8]) -> Option<Self> {
        let (kind, rest) = id.split_first()?;
        match kind {
            b'q' => Some(Self::Queue(u32::from_le_bytes(rest.try_into().ok()?))),
            b'r' => Some(Self::Replies(u16::from_le_bytes(rest.try_into().ok()?))),
            b'c' => Some(Self::Confirmations),
            b'o' => Some(Self::Owner),
            b's' => Some(Self::Sole(u32::from_le_bytes(rest.try_into().ok()?))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_come_back() {
        for id in [
            Id::Queue(7),
            Id::Replies(300),
            Id::Confirmations,
            Id::Owner,
            Id::Sole(7),
        ] {
            assert_eq!(Id::read(&id.write()), Some(id));
        }
        assert_eq!(Id::read(b""), None);
    }
}
