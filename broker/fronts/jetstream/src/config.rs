//! Configuration of the JetStream frontend.

use std::path::PathBuf;

use serde::Serialize;

use super::json::is_default;

/// Settings that the frontend reports to clients. The stream service enforces the limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JetStreamConfig {
    /// The JetStream domain. The API is also served under `$JS.<domain>.API`.
    pub domain: Option<Box<str>>,
    /// Refuses requests with unknown fields. nats-server's default is true.
    pub strict: bool,
    /// The storage directory, as reported by monitoring.
    pub store_dir: PathBuf,
    /// Maximum total size of memory streams.
    pub max_memory_bytes: u64,
    /// Maximum total size of file streams.
    pub max_store_bytes: u64,
    /// Reported by monitoring, and enforced here for batches.
    pub limits: RequestLimits,
}

/// Server-wide limits on stream and consumer configurations. 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RequestLimits {
    #[serde(skip_serializing_if = "is_default")]
    pub max_request_batch: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_ack_pending: i64,
    #[serde(rename = "max_duplicate_window", skip_serializing_if = "is_default")]
    pub max_duplicate_window_ns: i64,
    /// For this and the other limits on batches, 0 means the default.
    #[serde(skip_serializing_if = "is_default")]
    pub max_batch_inflight_per_stream: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_batch_inflight_total: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_batch_size: i64,
    #[serde(rename = "max_batch_timeout", skip_serializing_if = "is_default")]
    pub max_batch_timeout_ns: i64,
}
