//! Helpers for cluster administration tests: `mainstem cluster` commands, background publishers, and checks for lost messages.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Lines};
use std::path::Path;
use std::process::{ChildStderr, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use async_nats::jetstream::{self, Context};
use async_nats::{ConnectOptions, HeaderMap};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::backoff::Backoff;
use crate::binaries;
use crate::cluster::Cluster;
use crate::process::{Process, Timed as _};

/// Accounts for these tests: a system user for `mainstem cluster`, and a default user with JetStream.
pub const CONFIG: &str = "accounts {\n\
    $SYS { users: [{user: sys, password: secret}] }\n\
    A { jetstream: enabled, users: [{user: a, password: a}] }\n\
}\nno_auth_user: a\n";

const CONDITION_TIMEOUT: Duration = Duration::from_secs(90);

/// Shortest delay between attempts in [`until`].
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time to wait for a PubAck before retrying with the same message ID.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);

const RETRY_DELAY: Duration = Duration::from_millis(10);

async fn start(program: &Path, nodes: usize) -> Result<Cluster> {
    let cluster = Cluster::start_binary(program, nodes, CONFIG).await?;
    let config = json!({"subjects": ["s.>"], "num_replicas": 3, "allow_direct": true});
    let created = cluster.create_stream(0, "s", config).await;
    created.map_err(|error| cluster.attach_logs(error))?;
    Ok(cluster)
}

/// Runs `test` on a new cluster of `nodes` nodes that has a stream `s` with three replicas.
///
/// # Errors
/// Startup or the test fails; the error includes the logs of all nodes.
pub async fn run(nodes: usize, test: impl AsyncFnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    run_binary(&binaries::broker()?, nodes, test).await
}

/// Like [`run`], with nodes that run the binary `program`.
///
/// # Errors
/// Startup or the test fails.
pub async fn run_binary(
    program: &Path,
    nodes: usize,
    test: impl AsyncFnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let mut cluster = start(program, nodes).await?;
    // A cluster bootstraps with its first nodes as voters, and tolerates no failure until more are promoted.
    let voting = until_three_voters(&cluster).await;
    voting.map_err(|error| cluster.attach_logs(error))?;
    let tested = test(&mut cluster).await;
    tested.map_err(|error| cluster.attach_logs(error))
}

/// Waits until the metadata group has three active voters.
///
/// # Errors
/// The wait times out.
pub async fn until_three_voters(cluster: &Cluster) -> Result<()> {
    until("three nodes vote", async || {
        let status = status(cluster, 0)?;
        let nodes = status["nodes"].as_array().context("nodes")?;
        let voters = nodes
            .iter()
            .filter(|node| node["voter"] == true && node["state"] == "active");
        Ok((voters.count() == 3).then_some(()))
    })
    .await
}

/// Calls `poll` until it returns a value, retrying on `None` and on errors.
///
/// # Errors
/// The wait times out; the error includes the last error of `poll`.
pub async fn until<T>(what: &str, mut poll: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let mut last = String::new();
    let backoff = Backoff::start(POLL_INTERVAL);
    let polling = async {
        loop {
            match poll().await {
                Ok(Some(found)) => return found,
                Ok(None) => {}
                Err(error) => last = format!("{error:#}"),
            }
            backoff.sleep().await;
        }
    };
    let result = timeout(CONDITION_TIMEOUT, polling).await;
    result.map_err(|_| anyhow::anyhow!("waited in vain until {what}: {last}"))
}

/// Builds a `mainstem cluster` command addressed to node `at`.
fn command(cluster: &Cluster, at: usize, args: &[&str]) -> Result<Command> {
    // Resolve symbolic links: under another name, the binary would act as `nats-server`.
    let program = std::fs::canonicalize(binaries::broker()?)?;
    let url = cluster.urls()?.swap_remove(at);
    let mut command = Command::new(program);
    command
        .arg("cluster")
        .args(args)
        .args(["--user", "sys", "--password", "secret", "--server", &url]);
    Ok(command)
}

/// Runs a `mainstem cluster` command that must succeed.
///
/// # Errors
/// The command fails.
pub fn run_command(cluster: &Cluster, at: usize, args: &[&str]) -> Result<()> {
    let output = command(cluster, at, args)?.timed_output()?;
    ensure!(output.status.success(), "{args:?}: {output:?}");
    Ok(())
}

/// Runs a `mainstem cluster` command that must fail with `why` in its stderr.
///
/// # Errors
/// The command succeeds, or prints another reason.
pub fn expect_command_failure(cluster: &Cluster, at: usize, args: &[&str], why: &str) -> Result<()> {
    let output = command(cluster, at, args)?.timed_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && stderr.contains(why),
        "{args:?}: {output:?}"
    );
    Ok(())
}

/// A long-running `mainstem cluster` command, killed on drop.
pub struct RunningCommand {
    child: Process,
    stderr: Lines<BufReader<ChildStderr>>,
}

impl RunningCommand {
    /// Spawns the command against node `at`.
    ///
    /// # Errors
    /// The process fails to start.
    pub fn start(cluster: &Cluster, at: usize, args: &[&str]) -> Result<Self> {
        let mut child = command(cluster, at, args)?.stderr(Stdio::piped()).timed_spawn()?;
        let stderr = child.stderr.take().context("what it says")?;
        let stderr = BufReader::new(stderr).lines();
        Ok(Self { child, stderr })
    }

    /// Waits until the command prints `what` to stderr.
    ///
    /// # Errors
    /// The command exits first.
    pub fn await_output(&mut self, what: &str) -> Result<()> {
        let mut all = String::new();
        for line in &mut self.stderr {
            all.push_str(&line?);
            if all.contains(what) {
                return Ok(());
            }
        }
        bail!("it did not say {what:?}: {all}")
    }

    /// Waits for the command to finish.
    ///
    /// # Errors
    /// The command fails.
    pub fn finish(mut self) -> Result<()> {
        let stderr: Vec<String> = self.stderr.by_ref().collect::<std::io::Result<_>>()?;
        let status = self.child.wait()?;
        ensure!(status.success(), "{status}: {stderr:?}");
        Ok(())
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the JSON output of `mainstem cluster status`.
///
/// # Errors
/// The command fails or prints invalid JSON.
pub fn status(cluster: &Cluster, at: usize) -> Result<Value> {
    let output = command(cluster, at, &["status", "--json"])?.timed_output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Consecutive status checks that must pass, because a leader's view of a replica may predate that replica's restart.
const REQUIRED_PASSES: usize = 2;

/// Waits until every replicated data group has a leader and exactly `nodes` as its replicas, all online and caught up.
///
/// # Errors
/// The wait times out.
pub async fn until_replicas_on(cluster: &Cluster, at: usize, nodes: &[&str]) -> Result<()> {
    let what = format!("all groups are on {nodes:?}");
    let mut passes = 0;
    until(&what, async || {
        let result = status(cluster, at).and_then(|status| check_replica_placement(&status, nodes));
        passes = if result.is_ok() { passes + 1 } else { 0 };
        result.map(|()| (passes == REQUIRED_PASSES).then_some(()))
    })
    .await
}

fn check_replica_placement(status: &Value, nodes: &[&str]) -> Result<()> {
    let groups = status["groups"].as_array().context("groups")?;
    let shared = groups.iter().filter(|group| {
        let name = group["name"].as_str().unwrap_or_default();
        !name.starts_with("R1") && name != "_meta_"
    });
    let mut count = 0;
    for group in shared {
        count += 1;
        let replicas = group["replicas"].as_array().context("replicas")?;
        let names: Vec<&str> = replicas
            .iter()
            .filter_map(|replica| replica["node"].as_str())
            .collect();
        // A node that rejoined empty has its predecessor's name, whose replica last reported no lag. So also require `online`.
        let is_caught_up = |replica: &Value| replica["online"] == true && replica["lag"] == 0;
        ensure!(
            names == nodes && replicas.iter().all(is_caught_up) && group["leader"].is_string(),
            "{group}"
        );
    }
    ensure!(count > 0, "no groups: {status}");
    Ok(())
}

/// Connects a JetStream client to node `at` only.
///
/// # Errors
/// The node is unreachable.
pub async fn connect_jetstream(cluster: &Cluster, at: usize) -> Result<Context> {
    let url = cluster.urls()?.swap_remove(at);
    let options = ConnectOptions::new().request_timeout(Some(PUBLISH_TIMEOUT));
    Ok(jetstream::new(options.connect(url).await?))
}

/// Background task that publishes sequentially until stopped, retrying unacknowledged messages with the same ID.
pub struct Publisher {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Result<BTreeMap<u64, String>>>,
}

impl Publisher {
    /// Starts publishing to `s.<name>` through node `at`.
    ///
    /// # Errors
    /// The node is unreachable.
    pub async fn start(cluster: &Cluster, at: usize, name: &'static str) -> Result<Self> {
        let context = connect_jetstream(cluster, at).await?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let mut acknowledged = BTreeMap::new();
            let mut number = 0_u64;
            while !stopped.load(Ordering::Relaxed) {
                let payload = format!("{name}-{number}");
                let mut headers = HeaderMap::new();
                headers.insert("Nats-Msg-Id", payload.as_str());
                let publishing = async {
                    let subject = format!("s.{name}");
                    let sent = context.publish_with_headers(subject, headers, payload.clone().into());
                    anyhow::Ok(sent.await?.await?.sequence)
                };
                if let Ok(Ok(sequence)) = timeout(PUBLISH_TIMEOUT, publishing).await {
                    acknowledged.insert(sequence, payload);
                    number += 1;
                } else {
                    sleep(RETRY_DELAY).await;
                }
            }
            Ok(acknowledged)
        });
        Ok(Self { stop, task })
    }

    /// Stops publishing and returns the acknowledged payloads by sequence.
    ///
    /// # Errors
    /// The task failed.
    pub async fn stop(self) -> Result<BTreeMap<u64, String>> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

/// Publishes `count` messages to `s.<name>`, and returns the acknowledged payloads by sequence.
///
/// # Errors
/// A message is not acknowledged.
pub async fn publish(
    cluster: &Cluster,
    at: usize,
    name: &str,
    count: usize,
) -> Result<BTreeMap<u64, String>> {
    let context = connect_jetstream(cluster, at).await?;
    let mut acknowledged = BTreeMap::new();
    for number in 0..count {
        let payload = format!("{name}-{number}");
        let sequence = until("a publish is acknowledged", async || {
            let mut headers = HeaderMap::new();
            headers.insert("Nats-Msg-Id", payload.as_str());
            let sent = context.publish_with_headers(format!("s.{name}"), headers, payload.clone().into());
            Ok(Some(sent.await?.await?.sequence))
        })
        .await?;
        acknowledged.insert(sequence, payload);
    }
    Ok(acknowledged)
}

/// Checks that every acknowledged payload is stored at its sequence.
///
/// # Errors
/// A message is missing or differs.
pub async fn check_stored(cluster: &Cluster, at: usize, acknowledged: &BTreeMap<u64, String>) -> Result<()> {
    let context = connect_jetstream(cluster, at).await?;
    for (sequence, payload) in acknowledged {
        let found = until("a message is read", async || {
            let stream = context.get_stream_no_info("s").await?;
            Ok(Some(stream.get_raw_message(*sequence).await?))
        })
        .await?;
        ensure!(
            found.payload == payload.as_bytes(),
            "sequence {sequence} is {found:?}"
        );
    }
    ensure!(!acknowledged.is_empty(), "nothing was acknowledged");
    Ok(())
}
