//! Cutting a client, and forgetting its session.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::Node;
use mainstem_core::account::{Account, AccountId};
use mainstem_streams::Place;
use mainstem_streams::error::Error;
use tokio::time::Instant;
use wire_mqtt::ReasonCode;

use super::directory::{connection_of, subject_of};
use crate::connection::{Local, WithClient};
use crate::error::CloseReason;
use crate::session::journal;
use crate::session::record::Record;
use crate::session::store::{SESSIONS, Store};

/// How long a client's node may take to write down that it is gone.
const PATIENCE: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(20);

/// Cuts the client at this node; how many connections that were. With `forget` its session ends with the connection.
pub async fn cut(node: &Node, account: AccountId, client_id: &str, forget: bool) -> usize {
    let client_id: Box<str> = client_id.into();
    let close = move |_: &_| {
        let Some(local) = Local::current() else { return 0 };
        let Some(pair) = connection_of(&local, account, &client_id).and_then(|conn| local.pair(conn)) else {
            return 0;
        };
        if forget {
            pair.connection.with_client(|client| client.expiry_s = 0);
        }
        pair.connection
            .close(CloseReason::code(ReasonCode::ADMINISTRATIVE_ACTION));
        1_usize
    };
    node.ask_all(close).await.into_iter().sum()
}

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
