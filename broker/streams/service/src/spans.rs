//! Builds the tracing spans of a stream's sampled messages, including their destination attributes and the commit span.
//!
//! A commit span is made on the node that submits the message, so neither replicas nor a replay of the log make one.

use std::ops::Range;

use mainstem_core::reserved::{MQTT_MESSAGES, QUEUE_PREFIX, UNDELIVERABLE};
use mainstem_core::telemetry::{self, MessageTrace, Number, Operation, SpanBuilder, Text, reason};
use mainstem_record::{Native, Record};
use mainstem_text::url::percent_decode_stored;

use crate::command::{Decoded, Outcome, share};
use crate::error::{Error, StoreRefusal};
use crate::events::Stored;
use crate::handle::StreamRef;
use crate::kind::StreamKind;
use crate::machine::Commands;

/// Prefixes of broker-generated queue names, which are left out of span names to limit cardinality.
const GENERATED_QUEUE_PREFIXES: [&str; 2] = ["amq.", "stomp-subscription-"];

/// Gets a stored message's subject and its ended commit span, and finishes the span if it is wanted. Must not block.
pub(crate) type CommitFilter = Box<dyn Fn(&[u8], SpanBuilder) + Send + Sync>;

impl StreamRef {
    /// Starts a span whose destination is this stream, under the name that users know it by. `sequence` is 0 if there is none.
    pub fn span(&self, operation: Operation, parent: &MessageTrace, sequence: u64) -> Option<SpanBuilder> {
        let name = &**self.name();
        let mut span = SpanBuilder::start(operation, self.account(), parent)?.text(Text::Stream, name);
        if sequence > 0 {
            span = span.number(Number::Sequence, sequence);
        }
        Some(match self.kind() {
            StreamKind::Queue => {
                let queue = percent_decode_stored(&name[QUEUE_PREFIX.len()..]);
                if GENERATED_QUEUE_PREFIXES
                    .iter()
                    .any(|prefix| queue.starts_with(prefix))
                {
                    span.text(Text::Destination, queue)
                } else {
                    span.named_destination(queue)
                }
            }
            StreamKind::Partition => {
                let (topic, partition) = name.split_once(':').unwrap_or((name, "0"));
                if let Some(offset) = sequence.checked_sub(1) {
                    span = span.number(Number::KafkaOffset, offset);
                }
                span.named_destination(topic.replace('=', "."))
                    .text(Text::Partition, partition)
            }
            StreamKind::Internal if name == MQTT_MESSAGES => span.named_destination("MQTT sessions"),
            StreamKind::Plain | StreamKind::Internal => span.named_destination(name),
        })
    }

    /// Derives the trace context of the commit span for the message at `sequence`.
    pub fn commit_context(&self, trace: &MessageTrace, sequence: u64) -> MessageTrace {
        trace.commit(self.account(), self.name(), sequence)
    }

    /// Starts the span of a delivery, as a child of the message's commit.
    pub fn delivery_span(&self, trace: &MessageTrace, sequence: u64, stored_ns: u64) -> Option<SpanBuilder> {
        let span = self.span(
            Operation::Deliver,
            &self.commit_context(trace, sequence),
            sequence,
        )?;
        Some(span.waited_since(stored_ns))
    }

    /// Makes the span of a commit that was submitted at `started_ns` and has just ended.
    pub fn trace_commit(&self, parent: &MessageTrace, started_ns: u64, result: Result<Stored, &Error>) {
        if let Some(span) = self.commit_span(parent, started_ns, result) {
            span.finish();
        }
    }

    fn commit_span(
        &self,
        parent: &MessageTrace,
        started_ns: u64,
        result: Result<Stored, &Error>,
    ) -> Option<SpanBuilder> {
        let sequence = result.map_or(0, |stored| stored.seq);
        let span = self.span(Operation::Commit, parent, sequence)?;
        let span = match result {
            Ok(stored) if stored.duplicate => span.text(Text::Outcome, "duplicate"),
            Ok(_) => span.known_as(&self.commit_context(parent, sequence)),
            Err(error) => span
                .error(&error_type(error))
                .text(Text::Reason, exceeded_limit(error)),
        };
        Some(span.since(started_ns).ended())
    }

    /// Makes the failed commit span of a message that is refused before it is submitted, if it is sampled.
    pub fn trace_refusal(&self, headers: &[u8], payload: &[u8], error: &Error) {
        if let Some(parent) = commit_parent(headers, payload) {
            self.trace_commit(&parent, telemetry::now(), Err(error));
        }
    }
}

/// The parent for a sampled message's commit spans: its receive span if this node remembers it, or else the
/// context in its headers.
pub fn commit_parent(headers: &[u8], payload: &[u8]) -> Option<MessageTrace> {
    Some(MessageTrace::sampled(headers)?.received(payload))
}

/// The `mainstem.reason` of a refusal by one of the stream's limits. Empty for other errors.
fn exceeded_limit(error: &Error) -> &'static str {
    match error {
        Error::MessageTooLarge | Error::StoreFailed(StoreRefusal::TooLarge) => reason::TOO_LARGE,
        Error::StoreFailed(_) => reason::MAX_LENGTH,
        _ => "",
    }
}

/// The `error.type` span attribute: the variant's name in snake case. The error's message is omitted, as it can quote a header.
pub fn error_type(error: &Error) -> String {
    let mut name = String::new();
    for letter in format!("{error:?}")
        .chars()
        .take_while(char::is_ascii_alphanumeric)
    {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// The sampled messages among commands that are submitted together.
#[derive(Default)]
pub(crate) struct PendingCommits(Vec<PendingCommit>);

struct PendingCommit {
    /// The command's index among the commands that were submitted together.
    ordinal: usize,
    stream: StreamRef,
    parent: MessageTrace,
    subject: Box<[u8]>,
    started_ns: u64,
}

impl PendingCommits {
    /// Finds the sampled messages among commands for one stream.
    pub(crate) fn find(stream: &StreamRef, commands: &Commands) -> Self {
        let mut commits = Self::default();
        if telemetry::is_enabled() {
            for ordinal in 0..commands.ends.len() {
                commits.add(stream, (&commands.bytes, &commands.ends), ordinal);
            }
        }
        commits
    }

    /// Adds a command if it stores a sampled message. Ordinals must ascend.
    pub(crate) fn add(&mut self, stream: &StreamRef, (commands, ends): (&[u8], &[u32]), ordinal: usize) {
        let Some((message, is_copy)) = message_at(commands, ends, ordinal) else {
            return;
        };
        let parent = if is_copy {
            MessageTrace::sampled(message.headers)
        } else {
            commit_parent(message.headers, message.payload)
        };
        // Of the internal streams, only these two are message destinations. The rest hold broker state and get no spans.
        let is_destination = || {
            stream.kind() != StreamKind::Internal
                || [MQTT_MESSAGES, UNDELIVERABLE].contains(&&**stream.name())
        };
        if let Some(parent) = parent.filter(|_| is_destination()) {
            self.0.push(PendingCommit {
                ordinal,
                stream: stream.clone(),
                parent,
                subject: message.subject.into(),
                started_ns: telemetry::now(),
            });
        }
    }

    /// Makes the spans of the commands at `ordinals`, given one outcome for each or an error for all.
    pub(crate) fn finish(&self, ordinals: Range<usize>, outcomes: Result<&[Outcome], &Error>) {
        let first = self.0.partition_point(|commit| commit.ordinal < ordinals.start);
        for commit in self.0[first..]
            .iter()
            .take_while(|commit| commit.ordinal < ordinals.end)
        {
            let stored = |seq: &u64, duplicate| Ok(Stored { seq: *seq, duplicate });
            let result = match outcomes.map(|outcomes| outcomes.get(commit.ordinal - ordinals.start)) {
                Ok(Some(
                    Outcome::Stored { seq } | Outcome::Counted { seq, .. } | Outcome::RollingUp { seq },
                )) => stored(seq, false),
                Ok(Some(Outcome::Duplicate { seq })) => stored(seq, true),
                // Emit no span yet: the publish is proposed again, and gets another outcome.
                Ok(Some(Outcome::Refused(error))) if *error == Error::UNDECIDED => continue,
                Ok(Some(Outcome::Refused(error))) | Err(error) => Err(error),
                Ok(Some(_)) => continue,
                Ok(None) => Err(&Error::OutcomeUnknown),
            };
            if let Some(span) = commit
                .stream
                .commit_span(&commit.parent, commit.started_ns, result)
            {
                match commit.stream.commit_filter() {
                    Some(filter) if result.is_ok() => filter(&commit.subject, span),
                    _ => span.finish(),
                }
            }
        }
    }

    /// Like [`finish`](Self::finish), for all commands.
    pub(crate) fn finish_all(&self, outcomes: Result<&[Outcome], &Error>) {
        self.finish(0..usize::MAX, outcomes);
    }
}

/// The single message that a command stores, and whether it is a copy of one that was stored before.
fn message_at<'a>(commands: &'a [u8], ends: &[u32], ordinal: usize) -> Option<(Native<'a>, bool)> {
    let command = |at| share::nth(commands, ends, at);
    let (record, is_copy) = match Decoded::decode(command(ordinal)?).ok()? {
        Decoded::Publish(_, publish) => (publish.record, publish.conditions.link.is_some()),
        Decoded::Share(_, share) => {
            let publish = share.resolve(ordinal, command).ok()?;
            (publish.record, publish.conditions.link.is_some())
        }
        Decoded::Import(_, import) => (import.record?, true),
        Decoded::Timed(_, timed) => (timed.record?, true),
        _ => return None,
    };
    match record {
        Record::Native(message) => Some((message, is_copy)),
        Record::Batch(_) | Record::Reference(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_types_leave_out_details() {
        assert_eq!(
            error_type(&Error::WrongLastSequence { last: 7 }),
            "wrong_last_sequence"
        );
        assert_eq!(
            error_type(&Error::InvalidStream("secret".into())),
            "invalid_stream"
        );
    }
}
