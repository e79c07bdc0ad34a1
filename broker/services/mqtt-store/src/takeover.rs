//! Session takeover between nodes. The old node closes the client's connection and saves its progress.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_core::{ImportContext, Injection, Node, Run, Source, Tap};
use mainstem_record::{Reader, Writer};
use mainstem_streams::error::Error;
use tokio::time::Instant;

use crate::Connections;
use crate::fence::Fence;
use crate::presence::Presence;
use crate::store::{AccountStreams, Store, StoredSession};

/// Subject of takeover requests between nodes.
pub(crate) const SUBJECT: &[u8] = b"$MQTT.taken";
/// Time limit for the old node to hand the session over. A dead node never does.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Closes this process's connections on a takeover request.
pub(crate) struct TakeoverTap {
    pub(crate) node: Arc<Node>,
    /// As [`Store::process_id`].
    pub(crate) process_id: u64,
    pub(crate) connections: &'static dyn Connections,
}

impl Tap for TakeoverTap {
    fn take(&self, _source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        for entry in run.entries {
            let mut reader = Reader::new(run.body(entry));
            let (Ok(process_id), Ok(conn)) = (reader.u64(), reader.u64()) else {
                continue;
            };
            if process_id != self.process_id {
                continue;
            }
            let connections = self.connections;
            for worker in 0..self.node.worker_count() {
                self.node
                    .call(worker, move |_| connections.close_for_takeover(conn));
            }
        }
    }

    fn is_shared(&self) -> bool {
        true
    }
}

/// What a connecting client needs from the store.
pub struct OpenedSession {
    pub account_streams: Arc<AccountStreams>,
    pub presence: Presence,
    pub stored: Option<StoredSession>,
}

impl Store {
    /// Opens the account's streams and takes over the client's stored session, if any.
    pub async fn open_session(
        self: &Arc<Self>,
        account: &Arc<Account>,
        client_id: &str,
        user: &str,
    ) -> Result<OpenedSession, Error> {
        let account_streams = match self.account_streams(account).await {
            // A replica does not have a stream that was just created yet.
            Err(Error::StreamNotFound) => return Err(Error::NotAvailable),
            opened => opened?,
        };
        let opened = async {
            let presence = self.presence(&account_streams).await?;
            Ok((
                presence,
                self.take_over_session(&account_streams, client_id, user).await?,
            ))
        };
        match opened.await {
            Err(Error::StreamNotFound) => {
                self.invalidate_account_streams(&account.name);
                Err(Error::NotAvailable)
            }
            opened => {
                let (presence, mut stored) = opened?;
                if let Some(stored) = &mut stored {
                    self.limit_backlog_on_resume(&account_streams, client_id, &mut stored.record)
                        .await;
                }
                Ok(OpenedSession {
                    account_streams,
                    presence,
                    stored,
                })
            }
        }
    }

    /// Loads a client's session after its current node has handed it over, or fences that connection on timeout. Another user's
    /// session is not taken over.
    async fn take_over_session(
        &self,
        account_streams: &AccountStreams,
        client_id: &str,
        user: &str,
    ) -> Result<Option<StoredSession>, Error> {
        let started = Instant::now();
        let stored = self.load_session(account_streams, client_id).await?;
        let same_user = stored.as_ref().filter(|stored| stored.record.belongs_to(user));
        let Some(attachment) = same_user.map(|stored| (stored.record.attached_process, stored.record.conn))
        else {
            return Ok(stored);
        };
        // A stopping node records no connection, having already released the session.
        if attachment.0 == 0
            || attachment.1 == 0
            || (attachment.0 != self.process_id && !self.streams.is_clustered())
        {
            return Ok(stored);
        }
        // The lookup has already waited for this node's old connection.
        if attachment.0 == self.process_id && started.elapsed() >= HANDOVER_TIMEOUT {
            return Fence::new(self, attachment)
                .raise(self, account_streams)
                .await
                .map(|()| stored);
        }
        let mut payload = Vec::new();
        payload.put_u64(attachment.0);
        payload.put_u64(attachment.1);
        let mut injection = Injection::new(&account_streams.account).deliver_to_taps();
        injection.push(SUBJECT, SUBJECT, b"", b"", &payload);
        self.node.inject(injection);
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let stored = self.load_session(account_streams, client_id).await?;
            let is_still_attached = stored
                .as_ref()
                .is_some_and(|stored| (stored.record.attached_process, stored.record.conn) == attachment);
            if !is_still_attached {
                return Ok(stored);
            }
            if Instant::now() >= deadline {
                return Fence::new(self, attachment)
                    .raise(self, account_streams)
                    .await
                    .map(|()| stored);
            }
        }
    }
}
