//! Traces a message's arrival from a client: records its `receive` span, and may add a trace context if the message has none.

use std::sync::Arc;

use super::labels::Labels;
use super::{
    Client, MessageTrace, Number, Operation, Ratio, SpanBuilder, TRACEPARENT, Text, TraceContext, added,
    find_traceparent, is_enabled, peek_settings, reason, recent,
};
use crate::conn::Conn;
use crate::imports::DropReason;
use crate::worker::Worker;

/// The largest headers to which the broker adds a trace context. The result still fits in AMQP's smallest frame.
const MAX_HEADER_BYTES: usize = 3 << 10;

/// A message as its publisher sent it.
#[derive(Clone, Copy)]
pub struct Arrival<'a> {
    /// The value of the message's `traceparent` header, valid or not.
    pub(crate) traceparent: Option<&'a [u8]>,
    /// Whether a trace context can be added to the message's headers.
    pub(crate) has_room: bool,
    /// The message's NATS header block, or empty if its headers have another form.
    block: &'a [u8],
    payload: &'a [u8],
}

impl<'a> Arrival<'a> {
    /// Describes a message whose headers are a NATS header block, which may be empty.
    #[inline]
    pub fn new(block: &'a [u8], payload: &'a [u8]) -> Self {
        Self {
            traceparent: if block.is_empty() {
                None
            } else {
                find_traceparent(block)
            },
            has_room: block.len() <= MAX_HEADER_BYTES && added::is_extensible(block),
            block,
            payload,
        }
    }

    /// Describes a message whose headers are still name-value pairs of its own protocol, with a total size of `header_bytes`.
    pub fn of_fields(
        mut fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        header_bytes: usize,
        payload: &'a [u8],
    ) -> Self {
        let found = fields.find(|(name, _)| name.eq_ignore_ascii_case(TRACEPARENT.as_bytes()));
        Self {
            traceparent: found.map(|(_, value)| value),
            has_room: header_bytes <= MAX_HEADER_BYTES,
            block: b"",
            payload,
        }
    }
}

/// Why a message was refused: the `error.type` of its span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReceiveError {
    PermissionDenied,
    /// The message was refused for a reason other than permissions.
    Refused,
}

/// A guard for one message's `receive` span, which is empty if the message is not traced. Dropping the guard ends the span,
/// with an error unless the message was [accepted](Self::accept).
#[derive(Default)]
pub struct Receive(Option<Box<Traced>>);

struct Traced {
    span: Option<SpanBuilder>,
    added: Option<AddedContext>,
    outcome: Result<(), ReceiveError>,
    /// Why the message was refused, or empty.
    refusal: &'static str,
    /// Finishes the span of an accepted message that may have no recipient.
    finisher: Option<Box<dyn FnOnce(SpanBuilder) + Send + Sync>>,
}

/// The `traceparent` and `tracestate` that the broker adds to a message.
struct AddedContext {
    context: TraceContext,
    state: String,
}

impl Receive {
    /// Starts tracing a message that `conn` published. Call it once, before the message goes to any recipient.
    pub fn begin(
        worker: &Worker,
        conn: &Conn,
        message: Arrival<'_>,
        subject: impl FnOnce() -> Vec<u8>,
    ) -> Self {
        let Some(local) = worker.account(conn.account()) else {
            return Self::default();
        };
        let account = &local.account.name;
        // A message's own `traceparent` is never replaced, even if it is invalid or not sampled.
        if let Some(value) = message.traceparent {
            return match TraceContext::parse_sampled(value) {
                Some(context) if is_enabled() => Self::within(context, account, conn, &subject(), message),
                _ => Self::default(),
            };
        }
        if !message.has_room {
            return Self::default();
        }
        // A message that is published over HTTP inherits the request's trace context, even while no spans are exported.
        let http = conn.io().http_context();
        let is_http = http.is_some();
        if let Some(http) = http
            && let Some(context) = http.context
        {
            let mut receive = Self::within(context, account, conn, &subject(), message);
            receive.0.get_or_insert_with(|| Traced::new(None)).added = Some(AddedContext {
                context,
                state: http.state,
            });
            return receive;
        }
        // Without a trace context, the sampling rules decide whether to start a trace. If no rule matches, only HTTP
        // messages start one.
        let settings = peek_settings();
        if !is_enabled() || !(is_http || settings.highest_ratio(account) > 0.0) {
            return Self::default();
        }
        let subject = subject();
        let unmatched = if is_http { Ratio::ALWAYS } else { Ratio::default() };
        if !settings.ratio(account, &subject, unmatched).draw() {
            return Self::default();
        }
        Self::root(account, conn, &subject, message)
    }

    /// Continues the trace of `context`.
    pub(crate) fn within(
        context: TraceContext,
        account: &str,
        conn: &Conn,
        subject: &[u8],
        message: Arrival<'_>,
    ) -> Self {
        Self(
            SpanBuilder::start(
                Operation::Receive,
                account,
                &MessageTrace::new(context, message.block),
            )
            .map(|span| {
                recent::remember_receive(&context, message.payload, span.context().span);
                Traced::new(Some(describe(span, conn, subject, message)))
            }),
        )
    }

    /// Starts a new trace. If the account is at its span rate limit, the message gets no trace context: the
    /// root span would be missing.
    pub(crate) fn root(account: &str, conn: &Conn, subject: &[u8], message: Arrival<'_>) -> Self {
        let context = TraceContext::generate();
        Self(
            SpanBuilder::start(
                Operation::Receive,
                account,
                &MessageTrace::new(context, message.block),
            )
            .map(|span| {
                let mut traced = Traced::new(Some(describe(span.into_root(), conn, subject, message)));
                traced.added = Some(AddedContext {
                    context,
                    state: String::new(),
                });
                traced
            }),
        )
    }

    /// Returns the message's header block with a trace context added, or `None` if the broker adds none.
    #[inline]
    pub fn extended(&self, block: &[u8]) -> Option<Vec<u8>> {
        let AddedContext { context, state } = self.0.as_ref()?.added.as_ref()?;
        Some(added::with_context(block, *context, state))
    }

    /// Adds the broker's trace context, if there is one, to the message's header block.
    #[inline]
    pub fn extend(&self, block: Vec<u8>) -> Vec<u8> {
        self.extended(&block).unwrap_or(block)
    }

    /// Whether the message has a span.
    #[inline]
    pub fn is_recording(&self) -> bool {
        self.0.as_ref().is_some_and(|traced| traced.span.is_some())
    }

    /// Takes the `tracestate`, ID and key from the headers of a message that [has no header block](Arrival::of_fields).
    pub fn labelled<'a>(mut self, fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        if let Some(traced) = &mut self.0
            && let Some(span) = &mut traced.span
        {
            *span.labels_mut() = Labels::read(fields);
        }
        self
    }

    /// Records the [`reason`] for which the message is refused.
    pub fn explain(&mut self, reason: &'static str) {
        if let Some(traced) = &mut self.0 {
            traced.refusal = reason;
        }
    }

    /// Fails the span even if the message is accepted, because nobody gets it. The first [`reason`] counts.
    #[inline]
    pub fn lose(&mut self, reason: &'static str) {
        self.finish_with(move |span| span.lost(reason).finish());
    }

    /// Accepts a message that a weighted mapping drops.
    pub fn lose_to_mapping(&mut self) {
        self.accept();
        self.lose(DropReason::MappingLoss.name());
    }

    /// Passes the ended span of an accepted message to `finisher` instead of finishing it. The first finisher counts.
    #[inline]
    pub fn finish_with(&mut self, finisher: impl FnOnce(SpanBuilder) + Send + Sync + 'static) {
        if let Some(traced) = &mut self.0
            && traced.finisher.is_none()
        {
            traced.finisher = Some(Box::new(finisher));
        }
    }

    #[inline]
    pub fn accept(&mut self) {
        self.settle(Ok(()));
    }

    #[inline]
    pub fn deny(&mut self) {
        self.settle(Err(ReceiveError::PermissionDenied));
    }

    /// Sets the `receive` span's outcome: success if `is_permitted`, and otherwise a permission error.
    #[inline]
    pub fn authorize(&mut self, is_permitted: bool) {
        if is_permitted { self.accept() } else { self.deny() }
    }

    #[inline]
    fn settle(&mut self, outcome: Result<(), ReceiveError>) {
        if let Some(traced) = &mut self.0 {
            traced.outcome = outcome;
        }
    }
}

fn describe(span: SpanBuilder, conn: &Conn, subject: &[u8], message: Arrival<'_>) -> SpanBuilder {
    let client = match conn.io().http_context() {
        Some(_) => Client {
            protocol: "http",
            ..Client::default()
        },
        None => conn.io().client(),
    };
    span.text(Text::Destination, subject)
        .number(Number::BodySize, message.payload.len() as u64)
        .client_as(conn, client)
}

impl Traced {
    fn new(span: Option<SpanBuilder>) -> Box<Self> {
        Box::new(Self {
            span,
            added: None,
            outcome: Err(ReceiveError::Refused),
            refusal: "",
            finisher: None,
        })
    }
}

impl Drop for Traced {
    fn drop(&mut self) {
        let Some(mut span) = self.span.take() else { return };
        // An HTTP request's `tracestate` applies unless the message has its own.
        if let Some(added) = self.added.take()
            && !added.state.is_empty()
        {
            let labels = Arc::make_mut(span.labels_mut().get_or_insert_default());
            if labels.state.is_empty() {
                labels.state = added.state;
            }
        }
        match (self.outcome, self.finisher.take()) {
            (Ok(()), None) => span.finish(),
            (Ok(()), Some(finisher)) => finisher(span.ended()),
            (Err(ReceiveError::PermissionDenied), _) => span.lost(reason::PERMISSION_DENIED).finish(),
            (Err(ReceiveError::Refused), _) => {
                span.text(Text::Reason, self.refusal).error("refused").finish()
            }
        }
    }
}
