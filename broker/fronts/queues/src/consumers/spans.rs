//! The spans of a queue's sampled deliveries. The queue's leader makes those of their acknowledgements.

use mainstem_core::telemetry::{Number, SpanBuilder, TraceContext};
use mainstem_queues::CONSUMER;

use super::{ConsumerHost, Delivery};

/// Starts the span of a message that was written to a reader's client, if it is sampled.
#[inline]
pub(super) fn start<H: ConsumerHost>(
    session: &mut H,
    reader: u32,
    delivery: &Delivery<'_>,
    stored_ns: u64,
) -> Option<SpanBuilder> {
    let context = TraceContext::sampled(delivery.headers)?;
    let reader = session.readers()?.0.all.get_mut(&reader)?.as_mut();
    let queue = reader.stream();
    let seq = delivery.delivery_id.seq;
    let count = delivery.delivery_id.delivery_count;
    let span = queue
        .delivery_span(context, seq, stored_ns)?
        .number(Number::DeliveryCount, count);
    // Every reader of a stream queue gets the message, and none settles it.
    Some(if reader.is_stream_queue() {
        span
    } else {
        span.known_as(queue.commit_context(context, seq).delivery(CONSUMER, count))
    })
}
