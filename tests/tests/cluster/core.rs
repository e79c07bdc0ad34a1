//! Tests that core NATS messages are routed between nodes even when streams are unavailable.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::cluster::{Cluster, free_base};
use mainstem_tests::jetstream::Api;
use mainstem_tests::server::{Launch, Server, WAIT_TIMEOUT};
use mainstem_tests::watch;
use mainstem_tests::wire::Wire;
use serde_json::json;
use tokio::time::timeout;

/// Delay between publish attempts while subscription interest propagates to other nodes.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Waits until a message published on `from` reaches a subscriber on `to`.
async fn await_delivery(from: &Server, to: &Server) -> Result<()> {
    let mut subscriber = Wire::login(to.nats_address()?, "").await?;
    subscriber.send("SUB news 1\r\n").await?;
    subscriber.round_trip().await?;
    let mut publisher = Wire::login(from.nats_address()?, "").await?;
    let attempts = async {
        loop {
            publisher.publish("news", "x").await?;
            if let Ok(message) = timeout(RETRY_DELAY, subscriber.message()).await {
                return message.map(drop);
            }
        }
    };
    timeout(WAIT_TIMEOUT, attempts).await.context("nothing came")?
}

#[tokio::test]
async fn core_messages_need_no_quorum() -> Result<()> {
    Cluster::run(5, async |cluster| {
        watch::until(cluster.node(0), "/raftz", |raftz| {
            raftz["$SYS"]["_meta_"]["size"] == 5
        })
        .await?;
        for number in 2..5 {
            cluster.kill(number)?;
        }
        await_delivery(cluster.node(0), cluster.node(1)).await?;
        await_delivery(cluster.node(1), cluster.node(0)).await?;
        let created = Api::open(cluster.node(0)).await?.stream("t", json!({})).await;
        ensure!(
            created.is_err(),
            "a stream was made without a majority: {created:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn core_messages_need_no_jetstream() -> Result<()> {
    let base = free_base(&[1])?;
    let start = |port: u16| {
        let config = format!(
            "cluster {{ name: test, listen: \"127.0.0.1:{port}\", \
             routes: [nats://127.0.0.1:{base}, nats://127.0.0.1:{}] }}\n",
            base + 1
        );
        Launch::nats_server(&binaries::broker()?, &config)?.start()
    };
    let one = start(base)?;
    let other = start(base + 1)?;
    await_delivery(&one, &other).await?;
    await_delivery(&other, &one).await
}
