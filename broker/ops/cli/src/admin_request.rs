//! Sends the verbs that follow a user's subject permissions: those for queues, topics, MQTT and the lag of groups.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::StatusCode;
use futures_util::StreamExt as _;
use mainstem_admin_api::verbs::{Part, Verb};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::admin::warn;
use super::{Server, escape};

/// One node's response to an admin request.
#[derive(Debug, Deserialize)]
pub struct NodeResponse<T> {
    /// The node's name.
    pub node: Option<String>,
    /// Addresses a follow-up request to this node alone.
    pub process: Option<String>,
    /// How many nodes respond.
    pub nodes: Option<u64>,
    pub data: T,
}

impl Server {
    /// Sends a request that one node answers. `account` is the value of `--account`.
    pub(super) async fn call<V: Verb>(&self, account: Option<&str>, verb: &V) -> Result<V::Response> {
        self.call_with_json::<V>(account, json!(verb)).await
    }

    /// Like [`call`](Self::call), for a request that comes from a user's file. The broker checks its form.
    pub(super) async fn call_with_json<V: Verb>(
        &self,
        account: Option<&str>,
        mut request: Value,
    ) -> Result<V::Response> {
        request["account"] = json!(account);
        // The caller may go on after a denial.
        let responses = self.collect::<V>(&request, Some(1), self.timeout);
        let mut responses = self.unless_denied(V::PREFIX, responses).await?;
        Ok(responses.pop().context("no response")?.data)
    }

    /// Sends a request, and collects `wanted` responses or, if `None`, as many as the node count that the responses report.
    /// Waits up to `next_timeout` for each response after the first.
    pub(super) async fn collect<V: Verb>(
        &self,
        request: &Value,
        wanted: Option<usize>,
        next_timeout: Duration,
    ) -> Result<Vec<NodeResponse<V::Response>>> {
        let inbox = self.client.new_inbox();
        let mut responses = self.client.subscribe(inbox.clone()).await?;
        let body = serde_json::to_vec(request)?.into();
        let subject = format!("{}{}", V::PREFIX, V::NAME);
        self.client.publish_with_reply(subject, inbox, body).await?;
        let mut all: Vec<NodeResponse<V::Response>> = Vec::new();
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
            "request timed out after {:?} (--timeout): a change may have taken effect",
            self.timeout
        );
        Ok(all)
    }
}

/// Warns if the responses of all nodes may lack something. `stored` names what only a stream's leader reports.
pub(super) fn warn_if_incomplete<T>(responses: &[NodeResponse<Part<T>>], stored: &str) {
    let all = Vec::from_iter(
        responses
            .iter()
            .filter_map(|response| response.data.coverage.as_ref()),
    );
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
    let led: usize = all.iter().map(|one| one.led).sum();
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
