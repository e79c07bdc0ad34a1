//! Bridges of both MQTT versions to Mosquitto, over a link that also fails. In each direction, acknowledged messages must arrive
//! (exactly once at QoS 2), and both brokers must end with the same retained values.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::mqtt::{Login, Packet, Publish};
use mainstem_tests::random::Random;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::nemesis::Nemesis;
use crate::nodes::Nodes;
use crate::peer::{Mosquitto, passes, retained};
use crate::proxy::Proxy;
use crate::run::{ALONE, Plan, prepare};
use crate::sessions::{PATIENCE, PUBACK, PUBCOMP, PUBREC, PUBREL, Publisher, check};
use crate::world::{World, Wrong, within};

/// Each bridge's name, which is also its topic prefix, and its version.
const BRIDGES: [(&str, &str); 2] = [("v5", "5"), ("v3", "3.1.1")];
/// Timeout for a bridge to connect or catch up. It covers the longest reconnect backoff.
const DRAIN: Duration = Duration::from_secs(150);
const PACE: Duration = Duration::from_millis(100);
const RETAINED_TOPICS: u64 = 16;

type Numbers = BTreeMap<u64, Vec<u64>>;

/// One direction of one bridge.
#[derive(Clone)]
struct Lane {
    id: u64,
    bridge: &'static str,
    prefix: String,
    sources: Vec<SocketAddr>,
    targets: Vec<SocketAddr>,
    world: Arc<World>,
}

fn config(peer: SocketAddr) -> String {
    let bridges = BRIDGES.map(|(name, version)| {
        let topics = ["in", "out", "both"]
            .map(|way| format!("{{filter: \"{name}/{way}/#\", direction: {way}, qos: 2}}"));
        format!(
            "{{name: {name}, version: {version}, address: \"{peer}\", account: A, topics: [{}]}}",
            topics.join(", ")
        )
    });
    format!("bridges: [{}]\n", bridges.join(", "))
}

pub async fn run(plan: &Plan) -> Result<()> {
    let _alone = ALONE.lock().await;
    let (world, mut random, mut proxy) = (World::new(), Random::new(plan.seed), None);
    let mosquitto = Mosquitto::start_with("allow_anonymous true\nset_tcp_nodelay true")?;
    let nodes = Nodes::start_with(plan.options, |host| {
        Ok(config(
            proxy
                .insert(Proxy::listen(host, mosquitto.address(), Arc::new(|_, _| true))?)
                .address,
        ))
    })?;
    let mut nemesis = Nemesis::new(nodes, &plan.faults, random.split(), &world);
    let link = (proxy.context("no proxy")?, mosquitto.address());
    let mut result = torture(plan, &world, &mut nemesis, link, random).await;
    if result.is_err() {
        let directory =
            std::env::temp_dir().join(format!("torture-bridges-{}-{}", plan.seed, std::process::id()));
        nemesis.nodes.keep_logs(&directory)?;
        std::fs::write(directory.join("mosquitto.log"), mosquitto.server.log())?;
        result = result.context(format!("seed {}, logs in {}", plan.seed, directory.display()));
    }
    result
}

async fn torture(
    plan: &Plan,
    world: &Arc<World>,
    nemesis: &mut Nemesis,
    (proxy, peer): (Proxy, SocketAddr),
    mut random: Random,
) -> Result<()> {
    prepare(&nemesis.nodes).await?;
    let (nodes, mut lanes) = (nemesis.nodes.addresses("mqtt"), JoinSet::new());
    for (bridge, _) in BRIDGES {
        let (probe, deadline) = (format!("{bridge}/in/probe"), Instant::now() + DRAIN);
        while let Err(error) = within(Duration::from_secs(2), passes(peer, &probe, nodes[0])).await {
            ensure!(Instant::now() < deadline, "{bridge} does not connect: {error}");
            world.pause().await;
        }
        for (way, sources, targets) in [
            ("out", nodes.clone(), vec![peer]),
            ("in", vec![peer], nodes.clone()),
        ] {
            let lane = Lane {
                id: lanes.len() as u64,
                bridge,
                prefix: format!("{bridge}/{way}/"),
                sources,
                targets,
                world: Arc::clone(world),
            };
            let mut reader = lane.login("reader").connect(lane.targets[0]).await?;
            ensure!(
                reader.subscribe(&format!("{}t/#", lane.prefix), 2).await? == 2,
                "QoS 2 is not granted"
            );
            reader.disconnect().await?;
            lanes.spawn(lane.run(random.split()));
        }
    }
    let begun = Instant::now();
    while begun.elapsed() < plan.time && !world.is_stuck() {
        nemesis.strike().await?;
        if random.chance(30) {
            proxy.cut().await;
            sleep(Duration::from_millis(random.within(0..2_000))).await;
            proxy.restore();
        }
    }
    nemesis.await_recovery().await?;
    // The last changes happen during an outage, so no later write can hide one that was missed.
    proxy.cut().await;
    sleep(20 * PACE).await;
    world.end();
    sleep(5 * PACE).await;
    proxy.restore();
    lanes.join_all().await;
    compare_retained(world, nodes[0], peer).await?;
    println!(
        "{} faults, {} findings",
        nemesis.strikes.len(),
        world.findings.count()
    );
    ensure!(world.findings.count() == 0, "{:?}", world.findings.first());
    Ok(())
}

async fn compare_retained(world: &World, node: SocketAddr, peer: SocketAddr) -> Result<()> {
    let deadline = Instant::now() + DRAIN;
    loop {
        let (here, there) = (retained(node, "#").await?, retained(peer, "#").await?);
        if here == there || Instant::now() > deadline {
            for topic in here.keys().chain(there.keys()).collect::<HashSet<_>>() {
                let (local, remote) = (here.get(topic), there.get(topic));
                world.findings.check(local == remote, Wrong::Diverged, || {
                    format!("{topic} is {local:?} here and {remote:?} at the peer")
                });
            }
            println!("{} retained values compared", here.len());
            ensure!(!here.is_empty(), "nothing is retained");
            return Ok(());
        }
        sleep(PACE).await;
    }
}

impl Lane {
    fn login(&self, role: &str) -> Login {
        Login::v5(&format!("{role}-{}", self.id)).keeping()
    }

    async fn run(self, random: Random) {
        let got = watch::Sender::new(Numbers::new());
        let writing = async {
            let (first, second, ()) = tokio::join!(self.publish(0), self.publish(1), self.retain(random));
            let sent = BTreeMap::from([(0, first), (1, second)]);
            let has_all = |got: &Numbers| {
                sent.iter().all(|(id, last)| {
                    got.get(id).is_some_and(|numbers| {
                        (1..=*last)
                            .rev()
                            .all(|number| numbers.binary_search(&number).is_ok())
                    })
                })
            };
            let is_drained = tokio::time::timeout(DRAIN, got.subscribe().wait_for(has_all))
                .await
                .is_ok();
            self.world.findings.check(is_drained, Wrong::Stuck, || {
                format!("{} does not drain", self.prefix)
            });
            println!(
                "session {}, {}: {first} QoS 1 and {second} QoS 2 messages acknowledged",
                self.id, self.prefix
            );
            check(&sent, &got.borrow(), self.id, &self.world.findings);
        };
        let reading = async {
            let mut unreleased = HashSet::new();
            for address in self.targets.iter().cycle() {
                let _ = self.read(*address, &mut unreleased, &got).await;
                sleep(PACE).await;
            }
        };
        tokio::select! {
            () = writing => {}
            () = reading => {}
        }
    }

    /// Publishes until the run ends, and returns the last acknowledged number.
    async fn publish(&self, id: u64) -> u64 {
        let (mut publisher, login) = (
            Publisher::new(&self.prefix, id),
            self.login(&format!("writer{id}")),
        );
        let mut addresses = self.sources.iter().cycle();
        while !self.world.is_over()
            && let Some(address) = addresses.next()
        {
            if let Ok(mut wire) = within(PATIENCE, login.connect(*address)).await {
                while !self.world.is_over() && within(PATIENCE, publisher.step(&mut wire)).await.is_ok() {
                    sleep(PACE).await;
                }
            }
            self.world.pause().await;
        }
        publisher.number
    }

    /// Sets and deletes retained values at every QoS. Both flows of a bridge write to its two-way topics.
    async fn retain(&self, mut random: Random) {
        let login = Login::v5(&format!("retainer-{}", self.id));
        let mut wire = None;
        while !self.world.is_over() {
            sleep(PACE).await;
            let Some(open) = &mut wire else {
                let address = self.sources[random.within(0..self.sources.len() as u64) as usize];
                wire = within(PATIENCE, login.connect(address)).await.ok();
                continue;
            };
            let prefix = if random.chance(50) {
                self.prefix.clone()
            } else {
                format!("{}/both/", self.bridge)
            };
            let payload = if random.chance(25) {
                String::new()
            } else {
                random.number().to_string()
            };
            let message = Publish::new(
                &format!("{prefix}r/{}", random.within(0..RETAINED_TOPICS)),
                payload,
            );
            if within(
                PATIENCE,
                open.publish(&message.qos(random.within(0..3) as u8).retained()),
            )
            .await
            .is_err()
            {
                wire = None;
            }
        }
    }

    async fn read(
        &self,
        address: SocketAddr,
        unreleased: &mut HashSet<u16>,
        got: &watch::Sender<Numbers>,
    ) -> Result<()> {
        let mut wire = within(PATIENCE, self.login("reader").connect(address)).await?;
        loop {
            match within(PATIENCE, wire.packet()).await? {
                Packet::Publish(message) => {
                    if message.qos < 2 || unreleased.insert(message.packet_id) {
                        let (id, number) = (
                            u64::from(message.topic.ends_with('1')),
                            message.said().parse::<u64>()?,
                        );
                        // Order is not checked: Mosquitto 2.0.11 lets new messages overtake queued ones.
                        got.send_modify(|got| {
                            let numbers = got.entry(id).or_default();
                            let at = numbers.partition_point(|other| *other < number);
                            numbers.insert(at, number);
                        });
                    }
                    wire.ack(if message.qos == 2 { PUBREC } else { PUBACK }, message.packet_id)
                        .await?;
                }
                Packet::Ack {
                    kind: PUBREL,
                    packet_id,
                    ..
                } => {
                    unreleased.remove(&packet_id);
                    wire.ack(PUBCOMP, packet_id).await?;
                }
                other => bail!("{other:?}"),
            }
        }
    }
}
