//! Short-lived streams that are created, used, updated and deleted through different nodes. A stream may be created by one
//! binary and deleted by the other.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::{Api, consumer_config, stream_config};
use mainstem_tests::operator::until;
use serde_json::{Value, json};

const CONSUMER: &str = "c";
/// Messages published to each stream. An update trims it to `REMAINING`, of which `CONSUMED_FIRST` are consumed in the same
/// round.
const PUBLISHED: u64 = 6;
const REMAINING: u64 = 4;
const CONSUMED_FIRST: u64 = 2;
/// JetStream error code, named `JSStreamNotFoundErr` in nats-server.
const STREAM_NOT_FOUND: u64 = 10059;

/// The stream most recently created through each node, indexed by node.
#[derive(Debug, Default)]
pub struct TransientStreams {
    last: [Option<String>; 3],
    created: u64,
}

impl TransientStreams {
    /// Drains and deletes the stream previously created through `node`, then creates and uses a new one.
    pub async fn exercise(&mut self, cluster: &Cluster, node: usize) -> Result<()> {
        let next = (node + 1) % cluster.len();
        if let Some(name) = self.last[node].take() {
            consume(cluster, node, &name, REMAINING - CONSUMED_FIRST).await?;
            delete(cluster, next, &name).await?;
        }
        self.created += 1;
        let name = format!("PASSING{}", self.created);
        let created = create_and_use(cluster, node, next, &name).await;
        created.with_context(|| format!("{name} through n{node}"))?;
        self.last[node] = Some(name);
        Ok(())
    }
}

async fn create_and_use(cluster: &Cluster, node: usize, next: usize, name: &str) -> Result<()> {
    // Rotate through these storage types and replica counts, so that each is created through each node.
    let kinds = [("file", 3), ("memory", 3), ("file", 1)];
    let number = name.bytes().map(usize::from).sum::<usize>() + node;
    let (storage, replicas) = kinds[number % kinds.len()];
    let config = json!({"storage": storage, "num_replicas": replicas});
    request_with_retry(
        cluster,
        node,
        &format!("STREAM.CREATE.{name}"),
        &stream_config(name, config.clone()),
    )
    .await?;
    for number in 1..=PUBLISHED {
        let sequence = publish(cluster, node, name, number).await?;
        ensure!(sequence == number, "{number} is at {sequence}");
    }
    let mut limited = config;
    limited["max_msgs"] = REMAINING.into();
    let updated = request_with_retry(
        cluster,
        next,
        &format!("STREAM.UPDATE.{name}"),
        &stream_config(name, limited),
    )
    .await?;
    ensure!(updated["config"]["max_msgs"] == REMAINING, "{updated}");
    let config = json!({"durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": 5_000_000_000_u64});
    let api = format!("CONSUMER.CREATE.{name}.{CONSUMER}");
    request_with_retry(cluster, next, &api, &consumer_config(name, CONSUMER, config)).await?;
    consume(cluster, node, name, CONSUMED_FIRST).await
}

async fn publish(cluster: &Cluster, node: usize, name: &str, number: u64) -> Result<u64> {
    let number = number.to_string();
    until("a publish is acknowledged", async || {
        let mut api = Api::open(cluster.node(node)).await?;
        let headers = [("Nats-Msg-Id", number.as_str())];
        let ack = api.put(&format!("{name}.a"), &headers, &number).await?;
        Ok(Some(ack["seq"].as_u64().with_context(|| ack.to_string())?))
    })
    .await
}

/// Consumes and acknowledges `count` more messages.
async fn consume(cluster: &Cluster, node: usize, name: &str, count: u64) -> Result<()> {
    let floor = ack_floor(cluster, node, name).await?;
    let target_floor = floor.max(PUBLISHED - REMAINING) + count;
    until(
        &format!("{name} is acknowledged up to {target_floor}"),
        async || {
            let now = self::ack_floor(cluster, node, name).await?;
            let mut api = Api::open(cluster.node(node)).await?;
            if now < target_floor {
                let missing = target_floor - now.max(PUBLISHED - REMAINING);
                api.consume(name, CONSUMER, missing).await?;
            }
            Ok((now == target_floor).then_some(()))
        },
    )
    .await
}

async fn ack_floor(cluster: &Cluster, node: usize, name: &str) -> Result<u64> {
    let info = request_with_retry(
        cluster,
        node,
        &format!("CONSUMER.INFO.{name}.{CONSUMER}"),
        &Value::Null,
    )
    .await?;
    info["ack_floor"]["stream_seq"]
        .as_u64()
        .with_context(|| info.to_string())
}

async fn delete(cluster: &Cluster, node: usize, name: &str) -> Result<()> {
    until(&format!("{name} is deleted"), async || {
        let mut api = Api::open(cluster.node(node)).await?;
        let response = api.call(&format!("STREAM.DELETE.{name}"), &Value::Null).await?;
        let is_deleted = response["success"] == true || response["error"]["err_code"] == STREAM_NOT_FOUND;
        ensure!(is_deleted, "{response}");
        Ok(Some(()))
    })
    .await
}

/// Retries an API request until it succeeds, because leadership may change meanwhile. The request must be idempotent.
async fn request_with_retry(cluster: &Cluster, node: usize, api: &str, body: &Value) -> Result<Value> {
    until(api, async || {
        let mut client = Api::open(cluster.node(node)).await?;
        Ok(Some(client.call_ok(api, body).await?))
    })
    .await
}
