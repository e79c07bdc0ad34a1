//! The spans of a queue's sampled deliveries. The queue's leader records the acknowledgement spans.

use mainstem_core::telemetry::{MessageTrace, Number, SpanBuilder, Text};
use mainstem_queues::CONSUMER;

use super::{ConsumerHost, Delivery};

/// Starts the span of a sampled delivery. A skipped delivery needs a span too, as the parent of its acknowledgement's span.
#[inline]
pub(super) fn start<H: ConsumerHost>(
    session: &mut H,
    reader: u32,
    delivery: &Delivery<'_>,
    stored_ns: u64,
    is_written: bool,
) -> Option<SpanBuilder> {
    let context = MessageTrace::sampled(delivery.headers)?;
    let reader = session.readers()?.0.all.get_mut(&reader)?.as_mut();
    if !is_written && (reader.is_stream_queue() || reader.is_unseen(delivery.delivery_id)) {
        return None;
    }
    let queue = reader.stream();
    let seq = delivery.delivery_id.seq;
    let count = delivery.delivery_id.delivery_count;
    let span = queue
        .delivery_span(&context, seq, stored_ns)?
        .number(Number::DeliveryCount, count)
        .text(Text::Outcome, if is_written { "" } else { "skipped" });
    // Every reader of a stream queue gets the message, and none settles it.
    Some(if reader.is_stream_queue() {
        span
    } else {
        span.known_as(&queue.commit_context(&context, seq).delivery(CONSUMER, count))
    })
}
