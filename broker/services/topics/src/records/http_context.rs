//! Adds an HTTP request's trace context to the records that it produces.

use mainstem_core::telemetry::{self, HttpContext, Ratio, SpanId, TRACEPARENT, TRACESTATE, TraceContext};
use wire_kafka::RecordContents;

use super::PendingProduce;
use super::producer::{BATCH_OVERHEAD, record_bytes};
use super::spans::{MAX_SAMPLED_RECORDS, is_traced};
use crate::scope::Scope;
use crate::settings;
use crate::topic::Topic;

fn has_header(record: &RecordContents<'_>, wanted: &str) -> bool {
    let mut headers = record.headers.iter();
    headers.any(|(name, _)| name.eq_ignore_ascii_case(wanted.as_bytes()))
}

impl Scope<'_> {
    /// Like [`produce`](Self::produce), but adds the HTTP request's trace context to records that have none, unless that could
    /// make them too large. If the request has no context, a record may start a new trace in a topic with tracing enabled.
    #[crate::boxed]
    pub async fn produce_for_request<'a>(
        &self,
        topic: &'a Topic,
        records: &[(Option<i32>, RecordContents<'a>)],
        request: &HttpContext,
    ) -> PendingProduce {
        let mut scope = *self;
        let parents: Vec<Option<String>> = match request.context {
            Some(context) => vec![Some(context.to_string())],
            None if is_traced(topic) => {
                let root = SpanId::random();
                scope.client.root = Some(root);
                let ratio = telemetry::settings().ratio(self.account(), topic.name.as_bytes(), Ratio::ALWAYS);
                let generate = |_| {
                    ratio
                        .draw()
                        .then(|| TraceContext::generate().with_span(root).to_string())
                };
                (0..records.len().min(MAX_SAMPLED_RECORDS))
                    .map(generate)
                    .collect()
            }
            None => return self.produce(topic, records).await,
        };
        let max_record_bytes =
            settings::max_batch_bytes(&topic.config, self.store.options.load().max_batch_bytes)
                .saturating_sub(BATCH_OVERHEAD)
                .min(self.principal.max_payload());
        let mut extended = Vec::with_capacity(records.len());
        for (index, (_, record)) in records.iter().enumerate() {
            let mut headers = record.headers.to_vec();
            let parent = parents.get(if request.context.is_some() { 0 } else { index });
            if let Some(Some(parent)) = parent.filter(|_| !has_header(record, TRACEPARENT)) {
                headers.push((TRACEPARENT.as_bytes(), Some(parent.as_bytes())));
                if !request.state.is_empty() && !has_header(record, TRACESTATE) {
                    headers.push((TRACESTATE.as_bytes(), Some(request.state.as_bytes())));
                }
                let with_context = RecordContents {
                    headers: &headers,
                    ..*record
                };
                if record_bytes(&with_context) > max_record_bytes {
                    headers.truncate(record.headers.len());
                }
            }
            extended.push(headers);
        }
        let records: Vec<_> = records
            .iter()
            .zip(&extended)
            .map(|((partition, record), headers)| (*partition, RecordContents { headers, ..*record }))
            .collect();
        scope.produce(topic, &records).await
    }
}
