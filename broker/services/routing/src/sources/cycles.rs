//! Stops cycles of sources that cross a leaf link. No server sees all of their configurations, so a source skips the messages
//! that have already been in its stream.

use std::time::Duration;

use mainstem_record::headers::{self, Builder};
use mainstem_streams::config::{StreamConfig, StreamSource};
use mainstem_streams::{Error, GetMessage, StoredMessage, StreamRef};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::feed::FeedError;
use super::rules::{self, SOURCE_HEADER};
use super::status::error_status;
use super::{Service, Status, external};

/// Identifies a stream that has sourced the message. The first source adds none, so most copies have no such header.
const SOURCED_BY_HEADER: &str = "Mainstem-Sourced-By";
/// How long a source's status reports a cycle after the last skipped message.
const REPORT_DURATION: Duration = Duration::from_mins(10);

/// Finds the messages that return to a stream through one of its sources.
#[derive(Default)]
pub(super) struct CycleGuard {
    last_skipped: Mutex<Option<Instant>>,
}

impl CycleGuard {
    /// Skips the `messages` that have been in `destination`, and tags those that come from another source.
    pub(super) async fn filter(
        &self,
        service: &Service,
        destination: &StreamRef,
        config: &StreamConfig,
        source: &StreamSource,
        messages: Vec<StoredMessage>,
    ) -> Vec<StoredMessage> {
        let is_sourced = |message: &StoredMessage| headers::value(&message.headers, SOURCE_HEADER).is_some();
        if config.mirror.is_some() || !messages.iter().any(is_sourced) {
            return messages;
        }
        let account = destination.account();
        let domain = service.sources.node.domain.token();
        // The creation time lets a recreated stream be filled from a copy of its predecessor.
        let created_ns = service.streams.registered_ns(account, &config.name).unwrap_or(0);
        let tag = external::digest(&format!("{domain} {account} {} {created_ns}", config.name));
        let own_name = format!(
            "{}:{}",
            config.name,
            external::digest(&format!("$JS.{domain}.API"))
        );
        let origin_name = external::name_in_header(source);
        let names_domain = source
            .external
            .as_ref()
            .is_some_and(|external| external.api.starts_with("$JS."));

        let mut kept = Vec::with_capacity(messages.len());
        for mut message in messages {
            // A stream cannot source itself, so a header that names the origin is from a client that published a copy again.
            let is_republished = names_domain && sourced_seq(&message, &origin_name).is_some();
            if !is_sourced(&message) || is_republished {
                kept.push(message);
                continue;
            }
            let mut has_returned = has_tag(&message, &tag);
            // A message that the origin sourced directly from this stream is recognized before it has a tag.
            if !has_returned && let Some(seq) = sourced_seq(&message, &own_name) {
                let subject = rules::transformed_subject(config, source, &message.subject);
                let get = GetMessage::Seq(seq);
                let own = service
                    .streams
                    .reads()
                    .get_message_local(account, &config.name, &get)
                    .await;
                has_returned = own.is_ok_and(|own| {
                    *own.subject == *subject && own.payload == message.payload && !has_tag(&own, &tag)
                });
            }
            if has_returned {
                *self.last_skipped.lock() = Some(Instant::now());
                service
                    .sources
                    .skipped
                    .record(account, Some(&config.name), &Error::IN_CYCLE);
            } else {
                let block = Builder::from(&message.headers).line(SOURCED_BY_HEADER, &tag);
                message.headers = block.finish().into();
                kept.push(message);
            }
        }
        kept
    }

    /// A source's status with the error that stalls it, or else with that of a recent cycle.
    pub(super) fn status(&self, stall: Option<&FeedError>) -> Status {
        let is_recent = self
            .last_skipped
            .lock()
            .is_some_and(|at| at.elapsed() < REPORT_DURATION);
        match stall {
            Some(fault) => error_status(fault),
            None if is_recent => error_status(&FeedError::LinkCycle),
            None => Status::default(),
        }
    }
}

fn has_tag(message: &StoredMessage, tag: &str) -> bool {
    headers::lines(&message.headers).any(|line| line == (SOURCED_BY_HEADER.as_bytes(), tag.as_bytes()))
}

/// The sequence in a message's `Nats-Stream-Source` header, if that names the external stream `name`.
fn sourced_seq(message: &StoredMessage, name: &str) -> Option<u64> {
    let rest = headers::value(&message.headers, SOURCE_HEADER)?.strip_prefix(name.as_bytes())?;
    rest.split(|byte| *byte == b' ').nth(1).map(headers::number)
}
