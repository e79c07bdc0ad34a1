//! Advisories: JSON on `$JS.EVENT.ADVISORY`, for operators and dead-letter queues.

mod audit;
mod cluster;

use std::sync::Arc;

use mainstem_core::Injection;
use mainstem_core::account::Account;
use mainstem_streams::{Advisory, ConsumerEvent, TrustedClock};
use rand::RngExt;
use serde::Serialize;
use serde_json::json;

use super::JetStream;
use super::json::time::Time;

pub(super) const PREFIX: &str = "$JS.EVENT.ADVISORY";
const ACK_METRIC: &str = "$JS.EVENT.METRIC.CONSUMER.ACK";

/// The source of an advisory's `domain` and `timestamp` fields.
#[derive(Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub(crate) domain: Option<&'a str>,
    pub(crate) clock: &'a TrustedClock,
}

#[derive(Serialize)]
struct Event<'a, Body> {
    #[serde(rename = "type")]
    kind: String,
    id: String,
    timestamp: Time,
    #[serde(flatten)]
    body: Body,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'a str>,
}

#[derive(Serialize)]
struct StreamAction<'a> {
    stream: &'a str,
    action: &'static str,
}

#[derive(Serialize)]
struct ConsumerAction<'a> {
    stream: &'a str,
    consumer: &'a str,
    action: &'static str,
}

#[derive(Serialize)]
struct Delivery<'a> {
    stream: &'a str,
    consumer: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    consumer_seq: Option<u64>,
    stream_seq: u64,
    deliveries: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    reason: &'a str,
}

#[derive(Serialize)]
struct AckMetric<'a> {
    stream: &'a str,
    consumer: &'a str,
    consumer_seq: u64,
    stream_seq: u64,
    /// Time from delivery to acknowledgement, in nanoseconds.
    ack_time: u64,
    deliveries: u64,
}

impl JetStream {
    pub(crate) fn advisory_origin(&self) -> Origin<'_> {
        Origin {
            domain: self.config.domain.as_deref(),
            clock: &self.front.clock,
        }
    }

    /// Publishes an advisory. Builds the body only if a subscriber or a stream would receive it.
    pub(super) fn publish_advisory(
        &self,
        account: &Arc<Account>,
        subject: &str,
        body: impl FnOnce() -> Vec<u8>,
    ) {
        let subject = subject.as_bytes();
        if account.has_receivers(subject) {
            let mut injection = Injection::new(account).deliver_to_taps();
            injection.push(subject, subject, b"", b"", &body());
            self.front.node.inject(injection);
        }
    }
}

/// Subject and body of an advisory.
pub(crate) fn encode_advisory(account: &str, advisory: &Advisory, origin: Origin<'_>) -> (String, Vec<u8>) {
    match advisory {
        Advisory::Consumer {
            stream,
            consumer,
            event,
        } => consumer_event(account, stream, consumer, event, origin),
        Advisory::StreamCreated { stream } => stream_action("CREATED", "create", stream, origin),
        Advisory::StreamUpdated { stream } => stream_action("UPDATED", "modify", stream, origin),
        Advisory::StreamDeleted { stream } => stream_action("DELETED", "delete", stream, origin),
        Advisory::ConsumerCreated { stream, consumer } => {
            consumer_action("CREATED", "create", stream, consumer, origin)
        }
        Advisory::ConsumerDeleted { stream, consumer } => {
            consumer_action("DELETED", "delete", stream, consumer, origin)
        }
        Advisory::MaxDeliver {
            stream,
            consumer,
            stream_seq,
            deliveries,
        } => {
            let delivery = Delivery {
                stream,
                consumer,
                consumer_seq: None,
                stream_seq: *stream_seq,
                deliveries: *deliveries,
                reason: "",
            };
            delivery_event("MAX_DELIVERIES", "max_deliver", &delivery, origin)
        }
        Advisory::Terminated {
            stream,
            consumer,
            stream_seq,
            consumer_seq,
            deliveries,
            reason,
        } => {
            let delivery = Delivery {
                stream,
                consumer,
                consumer_seq: Some(*consumer_seq),
                stream_seq: *stream_seq,
                deliveries: *deliveries,
                reason,
            };
            delivery_event("MSG_TERMINATED", "terminated", &delivery, origin)
        }
        Advisory::Acknowledged {
            stream,
            consumer,
            stream_seq,
            consumer_seq,
            deliveries,
            took_ns,
        } => {
            let metric = AckMetric {
                stream,
                consumer,
                consumer_seq: *consumer_seq,
                stream_seq: *stream_seq,
                ack_time: *took_ns,
                deliveries: *deliveries,
            };
            let subject = format!("{ACK_METRIC}.{stream}.{consumer}");
            (subject, encode_event("metric.v1.consumer_ack", metric, origin))
        }
        Advisory::Nak {
            stream,
            consumer,
            stream_seq,
            consumer_seq,
            deliveries,
        } => {
            let delivery = Delivery {
                stream,
                consumer,
                consumer_seq: Some(*consumer_seq),
                stream_seq: *stream_seq,
                deliveries: *deliveries,
                reason: "",
            };
            delivery_event("MSG_NAKED", "nak", &delivery, origin)
        }
    }
}

pub(super) fn batch_abandoned(
    stream: &str,
    batch: &str,
    reason: &str,
    origin: Origin<'_>,
) -> (String, Vec<u8>) {
    #[derive(Serialize)]
    struct Abandoned<'a> {
        stream: &'a str,
        batch: &'a str,
        reason: &'a str,
    }
    (
        format!("{PREFIX}.STREAM.BATCH_ABANDONED.{stream}"),
        encode_body(
            "stream_batch_abandoned",
            Abandoned {
                stream,
                batch,
                reason,
            },
            origin,
        ),
    )
}

fn stream_action(event: &str, action: &'static str, stream: &str, origin: Origin<'_>) -> (String, Vec<u8>) {
    let subject = format!("{PREFIX}.STREAM.{event}.{stream}");
    (
        subject,
        encode_body("stream_action", StreamAction { stream, action }, origin),
    )
}

fn consumer_action(
    event: &str,
    action: &'static str,
    stream: &str,
    consumer: &str,
    origin: Origin<'_>,
) -> (String, Vec<u8>) {
    let subject = format!("{PREFIX}.CONSUMER.{event}.{stream}.{consumer}");
    let action = ConsumerAction {
        stream,
        consumer,
        action,
    };
    (subject, encode_body("consumer_action", action, origin))
}

fn consumer_event(
    account: &str,
    stream: &str,
    consumer: &str,
    event: &ConsumerEvent,
    origin: Origin<'_>,
) -> (String, Vec<u8>) {
    let (token, kind, mut fields) = match event {
        ConsumerEvent::Pause { is_paused, until_ns } => (
            "PAUSE",
            "consumer_pause",
            json!({"paused": is_paused, "pause_until": Time(*until_ns)}),
        ),
        ConsumerEvent::Pinned { group, id } => (
            "PINNED",
            "consumer_group_pinned",
            json!({"account": account, "group": group, "pinned_id": &**id}),
        ),
        ConsumerEvent::Unpinned { group, reason } => (
            "UNPINNED",
            "consumer_group_unpinned",
            json!({"account": account, "group": group, "reason": reason}),
        ),
    };
    fields["stream"] = stream.into();
    fields["consumer"] = consumer.into();
    (
        format!("{PREFIX}.CONSUMER.{token}.{stream}.{consumer}"),
        encode_body(kind, fields, origin),
    )
}

fn delivery_event(event: &str, kind: &str, delivery: &Delivery<'_>, origin: Origin<'_>) -> (String, Vec<u8>) {
    let subject = format!(
        "{PREFIX}.CONSUMER.{event}.{}.{}",
        delivery.stream, delivery.consumer
    );
    (subject, encode_body(kind, delivery, origin))
}

pub(super) fn encode_body(kind: &str, body: impl Serialize, origin: Origin<'_>) -> Vec<u8> {
    encode_event(&format!("advisory.v1.{kind}"), body, origin)
}

fn encode_event(kind: &str, body: impl Serialize, origin: Origin<'_>) -> Vec<u8> {
    let event = Event {
        kind: format!("io.nats.jetstream.{kind}"),
        id: random_id(),
        timestamp: Time(origin.clock.wall_ns()),
        body,
        domain: origin.domain,
    };
    // Strings and numbers always serialize.
    serde_json::to_vec(&event).unwrap_or_default()
}

/// Generates a random ID of 22 alphanumeric characters, the length of nats-server's IDs.
pub(super) fn random_id() -> String {
    let letters = rand::rng().sample_iter(rand::distr::Alphanumeric);
    letters.take(22).map(char::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advisories_have_nats_server_subjects_and_bodies() {
        let clock = &TrustedClock::system();
        let advisory = Advisory::Terminated {
            stream: "S".into(),
            consumer: "c".into(),
            stream_seq: 2,
            consumer_seq: 3,
            deliveries: 1,
            reason: "bad".into(),
        };
        let (subject, body) = encode_advisory(
            "A",
            &advisory,
            Origin {
                domain: Some("hub"),
                clock,
            },
        );
        assert_eq!(subject, "$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED.S.c");
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(body["type"], "io.nats.jetstream.advisory.v1.terminated");
        assert_eq!(body["id"].as_str().map(str::len), Some(22));
        assert_eq!((&body["reason"], &body["domain"]), (&"bad".into(), &"hub".into()));
        let (subject, body) = encode_advisory(
            "A",
            &Advisory::StreamDeleted { stream: "S".into() },
            Origin { domain: None, clock },
        );
        assert_eq!(subject, "$JS.EVENT.ADVISORY.STREAM.DELETED.S");
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(
            (&body["stream"], &body["action"]),
            (&"S".into(), &"delete".into())
        );
        assert!(body.get("domain").is_none());
    }
}
