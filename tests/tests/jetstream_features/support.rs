//! Requests that tolerate elections, and the disruptions that every feature must survive.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator;
use serde_json::{Value, json};
use tokio::time::timeout;

/// Timeout of one attempt, needed because a request that reaches a failing leader may never be answered.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Retries an idempotent operation until it succeeds or the overall timeout expires.
pub async fn retry<T>(description: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    operator::until(description, async || {
        timeout(ATTEMPT_TIMEOUT, attempt()).await?.map(Some)
    })
    .await
}

/// Repeats `$JS.API.<route>` until it succeeds.
pub async fn request(api: &mut Api, route: &str, body: &Value) -> Result<Value> {
    retry(route, async || api.call_ok(route, body).await).await
}

/// Creates a stream with three replicas, and returns a connection to one of its followers.
pub async fn create_replicated_stream(cluster: &Cluster, stream: &str, mut config: Value) -> Result<Api> {
    config["name"] = json!(stream);
    config["num_replicas"] = json!(3);
    let mut api = connect(cluster, 0).await?;
    request(&mut api, &format!("STREAM.CREATE.{stream}"), &config).await?;
    connect_to_follower(cluster, stream).await
}

/// Connects to a node that does not lead the stream.
pub async fn connect_to_follower(cluster: &Cluster, stream: &str) -> Result<Api> {
    let leader = find_leader(cluster, 0, stream).await?;
    connect(cluster, (leader + 1) % cluster.len()).await
}

/// The stream's leader, as reported through node `via`.
pub async fn find_leader(cluster: &Cluster, via: usize, stream: &str) -> Result<usize> {
    let mut api = connect(cluster, via).await?;
    retry("the stream has a leader", async || {
        let info = api
            .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await?;
        let name = info["cluster"]["leader"].as_str().context("no leader")?;
        Ok(name.trim_start_matches('n').parse::<usize>()?)
    })
    .await
}

async fn connect(cluster: &Cluster, node: usize) -> Result<Api> {
    Api::open(cluster.node(node)).await
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disruption {
    /// Kills the stream's leader, and restarts it once another node leads.
    Failover,
    /// Moves the stream to a group with one replica, and back to one with three.
    Move,
    /// Kills all nodes, then restarts them.
    Crash,
}

impl Disruption {
    pub const ALL: [Self; 3] = [Self::Failover, Self::Move, Self::Crash];

    /// Returns a new connection to a follower once all nodes run again. Older connections may be closed.
    pub async fn apply(self, cluster: &mut Cluster, stream: &str) -> Result<Api> {
        match self {
            Self::Failover => fail_over(cluster, stream).await?,
            Self::Move => {
                set_replicas(cluster, stream, 1).await?;
                set_replicas(cluster, stream, 3).await?;
            }
            Self::Crash => {
                (0..cluster.len()).try_for_each(|node| cluster.kill(node))?;
                (0..cluster.len()).try_for_each(|node| cluster.start_again(node))?;
            }
        }
        cluster.await_ready().await?;
        connect_to_follower(cluster, stream).await
    }
}

async fn fail_over(cluster: &mut Cluster, stream: &str) -> Result<()> {
    await_replicas(cluster, stream, 3).await?;
    let killed = find_leader(cluster, 0, stream).await?;
    cluster.kill(killed)?;
    let via = (killed + 1) % cluster.len();
    operator::until("another node leads", async || {
        Ok((find_leader(cluster, via, stream).await? != killed).then_some(()))
    })
    .await?;
    cluster.start_again(killed)
}

/// Changes the number of replicas, and waits until the stream has moved.
pub async fn set_replicas(cluster: &Cluster, stream: &str, replicas: usize) -> Result<()> {
    let mut api = connect(cluster, 0).await?;
    let mut info = request(&mut api, &format!("STREAM.INFO.{stream}"), &Value::Null).await?;
    info["config"]["num_replicas"] = json!(replicas);
    request(&mut api, &format!("STREAM.UPDATE.{stream}"), &info["config"]).await?;
    await_replicas(cluster, stream, replicas).await
}

async fn await_replicas(cluster: &Cluster, stream: &str, replicas: usize) -> Result<()> {
    let mut api = connect(cluster, 0).await?;
    retry("all replicas are online", async || {
        let info = api
            .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await?;
        let group = &info["cluster"];
        let followers = group["replicas"].as_array().map_or(&[][..], Vec::as_slice);
        ensure!(
            group["leader"].is_string() && followers.len() + 1 == replicas,
            "{group}"
        );
        ensure!(
            followers.iter().all(|follower| follower["offline"] != true),
            "{group}"
        );
        Ok(())
    })
    .await
}
