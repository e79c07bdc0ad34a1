//! A stored message, as all sessions of a node get it.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use mainstem_core::auth::Principal;
use mainstem_message::{mqtt, reply};
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::StoredMessage;
use wire_mqtt::{Property, QoS, Version, encode};

use crate::consume::encoder;
use crate::consume::shared::Held;
use crate::session::client::Alias;

/// Sequences of retained messages have this bit: they are of another stream.
pub(crate) const OF_RETAINED: u64 = 1 << 63;

/// And those that came by a shared subscription have this one: they are in no order with the others.
pub(crate) const OF_SHARED: u64 = 1 << 62;

/// The session gets it by its place in the log.
pub(crate) fn is_of_log(seq: u64) -> bool {
    seq & (OF_RETAINED | OF_SHARED) == 0
}

#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) seq: u64,
    /// Without what the stream puts before it.
    pub(crate) subject: Box<[u8]>,
    /// Empty if the subject has none.
    pub(crate) topic: Box<[u8]>,
    pub(crate) qos: QoS,
    /// It was published as a retained one.
    pub(crate) was_retained: bool,
    /// It comes from the retained messages.
    pub(crate) is_retained: bool,
    /// The mark of the client that published it, if that matters.
    pub(crate) publisher: Option<u32>,
    /// The subject of the response topic.
    pub(crate) reply: Option<Vec<u8>>,
    expires_at_ms: Option<u64>,
    properties: Vec<u8>,
    pub(crate) payload: Bytes,
}

/// How a message goes to one client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Way {
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) subscription_ids: Vec<u32>,
    /// It is a group's, whose consumer waits to hear what became of it.
    pub(crate) share: Option<Box<Held>>,
    /// The share name, which permissions treat as a queue group.
    pub(crate) group: Option<Arc<[u8]>>,
}

/// Why a client is not sent a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Undeliverable {
    Denied,
    NoTopic,
    TooLarge,
}

impl Message {
    /// `prefix` stands before the subject in the stream.
    pub(crate) fn new(stored: &StoredMessage, prefix: &str, is_retained: bool) -> Self {
        let subject = stored.subject.get(prefix.len()..).unwrap_or_default();
        let decoded = mqtt::decode(&stored.headers, b"");
        let mut topic = Vec::with_capacity(subject.len());
        encoder::set_topic(subject, &mut topic);
        let expires = |seconds: u32| stored.timestamp_ns / 1_000_000 + u64::from(seconds) * 1_000;
        Self {
            seq: stored.seq | if is_retained { OF_RETAINED } else { 0 },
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
            payload: stored.payload.clone(),
        }
    }

    /// Encodes what is needed to resend a retained message.
    pub(crate) fn to_copy(&self) -> Vec<u8> {
        let mut out = vec![self.qos as u8];
        out.put_bytes(&self.subject);
        out.put_bytes(&self.topic);
        out.put_bytes(self.reply.as_deref().unwrap_or_default());
        out.put_varint(self.expires_at_ms.unwrap_or(0));
        out.put_bytes(&self.properties);
        out.put_bytes(&self.payload);
        out
    }

    pub(crate) fn from_copy(seq: u64, copy: &[u8]) -> Result<Self, Truncated> {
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
            payload: Bytes::copy_from_slice(reader.bytes()?),
        })
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.expires_at_ms.is_some_and(|at_ms| now_ms() >= at_ms)
    }

    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.subject.len() + self.topic.len() + self.properties.len() + self.payload.len()
    }

    /// Whether the message can be sent to `principal`, as a member of `group` if there is one.
    pub(crate) fn check(&self, principal: &Principal, group: Option<&[u8]>) -> Result<(), Undeliverable> {
        if self.topic.is_empty() {
            return Err(Undeliverable::NoTopic);
        }
        principal
            .may_subscribe(&self.subject, group)
            .then_some(())
            .ok_or(Undeliverable::Denied)
    }

    /// Appends the PUBLISH, if `principal` may receive it. Every delivery of a stored message goes through here.
    pub(crate) fn encode(
        &self,
        principal: &Principal,
        out: &mut Vec<u8>,
        (version, alias): (Version, Alias),
        way: &Way,
        (id, dup): (u16, bool),
    ) -> Result<(), Undeliverable> {
        self.check(principal, way.group.as_deref())?;
        let head = encode::Head {
            dup,
            qos: way.qos,
            retain: way.retain,
            topic: alias.topic(&self.topic),
            id,
        };
        let mut properties = Vec::new();
        alias.encode(&mut properties);
        if version == Version::V5 {
            for &id in &way.subscription_ids {
                encode::subscription_id(&mut properties, id);
            }
            if let Some(at_ms) = self.expires_at_ms {
                let left_s = ((at_ms.saturating_sub(now_ms()) + 500) / 1_000).max(1);
                let left_s = u32::try_from(left_s).unwrap_or(u32::MAX);
                encode::property(&mut properties, &Property::ExpiryS(left_s));
            }
            properties.extend_from_slice(&self.properties);
        }
        encode::publish_head(out, version, &head, &properties, self.payload.len());
        out.extend_from_slice(&self.payload);
        Ok(())
    }
}

/// Milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}
