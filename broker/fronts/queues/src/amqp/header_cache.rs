//! Caches the most recent header conversion, since consecutive messages usually differ only in their bodies.

use std::rc::Rc;

use mainstem_message::amqp::{DecodedMessage, ExchangeRoute, encode};

/// The header block most recently encoded for a publish.
#[derive(Default)]
pub struct EncodeCache(Option<EncodedBlock>);

struct EncodedBlock {
    address: Option<(Box<str>, Box<[u8]>)>,
    raw: Box<[u8]>,
    block: Rc<[u8]>,
}

impl EncodeCache {
    /// Returns the header block that [`encode`] produces, reusing the last result if the arguments are the same.
    pub fn get_or_encode(&mut self, address: ExchangeRoute<'_>, raw: &[u8]) -> Rc<[u8]> {
        let last = self.0.as_ref().filter(|last| {
            let last_address = last.address.as_ref().map(|(exchange, key)| (&**exchange, &**key));
            *last.raw == *raw && last_address == address
        });
        if let Some(last) = last {
            return Rc::clone(&last.block);
        }
        let block: Rc<[u8]> = encode(address, raw).into();
        self.0 = Some(EncodedBlock {
            address: address.map(|(exchange, key)| (exchange.into(), key.into())),
            raw: raw.into(),
            block: Rc::clone(&block),
        });
        block
    }
}

/// The header block most recently decoded for a delivery.
#[derive(Default)]
pub struct DecodeCache {
    queue: Box<str>,
    block: Box<[u8]>,
    stored: Option<Rc<DecodedMessage>>,
}

impl DecodeCache {
    /// Decodes a stored header block with [`Stored::read`], reusing the last result if the arguments are the same.
    pub fn get_or_decode(&mut self, block: &[u8], queue: &str) -> Rc<DecodedMessage> {
        let is_last = *self.queue == *queue && *self.block == *block;
        if let Some(stored) = self.stored.as_ref().filter(|_| is_last) {
            return Rc::clone(stored);
        }
        let stored = Rc::new(DecodedMessage::read(block, queue));
        *self = Self {
            queue: queue.into(),
            block: block.into(),
            stored: Some(Rc::clone(&stored)),
        };
        stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERSISTENT: &[u8] = b"\x10\0\x02";
    const TRANSIENT: &[u8] = b"\x10\0\x01";

    #[test]
    fn cached_results_equal_uncached_ones() {
        let mut written = EncodeCache::default();
        let mut read = DecodeCache::default();
        let addresses: [ExchangeRoute<'_>; 4] =
            [None, Some(("e", b"k")), Some(("e", b"l")), Some(("f", b"l"))];
        for address in addresses {
            for raw in [PERSISTENT, PERSISTENT, TRANSIENT] {
                let block = written.get_or_encode(address, raw);
                assert_eq!(*block, *encode(address, raw));
                for queue in ["q", "q", "r"] {
                    assert_eq!(
                        *read.get_or_decode(&block, queue),
                        DecodedMessage::read(&block, queue)
                    );
                }
            }
        }
    }
}
