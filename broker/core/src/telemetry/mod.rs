//! Spans for distributed tracing: contexts, conventions, per-account rate limits and the queue to the exporter.
//!
//! Like the log, this state belongs to the process, so every layer reaches it without a handle. Nothing here waits, and nothing
//! depends on OpenTelemetry's crates: `mainstem-otlp` converts and sends the spans.

mod added;
mod cap;
mod client;
mod context;
mod conventions;
mod drops;
mod labels;
mod message;
pub mod queue;
mod receive;
pub mod recent;
mod sampling;
mod settings;
mod span;
pub mod stored;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;

pub use added::{is_added_line, without_added};
pub use client::{Client, HttpContext};
pub use context::{SpanId, TRACEPARENT, TRACESTATE, TraceContext, TraceId, find_traceparent};
pub use conventions::{MESSAGING_SYSTEM, Number, Operation, SpanKind, Text, reason};
pub use drops::DropReason;
pub use labels::{KAFKA_KEY, MESSAGE_ID, NATS_MESSAGE_ID};
pub use message::{MessageTrace, trace_drop};
pub use receive::{Arrival, Receive};
pub(crate) use sampling::Sampler;
pub use settings::{Ratio, SamplingRule, TRACE_ID_PLACEHOLDER, TraceSettings};
pub use span::{Attribute, SpanBuilder, SpanRecord, now};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
static SETTINGS: LazyLock<ArcSwap<TraceSettings>> = LazyLock::new(ArcSwap::default);

/// Whether spans are exported.
#[inline]
pub fn is_enabled() -> bool {
    IS_ENABLED.load(Relaxed)
}

/// The current trace settings. They are available even while the export of spans is disabled.
pub fn settings() -> Arc<TraceSettings> {
    SETTINGS.load_full()
}

/// Like [`settings`], without writing to memory that other threads use. The guard must be short-lived.
pub fn peek_settings() -> arc_swap::Guard<Arc<TraceSettings>> {
    SETTINGS.load()
}

/// Replaces the trace settings. If `is_enabled`, the caller must run an exporter that drains the [`queue`].
pub fn configure(settings: TraceSettings, is_enabled: bool) {
    SETTINGS.store(Arc::new(settings));
    IS_ENABLED.store(is_enabled, Relaxed);
}
