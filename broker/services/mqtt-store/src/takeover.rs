//! Session takeover between nodes. The old node closes the client's connection and saves its progress.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_core::{Injection, Node, Run, Source, Tap};
use mainstem_record::{Reader, Writer};
use mainstem_streams::error::Error;
use tokio::time::Instant;

use crate::Connections;
use crate::fence::Fence;
use crate::store::{Known, Shelf, Store};

/// Subject of takeover requests between nodes.
pub(crate) const SUBJECT: &[u8] = b"$MQTT.taken";
/// Time limit for the old node to hand the session over. A dead node never does.
pub const PATIENCE: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(10);
/// How long a CONNECT waits for format 5 to be activated.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Closes this process's connections on a takeover request.
pub(crate) struct LetGo {
    pub(crate) node: Arc<Node>,
    /// As [`Store::process_id`].
    pub(crate) start: u64,
    pub(crate) connections: &'static dyn Connections,
}

impl Tap for LetGo {
    fn take(&self, _source: Source, run: &Run<'_>) {
        for entry in run.entries {
            let mut reader = Reader::new(run.body(entry));
            let (Ok(start), Ok(conn)) = (reader.u64(), reader.u64()) else {
                continue;
            };
            if start != self.start {
                continue;
            }
            let connections = self.connections;
            for worker in 0..self.node.worker_count() {
                self.node.call(worker, move |_| connections.hand_over(conn));
            }
        }
    }

    fn is_shared(&self) -> bool {
        true
    }
}

impl Store {
    /// Opens the account's streams and takes over the client's stored session, if any.
    pub async fn open(
        self: &Arc<Self>,
        account: &Arc<Account>,
        client_id: &str,
        user: &str,
    ) -> Result<(Arc<Shelf>, Option<Known>), Error> {
        let shelf = self.shelf(account).await?;
        // Record extensions, fences and the writers of retained values need format 5. A session also works without them.
        let _ = tokio::time::timeout(ACTIVATION_TIMEOUT, self.streams.level_5()).await;
        match self.call_back(&shelf, client_id, user).await {
            Err(Error::StreamNotFound) => {
                self.forget_shelf(&account.name);
                Err(Error::NotAvailable)
            }
            known => {
                let mut known = known?;
                if let Some(known) = &mut known {
                    self.shorten_now(&account.name, &mut known.record).await;
                }
                Ok((shelf, known))
            }
        }
    }

    /// Loads a client's session after its current node has handed it over, or fences that connection on timeout. Another user's
    /// session is not taken over.
    async fn call_back(&self, shelf: &Shelf, client_id: &str, user: &str) -> Result<Option<Known>, Error> {
        let started = Instant::now();
        let known = self.known(shelf, client_id).await?;
        let own = known.as_ref().filter(|known| *known.record.user == *user);
        let Some(there) = own.map(|known| (known.record.attached, known.record.conn)) else {
            return Ok(known);
        };
        // A stopping node records no connection, having already released the session.
        if there.0 == 0 || there.1 == 0 || (there.0 != self.start && !self.streams.is_clustered()) {
            return Ok(known);
        }
        // The lookup has already waited for this node's old connection.
        if there.0 == self.start && started.elapsed() >= PATIENCE {
            return Fence::of(self, there).raise(self, shelf).await.map(|()| known);
        }
        let mut payload = Vec::new();
        payload.put_u64(there.0);
        payload.put_u64(there.1);
        let mut injection = Injection::new(&shelf.account).captured();
        injection.push(SUBJECT, SUBJECT, b"", b"", &payload);
        self.node.inject(injection);
        let until = Instant::now() + PATIENCE;
        loop {
            tokio::time::sleep(LOOK).await;
            let known = self.known(shelf, client_id).await?;
            let is_there = known
                .as_ref()
                .is_some_and(|known| (known.record.attached, known.record.conn) == there);
            if !is_there {
                return Ok(known);
            }
            if Instant::now() >= until {
                return Fence::of(self, there).raise(self, shelf).await.map(|()| known);
            }
        }
    }
}
