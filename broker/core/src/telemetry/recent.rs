//! Bounded caches of recent spans, in which later spans on this node find their parents. Only sampled messages use them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use super::context::derive;
use super::{SpanId, TraceContext};

const SLOTS: usize = 4096;
/// The number of bytes at each end of a payload that are hashed, to distinguish messages with the same trace context.
const PAYLOAD_SAMPLE_BYTES: usize = 32;
/// The maximum number of entries in one generation of [`Unsettled`].
const GENERATION: usize = 8192;

#[derive(Clone, Copy)]
struct Received {
    message_hash: u64,
    span: SpanId,
}

type Slot = Mutex<Option<Received>>;

/// The `receive` spans of recent messages, indexed by message hash. On a collision, the later message replaces the earlier one.
static RECEIVES: [Slot; SLOTS] = [const { Mutex::new(None) }; SLOTS];
static DERIVED_IDS: [AtomicU64; SLOTS] = [const { AtomicU64::new(0) }; SLOTS];

fn hash_message(context: &TraceContext, payload: &[u8]) -> u64 {
    let sample = payload.len().min(PAYLOAD_SAMPLE_BYTES);
    let hash = derive(&[
        &context.trace.0.to_be_bytes(),
        &context.span.0.to_be_bytes(),
        &payload.len().to_be_bytes(),
        &payload[..sample],
        &payload[payload.len() - sample..],
    ]);
    hash.0
}

/// Records the span in which a message entered this node, so that its commits and live deliveries can be its children.
pub fn remember_receive(context: &TraceContext, payload: &[u8], receive: SpanId) {
    let message_hash = hash_message(context, payload);
    *RECEIVES[message_hash as usize % SLOTS].lock() = Some(Received {
        message_hash,
        span: receive,
    });
}

/// Returns the span that was [remembered](remember_receive) for a message, unless a later one has displaced it.
pub fn find_receive(context: &TraceContext, payload: &[u8]) -> Option<SpanId> {
    let message_hash = hash_message(context, payload);
    let known = (*RECEIVES[message_hash as usize % SLOTS].lock())?;
    (known.message_hash == message_hash).then_some(known.span)
}

/// Returns the span ID `derived`, or a random ID if a recent span already used it, as when a push consumer has two subscribers.
pub(super) fn unused_id(derived: SpanId) -> SpanId {
    if DERIVED_IDS[derived.0 as usize % SLOTS].swap(derived.0, Relaxed) == derived.0 {
        SpanId::random()
    } else {
        derived
    }
}

/// A bounded map of traced deliveries that await an acknowledgement. The oldest are evicted, since some are never acknowledged.
pub struct Unsettled<K, V> {
    /// The older and the newer generation of entries. When the newer one is full, it replaces the older one.
    generations: [BTreeMap<K, V>; 2],
}

impl<K, V> Default for Unsettled<K, V> {
    fn default() -> Self {
        Self {
            generations: Default::default(),
        }
    }
}

impl<K: Ord + Copy, V> Unsettled<K, V> {
    pub fn insert(&mut self, key: K, value: V) {
        let [older, newer] = &mut self.generations;
        older.remove(&key);
        if newer.len() >= GENERATION {
            *older = std::mem::take(newer);
        }
        newer.insert(key, value);
    }

    /// Removes and returns the entries in a range, which must not end before it starts.
    pub fn take(&mut self, keys: RangeInclusive<K>) -> Vec<(K, V)> {
        let generations = self.generations.iter_mut();
        generations
            .flat_map(|entries| entries.extract_if(keys.clone(), |_, _| true))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_share_a_context_have_their_own_receive_spans() {
        let context = TraceContext::generate();
        remember_receive(&context, b"one", SpanId(1));
        assert_eq!(find_receive(&context, b"one"), Some(SpanId(1)));
        assert_eq!(find_receive(&context, b"two"), None);
        assert_eq!(find_receive(&context.with_span(SpanId(7)), b"one"), None);
    }

    #[test]
    fn a_derived_id_is_used_once() {
        let id = SpanId::random();
        assert_eq!(unused_id(id), id);
        assert_ne!(unused_id(id), id);
    }

    #[test]
    fn unsettled_deliveries_are_bounded_and_taken_once() {
        let mut unsettled = Unsettled::default();
        for key in 0..3 * GENERATION {
            unsettled.insert(key, ());
        }
        assert_eq!(unsettled.take(0..=GENERATION), [(GENERATION, ())]);
        assert_eq!(unsettled.take(0..=usize::MAX).len(), 2 * GENERATION - 1);
        assert_eq!(unsettled.take(0..=usize::MAX), []);
    }
}
