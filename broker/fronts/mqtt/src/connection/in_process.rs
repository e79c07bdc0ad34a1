//! In-process clients, such as bridges. Each has its own in-memory pipe and skips authentication.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use front_common::embedded;
use mainstem_core::account::Account;
use mainstem_core::auth::Principal;
use mainstem_mqtt_store::admin::clients;
use mainstem_mqtt_store::journal;
use mainstem_mqtt_store::message::is_cursor_seq;
use mainstem_mqtt_store::record::Record;
use mainstem_mqtt_store::store::{SESSIONS, session_subject};
use mainstem_net::Pipe;
use mainstem_streams::error::Error;
use mainstem_streams::{InfoOptions, LeaderLocation};

use crate::connection::dispatch::Session;
use crate::connection::{Connection, Local, WithClient};
use crate::front::Front;
use crate::session::persistence;

/// The owner of in-process sessions. It cannot collide with a configured user, whose name has no spaces.
pub(crate) const IN_PROCESS_USER: &str = "a part of the broker";
/// Placeholder peer address that marks in-process connections. No real connection can have it.
const IN_PROCESS_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The node that runs an account's singleton tasks, which is the leader of its session stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionLeader {
    ThisNode,
    OtherNode,
    /// The stream has no leader at the moment.
    Leaderless,
}

/// The state that a client finds when it resumes its session.
#[derive(Clone, Debug, Default)]
pub struct SessionSummary {
    /// The session's topic filters, with their QoS.
    pub filters: Vec<(String, u8)>,
    /// Packet IDs of the QoS 2 messages that it has published and not yet released.
    pub received: Vec<u16>,
}

/// Whether the connection was made by [`Front::connect_in_process`].
pub(crate) fn is_in_process(connection: &Connection) -> bool {
    connection.info.peer == IN_PROCESS_ADDR
}

/// The principal of clients inside this process.
pub(crate) fn principal(account: Arc<Account>) -> Principal {
    Principal::service(IN_PROCESS_USER, account, None)
}

impl Front {
    /// Opens a connection to this frontend that needs no listener, password or permissions. The user name in CONNECT selects
    /// the account.
    pub fn connect_in_process(self: &Arc<Self>) -> Pipe {
        embedded::connect_from::<Session>(self, IN_PROCESS_ADDR, None)
    }

    /// Locates the leader of an account's session stream, creating the streams if necessary.
    #[crate::boxed]
    pub async fn session_leader(&self, account: &str) -> SessionLeader {
        // A standalone node without storage.
        let Some(store) = self.store() else {
            return SessionLeader::ThisNode;
        };
        if !store.streams.is_enabled(account) && !store.streams.is_clustered() {
            return SessionLeader::ThisNode;
        }
        if store
            .streams
            .cluster()
            .leader_location_by_name(account, SESSIONS.name)
            .is_none()
        {
            let account = self.node.accounts.get_or_create(account);
            if let Err(error) = store.account_streams(&account).await {
                tracing::debug!(
                    account = account.name,
                    "session store is not available yet: {error}"
                );
            }
        }
        match store
            .streams
            .cluster()
            .leader_location_by_name(account, SESSIONS.name)
        {
            Some(LeaderLocation::Local) => SessionLeader::ThisNode,
            Some(LeaderLocation::Remote(_)) => SessionLeader::OtherNode,
            Some(LeaderLocation::Unknown) | None => SessionLeader::Leaderless,
        }
    }

    /// Identifies this cluster by the creation time of the account's session stream, which is the same on all nodes and across
    /// restarts. `None` without storage.
    #[crate::boxed]
    pub async fn cluster_fingerprint(&self, account: &str) -> Option<u64> {
        let store = self.store_for(account)?;
        let options = InfoOptions::default();
        let info = store.streams.stream_info(account, SESSIONS.name, &options);
        Some(info.await.ok()?.created_ns)
    }

    /// Returns a session's subscriptions and unreleased packet IDs.
    pub async fn session_summary(&self, account: &str, client_id: &str) -> SessionSummary {
        let record = self.session_record(account, client_id).await.unwrap_or_default();
        let filters = record.subscriptions.into_iter();
        SessionSummary {
            filters: filters
                .map(|(filter, options)| (filter.into(), options.qos as u8))
                .collect(),
            received: record.received_qos2.into_iter().map(|(id, _)| id).collect(),
        }
    }

    /// Counts a session's unacknowledged messages. The count may include its own publishes that `no_local` suppresses. `None` if
    /// this node cannot count them now.
    pub async fn session_backlog(&self, account: &str, client_id: &str) -> Option<u64> {
        match self.session_record(account, client_id).await {
            Some(record) => {
                let unsent = self.unsent_messages(account, &record).await.ok()?;
                Some(unsent + record.in_flight.len() as u64)
            }
            None => Some(0),
        }
    }

    #[crate::boxed]
    async fn unsent_messages(&self, account: &str, record: &Record) -> Result<u64, Error> {
        let Some(store) = self.store_for(account) else {
            return Ok(0);
        };
        let filters: Vec<Vec<u8>> = record.stored_filters().collect();
        clients::count_backlog(&store, account, &filters, record.cursor).await
    }

    /// A session's current record: from its connection if the client is connected to this node, or else as stored.
    #[crate::boxed]
    async fn session_record(&self, account: &str, client_id: &str) -> Option<Record> {
        let key = (self.node.accounts.get_or_create(account).id, client_id.into());
        let read_record = move |_: &_| {
            let local = Local::current()?;
            let conn = *local.state.clients.borrow().get(&key)?;
            let connection = local.pair(conn)?.connection;
            connection.with_client(|client| persistence::record(&connection, client))
        };
        if let Some(record) = self
            .node
            .query_workers(read_record)
            .await
            .into_iter()
            .flatten()
            .next()
        {
            return Some(record);
        }
        let store = self.store_for(account)?;
        let key = String::from_utf8_lossy(&session_subject(client_id)).into_owned();
        let stored = journal::get(store.table(account, &SESSIONS), &key).await;
        Record::decode(&stored.ok()??.payload)
    }

    /// Starts writing a connected session's unsaved acknowledgements, so that a crash does not redeliver their messages.
    #[crate::boxed]
    pub async fn save_acknowledgements(&self, account: &str, client_id: &str) {
        let key = (self.node.accounts.get_or_create(account).id, client_id.into());
        let save = move |_: &_| {
            let local = Local::current()?;
            let conn = *local.state.clients.borrow().get(&key)?;
            let pair = local.pair(conn)?;
            if pair
                .connection
                .with_client(|client| std::mem::take(&mut client.outbox.unsaved_acks))?
                > 0
            {
                persistence::save(&pair.connection, &pair.conn, None);
                local.state.batch.borrow_mut().send();
            }
            Some(())
        };
        self.node.query_workers(save).await;
    }

    /// Whether a session has acknowledged all its messages up to the sequence `last`.
    pub async fn has_delivered(&self, account: &str, client_id: &str, last: u64) -> bool {
        self.session_record(account, client_id)
            .await
            .is_some_and(|record| {
                let is_read = record.cursor > last || record.stored_filters().next().is_none();
                is_read
                    && record
                        .in_flight
                        .iter()
                        .all(|open| !is_cursor_seq(open.seq) || open.seq > last)
            })
    }
}
