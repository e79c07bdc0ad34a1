//! What becomes of sessions without their clients: wills and expiry.
//!
//! One node looks after an account's sessions, the one that leads their stream. Each process with clients says now and then that
//! it lives, in the same stream: where that ends, its clients have `mqtt.return_grace` to come back by another node before their
//! wills go out.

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

/// Stored wills that are published at once. The others wait for the next pass.
const MAX_WILLS: usize = 4_096;
/// Below the prefix of sessions: one token more than any of them has.
const NODES: &str = "$MQTT.sess.node.";

/// Says for as long as there are clients' streams that this process lives, however long looks take.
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
            // Who does not say in time that it lives counts as gone.
            store.tick()
        };
        tokio::time::sleep(pause).await;
    }
}

impl Store {
    /// Reviews the sessions whose deadline has passed or whose process has failed. The index must be older than this call: the
    /// process of a later record may not be counted as living yet.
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

    /// Says that this process lives. Before it has, its clients count as gone.
    pub(crate) async fn say_alive(&self, sessions: &StreamRef) -> Result<(), Error> {
        let subject = format!("{NODES}{:016x}", self.start);
        let alive = (&b""[..], &b""[..]);
        self.publish(sessions, subject.as_bytes(), alive, Conditions::default())
            .await
            .map(drop)
    }

    /// Processes that have said lately that they live. `None`: none can, and who is silent is not gone for that.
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
        // A process may have lived for a third of the time since it said so last.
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

    /// Does what is due for a session whose client is gone. `living` is as [`Store::living`] says.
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
        // Where nothing can be written, something can still be removed.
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
            // An unavailable destination must not hold up other sessions.
            let (store, shelf, stored) = (Arc::clone(self), Arc::clone(shelf), stored.clone());
            self.runtime.spawn(async move {
                if store.announce_stored(&shelf, &stored, &original).await {
                    store.conclude(&shelf, &stored, &record, is_over).await;
                }
                store.wills.lock().remove(&key);
            });
        }
    }

    /// Removes a reviewed session if it is over, and otherwise updates its record.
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

    /// Writes a session's record anew, unless it has changed since it was read.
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

    /// Looks at one session when its will or its end is due.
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
