//! The span of a sampled dead letter, from its routing until its copies are stored.

use mainstem_core::telemetry::{MessageTrace, Operation, SpanBuilder, Text, reason, recent};
use mainstem_streams::{DeadLetter, DeadLetters, StreamRef, commit_parent};

use crate::delays;

/// Why dead letters are published.
#[derive(Clone, Copy)]
pub(crate) enum DeadLetterSource<'a> {
    /// The messages were stored in their queue, and dead-lettered later.
    Stored(&'a DeadLetters),
    /// The messages were refused because their queue was full.
    Refused,
}

impl DeadLetterSource<'_> {
    /// The message ID prefix that keeps the copies of stored and of refused dead letters distinct.
    pub(crate) fn id_prefix(self) -> &'static str {
        match self {
            Self::Stored(_) => "dead",
            Self::Refused => "refused",
        }
    }

    /// Starts the span of a dead letter that is about to be published. The commit spans of its copies become child spans.
    pub(crate) fn start_span(self, queue: &StreamRef, letter: &DeadLetter) -> Option<SpanBuilder> {
        let context = MessageTrace::sampled(&letter.headers).filter(|_| !delays::is_delay_queue(queue))?;
        let (parent, sequence) = match self {
            Self::Stored(letters) => {
                let commit = queue.commit_context(&context, letter.seq);
                (letters.last_delivery(letter.seq).unwrap_or(commit), letter.seq)
            }
            Self::Refused => (commit_parent(&letter.headers, &letter.payload)?, 0),
        };
        let span = queue.span(Operation::DeadLetter, &parent, sequence)?;
        recent::remember_receive(&context.context, &letter.payload, span.context().span);
        Some(span.text(Text::Reason, letter.cause.reason()))
    }
}

/// Makes the `drop` span of a sampled delayed message that no binding matches when it is due.
pub(crate) fn trace_unroutable_delayed(queue: &StreamRef, letter: &DeadLetter) {
    if let Some(trace) = MessageTrace::sampled(&letter.headers)
        && delays::is_delay_queue(queue)
        && let Some(span) = queue.span(
            Operation::Drop,
            &queue.commit_context(&trace, letter.seq),
            letter.seq,
        )
    {
        span.lost(reason::UNROUTABLE).finish();
    }
}
