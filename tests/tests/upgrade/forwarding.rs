//! Sources, a stalled republishing outbox and a refused MQTT publish during a rolling upgrade.

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::start_cluster_binary;
use mainstem_tests::mqtt::{Login, Publish, Version};
use mainstem_tests::operator::until;
use mainstem_tests::server::Server;
use serde_json::json;

use crate::upgrade::replace_binary;

/// Sends a publish that the stream `FULL` refuses, and returns when the broker has disconnected the client.
async fn send_refused(node: &Server, dup: bool) -> Result<()> {
    let login = Login::new(Version::V3_1_1, "device").persistent();
    let address = node.address("mqtt")?;
    let mut wire = until("a connection", async || Ok(login.connect(address).await.ok())).await?;
    let publish = Publish {
        packet_id: 1,
        dup,
        ..Publish::new("full", "reading").qos(1)
    };
    wire.send(publish.encode(Version::V3_1_1)).await?;
    wire.await_close().await.map(drop)
}

/// Removes the source of `COPY`, empties it, and adds the source again from its second message.
async fn restart_source(api: &mut Api) -> Result<()> {
    let config =
        |sources| json!({"name": "COPY", "subjects": ["own"], "num_replicas": 3, "sources": sources});
    api.call_ok("STREAM.UPDATE.COPY", &config(json!([]))).await?;
    api.call_ok("STREAM.PURGE.COPY", &json!({})).await?;
    let sources = json!([{"name": "ORIGIN", "opt_start_seq": 2}]);
    api.call_ok("STREAM.UPDATE.COPY", &config(sources))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an older binary: make upgrade"]
async fn forwarding_survives_a_rolling_upgrade() -> Result<()> {
    let mut nodes = start_cluster_binary(&binaries::previous()?.canonicalize()?)?;
    let mut api = Api::open(&nodes[2]).await?;
    let republish = json!({"src": "in", "dest": "full"});
    for (name, mut config) in [
        (
            "FULL",
            json!({"subjects": ["full"], "max_msgs": 1, "discard": "new"}),
        ),
        ("ORIGIN", json!({"subjects": ["in"], "republish": republish})),
        (
            "COPY",
            json!({"subjects": ["own"], "sources": [{"name": "ORIGIN"}]}),
        ),
    ] {
        config["num_replicas"] = 3.into();
        until(name, async || Ok(api.stream(name, config.clone()).await.ok())).await?;
    }
    api.fill("in", 3).await?;
    api.until_state("COPY", |state| state["messages"] == 3).await?;

    for upgraded in 0..nodes.len() {
        for node in &nodes {
            send_refused(node, true).await?;
        }
        replace_binary(&mut nodes[upgraded], true)?;
        api = Api::open(&nodes[upgraded]).await?;
        until("the restart of a source", async || {
            restart_source(&mut api).await.map(Some)
        })
        .await?;
        api.until_state("COPY", |state| state["messages"] == 2).await?;
    }

    // Without a subscriber, a node may skip the sessions' copy of the message.
    let address = nodes[0].address("mqtt")?;
    let mut reader = until("a connection", async || {
        Ok(Login::v5("reader").connect(address).await.ok())
    })
    .await?;
    reader.subscribe("full/#", 1).await?;
    for (node, dup) in nodes.iter().zip([false, true, true]) {
        send_refused(node, dup).await?;
    }
    reader.publish(&Publish::new("full/end", "end").qos(1)).await?;
    let received = reader.receive_until("end").await?;
    let copies = received.iter().filter(|payload| *payload == "reading").count();
    ensure!(copies == 1, "a publish and its resends arrived as {received:?}");

    let unlimited = json!({"name": "FULL", "subjects": ["full"], "num_replicas": 3});
    api.call_ok("STREAM.UPDATE.FULL", &unlimited).await?;
    api.until_state("FULL", |state| state["messages"] == 3)
        .await
        .map(drop)
}
