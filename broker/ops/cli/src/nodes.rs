//! Draining, removing and rebalancing nodes, through requests to the metadata leader.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use async_nats::RequestErrorKind;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use super::jetstream::{self, Refusal};
use super::response::WithJson;
use super::{Server, escape, print};
use crate::errln;

/// Interval between progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Interval for repeating an unchanged progress message.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Fail after an operation has been blocked for this long. The wait allows for a node that is only restarting.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(60);

/// Time for which an obstacle must last before it is reported. An election is over sooner.
const OBSTACLE_DELAY: Duration = Duration::from_secs(5);

/// Fewer bytes than this take no time to speak of, and copying them says nothing about the rate.
const SIGNIFICANT_BYTES: u64 = 16 << 20;

/// A request is lost if the metadata leader has just failed. Every node command can be repeated.
const MAX_ATTEMPTS: u32 = 3;

/// The error code for a node that is not a member of the cluster.
const NOT_A_MEMBER: u64 = 10044;

/// The metadata leader's list of the members.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct NodeList {
    pub(super) nodes: Vec<Member>,
    pub(super) replication: Option<WithJson<Replication>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) id: String,
    pub(super) zone: Option<String>,
    pub(super) state: String,
    online: Option<bool>,
    pub(super) voter: bool,
    /// Number of groups with a current or planned replica on it.
    pub(super) replicas: u64,
    /// Highest format version that it supports.
    pub(super) level: u64,
    /// Streams whose replicas cannot be moved off it.
    stuck: Vec<String>,
    /// While it departs and is offline, the streams that are unavailable until it returns.
    unavailable: Vec<String>,
    /// Number of groups that its departure waits for, because they have no leader.
    leaderless_groups: Option<u64>,
    /// Bytes that its departure has yet to copy.
    bytes_left: Option<u64>,
}

/// The cluster's replica shortfall. Each list has only the first streams of its count.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Replication {
    pub(super) under_replicated: u64,
    pub(super) streams: Vec<UnderReplicated>,
    pub(super) single_replica_partitions: u64,
    pub(super) partitions: Vec<UnderReplicated>,
    pub(super) zone_dependent_groups: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct UnderReplicated {
    pub(super) account: String,
    pub(super) stream: String,
    pub(super) replicas: i64,
    pub(super) wanted: i64,
}

#[derive(Deserialize)]
struct RebalanceStep {
    /// Number of moves in progress.
    moving: u64,
    /// The group that this step began to move.
    began: Option<u64>,
    /// The stream that this step began to move.
    stream: Option<String>,
}

/// Whether the error says that a node is not a member of the cluster. For `LIST`, that is the connected node.
pub(super) fn is_not_a_member(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref::<Refusal>();
    refusal.is_some_and(|refusal| refusal.err_code == NOT_A_MEMBER)
}

/// Prints rate-limited progress messages while waiting for a node operation.
struct ProgressReporter {
    last: String,
    printed_at: Instant,
    blocked_since: Option<Instant>,
}

impl ProgressReporter {
    fn new() -> Self {
        Self {
            last: String::new(),
            printed_at: Instant::now(),
            blocked_since: None,
        }
    }

    /// Prints the message with its figures if it differs from the last one, or if `REPEAT_INTERVAL` has passed.
    fn report(&mut self, text: String, figures: &str) {
        if text != self.last || self.printed_at.elapsed() >= REPEAT_INTERVAL {
            errln!("{text}{figures}");
            self.last = text;
            self.printed_at = Instant::now();
        }
    }

    /// Prints the message only if nothing was printed for `REPEAT_INTERVAL`.
    fn report_if_idle(&mut self, text: String) {
        if self.printed_at.elapsed() >= REPEAT_INTERVAL {
            self.report(text, "");
        }
    }

    /// Returns for how long the operation has been blocked without a break.
    fn blocked_for(&mut self, is_blocked: bool) -> Duration {
        if !is_blocked {
            self.blocked_since = None;
            return Duration::ZERO;
        }
        self.blocked_since.get_or_insert_with(Instant::now).elapsed()
    }
}

/// Estimates when an amount reaches zero, from its average decrease since it was highest.
#[derive(Default)]
struct Countdown(Option<(u64, Instant)>);

impl Countdown {
    /// Returns `None` until the amount has decreased by `min_decrease`.
    fn time_left(&mut self, left: u64, min_decrease: u64, now: Instant) -> Option<Duration> {
        self.0.take_if(|(highest, _)| *highest < left);
        let (highest, since) = *self.0.get_or_insert((left, now));
        let decrease = Some(highest - left).filter(|decrease| *decrease >= min_decrease)?;
        let seconds = (now - since).as_secs_f64() * left as f64 / decrease as f64;
        Duration::try_from_secs_f64(seconds).ok()
    }
}

/// Estimates the rest of a drain. Large groups take their time for bytes, and small ones for their number.
#[derive(Default)]
struct Estimate {
    bytes: Countdown,
    replicas: Countdown,
}

impl Estimate {
    /// Formats the bytes and time left, as far as they are known.
    fn describe(&mut self, member: &Member, now: Instant) -> String {
        let bytes = member.bytes_left;
        if member.replicas == 0 {
            return String::new();
        }
        let for_bytes = bytes.and_then(|left| self.bytes.time_left(left, SIGNIFICANT_BYTES, now));
        let for_replicas = self.replicas.time_left(member.replicas, 1, now);
        let is_rate_unknown = for_bytes.is_none() && bytes.is_some_and(|left| left >= SIGNIFICANT_BYTES);
        let bytes = bytes.map(|bytes| format!("{} to copy", print::bytes(&bytes.into())));
        let time = for_bytes
            .max(for_replicas)
            .filter(|_| !is_rate_unknown)
            .map(|time| {
                let ns = time.as_secs().saturating_add(1).saturating_mul(1_000_000_000);
                format!("about {} to go", print::duration(&ns.into()))
            });
        let known: Vec<String> = bytes.into_iter().chain(time).collect();
        if known.is_empty() {
            String::new()
        } else {
            format!(" ({})", known.join(", "))
        }
    }
}

/// Describes how many replicas remain on a node.
fn describe_progress(node: &str, member: &Member) -> String {
    let state = escape::text(&member.state);
    let offline = if member.online == Some(false) {
        " and offline"
    } else {
        ""
    };
    format!(
        "{node} is {state}{offline}: {} replicas are left",
        member.replicas
    )
}

/// Describes what keeps replicas on a node, if anything, and what to do about it.
fn describe_obstacle(node: &str, member: &Member) -> Option<String> {
    if !member.unavailable.is_empty() {
        Some(format!(
            "these streams are unavailable without it: {}; start {node} again, or give them up with `mainstem \
             cluster remove {node} --force --accept-loss`",
            escape::text(&member.unavailable.join(", "))
        ))
    } else if !member.stuck.is_empty() {
        Some(format!(
            "no other node can host the replicas of {}: add a node",
            escape::text(&member.stuck.join(", "))
        ))
    } else {
        let count = member.leaderless_groups?;
        Some(format!(
            "{} no leader: start the offline nodes, or remove them with --force",
            print::count(count, "group has", "groups have")
        ))
    }
}

/// Finds a member by name or ID. If its host has rejoined with a new ID, the name means the one that is online.
fn find_member<'a>(nodes: &'a [Member], node: &str) -> Option<&'a Member> {
    let is_target = |member: &&Member| member.name == node || member.id == node;
    let members = nodes.iter().filter(|member| member.state != "gone");
    members
        .filter(is_target)
        .max_by_key(|member| member.online == Some(true))
}

impl Server {
    /// Sends a node command, such as `DRAIN`, and discards the response.
    pub(super) async fn node_command(&self, verb: &str, request: Value) -> Result<()> {
        self.node_request::<IgnoredAny>(verb, &request).await.map(drop)
    }

    /// Lists all nodes with their membership states.
    pub(super) async fn list_nodes(&self) -> Result<NodeList> {
        self.node_request("LIST", &json!({})).await
    }

    /// Waits until the node is in one of `states` or, if `states` is empty, has left the cluster. Prints progress meanwhile.
    /// Fails if the operation is blocked, or its progress is unknown, for `BLOCKED_TIMEOUT`.
    pub(super) async fn await_node(&self, node: &str, states: &[&str]) -> Result<()> {
        let mut reporter = ProgressReporter::new();
        let mut estimate = Estimate::default();
        let mut id = node.to_owned();
        let mut name = node.to_owned();
        loop {
            match self.list_nodes().await {
                Err(error) if states.is_empty() && self.is_removed_node(&name, &error) => return Ok(()),
                // The departing node may be the metadata leader. A new leader responds shortly, so keep polling after errors.
                Err(error) => {
                    let unknown = format!("cannot get the progress of {node}: {error}");
                    if reporter.blocked_for(true) >= BLOCKED_TIMEOUT {
                        bail!("{unknown}; the operation continues: check it with `mainstem cluster status`");
                    }
                    reporter.report_if_idle(unknown);
                }
                Ok(list) => {
                    let Some(member) = find_member(&list.nodes, &id) else {
                        if states.is_empty() {
                            return Ok(());
                        } else {
                            bail!("{node} is no longer a cluster member")
                        }
                    };
                    id = escape::text(&member.id);
                    name = escape::text(&member.name);
                    let state = escape::text(&member.state);
                    if states.contains(&&*state) {
                        return Ok(());
                    }
                    if state == "active" || state == "maintenance" {
                        bail!("{node} was returned to service");
                    }
                    let left = describe_progress(node, member);
                    let obstacle = describe_obstacle(node, member);
                    let blocked_for = reporter.blocked_for(obstacle.is_some());
                    match obstacle.filter(|_| blocked_for >= OBSTACLE_DELAY) {
                        Some(obstacle) if blocked_for >= BLOCKED_TIMEOUT => {
                            bail!("{left}, and {obstacle}; the operation then resumes automatically")
                        }
                        Some(obstacle) => reporter.report(format!("{left}, and {obstacle}"), ""),
                        None => reporter.report(left, &estimate.describe(member, Instant::now())),
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the error says that the connected node, which has this name, was removed from the cluster.
    fn is_removed_node(&self, name: &str, error: &anyhow::Error) -> bool {
        is_not_a_member(error) && self.client.server_info().server_name == name
    }

    /// Starts moves of groups, and then of crowded streams, one at a time until the cluster is balanced.
    pub(super) async fn rebalance(&self) -> Result<()> {
        let mut moved = 0;
        let mut moved_streams = 0;
        loop {
            let step: RebalanceStep = self.node_request("REBALANCE", &json!({})).await?;
            if let Some(group) = step.began {
                moved += 1;
                errln!("moving group {group}");
            } else if let Some(stream) = step.stream {
                moved_streams += 1;
                errln!("moving stream {stream} to another leader");
            } else if step.moving == 0 {
                // The count of groups stays the last line, for scripts that read it.
                if moved_streams > 0 {
                    errln!(
                        "{} moved",
                        print::count(moved_streams, "stream was", "streams were")
                    );
                }
                errln!("{moved} groups were moved");
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn node_request<T: DeserializeOwned>(&self, verb: &str, body: &Value) -> Result<T> {
        // The callers of `LIST` poll, or do without it.
        let attempts = if verb == "LIST" { 1 } else { MAX_ATTEMPTS };
        for _ in 0..attempts {
            if let Some(response) = self.try_node_request(verb, body).await? {
                return Ok(jetstream::parse::<T, Refusal>(&response.payload)??);
            }
        }
        bail!(
            "request timed out after {:?} (--timeout): the metadata leader did not respond, or this is not a \
             system account user (--user and --password, or --creds)",
            self.timeout
        )
    }

    /// Returns `None` on a timeout.
    async fn try_node_request(&self, verb: &str, body: &Value) -> Result<Option<async_nats::Message>> {
        let subject = format!("$JS.API.NODE.{verb}");
        let pending = self.client.request(subject, body.to_string().into());
        match tokio::time::timeout(self.timeout, pending).await {
            Ok(Ok(response)) => Ok(Some(response)),
            Ok(Err(error)) if error.kind() != RequestErrorKind::TimedOut => {
                bail!(
                    "{error}: this command requires a system account user (--user and --password, or --creds)"
                )
            }
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_lists_replicas_without_a_destination() {
        let mut member = Member::deserialize(json!({"state": "draining", "replicas": 4})).unwrap();
        assert_eq!(
            describe_progress("n2", &member),
            "n2 is draining: 4 replicas are left"
        );
        assert_eq!(describe_obstacle("n2", &member), None);
        member.stuck = vec!["a of account A".into(), "b of account A".into()];
        assert_eq!(
            describe_obstacle("n2", &member).unwrap(),
            "no other node can host the replicas of a of account A, b of account A: add a node"
        );
    }

    #[test]
    fn time_left_follows_the_slower_of_bytes_and_replicas() {
        let mut estimate = Estimate::default();
        let start = Instant::now();
        let mut after = |seconds, member: Value| {
            estimate.describe(
                &Member::deserialize(member).unwrap(),
                start + Duration::from_secs(seconds),
            )
        };
        let left = |replicas: u64, mib: u64| json!({"replicas": replicas, "bytes_left": mib << 20});
        assert_eq!(after(0, left(10, 100)), " (100.0 MiB to copy)");
        assert_eq!(after(5, left(5, 99)), " (99.0 MiB to copy)");
        assert_eq!(after(20, left(5, 80)), " (80.0 MiB to copy, about 1m21s to go)");
        assert_eq!(after(20, left(5, 0)), " (0 B to copy, about 21s to go)");
        // Nodes of 0.1.0 report no bytes.
        assert_eq!(after(30, json!({"replicas": 4})), " (about 21s to go)");
        assert_eq!(after(40, left(0, 0)), "");
    }
}
