//! The spans of sampled messages that sessions receive from their stream, and of the clients' acknowledgements.

use mainstem_core::Conn;
use mainstem_core::telemetry::recent::Unsettled;
use mainstem_core::telemetry::{self, MessageTrace, Number, Operation, SpanBuilder, Text, reason};
use mainstem_mqtt_store::message::{Message, SHARED_FLAG, Sampled, Undeliverable};
use mainstem_streams::StreamRef;
use wire_mqtt::ReasonCode;

use crate::connection::{Connection, WithClient};
use crate::consume::message::DeliveryOptions;
use crate::consume::shared::SharedDelivery;

/// The trace context and stream sequence of a worker's unacknowledged sampled deliveries, by connection and packet ID.
pub(crate) type TracedDeliveries = Unsettled<(u64, u16), (MessageTrace, u64)>;

fn stream_of(connection: &Connection) -> Option<StreamRef> {
    connection.with_client(|client| Some(client.account_streams.as_ref()?.messages.clone()))?
}

/// The parent of a delivery's span. Only persistent sessions and shared subscriptions give a message a commit span, so other
/// clients' deliveries are traced like live ones.
fn parent_of(
    connection: &Connection,
    stream: &StreamRef,
    message: &Message,
    sampled: &Sampled,
    delivery: &DeliveryOptions,
) -> MessageTrace {
    if delivery.share.is_some() || connection.with_client(|client| client.expiry_s > 0) == Some(true) {
        stream.commit_context(&sampled.context, message.seq & !SHARED_FLAG)
    } else {
        sampled.context.received(&message.payload)
    }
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
    let parent = parent_of(connection, &stream, message, sampled, delivery);
    let Some(span) = stream.span(Operation::Deliver, &parent, seq) else {
        return;
    };
    let span = span
        .client(conn)
        .waited_since(sampled.stored_ns)
        .text(Text::Subject, &message.subject)
        .text(Text::ConsumerGroup, delivery.group.as_deref().unwrap_or_default());
    if let Some(share) = &delivery.share {
        finish_shared(span, &stream, sampled, share);
    } else {
        let mut traced = connection.local.state.traced_deliveries.borrow_mut();
        traced.insert((conn.id(), id), (span.as_parent(), seq));
        // An MQTT session keeps no delivery count, so every redelivery is reported as the second delivery.
        span.number(Number::DeliveryCount, 1 + u64::from(is_resent))
            .finish();
    }
}

/// Finishes the span of a shared subscription's delivery. The leader of the group's consumer traces the acknowledgement.
fn finish_shared(span: SpanBuilder, stream: &StreamRef, sampled: &Sampled, share: &SharedDelivery) {
    let commit = stream.commit_context(&sampled.context, share.seq);
    span.known_as(&commit.delivery(&share.consumer, share.delivered))
        .number(Number::DeliveryCount, share.delivered)
        .finish();
}

/// Records a span for a skipped delivery of a shared subscription, so that the acknowledgement's span has a parent.
pub(crate) fn on_skipped(stream: &StreamRef, message: &Message, share: &SharedDelivery) {
    if let Some(sampled) = &message.sampled
        && let Some(span) = stream.delivery_span(&sampled.context, share.seq, sampled.stored_ns)
    {
        let span = span
            .text(Text::Subject, &message.subject)
            .text(Text::Outcome, "skipped");
        finish_shared(span, stream, sampled, share);
    }
}

/// Makes the spans of a message that has left the outbox unsent. Without a `cause`, it has expired.
pub(crate) fn on_undeliverable(
    connection: &Connection,
    conn: &Conn,
    message: &Message,
    delivery: &DeliveryOptions,
    cause: Option<Undeliverable>,
) {
    let Some(sampled) = &message.sampled else { return };
    let Some(stream) = stream_of(connection) else {
        return;
    };
    if let Some(share) = &delivery.share {
        on_skipped(&stream, message, share);
    }
    let reason = match cause {
        None => reason::EXPIRED,
        Some(Undeliverable::TooLarge) => reason::TOO_LARGE,
        Some(Undeliverable::NoTopic) => reason::INVALID_DESTINATION,
        // The client's permissions filter its subscription, so the message was never meant for it.
        Some(Undeliverable::Denied) => return,
    };
    let parent = parent_of(connection, &stream, message, sampled, delivery);
    if sampled.admit_delivery()
        && let Some(span) = stream.span(Operation::Drop, &parent, message.seq & !SHARED_FLAG)
    {
        span.client(conn)
            .text(Text::Subject, &message.subject)
            .lost(reason)
            .finish();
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
        if let Some(span) = stream_of(connection).and_then(|stream| stream.span(operation, &delivery, seq)) {
            span.client(conn).finish();
        }
    }
}
