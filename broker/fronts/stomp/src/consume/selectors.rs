//! Message selectors: their evaluation, and the handling of queue messages that do not match.

use mainstem_message::stomp;
use mainstem_selector::Selector;
use mainstem_streams::AckKind;

/// Redelivery delay for a message that a shared queue delivered although it does not match the selector.
const MISMATCH_NAK_DELAY_NS: u64 = 1_000_000_000;

/// The selector of a subscription that reads a queue.
pub(crate) struct Selection {
    pub(crate) selector: Selector,
    /// For a shared queue, the selector text that its leader applies, leaving non-matching messages to other consumers. `None`:
    /// the queue belongs to this subscription, and non-matching messages are dropped.
    pub(crate) leader_selector: Option<Box<str>>,
}

impl Selection {
    /// Returns how to settle a message that does not match; `None` if it matches and goes to the client.
    pub(crate) fn ack_for_mismatch(&self, block: &[u8]) -> Option<AckKind> {
        (!matches_headers(&self.selector, block)).then_some(match self.leader_selector {
            Some(_) => AckKind::Nak {
                delay_ns: MISMATCH_NAK_DELAY_NS,
            },
            None => AckKind::Ack,
        })
    }
}

/// Whether the selector matches a message with this header block.
pub(crate) fn matches_headers(selector: &Selector, block: &[u8]) -> bool {
    let mut headers = stomp::decode(block, b"");
    // Sort for binary search: there can be thousands of headers and of lookups. The sort is stable, so the first of repeated
    // headers wins.
    headers.sort_by(|(one, _), (other, _)| one.cmp(other));
    selector.matches(|name| {
        let found = headers
            .get(headers.partition_point(|(key, _)| &**key < name))
            .filter(|(key, _)| *key == name);
        found.map(|(_, value)| &**value)
    })
}

/// Parses the selector encoded in a consumer's inbox subject, for the queue's leader to apply. Implements
/// [`QueueEvents::selector`](mainstem_streams::QueueEvents::selector).
pub fn selector_of(inbox: &[u8]) -> Option<mainstem_streams::Selector> {
    let selector = Selector::parse(&mainstem_queues::selector_of(inbox)?).ok()?;
    Some(mainstem_streams::Selector::new(move |block| {
        matches_headers(&selector, block)
    }))
}
