//! Settings of JetStream's front.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::Serialize;

use super::json::is_default;

/// What clients are told, and which accounts are served. Limits are the streams' business.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JetStreamConfig {
    /// The domain, under whose name (`$JS.<domain>.API`) the API is served as well.
    pub domain: Option<Box<str>>,
    /// Refuse requests with fields that are not known. nats-server's default is true.
    pub strict: bool,
    pub accounts: Enabled,
    /// Monitoring shows it.
    pub store_dir: PathBuf,
    /// Bytes of memory streams at most.
    pub max_memory_bytes: u64,
    /// Bytes of file streams at most.
    pub max_store_bytes: u64,
    /// Monitoring shows them.
    pub limits: RequestLimits,
}

/// What a stream or a consumer may ask for. 0: no limit.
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

/// Which accounts have JetStream. The system account never has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Enabled {
    #[default]
    All,
    Only(BTreeSet<String>),
    Except(BTreeSet<String>),
}

impl Enabled {
    pub fn contains(&self, account: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.contains(account),
            Self::Except(names) => !names.contains(account),
        }
    }
}
