//! Builds spans.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use super::labels::Labels;
use super::{MessageTrace, Number, Operation, SpanId, Text, TraceContext, TraceId, cap, queue, reason};

/// The length at which the text of an attribute is truncated.
const MAX_TEXT_BYTES: usize = 256;

/// The clock of spans: nanoseconds since the Unix epoch.
pub fn now() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
    elapsed.unwrap_or_default().as_nanos() as u64
}

/// An attribute with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attribute {
    Text(Text, String),
    Number(Number, u64),
}

/// A finished span.
#[derive(Clone, Debug)]
pub struct SpanRecord {
    pub operation: Operation,
    pub trace: TraceId,
    pub id: SpanId,
    pub parent: Option<SpanId>,
    /// The W3C trace flags of the message's context.
    pub flags: u8,
    pub start: u64,
    pub end: u64,
    pub attributes: Vec<Attribute>,
    names_destination: bool,
    labels: Option<Arc<Labels>>,
}

impl SpanRecord {
    pub fn name(&self) -> String {
        let operation = self.operation.name();
        match self.text(Text::Destination) {
            Some(destination) if self.names_destination => format!("{operation} {destination}"),
            _ => operation.to_owned(),
        }
    }

    /// The message's `tracestate`, or an empty string.
    pub fn trace_state(&self) -> &str {
        self.labels.as_ref().map_or("", |labels| &labels.state)
    }

    pub fn text(&self, wanted: Text) -> Option<&str> {
        self.attributes.iter().find_map(|attribute| match attribute {
            Attribute::Text(key, value) if *key == wanted => Some(value.as_str()),
            _ => None,
        })
    }
}

/// A span that the account's span rate limit has admitted. It is exported only if it is [finished](Self::finish).
#[derive(Debug)]
#[must_use]
pub struct SpanBuilder {
    record: Box<SpanRecord>,
}

impl SpanBuilder {
    /// Starts a child of `parent`, with a random ID. Returns `None` if tracing is off, `parent` is not sampled, or the account is
    /// at its span rate limit, which is counted as a drop.
    #[cold]
    pub fn start(operation: Operation, account: &str, parent: &MessageTrace) -> Option<Self> {
        let MessageTrace {
            context: parent,
            labels,
        } = parent;
        if !super::is_enabled() || !parent.is_sampled() || !cap::admit(account, parent.trace) {
            return None;
        }
        let record = Box::new(SpanRecord {
            operation,
            trace: parent.trace,
            id: SpanId::random(),
            parent: Some(parent.span),
            flags: parent.flags,
            start: now(),
            end: 0,
            attributes: Vec::with_capacity(10),
            names_destination: false,
            labels: labels.clone(),
        });
        let span = Self { record }.text(Text::Account, account);
        Some(if operation == Operation::Reject {
            span.lost(reason::REJECTED)
        } else {
            span
        })
    }

    /// Makes this span the root of its trace. It takes its parent's ID, which must come from a generated context.
    pub fn into_root(mut self) -> Self {
        self.record.id = self.record.parent.take().unwrap_or(self.record.id);
        self
    }

    /// This span's position in its trace.
    pub fn context(&self) -> TraceContext {
        TraceContext {
            trace: self.record.trace,
            span: self.record.id,
            flags: self.record.flags,
        }
    }

    /// The parent with which to start this span's children.
    pub fn as_parent(&self) -> MessageTrace {
        MessageTrace {
            context: self.context(),
            labels: self.record.labels.clone(),
        }
    }

    pub(super) fn labels_mut(&mut self) -> &mut Option<Arc<Labels>> {
        &mut self.record.labels
    }

    /// Replaces the span's random ID with one that other nodes can derive.
    pub fn id(mut self, id: SpanId) -> Self {
        self.record.id = id;
        self
    }

    /// Sets the span's start time to an earlier reading of [`now`].
    pub fn since(mut self, start: u64) -> Self {
        self.record.start = start;
        self
    }

    /// Adds an attribute, unless `value` is empty. It must not come from a payload or a credential.
    pub fn text(mut self, key: Text, value: impl AsRef<[u8]>) -> Self {
        let value = value.as_ref();
        if !value.is_empty() {
            self.record.attributes.push(Attribute::Text(key, bounded(value)));
        }
        self
    }

    pub fn number(mut self, key: Number, value: u64) -> Self {
        self.record.attributes.push(Attribute::Number(key, value));
        self
    }

    /// Sets the destination and adds it to the span's name. Only for low-cardinality names: not for subjects or
    /// generated queue names.
    pub fn named_destination(mut self, name: impl AsRef<[u8]>) -> Self {
        self.record.names_destination = true;
        self.text(Text::Destination, name)
    }

    /// Marks the span as failed. `error_type` is one of a few short names, such as `timeout`.
    pub fn error(self, error_type: &str) -> Self {
        self.text(Text::ErrorType, error_type)
    }

    /// Marks the span as failed, because the message ends here for this [`reason`].
    pub fn lost(self, reason: &str) -> Self {
        self.text(Text::Reason, reason).error(reason)
    }

    /// Sets the span's end time to now, unless it has one, without queuing the span.
    pub fn ended(mut self) -> Self {
        if self.record.end == 0 {
            self.record.end = now().max(self.record.start);
        }
        self
    }

    /// [Ends](Self::ended) the span and queues it, or counts it as dropped. Never waits.
    pub fn finish(mut self) {
        if let Some(labels) = self.record.labels.clone() {
            self = self
                .text(Text::MessageId, &labels.id)
                .text(Text::KafkaKey, &labels.key);
        }
        queue::push(self.ended().record);
    }
}

pub(super) fn bounded(value: &[u8]) -> String {
    let mut text = String::from_utf8_lossy(&value[..value.len().min(MAX_TEXT_BYTES)]).into_owned();
    text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_to_valid_utf8() {
        assert_eq!(bounded("€".repeat(100).as_bytes()), "€".repeat(85));
        assert_eq!(bounded(&[0xff; 1000]), "\u{fffd}".repeat(85));
    }
}
