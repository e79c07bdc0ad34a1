//! AMQP queues during a rolling upgrade: messages confirmed through either binary can be read in order through either, and
//! acknowledged messages are not redelivered.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::amqp::{Client, address};
use mainstem_tests::binaries;
use mainstem_tests::operator::until;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Server;
use mainstem_tests::stomp::start_cluster_binary;
use serde_json::Value;

use crate::upgrade::{UPGRADE_STEPS, replace_binary};

const QUEUE: &str = "kept";
/// Messages published through each node per round. Half as many are consumed through the next node.
const MESSAGES_PER_ROUND: u64 = 20;

#[tokio::test]
#[ignore = "needs an older binary: make upgrade"]
async fn queues_survive_a_rolling_upgrade() -> Result<()> {
    let previous = binaries::previous()?;
    let mut nodes = start_cluster_binary(&previous)?;
    let mut queue = QueueWorkload::default();
    queue.exercise(&nodes).await.context("before")?;
    for (node, is_upgrade) in UPGRADE_STEPS {
        replace_binary(&mut nodes[node], is_upgrade)?;
        queue
            .exercise(&nodes)
            .await
            .with_context(|| format!("after restarting node {node}"))?;
    }
    queue.consume(&nodes[0], queue.published - queue.consumed).await
}

#[derive(Debug, Default)]
struct QueueWorkload {
    published: u64,
    consumed: u64,
}

impl QueueWorkload {
    async fn exercise(&mut self, nodes: &[Server]) -> Result<()> {
        for (number, node) in nodes.iter().enumerate() {
            self.publish(node).await?;
            let next = &nodes[(number + 1) % nodes.len()];
            self.peek(next).await.context("peeking")?;
            self.consume(next, MESSAGES_PER_ROUND / 2)
                .await
                .context("taking")?;
        }
        Ok(())
    }

    async fn publish(&mut self, node: &Server) -> Result<()> {
        for _ in 0..MESSAGES_PER_ROUND {
            let next = (self.published + 1).to_string();
            until("a publish is confirmed", async || {
                let mut client = Client::connect(address(node)?).await?;
                client.declare(QUEUE).await?;
                client.enable_confirms().await?;
                Ok(client.publish_confirmed(QUEUE, &next).await?.then_some(()))
            })
            .await?;
            self.published += 1;
        }
        Ok(())
    }

    /// Checks that the new binary's `queue get` shows the next message, whichever versions the node and the queue's leader run.
    async fn peek(&self, node: &Server) -> Result<()> {
        until("a peek shows the next message", async || {
            let output = Command::new(std::fs::canonicalize(binaries::broker()?)?)
                .args(["queue", "get", QUEUE, "--json", "--server"])
                .arg(node.nats_address()?.to_string())
                .timed_output()?;
            ensure!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
            let message: Value = serde_json::from_slice(&output.stdout)?;
            let number: u64 = message["payload"].as_str().context("no payload")?.parse()?;
            Ok((number <= self.consumed + 1).then_some(()))
        })
        .await
    }

    async fn consume(&mut self, node: &Server, count: u64) -> Result<()> {
        let target = self.consumed + count;
        until("messages are acknowledged", async || {
            let mut client = Client::connect(address(node)?).await?;
            client.begin().await?;
            client.consume(QUEUE, 1).await?;
            while self.consumed < target {
                let message = client.next_delivery().await?;
                let number: u64 = message.body.parse()?;
                // A message whose confirm was lost may be stored twice.
                ensure!(
                    number <= self.consumed + 1,
                    "{number} comes after {}",
                    self.consumed
                );
                client.ack(message.tag, false).await?;
                client.commit().await?;
                self.consumed = self.consumed.max(number);
            }
            Ok(Some(()))
        })
        .await
    }
}
