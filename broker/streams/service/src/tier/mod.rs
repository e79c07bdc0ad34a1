//! Tiered storage: a partition's leader uploads its messages to a bucket, and any replica downloads them for readers.
//!
//! All bucket requests run on a dedicated runtime, so a slow bucket occupies no thread that Raft or a client needs. The state
//! machine (`machine::tier`) enforces the tiering rules, and this module does the I/O.

mod bucket;
mod check;
mod download;
mod evict;
mod maintenance;
mod partition;
mod probe;
mod settings;
mod status;
mod sweep;
mod upload;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::retry::LogThrottle;
use mainstem_storage::{GroupId, LogStore, StorageError};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub use bucket::{Bucket, BucketError, ListedObject, MAX_LISTED_OBJECTS};
pub use download::Download;
pub(crate) use download::{DOWNLOAD_RETRY_DELAY, DOWNLOAD_WAIT};
pub use status::{PartitionUsage, RequestCounts, TierAlarm, TierAlarmKind, TierStatus};

use crate::command::StreamId;
use crate::machine::{BlockCache, is_remote_index};
use bucket::MeteredBucket;

/// Number of threads that encrypt, copy and verify objects.
const THREADS: usize = 2;
/// Interval between log lines about the same failure.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct TierOptions {
    pub bucket: Arc<dyn Bucket>,
    /// The memory budget of tiered storage. Half caches blocks, a quarter is for downloads in flight, and a quarter for uploads.
    pub memory_bytes: usize,
    /// Size of a partition's upload backlog at which an object is uploaded. Capped at an eighth of `memory_bytes`.
    pub object_bytes: usize,
    /// Age of a partition's upload backlog at which an object smaller than `object_bytes` is uploaded.
    pub upload_interval: Duration,
    /// Delay between marking an object for deletion (retiring it) and deleting it, so that readers and late PUTs can finish.
    pub delete_delay: Duration,
    /// Interval between checks that a partition's objects exist.
    pub check_interval: Duration,
}

impl TierOptions {
    /// The memory budget for uploads in flight, in KiB. Downloads have a separate budget of the same size.
    fn transfer_kib(&self) -> u32 {
        let kib = u32::try_from(self.memory_bytes / 4 / 1024).unwrap_or(u32::MAX);
        kib.max(download::MIN_DOWNLOAD_KIB)
    }
}

/// A node's tiered storage state. It exists even on a node without a bucket, to report the reads that need a bucket.
#[derive(Default)]
pub(crate) struct Tier {
    blocks: Arc<BlockCache>,
    client: Option<Client>,
    downloads: download::Downloads,
    damaged: check::DamagedObjects,
    /// Why the bucket is considered unavailable. Uploads and deletions pause until a probe succeeds.
    failure: Mutex<Option<String>>,
    read_failure: Mutex<Option<ReadFailure>>,
    failure_log: Mutex<LogThrottle>,
    /// The last maintenance report of each partition that this node leads.
    reports: Mutex<BTreeMap<StreamId, partition::Report>>,
    maintenance: Mutex<Option<JoinHandle<()>>>,
}

struct ReadFailure {
    message: String,
    at: Instant,
}

/// A bucket client, with the runtime and the memory budgets for its requests.
struct Client {
    bucket: MeteredBucket,
    options: TierOptions,
    probes: Mutex<probe::Probes>,
    /// The runtime for bucket requests; `None` only while the client is being dropped.
    runtime: Option<Runtime>,
    /// Memory budget for uploads in flight, with one permit per KiB.
    upload_memory: Semaphore,
    /// Memory budget for downloads in flight, with one permit per KiB.
    download_memory: Arc<Semaphore>,
}

impl Client {
    fn start(mut options: TierOptions) -> io::Result<Self> {
        options.object_bytes = options.object_bytes.min(options.memory_bytes / 8).max(1);
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("tier")
            .thread_stack_size(mainstem_core::profile::STACK_BYTES)
            .enable_all()
            .build()?;
        Ok(Self {
            bucket: MeteredBucket::new(Arc::clone(&options.bucket)),
            probes: Mutex::default(),
            runtime: Some(runtime),
            upload_memory: Semaphore::new(options.transfer_kib() as usize),
            download_memory: Arc::new(Semaphore::new(options.transfer_kib() as usize)),
            options,
        })
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Option<JoinHandle<()>> {
        Some(self.runtime.as_ref()?.spawn(task))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // Dropping a runtime would block, which the async task that drops the service must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Tier {
    /// # Errors
    /// Fails if a thread of the bucket client's runtime cannot be spawned.
    pub(crate) fn start(options: Option<TierOptions>) -> io::Result<Arc<Self>> {
        let cache_bytes = options.as_ref().map_or(0, |options| options.memory_bytes / 2);
        Ok(Arc::new(Self {
            blocks: Arc::new(BlockCache::new(cache_bytes)),
            client: options.map(Client::start).transpose()?,
            ..Self::default()
        }))
    }

    pub(crate) fn blocks(&self) -> &Arc<BlockCache> {
        &self.blocks
    }

    /// The payload of a log entry or a downloaded block, if that entry or block is in memory.
    #[inline]
    pub(crate) fn cached_entry(
        &self,
        log: &dyn LogStore,
        group: GroupId,
        index: u64,
    ) -> Result<Bytes, StorageError> {
        if is_remote_index(index) {
            return self.blocks.entry(index);
        }
        Ok(mainstem_raft::payload(&log.get_cached(group, index)?))
    }

    /// Raises the alarm for a failed request, and pauses uploads and deletions until a probe succeeds.
    fn record_failure(&self, action: &str, error: &BucketError) {
        *self.failure.lock() = Some(self.log_failure(action, error));
    }

    /// Raises the alarm for a failed bucket read. Uploads and deletions continue, because the failure may affect only one object.
    fn record_read_failure(&self, action: &str, error: &BucketError) {
        *self.read_failure.lock() = Some(ReadFailure {
            message: self.log_failure(action, error),
            at: Instant::now(),
        });
    }

    fn log_failure(&self, action: &str, error: &BucketError) -> String {
        let message = format!("cannot {action}: {error}");
        if self.failure_log.lock().should_log(LOG_INTERVAL) {
            tracing::error!("tiered storage is failing: {message}");
        }
        message
    }

    fn is_available(&self) -> bool {
        self.failure.lock().is_none()
    }
}
