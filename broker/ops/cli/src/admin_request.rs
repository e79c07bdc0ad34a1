//! Admin requests to Mainstem's protocol frontends.

use std::time::Duration;

use anyhow::{Result, bail};
use async_nats::StatusCode;
use futures_util::StreamExt as _;
use serde_json::Value;

pub(super) use super::print::json as print_json;
use super::{Server, escape};

/// Timeout for each further node's response once the first has arrived.
const NEXT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

impl Server {
    /// Sends an admin request to the frontend whose subjects start with `prefix`. Collects `wanted` responses or, if `None`, as
    /// many as the node count that the responses report.
    pub(super) async fn admin_request(
        &self,
        subject: (&str, &str),
        request: &Value,
        wanted: Option<usize>,
    ) -> Result<Vec<Value>> {
        self.admin_request_within(subject, request, wanted, NEXT_RESPONSE_TIMEOUT)
            .await
    }

    /// Like [`Self::admin_request`], and waits up to `next_timeout` for each response after the first.
    pub(super) async fn admin_request_within(
        &self,
        (prefix, verb): (&str, &str),
        request: &Value,
        wanted: Option<usize>,
        next_timeout: Duration,
    ) -> Result<Vec<Value>> {
        let inbox = self.client.new_inbox();
        let mut responses = self.client.subscribe(inbox.clone()).await?;
        let body = request.to_string().into();
        let subject = format!("{prefix}{verb}");
        self.client.publish_with_reply(subject, inbox, body).await?;
        let mut all = Vec::new();
        let mut timeout = self.timeout;
        while let Ok(Some(response)) = tokio::time::timeout(timeout, responses.next()).await {
            all.push(parse_response(&response)?);
            let nodes = all
                .iter()
                .filter_map(|response: &Value| response["nodes"].as_u64())
                .max();
            if all.len() as u64 >= wanted.map_or(nodes.unwrap_or(1), |wanted| wanted as u64) {
                break;
            }
            timeout = next_timeout.min(self.timeout);
        }
        if all.is_empty() {
            bail!(
                "request timed out after {:?} (--timeout): the user needs permission to publish to {prefix}>, \
                 and for the topics and queues that the command reads or changes",
                self.timeout
            )
        } else {
            Ok(all)
        }
    }
}

pub(super) fn parse_response(response: &async_nats::Message) -> Result<Value> {
    if response.status == Some(StatusCode::NO_RESPONDERS) {
        bail!("no responders: the server does not support this request");
    }
    let parsed: Value = serde_json::from_slice(&response.payload)?;
    match parsed["error"]["description"].as_str() {
        Some(problem) if parsed["nodes"] == 1 => bail!("{}", escape::text(problem)),
        Some(problem) => bail!("{}: {}", escape::cell(&parsed["node"]), escape::text(problem)),
        None => Ok(parsed),
    }
}
