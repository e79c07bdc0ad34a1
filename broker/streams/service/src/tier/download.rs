//! Downloads blocks from tiered storage into the block cache. Readers of the same block share one request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::limits::Limit;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::{BucketError, Client, Tier};
use crate::command::StreamId;
use crate::machine::{Block, BlockRef, BlockRequest};

/// Maximum time that a message get or a lookup waits for downloads. NATS clients give up after 5 s.
pub(crate) const DOWNLOAD_WAIT: Duration = Duration::from_secs(4);
/// Time after a failed download during which requests for the same block fail without starting a new download.
pub(crate) const DOWNLOAD_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of tracked block downloads: those that are running, waiting for memory, or have just failed.
const MAX_DOWNLOADS: usize = 1024;
/// Minimum amount that a download counts toward the download memory budget. This also bounds the number of connections to the
/// bucket.
pub(super) const MIN_DOWNLOAD_KIB: u32 = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Running,
    Cached,
    Failed,
    /// The object is missing, or the block is corrupt.
    Damaged,
}

/// The download of a block. It continues if this handle is dropped.
#[derive(Clone, Debug)]
pub struct Download(watch::Receiver<Progress>);

#[derive(Default)]
pub(super) struct Downloads(Mutex<HashMap<BlockRef, Download>>);

impl Download {
    fn ended(progress: Progress) -> Self {
        Self(watch::channel(progress).1)
    }

    pub fn is_cached(&self) -> bool {
        *self.0.borrow() == Progress::Cached
    }

    pub fn has_failed(&self) -> bool {
        matches!(*self.0.borrow(), Progress::Failed | Progress::Damaged)
    }

    pub(crate) fn is_damaged(&self) -> bool {
        *self.0.borrow() == Progress::Damaged
    }

    /// Waits for the end of the download, and returns whether it succeeded. Cancel safe.
    pub async fn finish(mut self) -> bool {
        // A closed progress channel means that the node is stopping.
        let _ = self.0.wait_for(|progress| *progress != Progress::Running).await;
        self.is_cached()
    }
}

impl Client {
    /// Returns the KiB that downloading `block` counts toward the memory budget. A block that exceeds the budget is downloaded
    /// alone.
    fn charge_kib(&self, block: &BlockRef) -> u32 {
        block
            .len
            .div_ceil(1024)
            .clamp(MIN_DOWNLOAD_KIB, self.options.transfer_kib())
    }
}

impl Tier {
    /// Makes a block available to lookups, and reads ahead as far as memory allows.
    pub(crate) fn request(self: &Arc<Self>, request: &BlockRequest) -> Download {
        let Some(client) = &self.client else {
            let error = BucketError::Failed("this node has no bucket: set tiered_storage.bucket".into());
            self.record_read_failure("read a message", &error);
            return Download::ended(Progress::Failed);
        };
        // A download stays in `downloads` until its block is cached, so holding the lock prevents a second request for the block.
        let mut downloads = self.downloads.0.lock();
        let known = if self.blocks.claim(&request.block) {
            Some(Download::ended(Progress::Cached))
        } else {
            downloads.get(&request.block).cloned()
        };
        // A reader that reaches a prefetched block is reading sequentially, and gets the full read-ahead. For any other reader,
        // one block is prefetched, to detect sequential reads.
        let ahead = if known.is_some() { request.ahead.len() } else { 1 };
        let download = match known {
            Some(download) => download,
            None if downloads.len() >= MAX_DOWNLOADS => {
                Limit::PendingReads.report("refused a read, because too many wait for tiered storage");
                return Download::ended(Progress::Failed);
            }
            None => {
                let download = self.start_download(client, request.stream, request.block, None);
                downloads.insert(request.block, download.clone());
                download
            }
        };
        if download.has_failed() || !self.is_available() || !self.blocks.has_room_to_read_ahead() {
            return download;
        }
        for block in request.ahead.iter().take(ahead) {
            if downloads.contains_key(block) || self.blocks.contains(block) {
                continue;
            }
            let memory = Arc::clone(&client.download_memory).try_acquire_many_owned(client.charge_kib(block));
            let Ok(memory) = memory else { break };
            downloads.insert(
                *block,
                self.start_download(client, request.stream, *block, Some(memory)),
            );
        }
        download
    }

    /// Starts downloading a block. For a read-ahead, `memory` is the permit already reserved; if it is `None`, the download waits
    /// for memory.
    fn start_download(
        self: &Arc<Self>,
        client: &Client,
        stream: StreamId,
        block: BlockRef,
        memory: Option<OwnedSemaphorePermit>,
    ) -> Download {
        let (progress, download) = watch::channel(Progress::Running);
        let tier = Arc::clone(self);
        client.spawn(async move {
            let is_claimed = memory.is_none();
            let failure = match tier.download(stream, block, memory).await {
                Ok(decoded) => {
                    let mut downloads = tier.downloads.0.lock();
                    tier.blocks.insert(block, decoded, is_claimed);
                    downloads.remove(&block);
                    progress.send_replace(Progress::Cached);
                    return;
                }
                Err(BucketError::Failed(_)) => Progress::Failed,
                Err(BucketError::NotFound | BucketError::Corrupt) => Progress::Damaged,
            };
            progress.send_replace(failure);
            tokio::time::sleep(DOWNLOAD_RETRY_DELAY).await;
            tier.downloads.0.lock().remove(&block);
        });
        Download(download)
    }

    /// Downloads and verifies a block. A failure raises an alarm.
    pub(super) async fn download(
        &self,
        stream: StreamId,
        block: BlockRef,
        memory: Option<OwnedSemaphorePermit>,
    ) -> Result<Block, BucketError> {
        let client = self.client.as_ref().ok_or(BucketError::NotFound)?;
        let _memory = match memory {
            Some(memory) => Some(memory),
            None => Arc::clone(&client.download_memory)
                .acquire_many_owned(client.charge_kib(&block))
                .await
                .ok(),
        };
        let key = block.name.to_string();
        let data = client
            .bucket
            .get(&key, block.offset..block.offset + u64::from(block.len))
            .await;
        let decoded = match data {
            Ok(data) => Block::decode(&block, &data).ok_or(BucketError::Corrupt),
            // While the bucket is unavailable, a missing object does not count as damaged: this node may be using the wrong
            // bucket.
            Err(error @ BucketError::NotFound) if !self.is_available() => {
                Err(BucketError::Failed(error.to_string()))
            }
            Err(error) => Err(error),
        };
        match &decoded {
            Ok(_) => self.damaged.clear(&block),
            Err(error @ BucketError::Failed(_)) => self.record_read_failure(&format!("read {key}"), error),
            Err(error) => self.damaged.record(stream, block, error),
        }
        decoded
    }
}
