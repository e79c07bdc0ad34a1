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

use crate::bridges::peer::{Mosquitto, assert_forwarded, retained_messages};
use crate::bridges::proxy::Proxy;
use crate::torture::nemesis::Nemesis;
use crate::torture::nodes::Nodes;
use crate::torture::run::{RUN_LOCK, RunPlan, create_streams};
use crate::torture::run_state::{RunState, Violation, with_timeout};
use crate::torture::sessions::{PUBACK, PUBCOMP, PUBREC, PUBREL, Publisher, RESPONSE_TIMEOUT, check};

/// Each bridge's name, which is also its topic prefix, and its version.
const BRIDGES: [(&str, &str); 2] = [("v5", "5"), ("v3", "3.1.1")];
/// Timeout for a bridge to connect or catch up. It covers the longest reconnect backoff.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(150);
const INTERVAL: Duration = Duration::from_millis(100);
const RETAINED_TOPICS: u64 = 16;

type NumbersByPublisher = BTreeMap<u64, Vec<u64>>;

/// One direction of one bridge.
#[derive(Clone)]
struct BridgeFlow {
    id: u64,
    bridge: &'static str,
    prefix: String,
    sources: Vec<SocketAddr>,
    targets: Vec<SocketAddr>,
    world: Arc<RunState>,
}

fn bridges_config(peer: SocketAddr) -> String {
    let bridges = BRIDGES.map(|(name, version)| {
        let topics = ["in", "out", "both"]
            .map(|direction| format!("{{filter: \"{name}/{direction}/#\", direction: {direction}, qos: 2}}"));
        format!(
            "{{name: {name}, version: {version}, address: \"{peer}\", account: A, topics: [{}]}}",
            topics.join(", ")
        )
    });
    format!("bridges: [{}]\n", bridges.join(", "))
}

pub async fn run(plan: &RunPlan) -> Result<()> {
    let _run_lock = RUN_LOCK.lock().await;
    let world = RunState::new();
    let mut random = Random::new(plan.seed);
    let mut proxy = None;
    let mosquitto = Mosquitto::start_with("allow_anonymous true\nset_tcp_nodelay true")?;
    let nodes = Nodes::start_with(plan.options, |host| {
        Ok(bridges_config(
            proxy
                .insert(Proxy::listen(host, mosquitto.address(), Arc::new(|_, _| true))?)
                .address,
        ))
    })?;
    let mut nemesis = Nemesis::new(nodes, &plan.faults, random.split(), &world);
    let link = (proxy.context("no proxy")?, mosquitto.address());
    let mut result = run_workload_with_faults(plan, &world, &mut nemesis, link, random).await;
    if result.is_err() {
        let directory =
            std::env::temp_dir().join(format!("torture-bridges-{}-{}", plan.seed, std::process::id()));
        nemesis.nodes.save_logs(&directory)?;
        std::fs::write(directory.join("mosquitto.log"), mosquitto.server.log())?;
        result = result.context(format!("seed {}, logs in {}", plan.seed, directory.display()));
    }
    result
}

async fn run_workload_with_faults(
    plan: &RunPlan,
    world: &Arc<RunState>,
    nemesis: &mut Nemesis,
    (proxy, peer): (Proxy, SocketAddr),
    mut random: Random,
) -> Result<()> {
    create_streams(&nemesis.nodes).await?;
    let nodes = nemesis.nodes.addresses("mqtt");
    let mut flows = JoinSet::new();
    for (bridge, _) in BRIDGES {
        let probe = format!("{bridge}/in/probe");
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while let Err(error) =
            with_timeout(Duration::from_secs(2), assert_forwarded(peer, &probe, nodes[0])).await
        {
            ensure!(Instant::now() < deadline, "{bridge} does not connect: {error}");
            world.sleep_before_retry().await;
        }
        for (direction, sources, targets) in [
            ("out", nodes.clone(), vec![peer]),
            ("in", vec![peer], nodes.clone()),
        ] {
            let flow = BridgeFlow {
                id: flows.len() as u64,
                bridge,
                prefix: format!("{bridge}/{direction}/"),
                sources,
                targets,
                world: Arc::clone(world),
            };
            let mut reader = flow.login("reader").connect(flow.targets[0]).await?;
            ensure!(
                reader.subscribe(&format!("{}t/#", flow.prefix), 2).await? == 2,
                "QoS 2 is not granted"
            );
            reader.disconnect().await?;
            flows.spawn(flow.run(random.split()));
        }
    }
    let begun = Instant::now();
    while begun.elapsed() < plan.duration && !world.is_stuck() {
        nemesis.inject_next().await?;
        if random.chance(30) {
            proxy.take_down().await;
            sleep(Duration::from_millis(random.within(0..2_000))).await;
            proxy.restore();
        }
    }
    nemesis.await_recovery().await?;
    // The last changes happen during an outage, so no later write can hide one that was missed.
    proxy.take_down().await;
    sleep(20 * INTERVAL).await;
    world.end();
    sleep(5 * INTERVAL).await;
    proxy.restore();
    flows.join_all().await;
    compare_retained(world, nodes[0], peer).await?;
    println!(
        "{} faults, {} findings",
        nemesis.fault_events.len(),
        world.findings.count()
    );
    ensure!(world.findings.count() == 0, "{:?}", world.findings.first());
    Ok(())
}

async fn compare_retained(world: &RunState, node: SocketAddr, peer: SocketAddr) -> Result<()> {
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    loop {
        let here = retained_messages(node, "#").await?;
        let there = retained_messages(peer, "#").await?;
        if here == there || Instant::now() > deadline {
            for topic in here.keys().chain(there.keys()).collect::<HashSet<_>>() {
                let local = here.get(topic);
                let remote = there.get(topic);
                world.findings.check(local == remote, Violation::Diverged, || {
                    format!("{topic} is {local:?} here and {remote:?} at the peer")
                });
            }
            println!("{} retained values compared", here.len());
            ensure!(!here.is_empty(), "nothing is retained");
            return Ok(());
        }
        sleep(INTERVAL).await;
    }
}

impl BridgeFlow {
    fn login(&self, role: &str) -> Login {
        Login::v5(&format!("{role}-{}", self.id)).persistent()
    }

    async fn run(self, random: Random) {
        let got = watch::Sender::new(NumbersByPublisher::new());
        let writing = async {
            let (first, second, ()) =
                tokio::join!(self.publish(0), self.publish(1), self.write_retained(random));
            let sent = BTreeMap::from([(0, first), (1, second)]);
            let has_all = |got: &NumbersByPublisher| {
                sent.iter().all(|(id, last)| {
                    got.get(id).is_some_and(|numbers| {
                        (1..=*last)
                            .rev()
                            .all(|number| numbers.binary_search(&number).is_ok())
                    })
                })
            };
            let is_drained = tokio::time::timeout(DRAIN_TIMEOUT, got.subscribe().wait_for(has_all))
                .await
                .is_ok();
            self.world.findings.check(is_drained, Violation::Stuck, || {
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
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            () = writing => {}
            () = reading => {}
        }
    }

    /// Publishes until the run ends, and returns the last acknowledged number.
    async fn publish(&self, id: u64) -> u64 {
        let mut publisher = Publisher::new(&self.prefix, id);
        let login = self.login(&format!("writer{id}"));
        let mut addresses = self.sources.iter().cycle();
        while !self.world.is_over()
            && let Some(address) = addresses.next()
        {
            if let Ok(mut wire) = with_timeout(RESPONSE_TIMEOUT, login.connect(*address)).await {
                while !self.world.is_over()
                    && with_timeout(RESPONSE_TIMEOUT, publisher.publish_window(&mut wire))
                        .await
                        .is_ok()
                {
                    sleep(INTERVAL).await;
                }
            }
            self.world.sleep_before_retry().await;
        }
        publisher.last_acknowledged
    }

    /// Sets and deletes retained values at every QoS until the run ends. Both directions of a bridge write to its bidirectional
    /// (`both`) topics.
    async fn write_retained(&self, mut random: Random) {
        let login = Login::v5(&format!("retainer-{}", self.id));
        let mut wire = None;
        while !self.world.is_over() {
            sleep(INTERVAL).await;
            let Some(open) = &mut wire else {
                let address = self.sources[random.within(0..self.sources.len() as u64) as usize];
                wire = with_timeout(RESPONSE_TIMEOUT, login.connect(address)).await.ok();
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
            if with_timeout(
                RESPONSE_TIMEOUT,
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
        got: &watch::Sender<NumbersByPublisher>,
    ) -> Result<()> {
        let mut wire = with_timeout(RESPONSE_TIMEOUT, self.login("reader").connect(address)).await?;
        loop {
            match with_timeout(RESPONSE_TIMEOUT, wire.packet()).await? {
                Packet::Publish(message) => {
                    if message.qos < 2 || unreleased.insert(message.packet_id) {
                        let id = u64::from(message.topic.ends_with('1'));
                        let number = message.payload_text().parse::<u64>()?;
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
