//! Background maintenance on stream leaders, independent of any connected client. It opens the accounts whose streams this node
//! leads, and removes the tombstones of deleted retained messages.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_streams::error::Error;
use mainstem_streams::{GetBatch, LeaderLocation};
use tokio::task::JoinSet;

use crate::fence;
use crate::store::{InternalStream, MESSAGES, RETAINED, SESSIONS, Store};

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

/// Runs until the store is dropped.
pub(crate) async fn run(store: Weak<Store>) {
    let mut cursors: HashMap<Box<str>, Cursor> = HashMap::new();
    loop {
        {
            let Some(store) = store.upgrade() else { return };
            store.open_led_accounts().await;
        }
        loop {
            let Some(store) = store.upgrade() else { return };
            let mut any_has_more = false;
            for account_streams in store.all_account_streams() {
                let account = &*account_streams.account.name;
                if store.streams.cluster().leader_location(&account_streams.retained) != LeaderLocation::Local
                {
                    cursors.remove(account);
                    continue;
                }
                match store
                    .remove_tombstones(account, cursors.entry(account.into()).or_default())
                    .await
                {
                    Ok(has_more) => any_has_more |= has_more,
                    Err(error) => {
                        tracing::debug!(account, "retained message cleanup failed; will retry: {error}")
                    }
                }
            }
            if !any_has_more {
                break;
            }
            drop(store);
            tokio::time::sleep(BATCH_DELAY).await;
        }
        tokio::time::sleep(CLEANUP_INTERVAL).await;
    }
}

impl Store {
    /// Opens the accounts whose streams this node leads, which starts their maintenance even if none of their clients connects
    /// here.
    async fn open_led_accounts(self: &Arc<Self>) {
        for account in self.node.accounts.all().iter() {
            let leads = |stream: &InternalStream| {
                self.streams
                    .cluster()
                    .leader_location_by_name(&account.name, stream.name)
                    == Some(LeaderLocation::Local)
            };
            if (leads(&SESSIONS) || leads(&MESSAGES))
                && let Err(error) = self.account_streams(account).await
            {
                tracing::debug!(
                    account = account.name,
                    "MQTT session maintenance failed; will retry: {error}"
                );
            }
        }
    }

    /// Removes one batch of tombstones (the empty messages that deleted retained ones) and expired fences. Returns whether there
    /// may be more.
    async fn remove_tombstones(self: &Arc<Self>, account: &str, cursor: &mut Cursor) -> Result<bool, Error> {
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
