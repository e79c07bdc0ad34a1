//! Repeats a write of the session record that a failover interrupted, so that the client stays connected.
//!
//! Every attempt has the same bytes and the same condition, so at most one takes effect. If an attempt fails its condition, the
//! stored row shows whether an earlier one succeeded or another connection took the session over.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_core::Conn;
use mainstem_mqtt_store::outcomes::TicketKind;
use mainstem_mqtt_store::store::{SESSIONS, Store, session_subject};
use mainstem_routing::is_transient;
use mainstem_streams::Error;

use crate::connection::{Connection, WithClient, spawn_then};
use crate::publish::storing;
use crate::session::persistence;

/// How long a write is retried after its first failure. This outlasts a leader election. If the node is still cut off after that,
/// the client is better served by another node.
const RETRY_PERIOD: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A session record whose write is in progress.
pub(super) struct PendingRecord {
    row: Vec<u8>,
    /// When retries stop. Set when the write first fails.
    deadline: Option<Instant>,
}

impl PendingRecord {
    pub(super) fn new(row: Vec<u8>) -> Self {
        Self { row, deadline: None }
    }
}

/// Handles a failed write of the session record. Returns false if the failure is final, and true if an outcome follows later.
pub(super) fn on_failure(connection: &Connection, conn: &Rc<Conn>, error: &Error) -> bool {
    // Do not retry for a client that is still connecting: it is refused, and tries the next node.
    let is_connected = connection.session.borrow().is_connack_sent;
    let Some(store) = connection.local.front.store().filter(|_| is_connected) else {
        return false;
    };
    let is_retried = connection.with_client(|client| {
        let pending = client.save_state.pending.as_mut()?;
        if is_transient(error) {
            let deadline = *pending
                .deadline
                .get_or_insert_with(|| Instant::now() + RETRY_PERIOD);
            return (Instant::now() < deadline).then(|| write_again(&store, connection, conn));
        }
        let (&Error::WrongLastSequence { last }, Some(deadline)) = (error, pending.deadline) else {
            return None;
        };
        let lookup = find_own_row(
            Arc::clone(&store),
            client.account_streams.as_ref()?.account.name.to_string(),
            String::from_utf8_lossy(&session_subject(&client.id)).into_owned(),
            std::mem::take(&mut pending.row),
            deadline,
        );
        client.save_state.pending = None;
        spawn_then(&store, (connection, conn), lookup, move |open, found| {
            if let Some((connection, conn)) = open {
                let outcome = found.and_then(|seq| seq.ok_or(Error::WrongLastSequence { last }));
                persistence::on_outcome(connection, conn, &outcome);
            }
        });
        Some(())
    });
    is_retried.flatten().is_some()
}

/// Retries the write after a delay. The retry runs on the worker and only while the connection is open, so that it cannot follow
/// the writes made at disconnect.
fn write_again(store: &Store, connection: &Connection, conn: &Rc<Conn>) {
    let delay = async { tokio::time::sleep(RETRY_DELAY).await };
    spawn_then(store, (connection, conn), delay, |open, ()| {
        let Some((connection, conn)) = open else { return };
        let ticket = storing::ticket(connection, conn, TicketKind::Record, 0);
        let submitted = connection.with_client(|client| {
            let pending = client.save_state.pending.as_ref()?;
            Some(persistence::put(connection, client, &pending.row, || ticket))
        });
        if let Some(Err(error)) = submitted.flatten() {
            persistence::on_outcome(connection, conn, &Err(error));
        }
    });
}

/// Returns the sequence of the stored session record if it equals `row`. A record identifies the connection that wrote it.
async fn find_own_row(
    store: Arc<Store>,
    account: String,
    subject: String,
    row: Vec<u8>,
    deadline: Instant,
) -> Result<Option<u64>, Error> {
    loop {
        let found = store.table(&account, &SESSIONS).get(&subject).await;
        if !found.as_ref().is_err_and(is_transient) || Instant::now() >= deadline {
            return Ok(found?
                .filter(|stored| stored.payload == row)
                .map(|stored| stored.seq));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
