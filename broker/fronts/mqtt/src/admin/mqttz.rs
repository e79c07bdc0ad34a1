//! `/mqttz`: this node's connected clients, and offline sessions.

use std::sync::Arc;

use jiff::Timestamp;
use mainstem_monitoring::{Handler, Reply, Request, handler as of_function};
use mainstem_mqtt_store::admin::client_info::State;
use mainstem_mqtt_store::admin::clients::{self, ClientQuery, Page};
use serde::Serialize;

use super::summary;
use crate::front::Front;

#[derive(Serialize)]
struct Mqttz {
    node: String,
    now: String,
    /// Number of clients connected to this node.
    connected: usize,
    /// Number of offline sessions in the accounts whose session stream this node leads.
    away: u64,
    #[serde(flatten)]
    page: Page,
}

/// Creates the `/mqttz` handler.
pub(crate) fn handler(front: &Arc<Front>, node: String) -> Handler {
    let front = Arc::clone(front);
    of_function(move |request| {
        let front = Arc::clone(&front);
        let node = node.clone();
        async move {
            let client_query = match parse_query(&front, &request) {
                Ok(client_query) => client_query,
                Err(problem) => return Reply::error(400, problem),
            };
            let connected = summary::connected_count(&front).await;
            match clients::list_page(&*front, client_query).await {
                Ok(page) => Reply::json(&Mqttz {
                    node,
                    now: Timestamp::now().to_string(),
                    connected,
                    away: summary::offline_sessions(&front),
                    page,
                }),
                Err(error) => Reply::error(503, error.to_string()),
            }
        }
    })
}

fn parse_query(front: &Front, request: &Request) -> Result<ClientQuery, String> {
    let query = &request.query;
    let state = match query.get("state") {
        None | Some("any") => None,
        Some("connected") => Some(State::Connected),
        Some("away") => Some(State::Away),
        Some("elsewhere") => Some(State::Elsewhere),
        Some(other) => {
            return Err(format!(
                "state: invalid value {other:?}; allowed: connected, away, elsewhere, any"
            ));
        }
    };
    let account = match query.get("account") {
        None => None,
        Some(name) => {
            let all = front.node.accounts.all();
            let found = all.iter().find(|account| account.name == name).cloned();
            Some(found.ok_or_else(|| format!("account: {name:?} not found"))?)
        }
    };
    let limit = query.uint("limit").map_err(|problem| problem.to_string())?;
    Ok(ClientQuery {
        client_id: query.get("client_id").map(Into::into),
        account,
        state,
        subscriptions: query.bool("subs").map_err(|problem| problem.to_string())?,
        limit: usize::try_from(limit).unwrap_or(usize::MAX),
        after: clients::parse_cursor(query.get("after"))?,
        leader_only: false,
    })
}
