//! Draining, removing and rebalancing nodes, through requests to the metadata leader.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::{Server, print};

/// Interval between progress requests.
const LOOK: Duration = Duration::from_millis(500);

/// Interval for repeating an unchanged progress message.
const AGAIN: Duration = Duration::from_secs(10);

/// Fail after a node's replicas have had no destination for this long. The wait allows for another node that is only restarting.
const PATIENCE: Duration = Duration::from_secs(60);

/// Prints rate-limited progress messages while waiting for a node operation.
struct Said {
    last: String,
    at: Instant,
    stuck_since: Option<Instant>,
}

impl Said {
    fn new() -> Self {
        Self {
            last: String::new(),
            at: Instant::now(),
            stuck_since: None,
        }
    }

    /// Prints the message if it differs from the last one, or if `REPEAT_INTERVAL` has passed.
    fn now(&mut self, text: String) {
        if text != self.last || self.at.elapsed() >= AGAIN {
            eprintln!("{text}");
            self.last = text;
            self.at = Instant::now();
        }
    }

    /// Prints the message only if nothing was printed for `REPEAT_INTERVAL`.
    fn again(&mut self, text: String) {
        if self.at.elapsed() >= AGAIN {
            self.now(text);
        }
    }

    fn is_stuck_for_long(&mut self, is_stuck: bool) -> bool {
        if !is_stuck {
            self.stuck_since = None;
            return false;
        }
        self.stuck_since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE
    }
}

/// Describes how many replicas remain on a node, and which ones no other node can host.
fn how_far(node: &str, known: &Value) -> String {
    let (state, left) = (print::text(&known["state"]), &known["replicas"]);
    let left = format!("{node} is {state}: {left} replicas are left");
    match known["stuck"].is_array() {
        true => format!(
            "{left}, and no other node can host the replicas of {}: add a node",
            print::list(&known["stuck"])
        ),
        false => left,
    }
}

impl Server {
    /// Sends a node command, such as `DRAIN`, and discards the response.
    pub(super) async fn order(&self, verb: &str, order: Value) -> Result<()> {
        self.ask_nodes(verb, &order).await.map(drop)
    }

    /// Lists all nodes with their membership states.
    pub(super) async fn nodes(&self) -> Result<Vec<Value>> {
        let answer = self.ask_nodes("LIST", &json!({})).await?;
        Ok(answer["nodes"].as_array().cloned().unwrap_or_default())
    }

    /// Waits until the node is in one of `states` or, if `states` is empty, has left the cluster. Prints progress meanwhile.
    /// Fails if its replicas have no destination for `STUCK_TIMEOUT`.
    pub(super) async fn await_node(&self, node: &str, states: &[&str]) -> Result<()> {
        let mut said = Said::new();
        loop {
            // The departing node may be the metadata leader. A new leader responds shortly, so keep polling after errors.
            match self.nodes().await {
                Err(error) => said.again(format!("cannot get the progress of {node}: {error}")),
                Ok(nodes) => {
                    let is_it = |known: &&Value| known["name"] == node || known["id"] == node;
                    let known = nodes.iter().filter(is_it).find(|known| known["state"] != "gone");
                    let Some(known) = known else {
                        match states.is_empty() {
                            true => return Ok(()),
                            false => bail!("{node} is no longer a cluster member"),
                        }
                    };
                    let state = print::text(&known["state"]);
                    if states.contains(&&*state) {
                        return Ok(());
                    }
                    if state == "active" {
                        bail!("{node} was returned to service");
                    }
                    let left = how_far(node, known);
                    if said.is_stuck_for_long(known["stuck"].is_array()) {
                        bail!("{left}; the operation resumes automatically when one joins");
                    }
                    said.now(left);
                }
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Starts group moves one at a time until the cluster is balanced.
    pub(super) async fn rebalance(&self) -> Result<()> {
        let mut moved = 0;
        loop {
            let evened = self.ask_nodes("REBALANCE", &json!({})).await?;
            if let Some(group) = evened["began"].as_u64() {
                moved += 1;
                eprintln!("moving group {group}");
            } else if evened["moving"] == 0 {
                eprintln!("{moved} groups were moved");
                return Ok(());
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    pub(super) async fn ask_nodes(&self, verb: &str, body: &Value) -> Result<Value> {
        let subject = format!("$JS.API.NODE.{verb}");
        let asked = self.client.request(subject, body.to_string().into());
        let answer = match tokio::time::timeout(self.timeout, asked).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => {
                bail!("{error}: this command requires a system account user (--user, --password)")
            }
            Err(_) => bail!("request timed out after {:?} (--timeout)", self.timeout),
        };
        let answer: Value = serde_json::from_slice(&answer.payload)?;
        match answer["error"]["description"].as_str() {
            Some(refused) => bail!("{refused}"),
            None => Ok(answer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_nowhere_to_go_is_named() {
        let mut known = json!({"state": "draining", "replicas": 4});
        assert_eq!(how_far("n2", &known), "n2 is draining: 4 replicas are left");
        known["stuck"] = json!(["a of account A", "b of account A"]);
        assert_eq!(
            how_far("n2", &known),
            "n2 is draining: 4 replicas are left, and no other node can host the replicas of a of account A, b of account A: add a node"
        );
    }
}
