//! In a cluster, one node runs each bridge, and another takes over when that node is killed.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use mainstem_tests::cluster::free_base;
use mainstem_tests::mqtt::{Broker, Login, Publish};
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use mainstem_tests::watch::{self, POLL_INTERVAL};

use crate::bridges::peer::{Mosquitto, bridge_yaml, bridges};

const NODES: u16 = 3;
const MESSAGE_COUNT: usize = 100;

fn start_cluster_with_bridge(bridge: &str) -> Result<Vec<Broker>> {
    let base = free_base(&[0, 1, 2])?;
    let peers: Vec<_> = (0..NODES)
        .map(|node| format!("127.0.0.1:{}", base + node))
        .collect();
    let config = |listen: &String| {
        format!(
            "{bridge}cluster: {{listen: \"{listen}\", peers: {peers:?}}}\nserver_name: n{}\n",
            &listen[listen.len() - 1..]
        )
    };
    // Start the nodes in parallel, because each waits for a quorum.
    let starting: Vec<_> = peers
        .iter()
        .map(|listen| {
            let config = config(listen);
            std::thread::spawn(move || Broker::start_with(&config))
        })
        .collect();
    let started = starting
        .into_iter()
        .map(|node| node.join().map_err(|_| anyhow::anyhow!("a start has panicked"))?);
    started.collect()
}

/// Returns the indexes of the nodes whose bridge is connected.
fn nodes_with_connected_bridge(nodes: &[Broker]) -> Vec<usize> {
    let is_connected = |node: &Broker| {
        let bridgez = watch::get_json(&node.server, "/bridgez");
        bridgez.is_ok_and(|bridgez| {
            bridges(&bridgez)
                .iter()
                .any(|bridge| bridge["state"] == "connected")
        })
    };
    (0..nodes.len())
        .filter(|node| is_connected(&nodes[*node]))
        .collect()
}

/// Waits until exactly one node has the bridge connected and that node is not `old`. Returns its index.
async fn await_owner(nodes: &[Broker], old: Option<usize>) -> Result<usize> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match nodes_with_connected_bridge(nodes)[..] {
            [node] if Some(node) != old => return Ok(node),
            _ if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(50)).await,
            _ => {
                let logs: Vec<_> = nodes.iter().map(|node| node.server.log()).collect();
                bail!("no node has the bridge:\n{}", logs.join("\n"))
            }
        }
    }
}

/// Publishes the "end" message, retrying because clients are disconnected while a Raft group has no leader.
async fn publish_end_marker(address: SocketAddr) -> Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let mut wire = Login::v5("last").connect(address).await?;
        match wire.publish(&Publish::new("a", "end").qos(2)).await {
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            Ok(_) => return Ok(()),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_takes_a_bridge_over() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let nodes = start_cluster_with_bridge(&bridge_yaml(mosquitto.address(), "", "{filter: a, qos: 2}"))?;
    let owner = await_owner(&nodes, None).await?;
    let other = (0..nodes.len()).find(|node| *node != owner).context("a node")?;
    let mut there = Login::v5("s").connect(mosquitto.address()).await?;
    there.subscribe("a", 2).await?;
    let mut publisher = Login::v5("p").connect(nodes[other].address()?).await?;
    let payloads: Vec<String> = (0..MESSAGE_COUNT).map(|number| number.to_string()).collect();
    for payload in &payloads {
        publisher.publish(&Publish::new("a", payload).qos(2)).await?;
    }
    // Kill the bridge's node while some messages are still in flight.
    nodes[owner].server.signal(Signal::KILL)?;
    await_owner(&nodes, Some(owner)).await?;
    publish_end_marker(nodes[other].address()?).await?;
    assert_eq!(there.receive_until("end").await?, payloads);
    // The inbound direction works too, because all nodes share one session at the remote broker.
    let mut here = Login::v5("s").connect(nodes[other].address()?).await?;
    here.subscribe("a", 2).await?;
    let mut publisher = Login::v5("p").connect(mosquitto.address()).await?;
    publisher.publish(&Publish::new("a", "back").qos(2)).await?;
    assert_eq!(here.receive_and_ack().await?.payload_text(), "back");
    Ok(())
}
