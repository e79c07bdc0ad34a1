//! Removing a stored session.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_streams::Place;
use mainstem_streams::error::Error;
use tokio::time::Instant;

use super::directory::subject_of;
use crate::journal;
use crate::record::Record;
use crate::store::{SESSIONS, Store};

/// Time limit for the client's node to record the disconnect, and for publishing the will.
const PATIENCE: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(20);

/// Deletes a client's stored session once its node has detached it, if this node leads the session stream. Publishes its will,
/// as whenever a session ends. Returns whether there was a session.
///
/// # Errors
/// The session may or may not have been deleted.
pub async fn forget(store: &Arc<Store>, account: &Arc<Account>, client_id: &str) -> Result<bool, Error> {
    if store.streams.place(&account.name, SESSIONS.name) != Some(Place::Here) {
        return Ok(false);
    }
    let subject = subject_of(store, &account.name, client_id).await?;
    let until = Instant::now() + PATIENCE;
    let sessions = store.table(&account.name, &SESSIONS);
    let mut first = None;
    loop {
        store.streams.settle(&account.name, SESSIONS.name).await;
        let Some(stored) = journal::get(sessions, &subject).await? else {
            return Ok(first.is_some());
        };
        let record = Record::decode(&stored.payload).unwrap_or_default();
        let of = (record.attached, record.conn);
        if *first.get_or_insert(of) != of && record.attached != 0 {
            // The client has reconnected, so this record is a new session.
            return Ok(true);
        }
        if record.attached != 0 && Instant::now() < until {
            tokio::time::sleep(LOOK).await;
            continue;
        }
        if !sessions.remove(stored.seq).await? {
            continue;
        }
        if record.will.is_some() {
            let shelf = store.shelf(account).await?;
            let store = Arc::clone(store);
            // Retries for a full destination outlast the request.
            let announced = store
                .runtime
                .clone()
                .spawn(async move { store.announce_stored(&shelf, &stored, &record).await });
            let _ = tokio::time::timeout(PATIENCE, announced).await;
        }
        return Ok(true);
    }
}
