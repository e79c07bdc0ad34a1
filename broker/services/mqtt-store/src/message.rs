//! A stored message, decoded once and shared by all sessions on a node.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use mainstem_core::auth::Principal;
use mainstem_core::telemetry::without_added;
use mainstem_core::telemetry::{DropReason, MessageTrace};
use mainstem_core::{OutputBudget, OutputReservation, address};
use mainstem_message::{mqtt, reply};
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::{StoredMessage, TrustedClock};
use wire_mqtt::QoS;

/// Flag in the sequence of a retained message, which comes from a different stream.
pub const RETAINED_FLAG: u64 = 1 << 63;

/// Flag in the sequence of a shared subscription's message, which is not ordered with the others.
pub const SHARED_FLAG: u64 = 1 << 62;

/// The deliveries of one message, to the sessions that are waiting on a node, that get spans.
const MAX_TRACED_DELIVERIES: u32 = 256;

/// A payload up to this size is copied, so that it does not keep its whole log entry in memory.
const MAX_COPIED_PAYLOAD_BYTES: usize = 16 << 10;

/// Whether the sequence is unflagged, so that the session's cursor in the message stream covers it.
#[inline]
pub fn is_cursor_seq(seq: u64) -> bool {
    seq & (RETAINED_FLAG | SHARED_FLAG) == 0
}

pub struct Message {
    pub seq: u64,
    /// The subject without the stream's prefix.
    pub subject: Box<[u8]>,
    /// Empty if the subject has no valid topic.
    pub topic: Box<[u8]>,
    pub qos: QoS,
    /// Whether it was published with the retain flag.
    pub was_retained: bool,
    /// Whether it comes from the retained message stream.
    pub is_retained: bool,
    /// Identifies the publishing client, if it has No Local subscriptions.
    pub publisher: Option<u32>,
    /// The response topic, as a subject.
    pub reply: Option<Vec<u8>>,
    pub expires_at_ms: Option<u64>,
    pub properties: Vec<u8>,
    /// The properties as published, if the broker has added a trace context.
    own_properties: Option<Box<[u8]>>,
    pub payload: Bytes,
    /// Set if its deliveries get spans. Those of retained messages do not.
    pub sampled: Option<Arc<Sampled>>,
    reservation: OnceLock<OutputReservation>,
}

/// What the spans of a message's deliveries need.
#[derive(Debug)]
pub struct Sampled {
    pub context: MessageTrace,
    pub stored_ns: u64,
    deliveries: AtomicU32,
}

impl Sampled {
    /// Whether another delivery may have a span. If not, that is counted as a drop.
    pub fn admit_delivery(&self) -> bool {
        let is_admitted = self.deliveries.fetch_add(1, Ordering::Relaxed) < MAX_TRACED_DELIVERIES;
        DropReason::FanOut.report(u64::from(!is_admitted));
        is_admitted
    }
}

/// The reason that a message cannot be sent to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undeliverable {
    Denied,
    NoTopic,
    TooLarge,
}

impl Message {
    /// Decodes a stored message. `prefix` is the stream's subject prefix.
    pub fn new(stored: &StoredMessage, prefix: &str, is_retained: bool) -> Self {
        let subject = stored.subject.get(prefix.len()..).unwrap_or_default();
        let decoded = mqtt::decode(&stored.headers, b"");
        let mut topic = Vec::with_capacity(subject.len());
        set_topic(subject, &mut topic);
        let expires = |seconds: u32| stored.timestamp_ns / 1_000_000 + u64::from(seconds) * 1_000;
        Self {
            seq: stored.seq | if is_retained { RETAINED_FLAG } else { 0 },
            subject: subject.into(),
            topic: topic.into(),
            qos: decoded.envelope.qos,
            was_retained: decoded.envelope.retain,
            is_retained,
            publisher: decoded.envelope.publisher,
            reply: (!decoded.properties.is_empty())
                .then(|| reply::subject(&stored.headers))
                .flatten(),
            expires_at_ms: decoded.expiry_s.map(expires),
            properties: decoded.properties,
            own_properties: without_added(&stored.headers)
                .map(|block| mqtt::decode(&block, b"").properties.into()),
            payload: if stored.payload.len() <= MAX_COPIED_PAYLOAD_BYTES {
                Bytes::copy_from_slice(&stored.payload)
            } else {
                stored.payload.clone()
            },
            reservation: OnceLock::new(),
            sampled: MessageTrace::sampled(&stored.headers)
                .filter(|_| !is_retained)
                .map(|context| {
                    Arc::new(Sampled {
                        context,
                        stored_ns: stored.timestamp_ns,
                        deliveries: AtomicU32::new(0),
                    })
                }),
        }
    }

    /// The message without the trace context that the broker has added, if it has.
    pub fn without_added_context(&self) -> Option<Self> {
        Some(Self {
            properties: self.own_properties.as_deref()?.to_vec(),
            own_properties: None,
            subject: self.subject.clone(),
            topic: self.topic.clone(),
            reply: self.reply.clone(),
            payload: self.payload.clone(),
            sampled: None,
            reservation: OnceLock::new(),
            ..*self
        })
    }

    /// Encodes what is needed to resend a retained message.
    pub fn encode_retained(&self) -> Vec<u8> {
        let mut out = vec![self.qos as u8];
        out.put_bytes(&self.subject);
        out.put_bytes(&self.topic);
        out.put_bytes(self.reply.as_deref().unwrap_or_default());
        out.put_varint(self.expires_at_ms.unwrap_or(0));
        out.put_bytes(&self.properties);
        out.put_bytes(&self.payload);
        out
    }

    pub fn decode_retained(seq: u64, copy: &[u8]) -> Result<Self, Truncated> {
        let mut reader = Reader::new(copy);
        Ok(Self {
            seq,
            was_retained: true,
            is_retained: true,
            publisher: None,
            qos: QoS::from_bits(reader.u8()?).ok_or(Truncated)?,
            subject: reader.bytes()?.into(),
            topic: reader.bytes()?.into(),
            reply: Some(reader.bytes()?.to_vec()).filter(|reply| !reply.is_empty()),
            expires_at_ms: Some(reader.varint()?).filter(|at_ms| *at_ms > 0),
            properties: reader.bytes()?.into(),
            own_properties: None,
            payload: Bytes::copy_from_slice(reader.bytes()?),
            sampled: None,
            reservation: OnceLock::new(),
        })
    }

    #[inline]
    pub fn is_expired(&self, clock: &TrustedClock) -> bool {
        self.expires_at_ms.is_some_and(|at_ms| clock.has_passed_ms(at_ms))
    }

    #[inline]
    pub fn size_bytes(&self) -> usize {
        let properties = self.properties.len() + self.own_properties.as_ref().map_or(0, |own| own.len());
        size_of::<Self>() + self.subject.len() + self.topic.len() + properties + self.payload.len()
    }

    /// Counts the message in the output budget until it is dropped: once, however many sessions it waits for.
    pub fn count_in(&self, budget: &Arc<OutputBudget>) {
        self.reservation.get_or_init(|| budget.reserve(self.size_bytes()));
    }

    /// Whether the message can be sent to `principal`, as a member of `group` if there is one.
    #[inline]
    pub fn check_deliverable(
        &self,
        principal: &Principal,
        group: Option<&[u8]>,
    ) -> Result<(), Undeliverable> {
        if self.topic.is_empty() {
            return Err(Undeliverable::NoTopic);
        }
        principal
            .may_subscribe(&self.subject, group)
            .then_some(())
            .ok_or(Undeliverable::Denied)
    }
}

/// Sets `topic` to the subject's topic, or empties it if the subject has no valid one.
#[inline]
pub fn set_topic(subject: &[u8], topic: &mut Vec<u8>) {
    topic.clear();
    if !address::to_topic(subject, topic) || topic.len() > usize::from(u16::MAX) {
        topic.clear();
    }
}
