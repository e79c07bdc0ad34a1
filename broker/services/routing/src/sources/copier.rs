//! Turns an origin's messages into the commands that store their copies.

use std::sync::Arc;

use mainstem_core::auth::Principal;
use mainstem_core::telemetry::without_added;
use mainstem_record::{Native, Record};
use mainstem_streams::command::{Conditions, Cycle, ForwardingLink, Import, Publish, SourceSeq, StreamId};
use mainstem_streams::config::{StreamConfig, StreamSource};
use mainstem_streams::{StoreBatch, StoredMessage};

use super::feed::FeedError;
use super::{external, rules};

/// Upper bound on a stream's accounted size per message, beyond its subject, headers and payload.
const MESSAGE_OVERHEAD_BYTES: usize = 34;

/// Encodes the copies for a mirror or source. Each copy carries the origin position of the previous copy.
pub(super) struct Copier {
    /// The destination's configuration.
    pub(super) config: Arc<StreamConfig>,
    pub(super) source: StreamSource,
    /// The key of the destination's mark for the origin. A mirror does not use it.
    pub(super) mark_key: StreamId,
    pub(super) owner: Option<Principal>,
    /// Whether the destination republishes back to the origin, and a full republish outbox has stopped the copying.
    pub(super) is_in_cycle: bool,
    /// Whether the origin stream removes messages once they are copied.
    pub(super) consumes_origin: bool,
    /// Whether the origin stream is in another account, whose reply addresses are not valid in the destination's account.
    pub(super) crosses_accounts: bool,
    /// The origin position of the last message that was submitted to the destination.
    pub(super) previous: SourceSeq,
}

impl Copier {
    /// Adds copies of `messages` to `batch`. Stops with an error at the first message that must not be copied.
    pub(super) fn encode(
        &mut self,
        messages: &[StoredMessage],
        batch: &mut StoreBatch,
    ) -> Result<(), FeedError> {
        let selection = rules::format_selection(&self.source);
        let is_mirror = self.config.mirror.is_some();
        let name = external::name_in_header(&self.source);
        for message in messages {
            if self
                .owner
                .as_ref()
                .is_some_and(|owner| !owner.may_read_stored(&message.subject))
            {
                return Err(FeedError::Forbidden);
            }
            let seq = message.seq;
            let stored_ns = message.timestamp_ns;
            let previous = self.previous;
            let origin = (!is_mirror).then(|| {
                [
                    format!("{name} {seq} {selection} ").as_bytes(),
                    &message.subject[..],
                ]
                .concat()
            });
            let subject = rules::transformed_subject(&self.config, &self.source, &message.subject);
            let crossed = self
                .crosses_accounts
                .then(|| mainstem_message::imported::for_stream(&message.headers))
                .flatten();
            let headers =
                rules::rewrite_headers(crossed.as_deref().unwrap_or(&message.headers), origin.as_deref());
            let properties = if headers.len() > usize::from(u16::MAX) {
                Native::LONG_HEADERS
            } else {
                &[]
            };
            let native = Native {
                subject: &subject,
                headers: &headers,
                properties,
                payload: &message.payload,
                ..Native::default()
            };
            // Stall instead of skipping an oversized message: the origin would then delete the only copy.
            if self.consumes_origin && !self.fits(&native) {
                return Err(FeedError::TooLarge(seq));
            }
            let conditions = Conditions {
                cycle: if self.is_in_cycle {
                    Cycle::classify(&self.config.name, &message.headers)
                } else {
                    Cycle::None
                },
                ..rules::conditions(&self.config, &message.headers)
            };
            let record = Record::Native(native);
            self.previous = SourceSeq { seq, stored_ns };
            if is_mirror {
                batch.push(&Import {
                    is_mirror,
                    previous: previous.seq,
                    seq,
                    timestamp_ns: stored_ns,
                    conditions,
                    record: Some(record),
                });
            } else {
                let link = Some(ForwardingLink {
                    source: self.mark_key,
                    previous,
                    seq: self.previous,
                });
                batch.push(&Publish {
                    conditions: Conditions { link, ..conditions },
                    record,
                });
            }
        }
        Ok(())
    }

    fn fits(&self, message: &Native<'_>) -> bool {
        let is_within = |bytes: usize, limit: i64| limit <= 0 || bytes as i64 <= limit;
        let bytes = message.headers.len() + message.payload.len();
        let own_bytes = || Some(without_added(message.headers)?.len() + message.payload.len());
        let max_bytes = self.config.max_msg_size.into();
        (is_within(bytes, max_bytes) || own_bytes().is_some_and(|bytes| is_within(bytes, max_bytes)))
            && is_within(
                bytes + message.subject.len() + MESSAGE_OVERHEAD_BYTES,
                self.config.max_bytes,
            )
    }
}
