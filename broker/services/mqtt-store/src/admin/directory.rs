//! Looks up the sessions of an account that this node is responsible for, by name. A name is the client ID, or its digest if the
//! ID is long.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_streams::{Error, LeaderLocation};
use tokio::task::JoinSet;

use super::Frontend;
use super::client_info::{self, ClientInfo};
use super::clients::count_backlogs;
use crate::journal;
use crate::store::{DIGEST_PREFIX, MAX_ID_BYTES, SESSIONS, Store, session_client_id, session_subject};

pub fn session_name(client_id: &str) -> Cow<'_, str> {
    if client_id.len() <= MAX_ID_BYTES {
        client_id.into()
    } else {
        name_from_subject(&session_subject(client_id)).into()
    }
}

fn name_from_subject(subject: &[u8]) -> String {
    session_client_id(subject).unwrap_or_else(|| {
        String::from_utf8_lossy(subject.get(SESSIONS.prefix.len()..).unwrap_or_default()).into_owned()
    })
}

pub fn is_digest(name: &str) -> bool {
    name.as_bytes()
        .strip_prefix(DIGEST_PREFIX)
        .is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
}

/// Returns the session subject for a name or a client ID. If `name` looks like a digest, a stored session with exactly that
/// client ID takes precedence.
pub(super) async fn resolve_session_subject(
    store: &Store,
    account: &str,
    name: &str,
) -> Result<String, Error> {
    let literal = String::from_utf8_lossy(&session_subject(name)).into_owned();
    if is_digest(name) && store.table(account, &SESSIONS).get(&literal).await?.is_none() {
        Ok(format!("{}{name}", SESSIONS.prefix))
    } else {
        Ok(literal)
    }
}

fn store_if_leader(front: &dyn Frontend, account: &str) -> Option<Arc<Store>> {
    front.store().filter(|store| {
        store
            .streams
            .cluster()
            .leader_location_by_name(account, SESSIONS.name)
            == Some(LeaderLocation::Local)
    })
}

/// The names of the stored sessions, if this node leads their stream. Reads only subjects, so a name may repeat.
pub async fn stored_session_names(front: &dyn Frontend, account: &str) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    if let Some(store) = store_if_leader(front, account) {
        let filter = format!("{}*", SESSIONS.prefix);
        store
            .streams
            .reads()
            .visit_subjects(account, SESSIONS.name, &filter, |subject| {
                names.push(name_from_subject(subject))
            })
            .await?;
    }
    Ok(names)
}

/// Describes the named sessions. Each result's `client_id` is the requested name. Backlogs are counted until `count_timeout`.
pub async fn describe(
    front: &dyn Frontend,
    account: &Arc<Account>,
    names: &[String],
    subscriptions: bool,
    count_timeout: Duration,
) -> Result<Vec<ClientInfo>, Error> {
    let mut found = front.describe(account.id, names, subscriptions).await;
    if let Some(store) = store_if_leader(front, &account.name) {
        // Concurrent reads share their round trip to the followers.
        let mut reads = JoinSet::new();
        for name in names {
            let store = Arc::clone(&store);
            let account = Arc::clone(account);
            let name = name.clone();
            reads.spawn(async move {
                let subject = resolve_session_subject(&store, &account.name, &name).await?;
                let row = journal::get(store.table(&account.name, &SESSIONS), &subject).await?;
                Ok::<_, Error>(
                    row.and_then(|row| client_info::describe_session(&store, &account, &row, subscriptions))
                        .map(|found| found.with_client_id(&name)),
                )
            });
        }
        while let Some(read) = reads.join_next().await {
            found.extend(read.map_err(|_| Error::NotAvailable)??);
        }
    }
    if let Some(store) = front.store() {
        count_backlogs(&store, &mut found, count_timeout).await;
    }
    Ok(found.into_iter().map(|found| found.info).collect())
}
