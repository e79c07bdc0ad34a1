//! Removes the tombstones of deleted retained messages, on the leader of their stream.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_streams::error::Error;
use mainstem_streams::{GetBatch, LeaderLocation};
use tokio::task::JoinSet;

use crate::fence;
use crate::rest::Rest;
use crate::store::{AccountStreams, RETAINED, Store};

const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);
/// Number of retained messages scanned at once, and the delay between batches. A full scan can take a while.
const SCAN_BATCH_SIZE: usize = 256;
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// Progress of the scan of an account's retained messages.
#[derive(Default)]
struct Cursor {
    next_seq: u64,
    /// Sequence of the oldest connection [`fence`] row that was too recent to remove, and the Unix time in milliseconds at which
    /// to revisit it.
    skipped_fence: Option<(u64, u64)>,
}

/// Runs until the account's streams are reopened or the store is dropped.
pub(crate) async fn run(store: Weak<Store>, account_streams: Weak<AccountStreams>) {
    let mut cursor = Cursor::default();
    while let Some((store, account_streams)) = Store::upgrade(&store, &account_streams) {
        let account = &*account_streams.account.name;
        let mut rest = Rest::new(&store);
        let mut delay = CLEANUP_INTERVAL;
        if store.streams.cluster().leader_location(&account_streams.retained) == LeaderLocation::Local {
            rest.watch(&store, account, &RETAINED);
            match Box::pin(store.remove_tombstones(account, &mut cursor)).await {
                Ok(false) => {}
                Ok(true) => {
                    delay = BATCH_DELAY;
                    rest.cancel();
                }
                Err(error) => {
                    tracing::debug!(account, "retained message cleanup failed; will retry: {error}");
                    rest.cancel();
                }
            }
        } else {
            cursor = Cursor::default();
        }
        if let Some((_, due_ms)) = cursor.skipped_fence {
            rest.limit(Duration::from_millis(
                due_ms.saturating_sub(store.streams.clock().wall_ms()),
            ));
        }
        drop((store, account_streams));
        tokio::time::sleep(delay).await;
        rest.wait().await;
    }
}

impl Store {
    /// Removes one batch of tombstones (the empty messages that deleted retained ones) and expired fences. Returns whether there
    /// may be more.
    async fn remove_tombstones(self: &Arc<Self>, account: &str, cursor: &mut Cursor) -> Result<bool, Error> {
        let _turn = self.cleanup_lock.lock().await;
        let now_ms = self.streams.clock().wall_ms();
        let lifetime_ms = fence::LIFETIME.as_millis() as u64;
        if let Some((seq, _)) = cursor.skipped_fence.take_if(|(_, due_ms)| *due_ms <= now_ms) {
            cursor.next_seq = seq;
        }
        let get = GetBatch {
            seq: cursor.next_seq,
            batch: SCAN_BATCH_SIZE,
            ..GetBatch::default()
        };
        let mut batch = self
            .streams
            .reads()
            .get_batch(account, RETAINED.name, &get)
            .await?
            .on_damage(crate::tables::on_damage(RETAINED.name));
        let messages = batch.read().await?;
        let Some(last) = messages.last().map(|last| last.seq) else {
            return Ok(false);
        };
        let mut removing = JoinSet::new();
        for stored in messages.iter().filter(|stored| stored.payload.is_empty()) {
            let seq = stored.seq;
            if stored.subject.starts_with(fence::PREFIX.as_bytes())
                && stored.timestamp_ns / 1_000_000 + lifetime_ms > now_ms
            {
                cursor.skipped_fence.get_or_insert((seq, now_ms + lifetime_ms));
                continue;
            }
            let store = Arc::clone(self);
            let account = account.to_owned();
            removing.spawn(async move {
                store
                    .streams
                    .delete_message(&account, RETAINED.name, seq, false)
                    .await
            });
        }
        while let Some(removed) = removing.join_next().await {
            match removed {
                // `SequenceNotFound` means that a newer message has replaced it.
                Ok(Ok(()) | Err(Error::SequenceNotFound { .. })) | Err(_) => {}
                Ok(Err(error)) => return Err(error),
            }
        }
        cursor.next_seq = last + 1;
        Ok(true)
    }
}
