//! Admin requests to Mainstem's protocol frontends.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::StatusCode;
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::admin::warn;
use super::response::WithJson;
use super::{Server, escape};

/// Timeout for each further node's response once the first has arrived.
const NEXT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// One node's response to an admin request.
#[derive(Debug, Deserialize)]
pub struct NodeResponse<T> {
    /// The node's name.
    pub node: Option<String>,
    /// Addresses a follow-up request to this node alone.
    pub process: Option<Value>,
    /// How many nodes respond.
    pub nodes: Option<u64>,
    pub data: T,
}

impl Server {
    /// Sends an admin request that one node answers, and returns the `data` of its response.
    pub(super) async fn admin_data<T: DeserializeOwned>(
        &self,
        subject: (&str, &str),
        request: &impl Serialize,
    ) -> Result<T> {
        let mut responses = self.admin_request_as(subject, request, Some(1)).await?;
        Ok(responses.pop().context("no response")?.data)
    }

    /// Sends an admin request to the frontend whose subjects start with `prefix`. Collects `wanted` responses or, if `None`, as
    /// many as the node count that the responses report.
    pub(super) async fn admin_request_as<T: DeserializeOwned>(
        &self,
        subject: (&str, &str),
        request: &impl Serialize,
        wanted: Option<usize>,
    ) -> Result<Vec<NodeResponse<T>>> {
        self.admin_request_within(subject, request, wanted, NEXT_RESPONSE_TIMEOUT)
            .await
    }

    /// Like [`Self::admin_request_as`], and waits up to `next_timeout` for each response after the first.
    pub(super) async fn admin_request_within<T: DeserializeOwned>(
        &self,
        (prefix, verb): (&str, &str),
        request: &impl Serialize,
        wanted: Option<usize>,
        next_timeout: Duration,
    ) -> Result<Vec<NodeResponse<T>>> {
        let inbox = self.client.new_inbox();
        let mut responses = self.client.subscribe(inbox.clone()).await?;
        let body = serde_json::to_vec(request)?.into();
        let subject = format!("{prefix}{verb}");
        self.client.publish_with_reply(subject, inbox, body).await?;
        let mut all: Vec<NodeResponse<T>> = Vec::new();
        let mut timeout = self.timeout;
        while let Ok(Some(response)) = tokio::time::timeout(timeout, responses.next()).await {
            all.push(parse_response(&response)?);
            let nodes = all.iter().filter_map(|response| response.nodes).max();
            if all.len() as u64 >= wanted.map_or(nodes.unwrap_or(1), |wanted| wanted as u64) {
                break;
            }
            timeout = next_timeout.min(self.timeout);
        }
        ensure!(
            !all.is_empty(),
            "request timed out after {:?} (--timeout)",
            self.timeout
        );
        Ok(all)
    }
}

/// Warns if the responses of all nodes may lack something. `stored` names what only a stream's leader reports.
pub(super) fn warn_if_incomplete<T>(responses: &[NodeResponse<WithJson<T>>], stored: &str) {
    #[derive(Deserialize)]
    struct Coverage {
        streams: u64,
        led: u64,
        missing: Vec<String>,
    }
    // Only the lists of groups and sessions report their coverage.
    let coverage =
        |response: &NodeResponse<WithJson<T>>| Coverage::deserialize(&response.data.json["coverage"]).ok();
    let all = Vec::from_iter(responses.iter().filter_map(coverage));
    let mut missing = BTreeSet::from_iter(all.iter().flat_map(|one| &one.missing));
    missing.retain(|name| {
        responses
            .iter()
            .all(|response| response.node.as_ref() != Some(*name))
    });
    for node in &missing {
        warn(&format!(
            "node {node:?} did not answer, so the result may be incomplete"
        ));
    }
    if missing.is_empty()
        && responses
            .iter()
            .any(|response| response.nodes > Some(responses.len() as u64))
    {
        warn("a node did not answer in time, so the result may be incomplete");
    }
    let led: u64 = all.iter().map(|one| one.led).sum();
    if all.len() == responses.len() && all.iter().any(|one| one.streams > led) {
        warn(&format!(
            "{stored} were left out, because no leader answered for them: try again"
        ));
    }
}

/// Reads a whole response as a `T`, or returns the error that it reports.
pub(super) fn parse_response<T: DeserializeOwned>(response: &async_nats::Message) -> Result<T> {
    #[derive(Deserialize)]
    struct Outcome {
        node: Option<String>,
        nodes: Option<u64>,
        error: Option<Problem>,
    }
    #[derive(Deserialize)]
    struct Problem {
        description: String,
    }
    if response.status == Some(StatusCode::NO_RESPONDERS) {
        bail!("no responders: the server does not support this request");
    }
    let Outcome { node, nodes, error } = serde_json::from_slice(&response.payload)?;
    match (error, node) {
        (None, _) => serde_json::from_slice(&response.payload).context("invalid response"),
        (Some(problem), Some(node)) if nodes != Some(1) => {
            bail!("{}: {}", escape::text(&node), escape::text(&problem.description))
        }
        (Some(problem), _) => bail!("{}", escape::text(&problem.description)),
    }
}
