//! Deletes a stored session.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_streams::LeaderLocation;
use mainstem_streams::error::Error;
use tokio::time::Instant;

use super::directory::resolve_session_subject;
use crate::journal;
use crate::record::Record;
use crate::store::{SESSIONS, Store};

/// Time limit for the client's node to record the disconnect, and for publishing the will.
const DETACH_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Deletes a client's stored session once its node has detached it, if this node leads the session stream. Publishes its will,
/// as whenever a session ends. Returns whether there was a session.
///
/// # Errors
/// The session may or may not have been deleted.
#[crate::boxed]
pub async fn delete_session(
    store: &Arc<Store>,
    account: &Arc<Account>,
    client_id: &str,
) -> Result<bool, Error> {
    if store
        .streams
        .cluster()
        .leader_location_by_name(&account.name, SESSIONS.name)
        != Some(LeaderLocation::Local)
    {
        return Ok(false);
    }
    let subject = resolve_session_subject(store, &account.name, client_id).await?;
    let deadline = Instant::now() + DETACH_TIMEOUT;
    let sessions = store.table(&account.name, &SESSIONS);
    let mut first = None;
    loop {
        store
            .streams
            .publishing()
            .await_prior_publishes(&account.name, SESSIONS.name)
            .await;
        let Some(stored) = journal::get(sessions, &subject).await? else {
            return Ok(first.is_some());
        };
        let record = Record::decode(&stored.payload).unwrap_or_default();
        let attachment = (record.attached_process, record.conn);
        if *first.get_or_insert(attachment) != attachment && record.attached_process != 0 {
            // The client has reconnected, so this record is a new session.
            return Ok(true);
        }
        if record.attached_process != 0 && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        if !sessions.remove(stored.seq).await? {
            continue;
        }
        if record.will.is_some() {
            let account_streams = store.account_streams(account).await?;
            let store = Arc::clone(store);
            // Publishes the will in a separate task, because retries against a full destination can outlast this request.
            let will_task = store.runtime.clone().spawn(async move {
                store
                    .publish_stored_will(&account_streams, &stored, &record)
                    .await
            });
            let _ = tokio::time::timeout(DETACH_TIMEOUT, will_task).await;
        }
        return Ok(true);
    }
}
