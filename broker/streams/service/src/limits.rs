//! Reports the usage of stream limits, and which limit caused a configuration to be refused.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::limits::{Limit, Usage};
use serde::Serialize;

use crate::account::AccountUsage;
use crate::config::{Storage, StreamConfig};
use crate::error::Error;
use crate::proposer::ProposalQueue;
use crate::{StreamRef, Streams};

/// Bounds the wait for a group without a quorum.
const USAGE_REFRESH_TIMEOUT: Duration = Duration::from_secs(30);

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

/// The room that the tighter of an account's and the node's storage limits leaves. It counts this node's replicas, and lags
/// behind the writes in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headroom {
    pub limit: Limit,
    pub free_bytes: u64,
    /// The size of the largest write that could ever fit.
    pub max_bytes: u64,
}

impl Headroom {
    /// Returns `None` if neither the account nor the node has a limit.
    #[inline]
    pub(crate) fn measure(account: &AccountUsage, node: &AccountUsage, storage: Storage) -> Option<Self> {
        let under = |limit, usage: &AccountUsage| {
            let max_bytes = u64::try_from(usage.max_bytes(storage)).ok()?;
            Some(Self {
                limit,
                free_bytes: max_bytes.saturating_sub(usage.bytes(storage)),
                max_bytes,
            })
        };
        match (
            under(account_limit(storage), account),
            under(node_limit(storage), node),
        ) {
            (Some(account), Some(node)) => Some(account.tighter(node)),
            (account, node) => account.or(node),
        }
    }

    /// The headroom of a write that is subject to both limits.
    #[must_use]
    pub fn tighter(self, other: Self) -> Self {
        Self {
            max_bytes: self.max_bytes.min(other.max_bytes),
            ..std::cmp::min_by_key(self, other, |headroom| headroom.free_bytes)
        }
    }

    /// Logs and counts that the limit holds back a publisher of `account`.
    pub fn report_blocked(self, account: &str) {
        let detail = "blocked a publisher";
        if matches!(self.limit, Limit::AccountStore | Limit::AccountMemory) {
            self.limit.report_in(account, detail);
        } else {
            self.limit.report(detail);
        }
    }
}

/// The storage limits that apply to one account's streams. Reading them takes no lock.
pub struct StorageQuota {
    account: Arc<AccountUsage>,
    node: Arc<AccountUsage>,
}

impl StorageQuota {
    /// Whether the account or the node has used half of its limit on disk storage.
    pub fn is_half_used(&self) -> bool {
        [&self.account, &self.node].into_iter().any(|usage| {
            u64::try_from(usage.max_bytes(Storage::File))
                .is_ok_and(|max| usage.bytes(Storage::File) >= max / 2)
        })
    }

    /// Whether `bytes` more fit both on disk and in memory.
    pub fn has_room(&self, bytes: usize) -> bool {
        [Storage::File, Storage::Memory].into_iter().all(|storage| {
            !self.account.would_exceed(storage, bytes) && !self.node.would_exceed(storage, bytes)
        })
    }
}

impl Streams {
    /// Takes a lock, so callers keep the result.
    pub fn storage_quota(&self, account: &str) -> StorageQuota {
        StorageQuota {
            account: self.registry.usage(account),
            node: self.registry.node_usage(),
        }
    }

    /// Waits until the usage of the storage limits includes the publishes that this node has submitted to `streams`. Gives up
    /// after [`USAGE_REFRESH_TIMEOUT`].
    #[crate::boxed]
    pub async fn refresh_usage(&self, mut streams: Vec<StreamRef>) {
        streams.sort_by_cached_key(StreamRef::group);
        streams.dedup_by_key(|stream| stream.group());
        let refresh = async {
            for stream in &streams {
                // The barrier fails during a change of leader. The usage may then stay behind, as it does after the timeout.
                let _ = stream.with_proposals(ProposalQueue::barrier).await;
                // Without a replica, the stream does not count on this node.
                if let Ok((_, replica)) = self.locate_after_barrier(stream.account(), stream.name()).await {
                    replica.machine.with(|view| self.registry.record_usage(view));
                }
            }
        };
        let _ = tokio::time::timeout(USAGE_REFRESH_TIMEOUT, refresh).await;
    }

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
