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

/// How long a client's node may take to write down that it is gone.
const PATIENCE: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(20);

/// Removes what is kept of a client, after its node has let it go, if this node answers for it; whether there was anything. Its
/// will goes out, as it does whenever a session ends.
///
/// # Errors
/// It is not known whether it was removed.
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
            // The client is back, and has another one.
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
