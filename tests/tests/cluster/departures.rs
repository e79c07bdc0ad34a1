//! Tests of nodes that are removed, die while they leave, or start without their data directory.

use std::io::Read as _;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::mqtt::{self, Login};
use mainstem_tests::operator::{
    CONFIG, RunningCommand, check_stored, connect_jetstream, expect_command_failure, publish, run,
    run_command, status, until, until_replicas_on,
};
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::watch;
use serde_json::{Value, json};

use super::nodes::create_stream_per_node;

/// Returns the states of all cluster members with this node name, in alphabetical order.
fn states_of(cluster: &Cluster, name: &str) -> Result<Vec<String>> {
    let status = status(cluster, 0)?;
    let nodes = status["nodes"].as_array().context("nodes")?.iter();
    let states = nodes.filter(|node| node["name"] == name);
    let mut states: Vec<String> = states
        .filter_map(|node| Some(node["state"].as_str()?.to_owned()))
        .collect();
    states.sort();
    Ok(states)
}

async fn until_states(cluster: &Cluster, name: &str, states: &[&str]) -> Result<()> {
    until(&format!("{name} is {states:?}"), async || {
        let found = states_of(cluster, name)?;
        ensure!(found == states, "{found:?}");
        Ok(Some(()))
    })
    .await
}

/// Connects a NATS client of the default user, and returns a function that reads until the server closes the connection.
fn connect(address: SocketAddr) -> Result<impl FnOnce() -> Result<String>> {
    let mut client = TcpStream::connect(address)?;
    client.set_read_timeout(Some(WAIT_TIMEOUT))?;
    std::io::Write::write_all(&mut client, b"CONNECT {\"verbose\":false,\"protocol\":1}\r\n")?;
    Ok(move || {
        let mut received = String::new();
        client.read_to_string(&mut received)?;
        Ok(received)
    })
}

fn check_out_of_service(cluster: &Cluster, number: usize) -> Result<()> {
    let node = cluster.node(number);
    let received = connect(node.nats_address()?)?()?;
    ensure!(received.contains("-ERR 'server is out of service'"), "{received}");
    let ready = format!("{:?}", watch::get_text(node, "/readyz"));
    ensure!(ready.contains("removed from the cluster"), "{ready}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_has_no_clients_and_is_not_missed() -> Result<()> {
    run(3, async |cluster| {
        let until_closed = connect(cluster.node(2).nats_address()?)?;
        // `cluster remove` completes even when it is connected to the node that it removes.
        run_command(cluster, 2, &["remove", "n2"])?;
        let received = until_closed()?;
        ensure!(!received.contains("-ERR"), "{received}");
        check_out_of_service(cluster, 2)?;
        let stale = status(cluster, 2)?;
        ensure!(stale["removed_node"] == "n2", "{stale}");
        until("the removal is recorded", async || {
            Ok(data_dir(cluster, 2).join("removed").exists().then_some(()))
        })
        .await?;
        cluster.kill(2)?;
        until("n0 has one peer, which is up", async || {
            let metrics = watch::get_text(cluster.node(0), "/metrics")?;
            let peers = metrics
                .lines()
                .filter(|line| line.starts_with("mainstem_peer_up{"));
            let peers: Vec<&str> = peers.collect();
            ensure!(peers == ["mainstem_peer_up{peer=\"n1\"} 1"], "{peers:?}");
            Ok(Some(()))
        })
        .await?;
        // The removed node remembers its removal after a restart, even with all its peers down.
        cluster.kill(0)?;
        cluster.kill(1)?;
        cluster.start_again(2)?;
        until("n2 is out of service", async || {
            check_out_of_service(cluster, 2).map(Some)
        })
        .await
    })
    .await
}

fn data_dir(cluster: &Cluster, number: usize) -> PathBuf {
    cluster.node(number).dir().join("store").join("jetstream")
}

/// Restarts n2 with an empty data directory.
fn unmount(cluster: &mut Cluster) -> Result<()> {
    cluster.kill(2)?;
    let dir = data_dir(cluster, 2);
    std::fs::rename(&dir, dir.with_extension("volume"))?;
    cluster.start_again(2)
}

/// Restarts n2 with the data directory that it had before [`unmount`].
fn mount(cluster: &mut Cluster) -> Result<()> {
    cluster.kill(2)?;
    let dir = data_dir(cluster, 2);
    std::fs::remove_dir_all(&dir)?;
    std::fs::rename(dir.with_extension("volume"), &dir)?;
    cluster.start_again(2)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_replica_stream_outlasts_a_start_without_its_volume() -> Result<()> {
    run(3, async |cluster| {
        let hosts = create_stream_per_node(cluster).await?;
        let name = hosts.get("n2").context("no stream is on n2")?;
        let context = connect_jetstream(cluster, 0).await?;
        context.publish(format!("{name}.a"), "kept".into()).await?.await?;

        unmount(cluster)?;
        until_states(cluster, "n2", &["active", "draining"]).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        let acknowledged = publish(cluster, 2, "meanwhile", 20).await?;
        let lost = format!("{name} of account A");
        expect_command_failure(cluster, 0, &["remove", "n2", "--force"], &lost)?;

        mount(cluster)?;
        until_states(cluster, "n2", &["active"]).await?;
        let message = until("the message is read", async || {
            let stream = context.get_stream_no_info(*name).await?;
            Ok(Some(stream.get_raw_message(1).await?))
        })
        .await?;
        ensure!(message.payload == "kept", "{message:?}");
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        check_stored(cluster, 2, &acknowledged).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_drain_outlasts_a_start_without_the_volume() -> Result<()> {
    run(3, async |cluster| {
        connect_jetstream(cluster, 0).await?.delete_stream("s").await?;
        create_stream_per_node(cluster).await?;
        // While n2's data volume is unmounted, the stream on it cannot move, so draining n2 cannot finish.
        unmount(cluster)?;
        until_states(cluster, "n2", &["active", "draining"]).await?;
        until("n2 is drained", async || {
            run_command(cluster, 0, &["drain", "n2"])?;
            Ok(Some(()))
        })
        .await?;

        cluster.kill(2)?;
        std::fs::remove_dir_all(data_dir(cluster, 2))?;
        cluster.start_again(2)?;
        until("the new ID is draining", async || {
            Ok(cluster.logs().contains("stays draining").then_some(()))
        })
        .await?;
        until_states(cluster, "n2", &["drained", "draining"]).await?;

        mount(cluster)?;
        until_states(cluster, "n2", &["drained"]).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_node_with_only_replicated_data_rejoins_with_its_volume() -> Result<()> {
    run(3, async |cluster| {
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        unmount(cluster)?;
        until("the old ID is removed", async || {
            Ok(cluster.logs().contains("removing its old ID").then_some(()))
        })
        .await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        mount(cluster)?;
        until("n2 has rejoined", async || {
            Ok(cluster
                .node(2)
                .log()
                .contains("rejoined its cluster")
                .then_some(()))
        })
        .await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        check_stored(cluster, 2, &acknowledged).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_of_a_node_that_dies_names_its_streams_and_ends_without_them() -> Result<()> {
    run(3, async |cluster| {
        let hosts = create_stream_per_node(cluster).await?;
        let is_follower =
            |number: &usize| status(cluster, 0).is_ok_and(|status| status["leader"] != format!("n{number}"));
        let dying = (1..3).find(is_follower).context("a follower")?;
        let node = format!("n{dying}");
        let name = hosts.get(&node).context("no stream is on it")?;
        // Moving the node's stream takes several controller passes, so the node is killed before the move completes.
        let mut removal = RunningCommand::start(cluster, 0, &["remove", &node])?;
        removal.await_output("is leaving")?;
        cluster.kill(dying)?;
        removal.await_output(&format!("unavailable without it: {name} of account A"))?;
        let context = connect_jetstream(cluster, 0).await?;
        until("the stream is deleted", async || {
            let deleted: Value = context
                .request(format!("STREAM.DELETE.{name}"), &json!({}))
                .await?;
            Ok((deleted["success"] == true || deleted["error"]["err_code"] == 10059).then_some(()))
        })
        .await?;
        removal.finish()
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_command_outlasts_a_metadata_leader_that_stops_responding() -> Result<()> {
    run(3, async |cluster| {
        let leader = until("the metadata group has a leader", async || {
            let status = status(cluster, 0)?;
            Ok((0..3).find(|number| status["leader"] == format!("n{number}")))
        })
        .await?;
        let follower = (leader + 1) % 3;
        cluster.pause(leader)?;
        run_command(cluster, follower, &["add", &format!("n{follower}")])
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_five_nodes_is_drained_while_mqtt_sessions_are_on_all() -> Result<()> {
    let cluster = Cluster::start_with(5, &format!("{CONFIG}mqtt {{ listen: \"127.0.0.1:-1\" }}")).await?;
    let tested = drain_one_of_five(&cluster).await;
    tested.map_err(|error| cluster.attach_logs(error))
}

async fn drain_one_of_five(cluster: &Cluster) -> Result<()> {
    let connect_device = async || {
        let address = mqtt::address(cluster.node(0))?;
        Login::v5("meter").persistent().connect(address).await.map(Some)
    };
    until("the device connects", connect_device)
        .await?
        .subscribe("to/meter", 1)
        .await?;
    let context = connect_jetstream(cluster, 0).await?;
    until("the sessions are on five nodes", async || {
        let info: Value = context.request("STREAM.INFO.$MQTT_sess", &json!({})).await?;
        let followers = info["cluster"]["replicas"].as_array().map(Vec::len);
        Ok((followers == Some(4)).then_some(()))
    })
    .await?;

    // A stream explicitly configured with five replicas still prevents draining one of the five nodes.
    let config = json!({"subjects": ["t.>"], "num_replicas": 5});
    cluster.create_stream(0, "t", config).await?;
    expect_command_failure(cluster, 0, &["drain", "n4"], "streams: t of account A;")?;
    context.delete_stream("t").await?;

    let mut drain = RunningCommand::start(cluster, 0, &["drain", "n4"])?;
    drain.await_output("to copy")?;
    drain.finish()?;
    let device = until("the device connects again", connect_device).await?;
    ensure!(device.session_present, "its session was lost");
    Ok(())
}
