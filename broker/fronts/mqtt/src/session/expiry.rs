//! What becomes of sessions without their clients: wills, expiry, and messages that nobody waits for any more.
//!
//! One node looks after an account's sessions, the one that leads their stream. Each process with clients says now and then that
//! it lives, in the same stream: where that ends, its clients have `mqtt.return_grace` to come back by another node before their
//! wills go out.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use mainstem_streams::command::Conditions;
use mainstem_streams::error::Error;
use mainstem_streams::{Place, StoredMessage, StreamRef};

use crate::consume::message::now_ms;
use crate::publish::will::Will;
use crate::session::fence::Fence;
use crate::session::journal;
use crate::session::record::Record;
use crate::session::retention::Waiting;
use crate::session::store::{MESSAGES, SESSIONS, Shelf, Store};

/// Time between two looks. There are three at least in the time that clients have to come back.
const LOOK: Duration = Duration::from_secs(5);
/// A look may take so much of the time; it comes less often where there are many sessions.
const SHARE: u32 = 20;
/// Messages stay for so many looks at least: for clients whose sessions end with their connections.
const LOOKS_KEPT: usize = 12;
/// Stored wills that are published at once. The others wait for the next pass.
const MAX_WILLS: usize = 4_096;
/// Below the prefix of sessions: one token more than any of them has.
const NODES: &str = "$MQTT.sess.node.";

/// What earlier looks at an account have seen.
#[derive(Default)]
struct Seen {
    /// Where the stream of messages ended.
    ends: VecDeque<u64>,
    /// Every session was done with all messages below this.
    lowest: Option<u64>,
    /// As [`Waiting::unclaimed`].
    unclaimed: Vec<Vec<u8>>,
    /// Groups without members.
    empty_groups: HashSet<Box<str>>,
    /// Since when processes could say here that they live, in milliseconds since the Unix epoch; 0: this node did not listen.
    heard_since_ms: u64,
}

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
            LOOK.min(Duration::from_millis(store.grace_ms.load(Ordering::Relaxed) / 3))
        };
        tokio::time::sleep(pause).await;
    }
}

/// Looks after sessions for as long as there is a store.
pub(crate) async fn run(store: Weak<Store>) {
    let mut accounts: HashMap<Box<str>, Seen> = HashMap::new();
    let mut pause = Duration::from_secs(1);
    loop {
        tokio::time::sleep(pause).await;
        let Some(store) = store.upgrade() else { return };
        let look = Duration::from_millis(store.grace_ms.load(Ordering::Relaxed) / 3);
        let began = std::time::Instant::now();
        for shelf in store.shelves() {
            let account = &*shelf.account.name;
            let seen = accounts.entry(account.into()).or_default();
            if let Err(error) = store.look_after(&shelf, seen).await {
                tracing::debug!(account, "MQTT session maintenance failed; will retry: {error}");
            }
        }
        pause = LOOK.max(began.elapsed() * SHARE).min(look);
    }
}

impl Store {
    async fn look_after(self: &Arc<Self>, shelf: &Arc<Shelf>, seen: &mut Seen) -> Result<(), Error> {
        let account = &*shelf.account.name;
        // Two nodes may lead these streams: each looks after its own.
        let has_sessions = self.streams.place_of(&shelf.sessions) == Place::Here;
        let has_messages = self.streams.place_of(&shelf.messages) == Place::Here;
        if !has_sessions {
            shelf.away.store(0, Ordering::Relaxed);
            seen.heard_since_ms = 0;
        }
        if !has_messages {
            seen.ends.clear();
            seen.empty_groups.clear();
        }
        if !has_sessions && !has_messages {
            return Ok(());
        }
        // First: the process of a later record may have begun after those that live were counted.
        let known_end = self.end_of(account, &SESSIONS).await?;
        let living = match has_sessions {
            true => self.living(shelf, &mut seen.heard_since_ms).await?,
            false => None,
        };
        let end = match has_messages {
            true => self.end_of(account, &MESSAGES).await?,
            false => 0,
        };
        let sweeps_below = seen.ends.front().filter(|_| seen.ends.len() >= LOOKS_KEPT);
        let sweeps_below = sweeps_below.map(|old| old + 1);
        let mut waiting = match sweeps_below.filter(|most| seen.lowest.is_some_and(|lowest| lowest < *most)) {
            Some(most) => Waiting::for_subjects(self.subjects_to_sweep(account, &seen.unclaimed).await, most),
            None => Waiting::default(),
        };
        let (mut sessions, mut away) = (self.sessions(account), 0);
        let (table, mut journals) = (self.table(account, &SESSIONS), journal::Collector::default());
        while let Some(stored) = sessions.next().await? {
            journals.add(&stored);
            let Some(stored) = journal::resolve(table, stored).await? else {
                continue;
            };
            let Some(record) = Record::decode(&stored.payload) else {
                continue;
            };
            waiting.add(&record);
            if stored.seq > known_end {
                continue;
            }
            away += u64::from(record.attached == 0);
            let is_new = has_messages && self.shorten_kept(shelf, &stored, &record, end).await;
            // What is due for it is done at the next look.
            if has_sessions && !is_new {
                self.review(shelf, &stored, record, living.as_ref()).await;
            }
        }
        if has_sessions {
            shelf.away.store(away, Ordering::Relaxed);
            if let Err(error) = journals.purge(table).await {
                tracing::debug!(
                    account,
                    "failed to remove subscription journals; will retry: {error}"
                );
            }
        }
        if !has_messages {
            return Ok(());
        }
        self.look_at_groups(shelf, &mut waiting, &mut seen.empty_groups)
            .await?;
        seen.lowest = waiting.lowest();
        seen.unclaimed = std::mem::take(&mut waiting.unclaimed);
        let Some(most) = sweeps_below else {
            seen.ends.push_back(end);
            return Ok(());
        };
        seen.ends.clear();
        self.sweep(account, waiting, most).await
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
                    .unwrap_or_else(PoisonError::into_inner)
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
        let mut wills = self.wills.lock().unwrap_or_else(PoisonError::into_inner);
        if wills.len() < MAX_WILLS && wills.insert(key) {
            // An unavailable destination must not hold up other sessions.
            let (store, shelf, stored) = (Arc::clone(self), Arc::clone(shelf), stored.clone());
            self.runtime.spawn(async move {
                if store.announce_stored(&shelf, &stored, &original).await {
                    store.conclude(&shelf, &stored, &record, is_over).await;
                }
                store
                    .wills
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .remove(&key);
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
    pub(crate) async fn rewrite(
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
    pub(crate) async fn review_after(self: Arc<Self>, shelf: Arc<Shelf>, subject: Vec<u8>, after: Duration) {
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
