//! Reports the usage of stream limits, and which limit caused a configuration to be refused.

use mainstem_core::limits::{Limit, Usage};
use serde::Serialize;

use crate::Streams;
use crate::config::{Storage, StreamConfig};
use crate::error::Error;

/// A node's disk storage, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct DiskUsage {
    /// The size of the messages in this node's replicas of file streams.
    pub stored_bytes: u64,
    /// The limit on `stored_bytes`, if any.
    pub max_store_bytes: Option<u64>,
    /// The bytes that can still be written before the store counts as full.
    pub free_bytes: u64,
}

/// The node-wide limit for this storage type, shared by all accounts.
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
    /// Returns the usage of the node's and the accounts' limits. Byte counts cover this node's replicas. An account's consumer
    /// count is the highest among its streams that this node leads.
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
            // Skip the consumer count while a Raft group is stalled, because the group may hold the lock on its streams.
            if limits.max_consumers > 0 && self.cluster().apply_stalled_groups().is_empty() {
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

    /// Validates a stream's configuration. If the configuration exceeds a limit, reports that limit.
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

    /// Reports the node or account limit, if any, that caused a consumer's configuration to be refused with `error`.
    pub(crate) fn report_consumer_limit(&self, account: &str, error: &Error) {
        let limits = self.consumers().consumer_limits(account);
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
