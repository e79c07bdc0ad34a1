//! Publishes the wills of disconnected clients, and expires their sessions.
//!
//! The leader of an account's session stream does this. Each process with clients writes periodic heartbeats to the same stream.
//! If they stop, its clients have `mqtt.return_grace` to reconnect to another node before their wills are published.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_streams::command::Conditions;
use mainstem_streams::error::Error;
use mainstem_streams::{StoredMessage, StreamRef};
use tokio::task::JoinSet;

use crate::fence::Fence;
use crate::index::Index;
use crate::maintenance::{CONCURRENCY, join};
use crate::message::now_ms;
use crate::record::Record;
use crate::store::{Shelf, Store};
use crate::will::Will;

/// Maximum number of stored wills being published at once. The others wait for the next pass.
const MAX_WILLS: usize = 4_096;
/// Subject prefix of heartbeats. It is under the sessions' prefix, but has one more token than any session's subject.
const NODES: &str = "$MQTT.sess.node.";

/// Writes this process's heartbeats until the store or the account's streams are dropped. It is a separate task, so that slow
/// maintenance cannot delay them.
pub(crate) async fn live(store: Weak<Store>, shelf: Weak<Shelf>) {
    loop {
        let pause = {
            let (Some(store), Some(shelf)) = (store.upgrade(), shelf.upgrade()) else {
                return;
            };
            if let Err(error) = store.say_alive(&shelf.sessions).await {
                let account = &*shelf.account.name;
                tracing::debug!(account, "failed to store this node's MQTT heartbeat: {error}");
            }
            // A process whose heartbeat is late counts as failed.
            store.tick()
        };
        tokio::time::sleep(pause).await;
    }
}

impl Store {
    /// Reviews the sessions whose deadline has passed or whose process has failed. The index must be older than this call, since
    /// the process of a later record may not count as alive yet.
    pub(super) async fn review_due(
        self: &Arc<Self>,
        shelf: &Arc<Shelf>,
        index: &Index,
        heard_since_ms: &mut u64,
    ) -> Result<(), Error> {
        let living = self.living(shelf, heard_since_ms).await?.map(Arc::new);
        let mut due = living
            .as_ref()
            .map_or_else(Vec::new, |living| index.orphans(living));
        due.extend(index.due(now_ms()));
        let mut result = Ok(());
        for seqs in due.chunks(CONCURRENCY) {
            let mut reviews = JoinSet::new();
            for &seq in seqs {
                let (store, shelf, living) = (Arc::clone(self), Arc::clone(shelf), living.clone());
                reviews.spawn(async move {
                    if let Some((stored, record)) = store.session_at(&shelf.account.name, seq).await? {
                        store.review(&shelf, &stored, record, living.as_deref()).await;
                    }
                    Ok(())
                });
            }
            result = result.and(join(reviews).await);
        }
        result
    }

    /// Writes this process's heartbeat. Until the first one, its clients count as disconnected.
    pub(crate) async fn say_alive(&self, sessions: &StreamRef) -> Result<(), Error> {
        let subject = format!("{NODES}{:016x}", self.start);
        let alive = (&b""[..], &b""[..]);
        self.publish(sessions, subject.as_bytes(), alive, Conditions::default())
            .await
            .map(drop)
    }

    /// Returns the processes with a recent heartbeat, and deletes the heartbeats of the others. `None` if heartbeats cannot be
    /// written, in which case a missing one does not imply a failure.
    async fn living(&self, shelf: &Shelf, heard_since_ms: &mut u64) -> Result<Option<HashSet<u64>>, Error> {
        let account = &*shelf.account.name;
        let is_heard = self.say_alive(&shelf.sessions).await.is_ok();
        if !is_heard || *heard_since_ms == 0 {
            *heard_since_ms = now_ms();
        }
        if !is_heard {
            return Ok(None);
        }
        let heard_since_ns = *heard_since_ms * 1_000_000;
        let said = self.last_of_each(account, &format!("{NODES}*")).await?;
        // Heartbeats are a third of the grace period apart, so a process may have outlived its last one by that much.
        let grace_ms = self.grace_ms.load(Ordering::Relaxed) / 3 * 4;
        let since_ns = now_ms().saturating_sub(grace_ms) * 1_000_000;
        let mut living = HashSet::from([self.start]);
        for stored in said {
            let name = stored.subject.get(NODES.len()..).unwrap_or_default();
            let start = std::str::from_utf8(name)
                .ok()
                .and_then(|name| u64::from_str_radix(name, 16).ok());
            if stored.timestamp_ns.max(heard_since_ns) >= since_ns {
                living.extend(start);
            } else {
                shelf
                    .last_heartbeats
                    .lock()
                    .extend(start.map(|start| (start, stored.timestamp_ns)));
                self.forget(account, stored.seq).await;
            }
        }
        Ok(Some(living))
    }

    /// Publishes the will of a disconnected session, or expires it, if that is due. `living` comes from
    /// [`Store::live_processes`].
    async fn review(
        self: &Arc<Self>,
        shelf: &Arc<Shelf>,
        stored: &StoredMessage,
        mut record: Record,
        living: Option<&HashSet<u64>>,
    ) {
        if record.attached != 0 && living.is_none_or(|living| living.contains(&record.attached)) {
            return;
        }
        let is_orphan = record.attached != 0;
        let original = record.will.is_some().then(|| record.clone());
        if is_orphan && record.conn != 0 {
            // Its node may only be paused, and the next connection will no longer find this one in the record.
            let (fence, store, shelf) = (
                Fence::of(self, (record.attached, record.conn)),
                Arc::clone(self),
                Arc::clone(shelf),
            );
            self.runtime
                .spawn(async move { fence.raise(&store, &shelf).await });
        }
        if is_orphan {
            (record.attached, record.detached_ms) = (0, now_ms());
        }
        let away_ms = now_ms().saturating_sub(record.detached_ms);
        let is_over = record.expiry_s != u32::MAX && away_ms >= u64::from(record.expiry_s) * 1_000;
        // While writes fail, expired sessions can still be deleted.
        if living.is_none() && !is_over {
            return;
        }
        let is_due = |will: &Will| is_over || away_ms >= u64::from(will.delay_s) * 1_000;
        let has_due_will = record.will.take_if(|will| is_due(will)).is_some();
        if !is_orphan && !is_over && !has_due_will {
            return;
        }
        let Some(original) = original else {
            return self.conclude(shelf, stored, &record, is_over).await;
        };
        if !has_due_will {
            // The new record no longer shows when its node failed.
            match self.seq_to_replace(shelf, stored, &original).await {
                Ok(Some(_)) => {}
                Ok(None) => record.will = None,
                Err(_) => return,
            }
            return self.conclude(shelf, stored, &record, is_over).await;
        }
        let key = (shelf.sessions.id(), stored.seq);
        let mut wills = self.wills.lock();
        if wills.len() < MAX_WILLS && wills.insert(key) {
            // Publish in a separate task, so that an unavailable destination does not hold up other sessions.
            let (store, shelf, stored) = (Arc::clone(self), Arc::clone(shelf), stored.clone());
            self.runtime.spawn(async move {
                if store.announce_stored(&shelf, &stored, &original).await {
                    store.conclude(&shelf, &stored, &record, is_over).await;
                }
                store.wills.lock().remove(&key);
            });
        }
    }

    /// Deletes a reviewed session if it has expired, and otherwise updates its record.
    async fn conclude(&self, shelf: &Shelf, stored: &StoredMessage, record: &Record, is_over: bool) {
        let account = &*shelf.account.name;
        if is_over {
            self.expired.fetch_add(1, Ordering::Relaxed);
            return self.forget(account, stored.seq).await;
        }
        if let Err(error) = self.rewrite(shelf, (&stored.subject, stored.seq), record).await {
            tracing::debug!(account, "failed to update a session record: {error}");
        }
    }

    /// Overwrites a session's record, unless it has changed since it was read.
    pub async fn rewrite(
        &self,
        shelf: &Shelf,
        (subject, seq): (&[u8], u64),
        record: &Record,
    ) -> Result<u64, Error> {
        let conditions = Conditions {
            expected_last_subject_seq: Some(seq),
            ..Conditions::default()
        };
        Ok(self
            .publish(&shelf.sessions, subject, (b"", &record.encode()), conditions)
            .await?
            .seq)
    }

    /// Reviews one session after a delay, when its will or expiry is due.
    pub async fn review_after(self: Arc<Self>, shelf: Arc<Shelf>, subject: Vec<u8>, after: Duration) {
        tokio::time::sleep(after).await;
        let filter = String::from_utf8_lossy(&subject);
        let found = self.last_of_each(&shelf.account.name, &filter).await;
        for stored in found.unwrap_or_default() {
            let Some(record) = Record::decode(&stored.payload) else {
                continue;
            };
            if record.attached == 0 {
                self.review(&shelf, &stored, record, Some(&HashSet::new())).await;
            }
        }
    }
}
