//! Tests of sessions with many subscriptions, whose changes are appended to a journal instead of rewriting the session record.

use anyhow::{Context, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Publish, Wire};
use mainstem_tests::operator::until;
use mainstem_tests::watch;
use serde_json::json;

use crate::mqtt::cluster::{MQTT_LISTEN_CONFIG, addresses};

const SUBSCRIPTION_COUNT: usize = 100;

fn topic(number: usize) -> String {
    format!("{}/{number:0>200}", number / 20)
}

/// Subscribes to all topics and unsubscribes from the even ones, leaving the odd ones.
async fn subscribe_to_odd(client: &mut Wire) -> Result<()> {
    for number in 0..SUBSCRIPTION_COUNT {
        assert_eq!(client.subscribe(&topic(number), 1).await?, 1);
    }
    // These changes are enough to make the broker start a new subscription journal.
    for number in (0..SUBSCRIPTION_COUNT).step_by(2) {
        client.unsubscribe(&topic(number)).await?;
    }
    client.unsubscribe(&topic(1)).await?;
    client.subscribe(&topic(1), 1).await?;
    Ok(())
}

async fn expect_odd_numbered_messages(client: &mut Wire) -> Result<()> {
    for number in (1..SUBSCRIPTION_COUNT).step_by(2) {
        assert_eq!(client.receive_and_ack().await?.payload_text(), number.to_string());
    }
    Ok(())
}

async fn publish_all(client: &mut Wire) -> Result<()> {
    for number in 0..SUBSCRIPTION_COUNT {
        client
            .publish(&Publish::new(&topic(number), number.to_string()).qos(1))
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_subscription_writes_a_bounded_amount() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("p").persistent().connect(broker.address()?).await?;
    let mut api = Api::open(&broker.server).await?;
    for number in 0..SUBSCRIPTION_COUNT {
        client.subscribe(&topic(number), 1).await?;
        let row = api
            .call_ok(
                "STREAM.MSG.GET.$MQTT_sess",
                &json!({"last_by_subj": "$MQTT.sess.p"}),
            )
            .await?;
        let bytes = row["message"]["data"].as_str().context("no data")?.len();
        ensure!(bytes < 8_000, "subscription {number} wrote {bytes} bytes");
    }
    let state = api.state("$MQTT_sess").await?;
    ensure!(
        state["bytes"].as_u64() < Some(400 * SUBSCRIPTION_COUNT as u64),
        "{state}"
    );
    Ok(())
}

#[tokio::test]
async fn a_journal_survives_a_crash_and_is_removed_after_its_connection() -> Result<()> {
    let mut broker = Broker::start()?;
    let login = Login::v5("p.1").persistent();
    let mut client = login.connect(broker.address()?).await?;
    subscribe_to_odd(&mut client).await?;
    broker.kill_and_restart()?;
    publish_all(&mut Login::v5("").connect(broker.address()?).await?).await?;
    watch::until(&broker.server, "/mqttz?client_id=p.1", |mqttz| {
        mqttz["clients"][0]["subscriptions"] == SUBSCRIPTION_COUNT / 2
    })
    .await?;
    let mut client = login.connect(broker.address()?).await?;
    expect_odd_numbered_messages(&mut client).await?;
    client.disconnect().await?;
    until("the journals are removed", async || {
        let mut api = Api::open(&broker.server).await?;
        let info = api
            .call_ok(
                "STREAM.INFO.$MQTT_sess",
                &json!({"subjects_filter": "$MQTT.sess.journal.>"}),
            )
            .await?;
        Ok(info["state"]["subjects"]
            .as_object()
            .is_none_or(serde_json::Map::is_empty)
            .then_some(()))
    })
    .await?;
    publish_all(&mut Login::v5("").connect(broker.address()?).await?).await?;
    expect_odd_numbered_messages(&mut login.connect(broker.address()?).await?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_resumes_from_the_journal() -> Result<()> {
    let mut cluster = Cluster::start_with(3, MQTT_LISTEN_CONFIG).await?;
    let nodes = addresses(&cluster)?;
    let login = Login::v5("p").persistent();
    let mut client = login.connect(nodes[0]).await?;
    subscribe_to_odd(&mut client).await?;
    cluster.kill(0)?;
    let mut client = until("the session resumes", async || {
        login.connect(nodes[1]).await.map(Some)
    })
    .await?;
    for number in 0..SUBSCRIPTION_COUNT {
        assert_eq!(
            client.unsubscribe(&topic(number)).await?,
            [0x11, 0][number % 2],
            "{number}"
        );
    }
    Ok(())
}
