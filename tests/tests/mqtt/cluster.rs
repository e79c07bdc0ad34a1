//! MQTT sessions and retained messages across the nodes of a cluster.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::mqtt::{Login, Publish, Version, address};

pub const MQTT_LISTEN_CONFIG: &str = "mqtt { listen: \"127.0.0.1:-1\" }";

pub fn addresses(cluster: &Cluster) -> Result<Vec<SocketAddr>> {
    (0..cluster.len())
        .map(|number| address(cluster.node(number)))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_can_be_resumed_on_any_node() -> Result<()> {
    let cluster = Cluster::start_with(3, MQTT_LISTEN_CONFIG).await?;
    let nodes = addresses(&cluster)?;
    let login = Login::v5("s").persistent();
    let mut session = login.connect(nodes[0]).await?;
    session.subscribe("a", 2).await?;
    let mut publisher = Login::v5("p").connect(nodes[1]).await?;
    for payload in ["1", "2"] {
        publisher.publish(&Publish::new("a", payload).qos(1)).await?;
    }
    let unacked = session.message().await?;
    // Connecting with the same client ID takes over the session from another node.
    let mut moved = login.connect(nodes[2]).await?;
    assert_eq!(session.await_close().await?, Some(0x8E));
    ensure!(moved.session_present, "no session");
    let redelivered = moved.receive_and_ack().await?;
    assert_eq!(
        (redelivered.payload_text(), redelivered.dup, redelivered.packet_id),
        ("1", true, unacked.packet_id)
    );
    assert_eq!(moved.receive_and_ack().await?.payload_text(), "2");
    Ok(())
}

/// Streams replicate independently, so a node can have a session's record before it has the messages that the record refers to.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacked_messages_are_redelivered_on_a_lagging_node() -> Result<()> {
    const ROUNDS: usize = 100;
    let cluster = Cluster::start_with(3, MQTT_LISTEN_CONFIG).await?;
    let nodes = addresses(&cluster)?;
    let login = Login::v5("s").persistent();
    let mut session = login.connect(nodes[0]).await?;
    session.subscribe("a", 1).await?;
    session.disconnect().await?;
    let filler = "x".repeat(256 << 10);
    let fill = async |node| -> Result<()> {
        let mut publisher = Login::v5(&format!("f{node}")).connect(nodes[node]).await?;
        loop {
            publisher
                .publish(&Publish::new("filling", &filler).qos(1))
                .await?;
        }
    };
    let rotate_nodes = async {
        let mut publisher = Login::v5("p").connect(nodes[0]).await?;
        for round in 0..ROUNDS {
            let payload = round.to_string();
            let mut session = login.connect(nodes[round % 3]).await?;
            publisher.publish(&Publish::new("a", &payload).qos(1)).await?;
            assert_eq!(session.message().await?.payload_text(), payload);
            // After the disconnect, the session record lists the message as in flight.
            session.disconnect().await?;
            let mut moved = login.connect(nodes[(round + 1) % 3]).await?;
            assert_eq!(moved.receive_and_ack().await?.payload_text(), payload);
            moved.disconnect().await?;
        }
        Ok(())
    };
    tokio::select! {
        done = rotate_nodes => done,
        failed = fill(0) => failed,
        failed = fill(1) => failed,
        failed = fill(2) => failed,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_user_does_not_end_a_session_from_another_node() -> Result<()> {
    let users = r#"
        no_auth_user: a
        authorization { users: [{ user: a, password: a }, { user: b, password: b }] }
    "#;
    let cluster = Cluster::start_with(3, &format!("{MQTT_LISTEN_CONFIG}\n{users}")).await?;
    let nodes = addresses(&cluster)?;
    let login = Login::v5("s").persistent();
    let mut session = login.clone().user("a", "a").connect(nodes[0]).await?;
    session.subscribe("a", 1).await?;
    for node in &nodes {
        let code = login.clone().user("b", "b").expect_refusal(*node).await?;
        assert_eq!(code, 0x87);
    }
    session.round_trip().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_messages_are_visible_on_every_node() -> Result<()> {
    let cluster = Cluster::start_with(3, MQTT_LISTEN_CONFIG).await?;
    let nodes = addresses(&cluster)?;
    let mut publisher = Login::v5("p").connect(nodes[0]).await?;
    for number in 0..10 {
        let payload = number.to_string();
        publisher
            .publish(&Publish::new("a", &payload).qos(1).retained())
            .await?;
        for node in &nodes {
            let mut late = Login::v5("late").connect(*node).await?;
            late.subscribe("a", 1).await?;
            assert_eq!(late.receive_and_ack().await?.payload_text(), payload);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_resume_on_another_node_after_a_crash() -> Result<()> {
    let mut cluster = Cluster::start_with(3, MQTT_LISTEN_CONFIG).await?;
    let nodes = addresses(&cluster)?;
    let from = Login::v5("p").persistent();
    let to = Login::v5("s").persistent();
    let mut subscriber = to.connect(nodes[0]).await?;
    subscriber.subscribe("a", 2).await?;
    let mut publisher = from.connect(nodes[0]).await?;
    publisher.publish(&Publish::new("a", "first").qos(2)).await?;
    let mut second = Publish {
        packet_id: 77,
        ..Publish::new("a", "second").qos(2)
    };
    publisher.send(second.encode(Version::V5)).await?;
    publisher.expect_ack(5, 77).await?;
    cluster.kill(0)?;
    let mut publisher = from.connect(nodes[1]).await?;
    second.dup = true;
    publisher.send(second.encode(Version::V5)).await?;
    publisher.expect_ack(5, 77).await?;
    publisher.ack(6, 77).await?;
    publisher.expect_ack(7, 77).await?;
    publisher.publish(&Publish::new("a", "end").qos(2)).await?;
    let mut subscriber = to.connect(nodes[2]).await?;
    ensure!(subscriber.session_present, "no session");
    assert_eq!(subscriber.receive_until("end").await?, ["first", "second"]);
    Ok(())
}

/// The session and message streams have three replicas, so one of four nodes lacks a replica of each. It must still serve its
/// clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_replica_serves_its_clients() -> Result<()> {
    let cluster = Cluster::start_with(4, MQTT_LISTEN_CONFIG).await?;
    let nodes = addresses(&cluster)?;
    let mut publisher = Login::v5("p").connect(nodes[0]).await?;
    for (number, node) in nodes.iter().enumerate() {
        let topic = format!("a/{number}");
        let group = format!("$share/g/b/{number}");
        let login = Login::v5(&format!("s{number}")).persistent();
        let mut session = login.connect(*node).await?;
        session.subscribe(&topic, 2).await?;
        session.subscribe(&group, 1).await?;
        publisher.publish(&Publish::new(&topic, "live").qos(2)).await?;
        assert_eq!(session.receive_and_ack().await?.payload_text(), "live");
        session.disconnect().await?;
        for payload in ["1", "2"] {
            publisher
                .publish(&Publish::new(&topic, payload).qos(1).retained())
                .await?;
        }
        let mut session = login.connect(*node).await?;
        ensure!(session.session_present, "no session at node {number}");
        assert_eq!(
            [
                session.receive_and_ack().await?.payload_text(),
                session.receive_and_ack().await?.payload_text()
            ],
            ["1", "2"]
        );
        let job = format!("b/{number}");
        publisher.publish(&Publish::new(&job, "job").qos(1)).await?;
        assert_eq!(session.receive_and_ack().await?.payload_text(), "job");
        let mut late = Login::v5("late").connect(*node).await?;
        late.subscribe(&topic, 1).await?;
        assert_eq!(late.receive_and_ack().await?.payload_text(), "2");
        late.publish(&Publish::new(&topic, "end").qos(1)).await?;
        assert_eq!(session.receive_and_ack().await?.payload_text(), "end");
    }
    Ok(())
}
