//! Forwarding between streams after a clock that was ahead is corrected.

use anyhow::{Context as _, Result};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::faultfs::WallClock;
use mainstem_tests::jetstream::Api;
use serde_json::{Value, json};

use crate::jetstream_features::sources::await_info;
use crate::jetstream_features::support;

/// Restarting all nodes empties the memory streams, which then reuse sequence numbers, as a repaired stream does.
#[tokio::test]
async fn reused_sequences_are_forwarded_and_an_intact_origin_is_not_copied_again() -> Result<()> {
    Cluster::run_on_clocks(async |cluster, clocks| {
        restart_with_offset(cluster, clocks, WallClock::YEAR).await?;
        let republish = json!({"src": "o", "dest": "republished"});
        // The Kafka API cannot create an in-memory topic, so mark a memory stream as a topic with `mainstem.captures`.
        let metadata = json!({"mainstem.captures": "subjects", "mainstem.to": "forwarded"});
        for (name, config) in [
            ("republished", json!({})),
            ("forwarded", json!({})),
            ("intact", json!({})),
            ("copy", json!({"sources": [{"name": "intact"}]})),
            (
                "o",
                json!({"storage": "memory", "subjects": ["o"], "republish": republish}),
            ),
            ("t", json!({"storage": "memory", "metadata": metadata})),
            ("mirror", json!({"storage": "memory", "mirror": {"name": "o"}})),
            ("sourced", json!({"sources": [{"name": "mirror"}]})),
        ] {
            support::create_replicated_stream(cluster, name, config).await?;
        }
        let mut totals = [0; 3];
        for count in [3, 2] {
            let api = &mut Api::open(cluster.node(0)).await?;
            totals[0] += publish(api, "o", count).await?;
            totals[1] += publish(api, "t", count).await?;
            totals[2] = publish(api, "intact", count).await?;
            for (destination, origin) in [("republished", 0), ("sourced", 0), ("forwarded", 1), ("copy", 2)] {
                await_info(api, destination, "/state/messages", totals[origin]).await?;
            }
            if count == 3 {
                restart_with_offset(cluster, clocks, 0).await?;
            }
        }
        Ok(())
    })
    .await
}

async fn restart_with_offset(cluster: &mut Cluster, clocks: &[WallClock], seconds: i64) -> Result<()> {
    (0..cluster.len()).try_for_each(|node| cluster.kill(node))?;
    clocks.iter().try_for_each(|clock| clock.set_offset(seconds))?;
    (0..cluster.len()).try_for_each(|node| cluster.start_again(node))?;
    cluster.await_ready().await
}

/// Publishes at least `count` messages, and returns the stream's message count.
async fn publish(api: &mut Api, stream: &str, count: usize) -> Result<u64> {
    for _ in 0..count {
        support::retry("a publish is stored", async || {
            api.publish_stored(stream, "x").await
        })
        .await?;
    }
    let info = support::request(api, &format!("STREAM.INFO.{stream}"), &Value::Null).await?;
    info["state"]["messages"].as_u64().context("no message count")
}
