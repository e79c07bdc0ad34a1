//! Helpers for tracing stored messages, and the span of a JetStream delivery.
//!
//! A delivery's span is made on the recipient's node, which alone knows the client. Its parent and its children are made on
//! other nodes, so they refer to each other by derived IDs.

use super::recent::{find_receive, remember_receive, unused_id};
use super::{MessageTrace, Number, Operation, SpanBuilder, Text, TraceContext, now};
use crate::account::Account;
use crate::conn::Conn;

impl SpanBuilder {
    /// Gives the span a deterministic ID, which other nodes can compute to use the span as a parent.
    pub fn known_as(self, derived: &MessageTrace) -> Self {
        self.id(unused_id(derived.context.span))
    }

    /// Adds the time that has passed since the message was stored.
    pub fn waited_since(self, stored_ns: u64) -> Self {
        self.number(Number::WaitMicros, now().saturating_sub(stored_ns) / 1_000)
    }
}

/// The fields of `$JS.ACK.<stream>.<consumer>.<count>.<sequence>.<consumer sequence>.<timestamp>.<pending>`.
#[derive(Debug, PartialEq, Eq)]
struct Delivery<'a> {
    stream: &'a str,
    consumer: &'a str,
    count: u64,
    sequence: u64,
    stored_ns: u64,
}

impl<'a> Delivery<'a> {
    fn parse(reply: &'a [u8]) -> Option<Self> {
        // Parse the subject from its end, because a domain and an account may precede the stream.
        let mut tokens = str::from_utf8(reply).ok()?.strip_prefix("$JS.ACK.")?.rsplit('.');
        Some(Self {
            stored_ns: tokens.nth(1)?.parse().ok()?,
            sequence: tokens.nth(1)?.parse().ok()?,
            count: tokens.next()?.parse().ok()?,
            consumer: tokens.next()?,
            stream: tokens.next()?,
        })
    }
}

/// Records that a consumer's delivery has arrived over a leaf link. The remote cluster has made its delivery span, so this
/// cluster traces it as a live message.
pub(crate) fn note_relayed(context: &TraceContext, reply: &[u8]) {
    remember_receive(context, reply, context.span);
}

/// Makes the span of a consumer's delivery to `recipient`. Returns false if the message is not one of this cluster's deliveries.
pub fn deliver_acked(
    account: &Account,
    trace: &MessageTrace,
    subject: &[u8],
    reply: &[u8],
    recipient: &Conn,
) -> bool {
    let Some(delivery) = Delivery::parse(reply) else {
        return false;
    };
    // A delivery that arrived over a leaf link has its span in the other cluster.
    if find_receive(&trace.context, reply).is_some() {
        return false;
    }
    // If the acknowledgement subject is an imported service, the stream belongs to the exporting account.
    let exporter = account.service_exporter(reply);
    let owner = exporter.as_deref().unwrap_or(account);
    let commit = trace.commit(&owner.name, delivery.stream, delivery.sequence);
    if let Some(span) = SpanBuilder::start(Operation::Deliver, &account.name, &commit) {
        span.known_as(&commit.delivery(delivery.consumer, delivery.count))
            .named_destination(delivery.stream)
            .text(Text::Stream, delivery.stream)
            .text(Text::Subject, subject)
            .text(Text::Subscription, delivery.consumer)
            .number(Number::Sequence, delivery.sequence)
            .number(Number::DeliveryCount, delivery.count)
            .waited_since(delivery.stored_ns)
            .client(recipient)
            .finish();
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgement_subjects_are_read_with_and_without_a_domain() {
        for reply in ["$JS.ACK.S.c.2.7.9.1000.0", "$JS.ACK.hub.HASH.S.c.2.7.9.1000.0"] {
            let expected = Delivery {
                stream: "S",
                consumer: "c",
                count: 2,
                sequence: 7,
                stored_ns: 1000,
            };
            assert_eq!(Delivery::parse(reply.as_bytes()), Some(expected));
        }
        for reply in [
            "_INBOX.S.c.2.7.9.1000.0",
            "$JS.ACK.c.2.7.9.1000.0",
            "$JS.ACK.S.c.x.7.9.1.0",
        ] {
            assert_eq!(Delivery::parse(reply.as_bytes()), None);
        }
    }
}
