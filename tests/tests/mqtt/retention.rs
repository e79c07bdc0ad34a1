//! Retention of stored messages for offline sessions.

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, address};
use mainstem_tests::operator::until;
use mainstem_tests::server::Server;
use mainstem_tests::watch;
use serde_json::json;

async fn subscribe_and_leave(server: &Server, login: &Login, filter: &str) -> Result<()> {
    let mut client = login.connect(address(server)?).await?;
    ensure!(client.subscribe(filter, 1).await? == 1);
    client.disconnect().await
}

/// Publishes one QoS 1 message on each topic, with the topic as its payload.
async fn publish(server: &Server, topics: &[&str]) -> Result<()> {
    let mut client = Login::v5("").connect(address(server)?).await?;
    for topic in topics {
        client.publish(&Publish::new(topic, topic).qos(1)).await?;
    }
    client.disconnect().await
}

async fn await_stored_count(server: &Server, count: u64) -> Result<()> {
    until("unneeded messages are removed", async || {
        let state = Api::open(server).await?.state("$MQTT_msgs").await?;
        ensure!(state["messages"] == count, "{state}");
        Ok(Some(()))
    })
    .await
}

async fn resume_and_expect(server: &Server, login: &Login, topics: &[&str]) -> Result<()> {
    let mut client = until("the session resumes", async || {
        login.connect(address(server)?).await.map(Some)
    })
    .await?;
    for topic in topics {
        assert_eq!(client.receive_and_ack().await?.payload_text(), *topic);
    }
    Ok(())
}

#[tokio::test]
async fn only_subscribed_and_unacknowledged_messages_stay() -> Result<()> {
    let mut broker = Broker::start_with("mqtt: { return_grace: 3s }")?;
    let [absent, unsubscribed] = ["absent", "unsubscribed"].map(|id| Login::v5(id).persistent());
    subscribe_and_leave(&broker.server, &absent, "+/mine/#").await?;
    let mut client = unsubscribed.connect(broker.address()?).await?;
    client.subscribe("open", 1).await?;
    publish(&broker.server, &["open", "to/mine", "to/mine/a"]).await?;
    client.message().await?;
    client.unsubscribe("open").await?;
    client.disconnect().await?;
    let mut publisher = Login::v5("").connect(broker.address()?).await?;
    for _ in 0..100 {
        let ids = [(); 50].map(|()| publisher.next_packet_id());
        for id in ids {
            let message = Publish {
                packet_id: id,
                ..Publish::new(&format!("to/{id}"), "").qos(1)
            };
            publisher.send(message.encode(Version::V5)).await?;
        }
        for _ in ids {
            publisher.packet().await?;
        }
    }
    broker.kill_and_restart()?;
    await_stored_count(&broker.server, 3).await?;
    resume_and_expect(&broker.server, &absent, &["to/mine", "to/mine/a"]).await?;
    resume_and_expect(&broker.server, &unsubscribed, &["open"]).await
}

#[tokio::test]
async fn limits_and_removed_sessions_release_messages() -> Result<()> {
    let broker = Broker::start_with("mqtt: { return_grace: 3s, max_session_messages: 2 }")?;
    let server = &broker.server;
    let full = Login::v5("full").persistent();
    subscribe_and_leave(server, &full, "a/+").await?;
    subscribe_and_leave(server, &Login::v5("removed").persistent(), "b").await?;
    publish(server, &["b", "a/1", "a/2", "a/3"]).await?;
    watch::until(server, "/mqttz?client_id=full", |mqttz| {
        mqttz["clients"][0]["waiting"] == 2
    })
    .await?;
    Login::v5("removed")
        .connect(broker.address()?)
        .await?
        .disconnect()
        .await?;
    await_stored_count(server, 2).await?;
    resume_and_expect(server, &full, &["a/2", "a/3"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_cluster_expires_only_the_sessions_that_are_due() -> Result<()> {
    let mut cluster = Cluster::start_with(3, crate::mqtt::cluster::MQTT_LISTEN_CONFIG).await?;
    let absent = Login::v5("absent").persistent();
    subscribe_and_leave(cluster.node(0), &absent, "a/#").await?;
    subscribe_and_leave(cluster.node(1), &Login::v5("expiring").persistent_for(5), "#").await?;
    publish(cluster.node(2), &["a", "b", "a/1", "c"]).await?;
    (0..3).try_for_each(|node| cluster.kill(node))?;
    (0..3).try_for_each(|node| cluster.start_again(node))?;
    cluster.await_ready().await?;
    until("one session expires", async || {
        let request = json!({"subjects_filter": "$MQTT.sess.*"});
        let info = Api::open(cluster.node(0))
            .await?
            .call_ok("STREAM.INFO.$MQTT_sess", &request)
            .await?;
        let sessions = &info["state"]["subjects"];
        ensure!(
            sessions["$MQTT.sess.absent"] == 1 && sessions["$MQTT.sess.expiring"].is_null(),
            "{sessions}"
        );
        Ok(Some(()))
    })
    .await?;
    resume_and_expect(cluster.node(1), &absent, &["a", "a/1"]).await
}
