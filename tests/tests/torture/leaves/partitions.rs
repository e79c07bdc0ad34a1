//! Drops the packets of the node that has a leaf cluster's active link. Live messages must cross again in both directions while
//! the partition lasts, and none may arrive twice.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::wire::Wire;
use tokio::time::sleep;

use super::INTERVAL;
use crate::leaf::support::Client;
use crate::torture::net::REMOTE;
use crate::torture::nodes::Nodes;

/// Shorter than the 40 s after which unanswered PINGs close any link.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Traffic has resumed when this many consecutive rounds have arrived in full.
const COMPLETE_ROUNDS: u64 = 20;
const QUEUE_SUBJECT: &str = "live.queue";
const DOWN_SUBJECT: &str = "live.down";

/// What the active link's node cannot reach.
#[derive(Clone, Copy, Debug)]
enum Unreachable {
    OnePeer,
    Hub,
    Peers,
    HubAndPeers,
}

/// Injects and heals each kind of partition, and repeats that until `duration` has passed.
pub async fn run(nodes: &mut Nodes, hub: SocketAddr, duration: Duration) -> Result<()> {
    use Unreachable::{Hub, HubAndPeers, OnePeer, Peers};
    if nodes.network.is_none() || nodes.len() < 3 {
        return Ok(());
    }
    let begun = Instant::now();
    let mut traffic = LiveTraffic::start(nodes, hub).await?;
    traffic.await_flow(None).await?;
    loop {
        for kind in [OnePeer, Hub, Peers, HubAndPeers] {
            let result = partition(nodes, &mut traffic, kind).await;
            result.with_context(|| format!("the active link's node was cut from {kind:?}"))?;
        }
        if begun.elapsed() > duration {
            return Ok(());
        }
    }
}

async fn partition(nodes: &mut Nodes, traffic: &mut LiveTraffic, kind: Unreachable) -> Result<()> {
    let active = active_node(nodes)?;
    let count = nodes.len();
    let network = nodes.network.as_mut().context("a network")?;
    let cut_peers = match kind {
        Unreachable::Hub => 0,
        Unreachable::OnePeer => 1,
        Unreachable::Peers | Unreachable::HubAndPeers => count - 1,
    };
    for peer in (1..=cut_peers).map(|offset| (active + offset) % count) {
        network.cut(active, peer)?;
        network.cut(peer, active)?;
    }
    if matches!(kind, Unreachable::Hub | Unreachable::HubAndPeers) {
        network.cut(active, REMOTE)?;
    }
    let isolated = matches!(kind, Unreachable::HubAndPeers).then_some(active);
    let gap = traffic.await_flow(isolated).await?;
    println!("n{active} cut from {kind:?}: live messages cross again after {gap:.1?}");
    network.heal()?;
    // A link that serves a minority stands by once its node is back in the cluster.
    let healed = Instant::now();
    loop {
        traffic.await_flow(None).await.context("after healing")?;
        let active = active_node(nodes);
        if active.is_ok() || healed.elapsed() > FAILOVER_TIMEOUT {
            return active.map(drop);
        }
    }
}

/// Returns the only node whose link carries messages, according to the logs.
fn active_node(nodes: &Nodes) -> Result<usize> {
    const STATE: &str = "this node's leaf link";
    let mut active = Vec::new();
    for node in 0..nodes.len() {
        let log = nodes.await_log(node, STATE)?;
        let last = log
            .lines()
            .rfind(|line| line.contains(STATE) || line.contains("Leafnode connection closed"));
        if last.is_some_and(|line| line.contains(STATE) && !line.contains("stands by")) {
            active.push(node);
        }
    }
    ensure!(active.len() == 1, "the links of the nodes {active:?} are active");
    Ok(active[0])
}

/// The way of one message in each round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Path {
    ToNode(usize),
    FromNode(usize),
    /// From the hub to a queue group with a member on each node.
    ToQueue,
}

/// A client at the hub and one on each node, which publish the number of each round.
struct LiveTraffic {
    hub: Client,
    nodes: Vec<Client>,
    round: u64,
    arrived: HashSet<(Path, u64)>,
}

impl LiveTraffic {
    async fn start(cluster: &Nodes, hub: SocketAddr) -> Result<Self> {
        let mut hub = Wire::login(hub, "").await?;
        hub.send("SUB live.up.* 1\r\n").await?;
        let mut nodes = Vec::new();
        for address in cluster.addresses("nats") {
            let mut client = Wire::login(address, "").await?;
            client
                .send(format!(
                    "SUB {DOWN_SUBJECT} 1\r\nSUB {QUEUE_SUBJECT} workers 2\r\n"
                ))
                .await?;
            nodes.push(client);
        }
        Ok(Self {
            hub,
            nodes,
            round: 0,
            arrived: HashSet::new(),
        })
    }

    /// Publishes until nothing is lost between the hub and any node but `isolated`, and returns how long that took.
    async fn await_flow(&mut self, isolated: Option<usize>) -> Result<Duration> {
        let mut paths = vec![Path::ToQueue];
        for node in (0..self.nodes.len()).filter(|node| Some(*node) != isolated) {
            paths.extend([Path::ToNode(node), Path::FromNode(node)]);
        }
        let begun = Instant::now();
        let first = self.round + 1;
        while begun.elapsed() < FAILOVER_TIMEOUT {
            self.exchange().await?;
            let mut complete = 0;
            for round in first..=self.round {
                let is_complete = paths.iter().all(|path| self.arrived.contains(&(*path, round)));
                complete = if is_complete { complete + 1 } else { 0 };
                if complete == COMPLETE_ROUNDS {
                    return Ok(begun.elapsed());
                }
            }
        }
        let recent = self.round.saturating_sub(COMPLETE_ROUNDS)..self.round;
        paths.retain(|path| {
            recent
                .clone()
                .any(|round| !self.arrived.contains(&(*path, round)))
        });
        bail!("live messages are still lost: {paths:?}")
    }

    /// Publishes one round, and records what has arrived.
    async fn exchange(&mut self) -> Result<()> {
        self.round += 1;
        let payload = self.round.to_string();
        for subject in [DOWN_SUBJECT, QUEUE_SUBJECT] {
            self.hub.publish(subject, &payload).await?;
        }
        let mut received = Vec::new();
        for (node, client) in self.nodes.iter_mut().enumerate() {
            client.publish(&format!("live.up.{node}"), &payload).await?;
            for message in client.round_trip().await? {
                let path = if message.subject == QUEUE_SUBJECT {
                    Path::ToQueue
                } else {
                    Path::ToNode(node)
                };
                received.push((path, message));
            }
        }
        for message in self.hub.round_trip().await? {
            let node = message.subject.trim_start_matches("live.up.").parse()?;
            received.push((Path::FromNode(node), message));
        }
        for (path, message) in received {
            let round = message.text().parse()?;
            ensure!(
                self.arrived.insert((path, round)),
                "{path:?}: message {round} arrived twice"
            );
        }
        sleep(INTERVAL).await;
        Ok(())
    }
}
