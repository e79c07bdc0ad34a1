//! Tests a rolling upgrade of a cluster whose ports listen beyond loopback without authentication.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::server::{Server, Signal};
use serde_json::json;

use super::replace_binary;
use crate::cluster::admission::{
    Peers, SECRET, SECRET_REQUIRED, await_alarm, cluster_id, configure, store, stream_names,
};
use crate::repair::logs;

#[tokio::test]
#[ignore = "needs an older binary: make upgrade"]
async fn an_open_cluster_gets_an_id_and_a_secret() -> Result<()> {
    let peers = Peers::new()?;
    let previous = binaries::previous()?.canonicalize()?;
    let launches = peers.launch_all(&previous, "")?.into_iter();
    let mut nodes: Vec<Server> = launches.map(|launch| launch.start()).collect::<Result<_>>()?;
    let test = async {
        store(&nodes[0], "A", 3).await?;
        replace_binary(&mut nodes[0], true)?;
        await_alarm(&nodes[0], "cluster_port_open", true).await?;
        store(&nodes[0], "B", 3).await?;

        // The secret can come with the upgrade, and that node can still be rolled back.
        for (yaml, is_upgrade, stream) in [(SECRET, true, "C"), ("", false, "D"), (SECRET, true, "E")] {
            configure(&nodes[1], yaml)?;
            replace_binary(&mut nodes[1], is_upgrade)?;
            store(&nodes[1], stream, 3).await?;
        }
        configure(&nodes[2], SECRET)?;
        replace_binary(&mut nodes[2], true)?;
        let id = cluster_id(&nodes[0]).await?;
        for node in &nodes {
            ensure!(cluster_id(node).await? == id, "the nodes have different IDs");
        }
        ensure!(!logs(&nodes).contains(SECRET_REQUIRED), "required too early");

        configure(&nodes[0], SECRET)?;
        nodes[0].restart(Signal::TERM)?;
        for node in &nodes {
            node.await_log(SECRET_REQUIRED)?;
        }
        peers.check_refused("cluster: {insecure: true}")?;
        ensure!(stream_names(&nodes[2]).await? == json!(["A", "B", "C", "D", "E"]));
        ensure!(
            !logs(&nodes).contains("different clusters"),
            "a member was refused"
        );
        Ok(())
    };
    test.await.with_context(|| logs(&nodes))
}
