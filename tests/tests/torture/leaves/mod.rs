//! Leaf link workload: a standalone node is linked to the cluster, and repeatedly killed and disconnected. Each side copies the
//! other's streams, and every copy must hold each acknowledged message once and in order.

mod partitions;
mod successor;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::cluster::free_ports;
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use mainstem_tests::server::{Launch, Server, Signal};
use serde_json::json;
use tokio::time::sleep;

use self::successor::Successor;
use crate::leaf::support::{Proxy, listener};
use crate::torture::nemesis::Nemesis;
use crate::torture::nodes::{LEAF_LISTENER, Nodes};
use crate::torture::run::{RUN_LOCK, RunPlan, create_streams};
use crate::torture::run_state::{Findings, RunState, Violation, login, with_timeout};

/// The hub and the leaf use the same stream names, so that a misrouted request or acknowledgement causes a detectable error.
const LOG: &str = "LOG";
const JOBS: &str = "JOBS";
const MIRROR: &str = "MIRROR";
/// Pairs each copying stream with the origin stream, across the leaf link, whose messages it must hold.
const COPIES: [(&str, &str); 4] = [
    (MIRROR, LOG),
    ("SOURCED", LOG),
    ("REPUBLISHED", LOG),
    ("TAKEN", JOBS),
];
const INTERVAL: Duration = Duration::from_millis(20);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
const PAYLOAD_BYTES: usize = 500;

/// Whether the cluster under test is the hub or the leaf of the leaf link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Hub,
    Leaf,
}

/// One end of the leaf link: its JetStream domain and its nodes' addresses.
#[derive(Clone)]
struct Side {
    domain: &'static str,
    addresses: Vec<SocketAddr>,
}

struct Standalone {
    server: Server,
    proxies: Vec<Proxy>,
    earlier_log: String,
    kills: u64,
    outages: u64,
}

pub async fn run(plan: &RunPlan, role: Role) -> Result<()> {
    let _run_lock = RUN_LOCK.lock().await;
    let world = RunState::new();
    let mut random = Random::new(plan.seed);
    let (nodes, mut standalone, mut successor) = start(plan, role)?;
    let mut nemesis = Nemesis::new(nodes, &plan.faults, random.split(), &world);
    let result = run_with_faults(
        plan,
        role,
        &world,
        &mut nemesis,
        &mut standalone,
        &mut successor,
        random,
    )
    .await;
    if result.is_ok() {
        return result;
    }
    let directory = std::env::temp_dir().join(format!("torture-leaves-{}-{}", plan.seed, std::process::id()));
    nemesis.nodes.save_logs(&directory)?;
    std::fs::write(
        directory.join("standalone.log"),
        standalone.earlier_log + &standalone.server.log(),
    )?;
    std::fs::write(directory.join("successor.log"), successor.server.log())?;
    result.context(format!("seed {}, logs in {}", plan.seed, directory.display()))
}

fn start(plan: &RunPlan, role: Role) -> Result<(Nodes, Standalone, Successor)> {
    let ports = free_ports(2)?;
    let mut proxies = Vec::new();
    let nodes = Nodes::start_with(plan.options, |host| {
        let fields = if role == Role::Hub {
            format!("{LEAF_LISTENER}, no_advertise: true")
        } else {
            let proxy = Proxy::between(host, (Ipv4Addr::LOCALHOST, ports[1]).into())?;
            let url = format!("nats-leaf://{host}:{}", proxy.port);
            proxies.push(proxy);
            format!("reconnect: 100ms, remotes: [{{urls: [\"{url}\"], account: A}}]")
        };
        Ok(format!("streams: {{domain: cluster}}\nleafnodes: {{{fields}}}\n"))
    })?;
    let link = if role == Role::Hub {
        for address in nodes.addresses("leaf") {
            proxies.push(Proxy::between(Ipv4Addr::LOCALHOST, address)?);
        }
        let url = |proxy: &Proxy| format!("\"nats-leaf://a:a@127.0.0.1:{}\"", proxy.port);
        let urls: Vec<_> = proxies.iter().map(url).collect();
        format!(
            "leafnodes {{ reconnect: \"100ms\", remotes: [{{urls: [{}]}}] }}",
            urls.join(", ")
        )
    } else {
        listener(ports[1], "no_advertise: true")
    };
    let launch = Launch::jetstream(
        &binaries::broker()?,
        &format!("jetstream {{ domain: alone }}\n{link}"),
    )?;
    let standalone = Standalone {
        server: launch.args(["-p", &ports[0].to_string()]).start()?,
        proxies,
        earlier_log: String::new(),
        kills: 0,
        outages: 0,
    };
    let successor = match role {
        Role::Hub => Successor::start("alone", nodes.addresses("leaf")[0], "a:a")?,
        Role::Leaf => Successor::start("cluster", (Ipv4Addr::LOCALHOST, ports[1]).into(), "")?,
    };
    Ok((nodes, standalone, successor))
}

async fn run_with_faults(
    plan: &RunPlan,
    role: Role,
    world: &Arc<RunState>,
    nemesis: &mut Nemesis,
    standalone: &mut Standalone,
    successor: &mut Successor,
    mut random: Random,
) -> Result<()> {
    create_streams(&nemesis.nodes).await?;
    let cluster = Side {
        domain: "cluster",
        addresses: nemesis.nodes.addresses("nats"),
    };
    let alone = Side {
        domain: "alone",
        addresses: vec![standalone.server.nats_address()?],
    };
    let (hub, leaf) = match role {
        Role::Hub => (&cluster, &alone),
        Role::Leaf => (&alone, &cluster),
    };
    successor.buffer(leaf, hub, world).await?;
    let mut writers = Vec::new();
    for (side, other) in [(&cluster, &alone), (&alone, &cluster)] {
        side.retry(async |api| side.create_streams(api, other).await)
            .await?;
        for origin in [LOG, JOBS] {
            let writer = tokio::spawn(side.clone().write(origin, Arc::clone(world)));
            writers.push((side, origin, other, writer));
        }
    }
    // These partitions come first, because an outage of all links would hide a missing failover.
    if role == Role::Leaf {
        partitions::run(&mut nemesis.nodes, alone.addresses[0], plan.duration / 4).await?;
    }
    let cluster_faults = async {
        let begun = Instant::now();
        let mut result = Ok(());
        while result.is_ok() && begun.elapsed() < plan.duration && !world.is_stuck() {
            result = nemesis.inject_next().await;
        }
        world.end();
        result
    };
    let (injected, restarted) = tokio::join!(cluster_faults, standalone.inject_faults(world, random.split()));
    injected.and(restarted)?;
    nemesis.await_recovery().await?;
    for (side, origin, other, writer) in writers {
        let last = with_timeout(DRAIN_TIMEOUT, async { Ok(writer.await?) }).await?;
        println!("{origin} of {}: {last} messages acknowledged", side.domain);
        ensure!(last > 0, "nothing was acknowledged");
        for (copy, _) in COPIES.iter().filter(|(_, copied)| *copied == origin) {
            // Ignore a timeout here: if the copy never catches up, `check` reports its missing messages.
            let _ = other
                .retry(async |api| holds(api, copy, "last_seq", |seq| seq >= last).await)
                .await;
            let numbers = other.retry(async |api| read(api, copy).await).await?;
            check(
                &format!("{copy} of {}", other.domain),
                &numbers,
                last,
                &world.findings,
            );
        }
        if origin == JOBS {
            let drained = side
                .retry(async |api| holds(api, JOBS, "messages", |count| count == 0).await)
                .await;
            world
                .findings
                .check(drained.is_ok(), Violation::Stuck, || format!("{drained:?}"));
        }
    }
    println!(
        "{} faults of the cluster, {} kills of the standalone node, {} link outages, {} findings",
        nemesis.fault_events.len(),
        standalone.kills,
        standalone.outages,
        world.findings.count()
    );
    ensure!(world.findings.count() == 0, "{:?}", world.findings.first());

    // Replace the leaf, and disturb the hub while it switches to the successor.
    if role == Role::Hub {
        standalone.server.signal(Signal::KILL)?;
        successor.link(hub).await?;
        nemesis.inject_next().await?;
    } else {
        let all: Vec<_> = (0..nemesis.nodes.len()).collect();
        nemesis.nodes.kill(&all, None, &mut random)?;
        successor.link(hub).await?;
        sleep(Duration::from_millis(random.within(0..2_000))).await;
        standalone.restart()?;
    }
    successor.check_copies(hub, &world.findings).await
}

impl Standalone {
    /// Kills the node and interrupts the link, in turns, until the run ends.
    async fn inject_faults(&mut self, world: &RunState, mut random: Random) -> Result<()> {
        while !world.is_over() {
            sleep(Duration::from_millis(random.within(1_000..5_000))).await;
            // Sometimes stall the link before cutting it, so that data in flight is lost.
            if random.chance(50) {
                self.proxies.iter().for_each(Proxy::freeze);
                sleep(Duration::from_millis(random.within(0..1_000))).await;
            }
            self.proxies.iter().for_each(Proxy::cut);
            sleep(Duration::from_millis(random.within(50..2_000))).await;
            self.proxies.iter().for_each(Proxy::restore);
            self.outages += 1;
            sleep(Duration::from_millis(random.within(1_000..5_000))).await;
            self.restart()?;
        }
        Ok(())
    }

    fn restart(&mut self) -> Result<()> {
        self.earlier_log += &self.server.log();
        self.kills += 1;
        self.server.restart(Signal::KILL)
    }
}

impl Side {
    /// Repeats an operation, on each node in turn, until it succeeds.
    async fn retry<T>(&self, operation: impl AsyncFn(&mut Api) -> Result<T>) -> Result<T> {
        let begun = Instant::now();
        let mut attempts = 0;
        loop {
            let address = self.addresses[attempts % self.addresses.len()];
            let result = async { operation(&mut login(address).await?).await }.await;
            if result.is_ok() || begun.elapsed() > DRAIN_TIMEOUT {
                return result;
            }
            attempts += 1;
            sleep(10 * INTERVAL).await;
        }
    }

    async fn create_streams(&self, api: &mut Api, other: &Side) -> Result<()> {
        let subject = |name: &str| format!("{}.{name}", self.domain);
        let origin =
            |name: &str| json!({"name": name, "external": {"api": format!("$JS.{}.API", other.domain)}});
        let republish = json!({"src": format!("{}.{LOG}", other.domain), "dest": subject("again")});
        for (name, mut config) in [
            (LOG, json!({"subjects": [subject(LOG)]})),
            (
                JOBS,
                json!({"subjects": [subject(JOBS)], "retention": "workqueue"}),
            ),
            ("REPUBLISHED", json!({"subjects": [subject("again")]})),
            (MIRROR, json!({"subjects": [], "mirror": origin(LOG)})),
            (
                "SOURCED",
                json!({"subjects": [], "sources": [origin(LOG)], "republish": republish}),
            ),
            ("TAKEN", json!({"subjects": [], "sources": [origin(JOBS)]})),
        ] {
            config["num_replicas"] = self.addresses.len().min(5).into();
            config["allow_direct"] = true.into();
            api.stream(name, config).await?;
        }
        Ok(())
    }

    /// Publishes messages whose payload is their sequence until the run ends, and returns the last sequence. An expected-sequence
    /// header makes retries idempotent; a message ID would also hide duplicates in the copied streams.
    async fn write(self, stream: &'static str, world: Arc<RunState>) -> u64 {
        let subject = format!("{}.{stream}", self.domain);
        let mut last = 0;
        for address in self.addresses.iter().cycle() {
            let session = async {
                let mut api = login(*address).await?;
                loop {
                    let next = last + 1;
                    let headers = [("Nats-Expected-Last-Sequence", &*last.to_string())];
                    let put = api.put(&subject, &headers, format!("{next:0PAYLOAD_BYTES$}"));
                    let ack = with_timeout(RESPONSE_TIMEOUT, put).await?;
                    let was_stored = ack["error"]["description"] == format!("wrong last sequence: {next}");
                    ensure!(ack["seq"] == next || was_stored, "{ack}");
                    last = next;
                    if world.is_over() {
                        return Ok(());
                    }
                    sleep(INTERVAL).await;
                }
            };
            if session.await.is_ok() {
                break;
            }
            world.sleep_before_retry().await;
        }
        last
    }
}

async fn holds(api: &mut Api, stream: &str, field: &str, test: impl Fn(u64) -> bool) -> Result<()> {
    let state = api.state(stream).await?;
    ensure!(
        state[field].as_u64().is_some_and(test),
        "{stream} stays at {state}"
    );
    Ok(())
}

/// Reads a stream's payloads as numbers, in stream order.
async fn read(api: &mut Api, stream: &str) -> Result<Vec<u64>> {
    let last = api.state(stream).await?["last_seq"]
        .as_u64()
        .context("no state")?;
    let mut numbers = Vec::new();
    for sequences in (1..=last).collect::<Vec<_>>().chunks(200) {
        let requests = sequences.iter().map(|seq| json!({"seq": seq}).to_string());
        for message in api
            .request_all(&format!("$JS.API.DIRECT.GET.{stream}"), requests)
            .await?
        {
            if message.status() != Some(404) {
                numbers.push(message.text().parse()?);
            }
        }
    }
    Ok(numbers)
}

/// Checks that `numbers` are 1 to `last`.
fn check(name: &str, numbers: &[u64], last: u64, findings: &Findings) {
    let mut sorted = numbers.to_vec();
    sorted.sort_unstable();
    let report = |violation, found: Option<u64>| {
        findings.check(found.is_none(), violation, || {
            format!(
                "{name} has {} of {last} messages; the first such is {found:?}",
                numbers.len()
            )
        });
    };
    report(
        Violation::Lost,
        (1..=last).find(|number| sorted.binary_search(number).is_err()),
    );
    report(
        Violation::Twice,
        sorted
            .windows(2)
            .find(|pair| pair[0] == pair[1])
            .map(|pair| pair[0]),
    );
    report(
        Violation::Disorder,
        numbers
            .windows(2)
            .find(|pair| pair[0] > pair[1])
            .map(|pair| pair[1]),
    );
    report(
        Violation::Invented,
        sorted.last().copied().filter(|number| *number > last),
    );
}

#[test]
fn the_checker_finds_each_kind_of_damage() {
    for (numbers, expected) in [
        (&[1, 2, 3][..], None),
        (&[1, 3], Some(Violation::Lost)),
        (&[1, 2, 2, 3], Some(Violation::Twice)),
        (&[1, 3, 2], Some(Violation::Disorder)),
        (&[1, 2, 3, 4], Some(Violation::Invented)),
    ] {
        let findings = Findings::default();
        check("copy", numbers, 3, &findings);
        assert_eq!(findings.kinds(), Vec::from_iter(expected));
    }
}
