//! A sampled message's position in its trace, from which further spans start.

use std::sync::Arc;

use super::labels::Labels;
use super::{Operation, SpanBuilder, SpanId, Text, TraceContext, recent};

/// The context of one span of a message, with the labels that its children inherit. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MessageTrace {
    pub context: TraceContext,
    pub(super) labels: Option<Arc<Labels>>,
}

impl MessageTrace {
    /// Reads the trace of a message from its NATS header block, if span export is enabled and the trace is sampled.
    #[inline]
    pub fn sampled(block: &[u8]) -> Option<Self> {
        Some(Self::new(TraceContext::sampled(block)?, block))
    }

    /// Adds the labels in a NATS header block to a context.
    #[cold]
    pub fn new(context: TraceContext, block: &[u8]) -> Self {
        Self {
            context,
            labels: Labels::from_block(block),
        }
    }

    /// Like [`new`](Self::new), for headers that are name-value pairs.
    pub fn of_fields<'a>(context: TraceContext, fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        Self {
            context,
            labels: Labels::read(fields),
        }
    }

    /// Moves from the message's own context to its `receive` span, if this node remembers that.
    pub fn received(&self, payload: &[u8]) -> Self {
        self.with_span(recent::find_receive(&self.context, payload).unwrap_or(self.context.span))
    }

    /// See [`TraceContext::commit`].
    pub fn commit(&self, account: &str, stream: &str, sequence: u64) -> Self {
        self.with_span(self.context.commit(account, stream, sequence).span)
    }

    /// See [`TraceContext::delivery`].
    pub fn delivery(&self, consumer: &str, count: u64) -> Self {
        self.with_span(self.context.delivery(consumer, count).span)
    }

    fn with_span(&self, span: SpanId) -> Self {
        Self {
            context: self.context.with_span(span),
            labels: self.labels.clone(),
        }
    }
}

/// Makes the `drop` span of a live message that a recipient does not get, if the message is sampled.
pub fn trace_drop(account: &str, subject: &[u8], headers: &[u8], payload: &[u8], reason: &str) {
    if let Some(trace) = MessageTrace::sampled(headers)
        && let Some(span) = SpanBuilder::start(Operation::Drop, account, &trace.received(payload))
    {
        span.text(Text::Destination, subject).lost(reason).finish();
    }
}
