//! Sends the core's queue of spans in batches, one request at a time.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use mainstem_core::telemetry::{Attribute, DropReason, MESSAGING_SYSTEM, SpanKind, SpanRecord, Text, queue};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{Span, Status, span};
use prost::Message as _;
use tokio::time::timeout;

use crate::counts::Counts;
use crate::envelope::{Encoded, pack};
use crate::failure::quote;
use crate::link::Link;
use crate::resource::{number, text};

/// OTLP's `CONTEXT_HAS_IS_REMOTE` and `CONTEXT_IS_REMOTE` bits in a span's `flags`.
const REMOTE_PARENT: u32 = 0x300;

pub(crate) async fn run(mut link: Link, counts: Arc<Counts>) {
    loop {
        let orders = link.orders();
        if !orders.is_stopping {
            let is_due = async {
                queue::has_span().await;
                // If the batch does not fill in time, a partial batch is sent.
                let _ = timeout(orders.plan.config.batch_delay, queue::has_batch()).await;
            };
            if !link.wait(is_due).await {
                continue;
            }
        }
        let batch = queue::take_batch();
        if !batch.is_empty() {
            export(&mut link, batch, &counts).await;
        } else if orders.is_stopping {
            return;
        } else {
            // The queue counts a span just before the span becomes available, so yield and try again.
            tokio::task::yield_now().await;
        }
    }
}

async fn export(link: &mut Link, batch: Vec<SpanRecord>, counts: &Counts) {
    counts.spans_in_flight.store(batch.len() as u64, Relaxed);
    // Encoding each span right after its conversion lets the next one reuse its many small allocations.
    let spans = batch
        .into_iter()
        .map(|record| Encoded::new(&convert(record), 1))
        .collect();
    for request in pack(link.resource(), spans) {
        send(link, request, counts).await;
    }
}

async fn send(link: &mut Link, request: Encoded, counts: &Counts) {
    let spans = request.count;
    match link.send(request.bytes.into()).await {
        Ok(response) => {
            let response = ExportTraceServiceResponse::decode(response).unwrap_or_default();
            let partial = response.partial_success.unwrap_or_default();
            let rejected = u64::try_from(partial.rejected_spans).unwrap_or(0).min(spans);
            DropReason::Rejected.report_with(rejected, Some(&quote(&partial.error_message)));
            counts.spans_exported.fetch_add(spans - rejected, Relaxed);
        }
        Err(failure) => DropReason::ExportFailed.report_with(spans, Some(&failure.cause)),
    }
    counts.spans_in_flight.fetch_sub(spans, Relaxed);
}

fn convert(record: SpanRecord) -> Span {
    let operation = record.operation;
    let name = record.name();
    let trace_state = record.trace_state().to_owned();
    let mut flags = u32::from(record.flags);
    // The parent of a `receive` span is the publisher's. Other spans derive their parent's ID, and do not know its node.
    if operation.kind() == SpanKind::Consumer && record.parent.is_some() {
        flags |= REMOTE_PARENT;
    }
    let status = record.text(Text::ErrorType).map(|error| Status {
        message: error.to_owned(),
        code: StatusCode::Error.into(),
    });
    let mut attributes = Vec::with_capacity(record.attributes.len() + 3);
    attributes.push(text("messaging.system", MESSAGING_SYSTEM));
    attributes.push(text("messaging.operation.name", operation.name()));
    attributes.extend(
        operation
            .operation_type()
            .map(|name| text("messaging.operation.type", name)),
    );
    attributes.extend(record.attributes.into_iter().map(|attribute| match attribute {
        Attribute::Text(key, value) => text(key.key(), value),
        Attribute::Number(key, value) => number(key.key(), value),
    }));
    let kind = match operation.kind() {
        SpanKind::Internal => span::SpanKind::Internal,
        SpanKind::Producer => span::SpanKind::Producer,
        SpanKind::Consumer => span::SpanKind::Consumer,
    };
    Span {
        trace_id: record.trace.0.to_be_bytes().into(),
        span_id: record.id.0.to_be_bytes().into(),
        parent_span_id: record
            .parent
            .map(|id| id.0.to_be_bytes().into())
            .unwrap_or_default(),
        flags,
        trace_state,
        name,
        kind: kind.into(),
        start_time_unix_nano: record.start,
        end_time_unix_nano: record.end,
        attributes,
        status,
        ..Span::default()
    }
}
