//! Settling leased deliveries by their handles.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use super::subscription::Command;
use crate::call::Call;
use crate::error::{Error, Result};
use crate::session::remote::Operation;
use crate::session::token::Token;

pub(crate) const MAX_HANDLES: usize = 1000;
/// Maximum number of subscriptions that one request settles concurrently.
const MAX_CONCURRENT_SUBSCRIPTIONS: usize = 16;

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(crate) struct Settlement {
    pub(crate) handle: Token,
    pub(crate) action: Action,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(crate) enum Action {
    Ack,
    Nack,
    Reject,
    Extend(Duration),
}

impl Action {
    pub(crate) fn for_handle(self, handle: &str) -> Result<Settlement> {
        Ok(Settlement {
            handle: Token::parse("handle", handle)?,
            action: self,
        })
    }
}

pub(crate) fn too_many_handles() -> Error {
    Error::invalid(format!(
        "a request or transaction settles at most {MAX_HANDLES} handles"
    ))
}

/// Applies each settlement on the node that owns its subscription. The error lists the handles that were not settled.
pub(crate) async fn apply_on_owning_nodes(call: &Call, settlements: Vec<Settlement>) -> Result<()> {
    if settlements.len() > MAX_HANDLES {
        return Err(too_many_handles());
    }
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for settlement in settlements {
        groups
            .entry((settlement.handle.node, settlement.handle.id))
            .or_default()
            .push(settlement);
    }
    let mut outcomes = stream::iter(groups)
        .map(|((node, id), group)| async move {
            (
                handles(&group),
                Operation::Settle(id, group).run::<Vec<Token>>(call, node).await,
            )
        })
        .buffer_unordered(MAX_CONCURRENT_SUBSCRIPTIONS);
    let mut failed = Vec::new();
    let mut reason = Error::not_found("a handle is unknown, already settled, or its lease has ended");
    while let Some((all, outcome)) = outcomes.next().await {
        let unsettled = outcome.unwrap_or_else(|error| {
            reason = error;
            all
        });
        failed.extend(unsettled.iter().map(Token::to_string));
    }
    if failed.is_empty() {
        Ok(())
    } else {
        Err(Error { failed, ..reason })
    }
}

/// Settles deliveries of a subscription on this node. Returns the handles that are not leased to the caller.
pub(crate) async fn apply_locally(call: &Call, id: u64, settlements: Vec<Settlement>) -> Result<Vec<Token>> {
    let all = handles(&settlements);
    match call.gateway.subscriptions.get_to_finish(call.principal(), id) {
        Some(subscription) => subscription
            .request(|reply| Command::Settle(settlements, reply))
            .await
            .unwrap_or(Ok(all)),
        None => Ok(all),
    }
}

fn handles(settlements: &[Settlement]) -> Vec<Token> {
    settlements.iter().map(|settlement| settlement.handle).collect()
}
