//! Selectors: who applies them, and what becomes of the messages that they leave out.

use mainstem_message::stomp;
use mainstem_streams::AckKind;
use wire_stomp::selector::Selector;

/// A leader of an older version knows no selectors: so long it keeps what it is given back.
const NOT_AGAIN_NS: u64 = 1_000_000_000;

/// The selector of a subscription that reads a queue.
pub(crate) struct Selection {
    pub(crate) selector: Selector,
    /// Where others read the queue too, its leader applies this, and keeps for them what is left out. `None`: the queue is the
    /// subscription's own, and that is dropped.
    pub(crate) for_leader: Option<Box<str>>,
}

impl Selection {
    /// What becomes of a message that came; `None`: the client gets it.
    pub(crate) fn refusal(&self, block: &[u8]) -> Option<AckKind> {
        (!selects(&self.selector, block)).then_some(match self.for_leader {
            Some(_) => AckKind::Nak {
                delay_ns: NOT_AGAIN_NS,
            },
            None => AckKind::Ack,
        })
    }
}

/// Whether a message with this header block is selected.
pub(crate) fn selects(selector: &Selector, block: &[u8]) -> bool {
    let mut headers = stomp::decode(block, b"");
    // Both the headers and the lookups can number thousands. The sort is stable, so the first of equal names counts.
    headers.sort_by(|(one, _), (other, _)| one.cmp(other));
    selector.matches(|name| {
        let found = headers
            .get(headers.partition_point(|(of, _)| &**of < name))
            .filter(|(of, _)| *of == name);
        found.map(|(_, value)| &**value)
    })
}

/// As [`Outlet::selector`](mainstem_streams::Outlet::selector).
pub fn selector_of(inbox: &[u8]) -> Option<mainstem_streams::Selector> {
    let selector = Selector::parse(&mainstem_queues::selector_of(inbox)?).ok()?;
    Some(mainstem_streams::Selector::new(move |block| {
        selects(&selector, block)
    }))
}
