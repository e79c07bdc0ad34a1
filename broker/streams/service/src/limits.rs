//! The usage of the limits on streams, and the limit behind a refused configuration.

use mainstem_core::limits::{Limit, Usage};
use serde::Serialize;

use crate::Streams;
use crate::config::{Storage, StreamConfig};
use crate::error::Error;

/// A node's disk storage, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct DiskUsage {
    /// Messages of the file streams with a replica on the node.
    pub stored_bytes: u64,
    /// The limit on `stored_bytes`, if any.
    pub max_store_bytes: Option<u64>,
    /// What the disk can still take before the store counts as full.
    pub free_bytes: u64,
}

/// The limit on the streams of all accounts together.
pub(crate) fn node_limit(storage: Storage) -> Limit {
    match storage {
        Storage::Memory => Limit::Memory,
        Storage::File => Limit::Store,
    }
}

pub(crate) fn account_limit(storage: Storage) -> Limit {
    match storage {
        Storage::Memory => Limit::AccountMemory,
        Storage::File => Limit::AccountStore,
    }
}

impl Streams {
    /// Returns the usage of the node's and the accounts' limits. Bytes are those of this node's replicas, and consumers those of
    /// the account's fullest stream that this node leads.
    pub fn limit_usage(&self) -> Vec<Usage> {
        let node = self.registry.node_usage();
        let mut all = Vec::new();
        for storage in [Storage::File, Storage::Memory] {
            all.extend(Usage::new(
                node_limit(storage),
                None,
                node.bytes(storage),
                node.max_bytes(storage),
            ));
        }
        for (name, usage) in self.registry.accounts() {
            let mut add = |limit, used: u64, max: i64| all.extend(Usage::new(limit, Some(&*name), used, max));
            for storage in [Storage::File, Storage::Memory] {
                add(
                    account_limit(storage),
                    usage.bytes(storage),
                    usage.max_bytes(storage),
                );
            }
            let limits = usage.limits();
            if limits.max_streams > 0 {
                let streams = self.meta.with(|catalog| catalog.count(&name));
                add(Limit::AccountStreams, streams as u64, limits.max_streams);
            }
            // A stalled group may hold the lock on its streams.
            if limits.max_consumers > 0 && self.apply_stalled_groups().is_empty() {
                let mut most = 0;
                self.visit_led_streams(&name, |stream| {
                    most = (stream.consumers().len() - stream.hold_count).max(most);
                });
                add(Limit::AccountConsumers, most as u64, limits.max_consumers);
            }
        }
        all
    }

    pub fn disk_usage(&self) -> DiskUsage {
        let node = self.registry.node_usage();
        DiskUsage {
            stored_bytes: node.bytes(Storage::File),
            max_store_bytes: node.max_bytes(Storage::File).try_into().ok(),
            free_bytes: match self.log.is_full() {
                Some(_) => 0,
                None => self.log.free_space().free_bytes,
            },
        }
    }

    /// Validates a stream's configuration, and reports the limit if one refuses it.
    pub(crate) fn validate_stream(
        &self,
        account: &str,
        config: &mut StreamConfig,
        pedantic: bool,
    ) -> Result<(), Error> {
        let limits = self.stream_limits(account, config);
        let Err(error) = config.validate(&limits, pedantic) else {
            return Ok(());
        };
        let limit = match (&error, config.storage) {
            (Error::MaxBytesRequired, _) => Limit::AccountMaxBytesRequired,
            (Error::MaxStreamBytesExceeded, Storage::Memory) => Limit::AccountMemoryStream,
            (Error::MaxStreamBytesExceeded, Storage::File) => Limit::AccountStoreStream,
            _ if (1..config.duplicate_window_ns).contains(&limits.max_duplicate_window_ns) => {
                Limit::DuplicateWindow
            }
            _ => return Err(error),
        };
        limit.report_in(account, format_args!("refused stream {:?}", config.name));
        Err(error)
    }

    /// Reports the limit, if one of the node or the account caused this refusal of a consumer's configuration.
    pub(crate) fn report_consumer_limit(&self, account: &str, error: &Error) {
        let limits = self.consumer_limits(account);
        let limit = match *error {
            Error::ConsumerMaxBatchExceeded { .. } => Limit::RequestBatch,
            Error::ConsumerMaxAckPendingExceeded { limit } if limit == limits.max_ack_pending => {
                Limit::AckPending
            }
            Error::ConsumerMaxAckPendingExceeded { limit } if limit == limits.account_max_ack_pending => {
                Limit::AccountAckPending
            }
            _ => return,
        };
        limit.report_in(account, "refused a consumer");
    }
}
