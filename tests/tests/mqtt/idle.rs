//! An account without clients does no background work, and resumes it when needed.

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, Wire, address};
use mainstem_tests::operator::until;
use mainstem_tests::server::Server;
use mainstem_tests::{binaries, stomp, watch};

/// Waits until nothing is written to the session stream for as long as the broker waits for a CONNECT.
async fn await_silence(server: &Server) -> Result<()> {
    until("the heartbeats stop", async || {
        let mut api = Api::open(server).await?;
        let before = api.state("$MQTT_sess").await?;
        Wire::open(address(server)?, Version::V5)
            .await?
            .await_close()
            .await?;
        let after = api.state("$MQTT_sess").await?;
        ensure!(before["last_seq"] == after["last_seq"], "{before}, then {after}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test]
async fn a_standalone_node_writes_nothing_for_idle_clients() -> Result<()> {
    let broker = Broker::start_with("mqtt: { return_grace: 3s, connect_timeout: 2s }")?;
    let mut client = Login::v5("device")
        .persistent()
        .connect(broker.address()?)
        .await?;
    client.subscribe("a", 1).await?;
    await_silence(&broker.server).await
}

#[tokio::test]
async fn a_resting_account_notices_the_failure_of_a_new_clients_node() -> Result<()> {
    let config = "mqtt: { return_grace: 3s, connect_timeout: 1500ms }";
    let mut nodes = stomp::start_cluster_with(&binaries::broker()?, config)?;
    watch::await_balanced(&nodes)?;
    let login = Login::v5("device").will(Publish::new("gone", "device").qos(1));
    let watcher = Login::v5("watcher").persistent();
    let mut client = until("the account is available", async || {
        watcher.connect(address(&nodes[0])?).await.map(Some)
    })
    .await?;
    client.subscribe("gone", 1).await?;
    client.disconnect().await?;
    await_silence(&nodes[0]).await?;
    let _device = login.connect(address(&nodes[1])?).await?;
    drop(nodes.remove(1));
    until("the will is stored", async || {
        let state = Api::open(&nodes[0]).await?.state("$MQTT_msgs").await?;
        Ok((state["messages"] == 1).then_some(()))
    })
    .await
}
