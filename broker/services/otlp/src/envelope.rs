//! Packs encoded spans or metrics into export requests of a bounded size.
//!
//! The requests of both signals have the same field numbers. Their items are declared here as bytes, which protobuf encodes like
//! nested messages. Each item is therefore measured once, not again for each level that encloses it.

use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource;
use prost::Message;

use crate::resource::scope;

/// The limit on a request's resource and items. It leaves room for the scope and the framing within the 4 MiB that gRPC servers
/// accept by default.
pub(crate) const MAX_CONTENT_BYTES: usize = 4_000_000;
/// The maximum size of the tag and the length that precede an item.
const ITEM_PREFIX_BYTES: usize = 5;

/// `ExportTraceServiceRequest` or `ExportMetricsServiceRequest`.
#[derive(Message)]
struct ExportRequest {
    #[prost(message, required, tag = "1")]
    content: ResourceItems,
}

/// `ResourceSpans` or `ResourceMetrics`.
#[derive(Message)]
struct ResourceItems {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, required, tag = "2")]
    content: ScopeItems,
}

/// `ScopeSpans` or `ScopeMetrics`.
#[derive(Message)]
struct ScopeItems {
    #[prost(message, required, tag = "1")]
    scope: InstrumentationScope,
    #[prost(bytes = "vec", repeated, tag = "2")]
    items: Vec<Vec<u8>>,
}

/// An encoded span, metric or request.
pub(crate) struct Encoded {
    pub(crate) bytes: Vec<u8>,
    /// The number of spans or data points in `bytes`.
    pub(crate) count: u64,
}

impl Encoded {
    pub(crate) fn new(message: &impl Message, count: u64) -> Self {
        Self {
            bytes: message.encode_to_vec(),
            count,
        }
    }
}

/// Divides `items` among requests, in order. An item that exceeds the limit by itself gets its own request.
pub(crate) fn pack(resource: Resource, items: Vec<Encoded>) -> impl Iterator<Item = Encoded> {
    let mut rest = items.into_iter().peekable();
    std::iter::from_fn(move || {
        rest.peek()?;
        let mut size = resource.encoded_len();
        let mut count = 0;
        let mut items = Vec::new();
        while let Some(item) =
            rest.next_if(|item| items.is_empty() || size + item.bytes.len() <= MAX_CONTENT_BYTES)
        {
            size += ITEM_PREFIX_BYTES + item.bytes.len();
            count += item.count;
            items.push(item.bytes);
        }
        let content = ResourceItems {
            resource: resource.clone(),
            content: ScopeItems {
                scope: scope(),
                items,
            },
        };
        Some(Encoded::new(&ExportRequest { content }, count))
    })
}
