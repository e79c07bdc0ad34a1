//! Admin requests to Mainstem's protocol frontends.

use std::time::Duration;

use anyhow::{Result, bail};
use async_nats::StatusCode;
use futures_util::StreamExt as _;
use serde_json::Value;

pub(super) use super::print::json as print_json;
use super::{Server, tame};

/// Timeout for each further node's response once the first has arrived.
const SILENCE: Duration = Duration::from_secs(1);

impl Server {
    /// Sends an admin request to the frontend whose subjects start with `prefix`. Collects `wanted` responses or, if `None`, as
    /// many as the node count that the responses report.
    pub(super) async fn ask_desk(
        &self,
        (prefix, verb): (&str, &str),
        question: &Value,
        wanted: Option<usize>,
    ) -> Result<Vec<Value>> {
        let inbox = self.client.new_inbox();
        let mut answers = self.client.subscribe(inbox.clone()).await?;
        let body = question.to_string().into();
        let subject = format!("{prefix}{verb}");
        self.client.publish_with_reply(subject, inbox, body).await?;
        let (mut all, mut patience) = (Vec::new(), self.timeout);
        while let Ok(Some(answer)) = tokio::time::timeout(patience, answers.next()).await {
            all.push(read_answer(&answer)?);
            let nodes = all
                .iter()
                .filter_map(|answer: &Value| answer["nodes"].as_u64())
                .max();
            if all.len() as u64 >= wanted.map_or(nodes.unwrap_or(1), |wanted| wanted as u64) {
                break;
            }
            patience = SILENCE.min(self.timeout);
        }
        match all.is_empty() {
            true => bail!(
                "request timed out after {:?} (--timeout): the user needs permission to publish to {prefix}>, \
                 and for the topics and queues that the command reads or changes",
                self.timeout
            ),
            false => Ok(all),
        }
    }
}

pub(super) fn read_answer(answer: &async_nats::Message) -> Result<Value> {
    if answer.status == Some(StatusCode::NO_RESPONDERS) {
        bail!("no responders: the server does not support this request");
    }
    let read: Value = serde_json::from_slice(&answer.payload)?;
    match read["error"]["description"].as_str() {
        Some(problem) if read["nodes"] == 1 => bail!("{}", tame::text(problem)),
        Some(problem) => bail!("{}: {}", tame::cell(&read["node"]), tame::text(problem)),
        None => Ok(read),
    }
}
