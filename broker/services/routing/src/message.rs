//! The message type that routing operates on, in borrowed and owned forms.

use mainstem_core::imports::seed_of;
use mainstem_record::Origin;
use mainstem_streams::Pipeline;
use mainstem_streams::command::{SourceSeq, StreamId};

use crate::Copies;

#[derive(Clone, Copy, Debug, Default)]
pub struct Message<'a> {
    pub origin: Origin,
    pub subject: &'a [u8],
    /// A header block of `mainstem-message`, or empty.
    pub headers: &'a [u8],
    pub payload: &'a [u8],
    /// Deduplication ID. Unless it is empty, each destination stores only one message with this ID within its duplicate window.
    pub id: &'a [u8],
    /// Decides between the weighted destinations of an exporter's mapping. By default, the ID does.
    pub seed: Option<u64>,
    /// A request from another account. Its origin does not imply that this account has MQTT's streams.
    pub is_imported: bool,
    /// The publisher is in another account and cannot be paused, so destinations that are full lose the message. This does not
    /// apply once the message has been buffered.
    pub skips_full_streams: bool,
    /// Published with QoS 1 or an equivalent, so MQTT sessions store it.
    pub at_least_once: bool,
    /// An MQTT message whose copy for sessions may be omitted, if another destination stores it and no session can need it.
    pub may_skip_sessions: bool,
    /// The other destinations get the message through their taps.
    pub is_for_sessions_only: bool,
    /// The source stream and sequence, if a [`Forwarder`](crate::Forwarder) sends the message.
    pub forwarded: Option<(StreamId, SourceSeq)>,
    /// The message came through an exchange, so the caller has already followed the bindings of `amq.topic`.
    pub from_exchange: bool,
    /// A NATS message that the core does not give to taps, so the table must supply its capturing stream.
    pub bypasses_taps: bool,
    /// The subject is a `CC` or `BCC` key. Queues get only the original, which the caller has routed to them.
    pub is_carbon_copy: bool,
    /// A lookup of destinations only; they must not count the message in their statistics.
    pub is_probe: bool,
    /// A probe that stands for any payload, so destinations must not validate it.
    pub is_placeholder: bool,
    /// Streams that must not get a copy.
    pub exclude: &'a [StreamId],
    /// The destinations that already have the message, which a retry must skip.
    pub copies: Option<&'a Copies>,
    /// An earlier attempt was refused, so a full queue does not dead-letter the message again.
    pub is_retry: bool,
    /// Set by a publisher that resends all unacknowledged messages after a transient failure.
    pub pipeline: Option<&'a Pipeline>,
    /// The publisher [quarantines](crate::Routes::quarantine) the message after a [permanent](crate::is_permanent) refusal. That
    /// outcome then means that all other destinations have it.
    pub may_quarantine: bool,
}

/// A message that outlives its publisher's read buffer.
pub(crate) struct OwnedMessage {
    scalars: Message<'static>,
    subject: Box<[u8]>,
    headers: Box<[u8]>,
    payload: Box<[u8]>,
    pub(crate) id: Box<[u8]>,
    exclude: Box<[StreamId]>,
    copies: Option<Copies>,
    pipeline: Option<Pipeline>,
}

impl Message<'_> {
    /// A value that is the same for every attempt to publish the message, if there is one.
    pub(crate) fn seed(&self) -> Option<u64> {
        match self.forwarded {
            Some((_, position)) => Some(seed_of(&position.seq.to_le_bytes())),
            None => self
                .seed
                .or_else(|| (!self.id.is_empty()).then(|| seed_of(self.id))),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.subject.len() + self.headers.len() + self.payload.len()
    }
}

impl OwnedMessage {
    pub(crate) fn new(message: &Message<'_>) -> Self {
        Self {
            scalars: Message {
                origin: message.origin,
                at_least_once: message.at_least_once,
                is_for_sessions_only: message.is_for_sessions_only,
                is_imported: message.is_imported,
                forwarded: message.forwarded,
                from_exchange: message.from_exchange,
                bypasses_taps: message.bypasses_taps,
                is_carbon_copy: message.is_carbon_copy,
                is_retry: message.is_retry,
                may_quarantine: message.may_quarantine,
                ..Message::default()
            },
            subject: message.subject.into(),
            headers: message.headers.into(),
            payload: message.payload.into(),
            id: message.id.into(),
            exclude: message.exclude.into(),
            copies: message.copies.cloned(),
            pipeline: message.pipeline.cloned(),
        }
    }

    pub(crate) fn as_message(&self) -> Message<'_> {
        Message {
            subject: &self.subject,
            headers: &self.headers,
            payload: &self.payload,
            id: &self.id,
            exclude: &self.exclude,
            copies: self.copies.as_ref(),
            pipeline: self.pipeline.as_ref(),
            ..self.scalars
        }
    }
}
