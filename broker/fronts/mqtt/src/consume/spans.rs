//! The spans of sampled messages that sessions receive from their stream, and of the clients' acknowledgements.

use mainstem_core::Conn;
use mainstem_core::telemetry::recent::Unsettled;
use mainstem_core::telemetry::{self, Number, Operation, SpanBuilder, Text, TraceContext};
use mainstem_mqtt_store::message::{Message, SHARED_FLAG, Sampled};
use mainstem_streams::StreamRef;
use wire_mqtt::ReasonCode;

use crate::connection::{Connection, WithClient};
use crate::consume::message::DeliveryOptions;
use crate::consume::shared::SharedDelivery;

/// The trace context and stream sequence of a worker's unacknowledged sampled deliveries, by connection and packet ID.
pub(crate) type TracedDeliveries = Unsettled<(u64, u16), (TraceContext, u64)>;

fn stream_of(connection: &Connection) -> Option<StreamRef> {
    connection.with_client(|client| Some(client.account_streams.as_ref()?.messages.clone()))?
}

/// Makes the span of a PUBLISH that was written with packet ID `id`.
#[cold]
pub(crate) fn on_written(
    connection: &Connection,
    conn: &Conn,
    (message, sampled): (&Message, &Sampled),
    delivery: &DeliveryOptions,
    (id, is_resent): (u16, bool),
) {
    let Some(stream) = stream_of(connection).filter(|_| sampled.admit_delivery()) else {
        return;
    };
    let seq = message.seq & !SHARED_FLAG;
    let Some(span) = stream.delivery_span(sampled.context, seq, sampled.stored_ns) else {
        return;
    };
    let span = span
        .client(conn)
        .text(Text::Subject, &message.subject)
        .text(Text::ConsumerGroup, delivery.group.as_deref().unwrap_or_default());
    if let Some(share) = &delivery.share {
        finish_shared(span, &stream, sampled, share);
    } else {
        let mut traced = connection.local.state.traced_deliveries.borrow_mut();
        traced.insert((conn.id(), id), (span.context(), seq));
        // An MQTT session keeps no delivery count, so every redelivery is reported as the second delivery.
        span.number(Number::DeliveryCount, 1 + u64::from(is_resent))
            .finish();
    }
}

/// Finishes the span of a shared subscription's delivery. The leader of the group's consumer traces the acknowledgement.
fn finish_shared(span: SpanBuilder, stream: &StreamRef, sampled: &Sampled, share: &SharedDelivery) {
    let commit = stream.commit_context(sampled.context, share.seq);
    span.known_as(commit.delivery(&share.consumer, share.delivered))
        .number(Number::DeliveryCount, share.delivered)
        .finish();
}

/// Records a span for a skipped delivery of a shared subscription, so that the acknowledgement's span has a parent.
pub(crate) fn on_skipped(stream: &StreamRef, message: &Message, share: &SharedDelivery) {
    if let Some(sampled) = &message.sampled
        && let Some(span) = stream.delivery_span(sampled.context, share.seq, sampled.stored_ns)
    {
        let span = span
            .text(Text::Subject, &message.subject)
            .text(Text::Outcome, "skipped");
        finish_shared(span, stream, sampled, share);
    }
}

/// Like [`on_skipped`], for any message that has left the outbox unsent.
pub(crate) fn on_undeliverable(connection: &Connection, message: &Message, delivery: &DeliveryOptions) {
    if let (Some(_), Some(share)) = (&message.sampled, &delivery.share)
        && let Some(stream) = stream_of(connection)
    {
        on_skipped(&stream, message, share);
    }
}

/// Records the span of a PUBACK or PUBREC, if the acknowledged delivery was traced.
pub(crate) fn on_acknowledged(connection: &Connection, conn: &Conn, id: u16, code: ReasonCode) {
    if !telemetry::is_enabled() {
        return;
    }
    let key = (conn.id(), id);
    let found = connection
        .local
        .state
        .traced_deliveries
        .borrow_mut()
        .take(key..=key);
    let operation = if code.is_error() {
        Operation::Reject
    } else {
        Operation::Ack
    };
    for (_, (delivery, seq)) in found {
        if let Some(span) = stream_of(connection).and_then(|stream| stream.span(operation, delivery, seq)) {
            span.client(conn).finish();
        }
    }
}
