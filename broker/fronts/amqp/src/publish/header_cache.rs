//! Caches the most recent header conversion, since consecutive messages usually differ only in their bodies.

use std::rc::Rc;

use mainstem_message::amqp::{Place, Stored, encode};

/// The header block most recently encoded for a publish.
#[derive(Default)]
pub(crate) struct Written(Option<Block>);

struct Block {
    place: Option<(Box<str>, Box<[u8]>)>,
    raw: Box<[u8]>,
    block: Rc<[u8]>,
}

impl Written {
    /// A cached [`encode`].
    pub(crate) fn block(&mut self, place: Place<'_>, raw: &[u8]) -> Rc<[u8]> {
        let last = self.0.as_ref().filter(|last| {
            let of_last = last.place.as_ref().map(|(exchange, key)| (&**exchange, &**key));
            *last.raw == *raw && of_last == place
        });
        if let Some(last) = last {
            return Rc::clone(&last.block);
        }
        let block: Rc<[u8]> = encode(place, raw).into();
        self.0 = Some(Block {
            place: place.map(|(exchange, key)| (exchange.into(), key.into())),
            raw: raw.into(),
            block: Rc::clone(&block),
        });
        block
    }
}

/// The header block most recently decoded for a delivery.
#[derive(Default)]
pub(crate) struct Read {
    queue: Box<str>,
    block: Box<[u8]>,
    stored: Option<Rc<Stored>>,
}

impl Read {
    /// A cached [`Stored::read`].
    pub(crate) fn stored(&mut self, block: &[u8], queue: &str) -> Rc<Stored> {
        let is_last = *self.queue == *queue && *self.block == *block;
        if let Some(stored) = self.stored.as_ref().filter(|_| is_last) {
            return Rc::clone(stored);
        }
        let stored = Rc::new(Stored::read(block, queue));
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
    fn another_message_is_another_one() {
        let (mut written, mut read) = (Written::default(), Read::default());
        let places: [Place<'_>; 4] = [None, Some(("e", b"k")), Some(("e", b"l")), Some(("f", b"l"))];
        for place in places {
            for raw in [PERSISTENT, PERSISTENT, TRANSIENT] {
                let block = written.block(place, raw);
                assert_eq!(*block, *encode(place, raw));
                for queue in ["q", "q", "r"] {
                    assert_eq!(*read.stored(&block, queue), Stored::read(&block, queue));
                }
            }
        }
    }
}
