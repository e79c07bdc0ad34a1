//! Draining, removing and rebalancing nodes, through requests to the metadata leader.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::{Server, print};

/// Interval between progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Interval for repeating an unchanged progress message.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Fail after a node's replicas have had no destination for this long. The wait allows for another node that is only restarting.
const STUCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Prints rate-limited progress messages while waiting for a node operation.
struct ProgressReporter {
    last: String,
    printed_at: Instant,
    stuck_since: Option<Instant>,
}

impl ProgressReporter {
    fn new() -> Self {
        Self {
            last: String::new(),
            printed_at: Instant::now(),
            stuck_since: None,
        }
    }

    /// Prints the message if it differs from the last one, or if `REPEAT_INTERVAL` has passed.
    fn report(&mut self, text: String) {
        if text != self.last || self.printed_at.elapsed() >= REPEAT_INTERVAL {
            eprintln!("{text}");
            self.last = text;
            self.printed_at = Instant::now();
        }
    }

    /// Prints the message only if nothing was printed for `REPEAT_INTERVAL`.
    fn report_if_idle(&mut self, text: String) {
        if self.printed_at.elapsed() >= REPEAT_INTERVAL {
            self.report(text);
        }
    }

    fn is_stuck_past_timeout(&mut self, is_stuck: bool) -> bool {
        if !is_stuck {
            self.stuck_since = None;
            return false;
        }
        self.stuck_since.get_or_insert_with(Instant::now).elapsed() >= STUCK_TIMEOUT
    }
}

/// Describes how many replicas remain on a node, and which ones no other node can host.
fn describe_progress(node: &str, member: &Value) -> String {
    let state = print::text(&member["state"]);
    let left = &member["replicas"];
    let left = format!("{node} is {state}: {left} replicas are left");
    if member["stuck"].is_array() {
        format!(
            "{left}, and no other node can host the replicas of {}: add a node",
            print::list(&member["stuck"])
        )
    } else {
        left
    }
}

impl Server {
    /// Sends a node command, such as `DRAIN`, and discards the response.
    pub(super) async fn node_command(&self, verb: &str, request: Value) -> Result<()> {
        self.node_request(verb, &request).await.map(drop)
    }

    /// Lists all nodes with their membership states.
    pub(super) async fn nodes(&self) -> Result<Vec<Value>> {
        let response = self.node_request("LIST", &json!({})).await?;
        Ok(response["nodes"].as_array().cloned().unwrap_or_default())
    }

    /// Waits until the node is in one of `states` or, if `states` is empty, has left the cluster. Prints progress meanwhile.
    /// Fails if its replicas have no destination for `STUCK_TIMEOUT`.
    pub(super) async fn await_node(&self, node: &str, states: &[&str]) -> Result<()> {
        let mut reporter = ProgressReporter::new();
        loop {
            // The departing node may be the metadata leader. A new leader responds shortly, so keep polling after errors.
            match self.nodes().await {
                Err(error) => reporter.report_if_idle(format!("cannot get the progress of {node}: {error}")),
                Ok(nodes) => {
                    let is_target = |member: &&Value| member["name"] == node || member["id"] == node;
                    let member = nodes
                        .iter()
                        .filter(is_target)
                        .find(|member| member["state"] != "gone");
                    let Some(member) = member else {
                        if states.is_empty() {
                            return Ok(());
                        } else {
                            bail!("{node} is no longer a cluster member")
                        }
                    };
                    let state = print::text(&member["state"]);
                    if states.contains(&&*state) {
                        return Ok(());
                    }
                    if state == "active" {
                        bail!("{node} was returned to service");
                    }
                    let left = describe_progress(node, member);
                    if reporter.is_stuck_past_timeout(member["stuck"].is_array()) {
                        bail!("{left}; the operation resumes automatically when one joins");
                    }
                    reporter.report(left);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts group moves one at a time until the cluster is balanced.
    pub(super) async fn rebalance(&self) -> Result<()> {
        let mut moved = 0;
        loop {
            let response = self.node_request("REBALANCE", &json!({})).await?;
            if let Some(group) = response["began"].as_u64() {
                moved += 1;
                eprintln!("moving group {group}");
            } else if response["moving"] == 0 {
                eprintln!("{moved} groups were moved");
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn node_request(&self, verb: &str, body: &Value) -> Result<Value> {
        let subject = format!("$JS.API.NODE.{verb}");
        let pending = self.client.request(subject, body.to_string().into());
        let response = match tokio::time::timeout(self.timeout, pending).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                bail!("{error}: this command requires a system account user (--user, --password)")
            }
            Err(_) => bail!("request timed out after {:?} (--timeout)", self.timeout),
        };
        let response: Value = serde_json::from_slice(&response.payload)?;
        match response["error"]["description"].as_str() {
            Some(refused) => bail!("{refused}"),
            None => Ok(response),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_lists_replicas_without_a_destination() {
        let mut member = json!({"state": "draining", "replicas": 4});
        assert_eq!(
            describe_progress("n2", &member),
            "n2 is draining: 4 replicas are left"
        );
        member["stuck"] = json!(["a of account A", "b of account A"]);
        assert_eq!(
            describe_progress("n2", &member),
            "n2 is draining: 4 replicas are left, and no other node can host the replicas of a of account A, b of account A: add a node"
        );
    }
}
