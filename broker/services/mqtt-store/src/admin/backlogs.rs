//! Counts the backlogs of all of an account's sessions that this node is responsible for.

use std::sync::Arc;

use mainstem_core::account::Account;
use mainstem_streams::Error;
use serde::{Deserialize, Serialize};

use super::Frontend;
use super::client_info::ClientEntry;
use super::clients::{ClientQuery, count_backlog, stored_sessions};
use super::scan::ScanPosition;
use crate::store::Store;

/// Number of sessions that are looked up per batch.
const BATCH_SIZE: usize = 1_000;

/// The client ID and backlog size of each MQTT session that has undelivered messages.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Backlogs {
    pub connected: Vec<(String, u64)>,
    /// The backlogs of stored sessions. Includes sessions connected to other nodes, which have more recent counts.
    pub stored: Vec<(String, u64)>,
}

/// Counts the backlogs of this node's connected clients and, if this node leads the session stream, of the stored sessions.
///
/// # Errors
/// The stored sessions cannot be read.
pub async fn count_all(front: &dyn Frontend, account: &Arc<Account>) -> Result<Backlogs, Error> {
    let mut backlogs = Backlogs::default();
    let store = front.store();
    for names in front.connected_names(account.id).await.chunks(BATCH_SIZE) {
        let clients = front.describe(account.id, names, false).await;
        count(store.as_deref(), clients, &mut backlogs.connected).await;
    }
    let query = ClientQuery {
        account: Some(Arc::clone(account)),
        leader_only: true,
        ..ClientQuery::default()
    };
    let mut next = Some(ScanPosition::default());
    while let Some((store, from)) = store.as_deref().zip(next) {
        let (sessions, rest) = stored_sessions(store, &query, from, BATCH_SIZE).await?;
        count(Some(store), sessions, &mut backlogs.stored).await;
        next = rest;
    }
    Ok(backlogs)
}

async fn count(store: Option<&Store>, clients: Vec<ClientEntry>, backlogs: &mut Vec<(String, u64)>) {
    for client in clients {
        tokio::task::coop::consume_budget().await;
        let ClientEntry {
            info,
            account,
            filters,
            ..
        } = client;
        let waiting = match (info.waiting, store) {
            (None, Some(store)) => count_backlog(store, &account.name, &filters, info.cursor)
                .await
                .ok(),
            (known, _) => known,
        };
        let backlog = waiting.unwrap_or(0) + info.queued as u64;
        if backlog > 0 {
            backlogs.push((info.client_id, backlog));
        }
    }
}
