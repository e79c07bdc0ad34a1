//! Publishes the wills of disconnected clients, and expires their sessions.
//!
//! The leader of an account's session stream does this. Each process with clients writes periodic heartbeats to the same
//! stream. If they stop, its clients have `mqtt.return_grace` to reconnect to another node before their wills are published.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mainstem_streams::StoredMessage;
use mainstem_streams::command::Conditions;
use mainstem_streams::error::Error;
use tokio::task::JoinSet;

use crate::admin::clients::count_backlog;
use crate::fence::Fence;
use crate::index::Index;
use crate::liveness::Liveness;
use crate::maintenance::{MAX_CONCURRENT_WRITES, join_tasks};
use crate::presence::HEARTBEAT_PREFIX;
use crate::record::Record;
use crate::store::{
    AccountStreams, DEFAULT_SESSION_EXPIRY_S, SESSIONS, Store, StoredSession, session_client_id,
};
use crate::will::Will;

/// Maximum number of stored wills being published at once. The others wait for the next pass.
const MAX_CONCURRENT_WILLS: usize = 4_096;
/// The least time for which a session without an expiry is kept.
const MIN_UNLIMITED_MS: u64 = DEFAULT_SESSION_EXPIRY_S as u64 * 1_000;

/// Waits until `at`, and then until the account's storage is filling up.
pub(crate) async fn wait_for_lack_of_room(
    store: &Weak<Store>,
    account_streams: &Weak<AccountStreams>,
    at: tokio::time::Instant,
) {
    tokio::time::sleep_until(at).await;
    while let Some((store, account_streams)) = Store::upgrade(store, account_streams)
        && !store.is_short_of_room(&account_streams)
    {
        let interval = store.tick_interval();
        drop((store, account_streams));
        tokio::time::sleep(interval).await;
    }
}

impl Store {
    /// Publishes the due wills of, and expires, the sessions whose deadline has passed or whose process has failed. `index` must
    /// have been refreshed before this call, because the process of a later record may not have a heartbeat yet.
    /// Returns whether there was nothing to do, and no other process to keep track of.
    pub(super) async fn process_due_sessions(
        self: &Arc<Self>,
        account_streams: &Arc<AccountStreams>,
        index: &Index,
        liveness: &mut Liveness,
    ) -> Result<bool, Error> {
        let now_ms = self.streams.clock().wall_ms();
        let mut due: Vec<u64> = index.due_sessions(now_ms).collect();
        if self.is_short_of_room(account_streams) {
            due.extend(index.unlimited_sessions(now_ms.saturating_sub(MIN_UNLIMITED_MS)));
        }
        if due.is_empty() && !self.has_other_processes(account_streams, index).await? {
            *liveness = Liveness::default();
            return Ok(true);
        }
        let living = self
            .live_processes(account_streams, liveness)
            .await?
            .map(Arc::new);
        if let Some(living) = &living {
            due.splice(..0, index.orphans(living));
        }
        let mut result = Ok(());
        for seqs in due.chunks(MAX_CONCURRENT_WRITES) {
            let mut reviews = JoinSet::new();
            for &seq in seqs {
                let store = Arc::clone(self);
                let account_streams = Arc::clone(account_streams);
                let living = living.clone();
                reviews.spawn(async move {
                    if let Some((stored, record)) =
                        store.session_at(&account_streams.account.name, seq).await?
                    {
                        store
                            .process_disconnected_session(
                                &account_streams,
                                &stored,
                                record,
                                living.as_deref(),
                            )
                            .await;
                    }
                    Ok(())
                });
            }
            result = result.and(join_tasks(reviews).await);
        }
        result.map(|()| false)
    }

    /// Whether another process has a heartbeat or an attached session.
    async fn has_other_processes(
        &self,
        account_streams: &AccountStreams,
        index: &Index,
    ) -> Result<bool, Error> {
        if index.has_sessions_attached_elsewhere(self.process_id) {
            return Ok(true);
        }
        let heartbeats = self.heartbeats(&account_streams.account.name).await?;
        Ok(heartbeats
            .iter()
            .any(|row| process_of(row) != Some(self.process_id)))
    }

    async fn heartbeats(&self, account: &str) -> Result<Vec<StoredMessage>, Error> {
        self.session_rows(account, &format!("{HEARTBEAT_PREFIX}*")).await
    }

    /// The time until the first session without an expiry can be discarded for lack of room, if there is one.
    pub(super) fn time_until_discardable(&self, index: &Index) -> Option<Duration> {
        let left_ms = index
            .oldest_unlimited_ms()
            .filter(|_| !self.has_max_expiry.load(Ordering::Relaxed))?;
        let wait_ms = (left_ms + MIN_UNLIMITED_MS).saturating_sub(self.streams.clock().wall_ms());
        Some(Duration::from_millis(wait_ms.min(MIN_UNLIMITED_MS)))
    }

    /// Whether sessions without an expiry get the default one, because the account's storage is filling up.
    fn is_short_of_room(&self, account_streams: &AccountStreams) -> bool {
        !self.has_max_expiry.load(Ordering::Relaxed)
            && self
                .streams
                .storage_quota(&account_streams.account.name)
                .is_half_used()
    }

    /// Returns the processes with a recent heartbeat, and deletes the heartbeats of the others. `None` if heartbeats cannot be
    /// written, in which case a missing one does not imply a failure.
    async fn live_processes(
        &self,
        account_streams: &AccountStreams,
        liveness: &mut Liveness,
    ) -> Result<Option<HashSet<u64>>, Error> {
        let account = &*account_streams.account.name;
        if self.write_heartbeat(&account_streams.sessions).await.is_err() {
            *liveness = Liveness::default();
            return Ok(None);
        }
        let heartbeats = self.heartbeats(account).await?;
        // Heartbeats are a third of the grace period apart, so a process may have outlived its last one by that much.
        let grace = Duration::from_millis(self.grace_ms.load(Ordering::Relaxed) / 3 * 4);
        let age = |row: &StoredMessage| {
            Duration::from_millis(
                self.streams
                    .clock()
                    .wall_ms()
                    .saturating_sub(row.timestamp_ns / 1_000_000),
            )
        };
        let ages = liveness.ages(heartbeats.iter().map(|row| (row.seq, age(row))), Instant::now());
        let mut living = HashSet::from([self.process_id]);
        for (stored, age) in heartbeats.into_iter().zip(ages) {
            let start = process_of(&stored);
            if age <= grace {
                living.extend(start);
            } else {
                account_streams
                    .last_heartbeats
                    .lock()
                    .extend(start.map(|start| (start, stored.timestamp_ns)));
                self.delete_session_row(account, stored.seq).await;
            }
        }
        Ok(Some(living))
    }

    /// Publishes the will of a disconnected session, or expires it, if that is due. `living` comes from
    /// [`Store::live_processes`].
    async fn process_disconnected_session(
        self: &Arc<Self>,
        account_streams: &Arc<AccountStreams>,
        stored: &StoredMessage,
        mut record: Record,
        living: Option<&HashSet<u64>>,
    ) {
        if record.attached_process != 0
            && living.is_none_or(|living| living.contains(&record.attached_process))
        {
            return;
        }
        let is_orphan = record.attached_process != 0;
        let original = record.will.is_some().then(|| record.clone());
        if is_orphan && record.conn != 0 {
            // The connection's node may only be paused, and the next connection will no longer find this one in the record.
            let fence = Fence::new(self, (record.attached_process, record.conn));
            let store = Arc::clone(self);
            let account_streams = Arc::clone(account_streams);
            self.runtime
                .spawn(async move { fence.raise(&store, &account_streams).await });
        }
        if is_orphan {
            (record.attached_process, record.detached_ms) = (0, self.streams.clock().wall_ms());
        }
        let offline_ms = self.streams.clock().wall_ms().saturating_sub(record.detached_ms);
        let expiry_s = match record.expiry_s {
            u32::MAX if self.is_short_of_room(account_streams) => DEFAULT_SESSION_EXPIRY_S,
            expiry_s => expiry_s,
        };
        let until_ms = record.detached_ms.saturating_add(u64::from(expiry_s) * 1_000);
        let is_expired =
            expiry_s == 0 || (expiry_s != u32::MAX && self.streams.clock().has_passed_ms(until_ms));
        // While writes fail, expired sessions can still be deleted.
        if living.is_none() && !is_expired {
            return;
        }
        let is_due = |will: &Will| is_expired || offline_ms >= u64::from(will.delay_s) * 1_000;
        let has_due_will = record.will.take_if(|will| is_due(will)).is_some();
        if !is_orphan && !is_expired && !has_due_will {
            return;
        }
        let Some(original) = original else {
            return self
                .delete_or_update_session(account_streams, stored, &record, is_expired)
                .await;
        };
        if !has_due_will {
            // Check now whether a retained will is obsolete, because the updated record will no longer identify the failed node.
            match self.seq_to_replace(account_streams, stored, &original).await {
                Ok(Some(_)) => {}
                Ok(None) => record.will = None,
                Err(_) => return,
            }
            return self
                .delete_or_update_session(account_streams, stored, &record, is_expired)
                .await;
        }
        let key = (account_streams.sessions.id(), stored.seq);
        let mut wills = self.wills_in_flight.lock();
        if wills.len() < MAX_CONCURRENT_WILLS && wills.insert(key) {
            // Publish in a separate task, so that an unavailable destination does not hold up other sessions.
            let store = Arc::clone(self);
            let account_streams = Arc::clone(account_streams);
            let stored = stored.clone();
            self.runtime.spawn(async move {
                if store
                    .publish_stored_will(&account_streams, &stored, &original)
                    .await
                {
                    store
                        .delete_or_update_session(&account_streams, &stored, &record, is_expired)
                        .await;
                }
                store.wills_in_flight.lock().remove(&key);
            });
        }
    }

    /// Deletes a disconnected session if it has expired, and otherwise stores its updated record.
    async fn delete_or_update_session(
        &self,
        account_streams: &AccountStreams,
        stored: &StoredMessage,
        record: &Record,
        is_expired: bool,
    ) {
        let account = &*account_streams.account.name;
        if is_expired {
            return self.expire_session(account, stored, record).await;
        }
        if let Err(error) = self
            .rewrite_record(account_streams, (&stored.subject, stored.seq), record)
            .await
        {
            tracing::debug!(account, "failed to update a session record: {error}");
        }
    }

    async fn expire_session(&self, account: &str, stored: &StoredMessage, record: &Record) {
        // Count first: once the session is gone, its messages can be removed.
        let undelivered = self.count_undelivered(account, record).await;
        if let Err(error) = self.try_remove(account, &SESSIONS, stored.seq).await {
            tracing::debug!(account, "failed to delete an expired session: {error}");
            return;
        }
        let client_id = session_client_id(&stored.subject);
        let client_id = client_id.as_deref().or(record.extension.client_id.as_deref());
        self.report_expiry(account, client_id.unwrap_or_default(), record, undelivered);
    }

    /// Reports a session that its client has found expired, and replaces before it is deleted.
    pub fn report_replaced_expired(self: &Arc<Self>, account: Box<str>, client_id: Box<str>, record: Record) {
        let store = Arc::clone(self);
        self.runtime.spawn(async move {
            let undelivered = store.count_undelivered(&account, &record).await;
            store.report_expiry(&account, &client_id, &record, undelivered);
        });
    }

    /// Counts the messages that a persistent session has not received or not acknowledged.
    async fn count_undelivered(&self, account: &str, record: &Record) -> Result<u64, Error> {
        if record.expiry_s == 0 || record.extension.has_ended {
            return Ok(0);
        }
        let filters: Vec<_> = record.stored_filters().collect();
        let unacknowledged = record
            .in_flight
            .iter()
            .filter(|delivery| !delivery.is_released)
            .count();
        Ok(count_backlog(self, account, &filters, record.cursor).await? + unacknowledged as u64)
    }

    fn report_expiry(
        &self,
        account: &str,
        client_id: &str,
        record: &Record,
        undelivered: Result<u64, Error>,
    ) {
        self.expired_sessions.fetch_add(1, Ordering::Relaxed);
        let cause = if record.expiry_s == u32::MAX {
            "its client has been away for over a week, and half of the account's or the node's max_store is used"
        } else {
            "its expiry interval has passed"
        };
        match undelivered {
            Ok(0) => {}
            Ok(lost) => {
                self.messages_of_expired_sessions
                    .fetch_add(lost, Ordering::Relaxed);
                tracing::warn!(
                    account,
                    client_id,
                    lost,
                    "an MQTT session expired with undelivered messages: {cause}"
                );
            }
            Err(error) => {
                tracing::warn!(account, client_id, %error, "an MQTT session expired, and its messages cannot be counted: {cause}");
            }
        }
    }

    /// Detaches a session from the connection that its record names, so that this connection can no longer replace the record.
    ///
    /// # Errors
    /// [`Error::WrongLastSequence`] if the record has changed since it was read.
    pub async fn detach(
        &self,
        account_streams: &AccountStreams,
        subject: &[u8],
        session: &mut StoredSession,
    ) -> Result<(), Error> {
        let record = &mut session.record;
        // The detached record no longer identifies the failed node, so an obsolete will must be discarded now.
        if record.will.as_ref().is_some_and(|will| will.retain) {
            let row = self
                .session_at(&account_streams.account.name, session.seq)
                .await?;
            let (stored, _) = row.ok_or(Error::NotAvailable)?;
            if self
                .seq_to_replace(account_streams, &stored, record)
                .await?
                .is_none()
            {
                record.will = None;
            }
        }
        record.attached_process = 0;
        record.detached_ms = self.streams.clock().wall_ms();
        session.seq = self
            .rewrite_record(account_streams, (subject, session.seq), record)
            .await?;
        Ok(())
    }

    /// Overwrites a session's record, unless it has changed since it was read.
    #[crate::boxed]
    pub async fn rewrite_record(
        &self,
        account_streams: &AccountStreams,
        (subject, seq): (&[u8], u64),
        record: &Record,
    ) -> Result<u64, Error> {
        let conditions = Conditions {
            expected_last_subject_seq: Some(seq),
            ..Conditions::default()
        };
        Ok(self
            .publish(
                &account_streams.sessions,
                subject,
                (b"", &record.encode()),
                conditions,
            )
            .await?
            .seq)
    }

    /// Waits for `after`, then publishes the will of one offline session or expires it, if that is due.
    #[crate::boxed]
    pub async fn process_session_after(
        self: Arc<Self>,
        account_streams: Arc<AccountStreams>,
        subject: Vec<u8>,
        after: Duration,
    ) {
        tokio::time::sleep(after).await;
        let filter = String::from_utf8_lossy(&subject);
        let found = self.session_rows(&account_streams.account.name, &filter).await;
        for stored in found.unwrap_or_default() {
            let Some(record) = Record::decode(&stored.payload) else {
                continue;
            };
            if record.attached_process == 0 {
                self.process_disconnected_session(&account_streams, &stored, record, Some(&HashSet::new()))
                    .await;
            }
        }
    }
}

/// The process that wrote a heartbeat.
fn process_of(heartbeat: &StoredMessage) -> Option<u64> {
    let name = heartbeat.subject.get(HEARTBEAT_PREFIX.len()..)?;
    u64::from_str_radix(std::str::from_utf8(name).ok()?, 16).ok()
}
