//! Operations that run on the node that holds their state. One request may need several nodes.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::transaction::{self, Step};
use crate::call::Call;
use crate::consume::settle::{self, Settlement};
use crate::error::{Error, Result};
use crate::publish::idempotency;

pub(crate) const OPERATION_PATH: &str = "/internal/v1";
const SESSION_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// An operation that one node asks another to run. Its JSON form is part of cluster format 5 and must not change.
#[derive(Deserialize, Serialize)]
pub(crate) enum Operation {
    /// Settles deliveries of one subscription. Returns the handles that are not leased.
    Settle(u64, Vec<Settlement>),
    /// Returns whether the node holds this MQTT session.
    Holds(String),
    Transaction(u64, Step),
    /// Returns the row of a completed publish with this message ID.
    Completed(String),
}

impl Operation {
    /// Runs the operation on `node`. If that node is not in the cluster, runs it locally, where the state is reported as not
    /// found.
    pub(crate) async fn run<T: DeserializeOwned>(self, call: &Call, node: u64) -> Result<T> {
        let value = if call.is_peer(node) {
            self.forward(call, node).await?
        } else {
            self.run_here(call).await?
        };
        serde_json::from_value(value).map_err(Error::unavailable)
    }

    async fn forward(self, call: &Call, node: u64) -> Result<Value> {
        let request = Request::post(OPERATION_PATH)
            .body(Body::from(json!(self).to_string()))
            .map_err(Error::unavailable)?;
        let (head, body) = call.caller.forward(node, request).await?.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX)
            .await
            .map_err(Error::unavailable)?;
        if head.status.is_success() {
            serde_json::from_slice(&body).map_err(Error::unavailable)
        } else {
            Err(serde_json::from_slice(&body).unwrap_or_else(Error::unavailable))
        }
    }

    async fn run_here(self, call: &Call) -> Result<Value> {
        Ok(match self {
            Self::Settle(id, settlements) => json!(settle::apply_locally(call, id, settlements).await?),
            Self::Holds(name) => json!(
                call.gateway
                    .subscriptions
                    .get_by_name(call.principal(), &name)
                    .is_some()
            ),
            Self::Completed(id) => json!(idempotency::read_row(call, &id).await?),
            Self::Transaction(id, step) => json!(transaction::apply_step(call, id, step).await?),
        })
    }
}

pub(crate) async fn serve(call: Call) -> Result<Json<Value>> {
    if call.caller.is_forwarded() {
        front_http_common::parse_json::<Operation>(&call.body)?
            .run_here(&call)
            .await
            .map(Json)
    } else {
        Err(Error::not_found("no such path"))
    }
}

/// Returns the peer on which the caller's MQTT session is connected, if it responds in time.
pub(crate) async fn session_owner(call: &Call, name: &str) -> Option<u64> {
    if call.caller.is_forwarded()
        || call
            .gateway
            .subscriptions
            .get_by_name(call.principal(), name)
            .is_some()
    {
        return None;
    }
    let query = |node| async move {
        matches!(Operation::Holds(name.to_owned()).run(call, node).await, Ok(true)).then_some(node)
    };
    let responses: FuturesUnordered<_> = call
        .clients()
        .streams
        .load_full()?
        .cluster()
        .connected_peers()
        .into_iter()
        .map(|(node, _)| query(node))
        .collect();
    tokio::time::timeout(
        SESSION_SEARCH_TIMEOUT,
        responses.filter_map(std::future::ready).next(),
    )
    .await
    .ok()?
}
