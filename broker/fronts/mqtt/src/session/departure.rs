//! The last writes of a closed connection. Each is conditional on the connection still owning its session.

use std::sync::Arc;
use std::time::Duration;

use mainstem_mqtt_store::fence::Fence;
use mainstem_mqtt_store::journal;
use mainstem_mqtt_store::presence::Presence;
use mainstem_mqtt_store::record::Record;
use mainstem_mqtt_store::store::{AccountStreams, SESSIONS, Store, session_subject};
use mainstem_mqtt_store::will::AuthorizedWill;
use mainstem_routing::is_transient;
use mainstem_streams::command::StreamId;
use mainstem_streams::{Error, Stored};
use tokio::sync::oneshot;

use crate::connection::Connection;
use crate::session::client::Client;
use crate::session::persistence;

/// Wills and expiries that are due within this time get a local timer. The leader's index covers all deadlines.
const MAX_TIMER_DELAY_S: u32 = 60;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The final writes of a closed connection. A new connection of the same client waits until it is dropped.
pub(crate) struct Departure {
    store: Arc<Store>,
    account_streams: Arc<AccountStreams>,
    key: (StreamId, Vec<u8>),
    /// The process ID and connection ID that identify the closed connection in the session record.
    owner: (u64, u64),
    /// The sequence of the connection's record, if known.
    seq: Option<u64>,
    submitted: Option<oneshot::Receiver<Result<Stored, Error>>>,
    /// The record stays attached to this process until the last write.
    _presence: Option<Presence>,
}

impl Drop for Departure {
    fn drop(&mut self) {
        let mut departing = self.store.departing();
        if departing.get(&self.key) == Some(&self.owner.1) {
            departing.remove(&self.key);
        }
    }
}

impl Departure {
    pub(crate) fn new(
        store: Arc<Store>,
        account_streams: Arc<AccountStreams>,
        client: &Client,
        conn: u64,
    ) -> Self {
        let key = (account_streams.sessions.id(), session_subject(&client.id));
        store.departing().insert(key.clone(), conn);
        Self {
            owner: (store.process_id, conn),
            seq: client.save_state.is_idle().then_some(client.save_state.seq),
            submitted: None,
            _presence: client.presence.clone(),
            store,
            account_streams,
            key,
        }
    }

    /// Publishes `will`, then stores `last` as the session's record, or deletes the record if there is nothing to keep.
    pub(crate) fn start(
        mut self,
        connection: &Connection,
        client: &Client,
        mut last: Record,
        will: Option<AuthorizedWill>,
    ) {
        // A retained value that is still in flight could overwrite one that the client publishes next through another node.
        let needs_fence = client.inbound.unresolved_retained > 0;
        // The session stays attached until the will and the fence are stored. This record's commit proves that the connection
        // was not replaced, and keeps the will across a crash.
        let attached = (will.is_some() || needs_fence).then(|| Record {
            attached_process: self.owner.0,
            conn: self.owner.1,
            will: will
                .as_ref()
                .map(AuthorizedWill::will)
                .or(last.will.as_ref())
                .cloned(),
            ..last.clone()
        });
        let must_keep = |record: &Record| record.expiry_s > 0 || record.will.is_some();
        // Submit the first write here rather than in the spawned task, so that a shutdown includes it.
        if let Some(first) = attached.as_ref().or(must_keep(&last).then_some(&last))
            && self.seq.is_some()
        {
            let ticket = || {
                let (ticket, outcome) = self.store.tickets.issue();
                self.submitted = Some(outcome);
                ticket
            };
            if let Err(error) = persistence::put(connection, client, &first.encode(), ticket) {
                tracing::debug!("failed to write a session record; will retry: {error}");
            }
        }
        self.store.runtime.clone().spawn(async move {
            if attached.is_some() && self.write(attached.as_ref()).await.is_none() {
                return;
            }
            if let (Some(will), Some(seq)) = (will, self.seq) {
                let fence = Fence::new(&self.store, self.owner);
                let announced = self.store.publish_will(
                    &self.account_streams,
                    &will,
                    (&self.key.1, seq),
                    fence.conditions(),
                );
                match Box::pin(announced).await {
                    Ok(()) | Err(Error::WrongLastSequence { .. }) => {}
                    Err(_) => last.will = Some(will.will().clone()),
                }
            }
            if needs_fence {
                Box::pin(self.raise_fence()).await;
            }
            let is_owner = self.write(must_keep(&last).then_some(&last)).await.is_some();
            let due_s = last
                .will
                .as_ref()
                .map_or(last.expiry_s, |will| will.delay_s.min(last.expiry_s));
            if is_owner && must_keep(&last) && last.attached_process == 0 && due_s <= MAX_TIMER_DELAY_S {
                let review = Arc::clone(&self.store).process_session_after(
                    Arc::clone(&self.account_streams),
                    self.key.1.clone(),
                    Duration::from_secs(due_s.into()),
                );
                self.store.runtime.spawn(review);
            }
        });
    }

    /// Fences the closed connection. Its pending retained values are ahead of the fence in this node's queue, so they are kept.
    async fn raise_fence(&self) {
        let fence = || Fence::new(&self.store, self.owner);
        while fence().raise(&self.store, &self.account_streams).await.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Replaces or removes the record, and returns its sequence. `None` if the connection no longer owns the session.
    async fn write(&mut self, record: Option<&Record>) -> Option<u64> {
        loop {
            match self.try_write(record).await {
                Ok(()) => return self.seq,
                Err(Error::WrongLastSequence { .. }) => return None,
                Err(error) if is_transient(&error) => {
                    self.seq = None;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => {
                    tracing::debug!("failed to update a session record: {error}");
                    return self.seq;
                }
            }
        }
    }

    async fn try_write(&mut self, record: Option<&Record>) -> Result<(), Error> {
        if let Some(outcome) = self.submitted.take() {
            self.seq = Some(outcome.await.unwrap_or(Err(Error::OutcomeUnknown))?.seq);
            return Ok(());
        }
        let store = &self.store;
        let account = &self.account_streams.account.name;
        let subject = &self.key.1;
        if self.seq.is_none() {
            store
                .streams
                .publishing()
                .await_prior_publishes(account, SESSIONS.name)
                .await;
            let row =
                journal::get(store.table(account, &SESSIONS), &String::from_utf8_lossy(subject)).await?;
            let is_own = |record: Record| (record.attached_process, record.conn) == self.owner;
            self.seq = row
                .filter(|row| Record::decode(&row.payload).is_some_and(is_own))
                .map(|row| row.seq);
        }
        match (self.seq, record) {
            (Some(seq), Some(record)) => {
                self.seq = Some(
                    store
                        .rewrite_record(&self.account_streams, (subject, seq), record)
                        .await?,
                )
            }
            (Some(seq), None) => store.try_remove(account, &SESSIONS, seq).await?,
            (None, _) => {}
        }
        Ok(())
    }
}
