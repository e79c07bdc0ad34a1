//! Self-tests of the torture harness: each fault has its intended effect, and data loss is detected. Without them, a clean run
//! would prove nothing.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::random::Random;
use mainstem_tests::wire::Wire;
use tokio::time::timeout;

use crate::torture::append::{Producer, ProducerKind};
use crate::torture::nemesis::{Fault, Nemesis, SMALL_DISK_FREE_BYTES};
use crate::torture::nodes::{ClusterOptions, Nodes};
use crate::torture::run::{RunPlan, create_streams, run};
use crate::torture::run_state::{RunState, Violation, with_timeout};
use crate::torture::symptoms::{Observer, Symptoms};

/// Timeout for a probe publish.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a paused node is checked for silence.
const SILENCE_CHECK_DURATION: Duration = Duration::from_millis(50);
/// Timeout for a fault's symptoms to appear, and for the remaining nodes to recover.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Attempts per fault. Some depend on timing: leadership must not change meanwhile, or some data must still be unsynced.
const MAX_ATTEMPTS: usize = 10;
/// Number of file corruptions per attempt. One is not enough, because the node does not need every file.
const CORRUPTIONS_PER_ATTEMPT: usize = 8;
/// Length of the date in an RFC 3339 time.
const DATE_LEN: usize = 10;

/// Returns the number of nodes through which a publish is acknowledged.
async fn count_working_nodes(nemesis: &Nemesis) -> usize {
    let probe = async |node| with_timeout(PROBE_TIMEOUT, nemesis.probe(node)).await.is_ok();
    let works = future::join_all((0..nemesis.nodes.len()).map(probe)).await;
    works.into_iter().filter(|works| *works).count()
}

async fn await_working_nodes(nemesis: &Nemesis, count: usize) -> Result<()> {
    let deadline = Instant::now() + EFFECT_TIMEOUT;
    loop {
        let working = count_working_nodes(nemesis).await;
        if working == count {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "{working} nodes work instead of {count}"
        );
    }
}

/// Waits until the symptoms of `fault` appear, and returns the affected node.
async fn await_symptoms(nemesis: &Nemesis, observer: &Observer, fault: Fault) -> Result<usize> {
    let deadline = Instant::now() + EFFECT_TIMEOUT;
    loop {
        let signs = observer.observe(&nemesis.nodes)?;
        let affected = (0..nemesis.nodes.len()).find(|node| Symptoms::expected(fault, *node) == signs);
        if let Some(victim) = affected {
            return Ok(victim);
        }
        ensure!(Instant::now() < deadline, "{signs:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Injects `fault`, verifies its effect, and heals the cluster.
async fn verify_fault(nemesis: &mut Nemesis, observer: &Observer, fault: Fault) -> Result<()> {
    nemesis.await_recovery().await?;
    let leader = nemesis.find_leader().await?;
    let lost_before = nemesis.lost_bytes + nemesis.lost_dir_entries;
    let pids = [0, 1, 2].map(|node| nemesis.nodes.pid(node));
    let ids = nemesis.nodes.active_node_ids()?;
    nemesis.inject(fault).await?;
    if fault == Fault::RollingRestart {
        ensure!(
            (0..3).all(|node| nemesis.nodes.pid(node) != pids[node]),
            "a node was not restarted"
        );
        return Ok(());
    }
    if fault == Fault::SlowLinks {
        let network = nemesis.nodes.network.as_ref().context("a network")?;
        ensure!(network.has_throttled()?, "no packet was delayed");
        nemesis.nodes.heal()?;
        return nemesis.await_bulk().await;
    }
    if matches!(fault, Fault::ClockAhead | Fault::ClockBehind) {
        let stepped = read_node_clock(&nemesis.nodes, leader).await?;
        let right = read_node_clock(&nemesis.nodes, (leader + 1) % 3).await?;
        let step = if fault == Fault::ClockAhead {
            Ordering::Greater
        } else {
            Ordering::Less
        };
        ensure!(
            stepped[..DATE_LEN].cmp(&right[..DATE_LEN]) == step,
            "n{leader} has {stepped} at {right}"
        );
        return nemesis.nodes.heal();
    }
    if fault == Fault::FullLeader {
        let warning = nemesis.nodes.await_log(leader, "rejecting new writes");
        nemesis.nodes.heal()?;
        return warning.map(drop);
    }
    if fault == Fault::RemoveOne {
        nemesis.nodes.heal()?;
        nemesis.await_replacement().await?;
        let now = nemesis.nodes.active_node_ids()?;
        let replaced = now.iter().filter(|(name, id)| ids.get(*name) != Some(*id));
        ensure!(replaced.count() == 1, "{ids:?} became {now:?}");
        return Ok(());
    }
    let victim = await_symptoms(nemesis, observer, fault).await?;
    ensure!(
        !fault.targets_leader() || victim == leader,
        "n{leader} led, and n{victim} is struck"
    );
    ensure!(
        !fault.needs_power() || nemesis.lost_bytes + nemesis.lost_dir_entries > lost_before,
        "all was synced"
    );
    let signs = Symptoms::expected(fault, victim);
    match signs.dead.len() + signs.paused.len() {
        // A node that cannot reach one of its peers may or may not keep working.
        _ if fault == Fault::OneWay => {}
        0 | 1 => await_working_nodes(nemesis, 2).await?,
        _ => await_working_nodes(nemesis, 0).await?,
    }
    if fault == Fault::ClockSkew {
        let earlier = read_node_clock(&nemesis.nodes, (victim + 2) % 3).await?;
        let later = read_node_clock(&nemesis.nodes, (victim + 1) % 3).await?;
        ensure!(later < earlier, "{later} is not behind {earlier}");
    }
    if fault.is_damage() {
        return verify_damage_detected(nemesis, fault, victim, &ids).await;
    }
    if fault == Fault::SmallDisks {
        for disk in &nemesis.nodes.disks {
            ensure!(
                disk.free_bytes()? < 2 * SMALL_DISK_FREE_BYTES,
                "the disk is not small"
            );
        }
    }
    verify_pause_and_resume(nemesis, &signs).await?;
    nemesis.await_bulk().await
}

/// Returns a node's wall clock in RFC 3339 format, which sorts by time.
async fn read_node_clock(nodes: &Nodes, node: usize) -> Result<String> {
    let mut api = Api::login_at(nodes.address(node), r#""user":"sys","pass":"secret""#).await?;
    let filter = format!(r#"{{"server_name":"n{node}"}}"#);
    let varz = api.put("$SYS.REQ.SERVER.PING.VARZ", &[], filter).await?;
    Ok(varz["server"]["time"].as_str().context("a time")?.to_owned())
}

/// Checks that paused nodes do not respond, then heals the cluster and checks that they resume.
async fn verify_pause_and_resume(nemesis: &mut Nemesis, signs: &Symptoms) -> Result<()> {
    let mut silent = Vec::new();
    for node in &signs.paused {
        let mut wire = Wire::open(nemesis.nodes.address(*node)).await?;
        let response = timeout(SILENCE_CHECK_DURATION, wire.info()).await;
        ensure!(response.is_err(), "n{node} stands still, and says {response:?}");
        silent.push(wire);
    }
    nemesis.nodes.heal()?;
    for mut wire in silent {
        wire.info().await.context("it does not go on")?;
    }
    Ok(())
}

/// Checks that a node with corrupted files quarantines its data and rejoins with a new ID.
async fn verify_damage_detected(
    nemesis: &mut Nemesis,
    fault: Fault,
    victim: usize,
    ids: &BTreeMap<String, String>,
) -> Result<()> {
    for _ in 1..CORRUPTIONS_PER_ATTEMPT {
        nemesis.inject(fault).await?;
    }
    nemesis.nodes.heal()?;
    nemesis.nodes.await_log(victim, "quarantined as")?;
    let name = format!("n{victim}");
    until("the node is part of the cluster as another one", async || {
        let now = nemesis.nodes.active_node_ids()?;
        Ok((now.contains_key(&name) && now.get(&name) != ids.get(&name)).then_some(()))
    })
    .await?;
    // Wait for full replication, or the next fault could cost a group its quorum.
    nemesis.await_full_replication().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_fault_has_its_intended_effect() -> Result<()> {
    verify_faults(&crate::torture::selected_faults(), true).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn the_disk_faults_limit_free_space() -> Result<()> {
    verify_faults(&[Fault::SmallDisks, Fault::FullLeader], false).await
}

async fn verify_faults(faults: &[Fault], with_power: bool) -> Result<()> {
    let nodes = Nodes::start(ClusterOptions { count: 3, with_power })?;
    create_streams(&nodes).await?;
    let world = RunState::new();
    let observer = Observer::open(&nodes)?;
    // Keep a producer running, so that there is unsynced data to lose.
    let addresses = (0..3).map(|node| nodes.address(node)).collect();
    let mut random = Random::new(1);
    let producer = Producer::new(0, ProducerKind::Retrying).run(0, addresses, world.clone(), random.split());
    let producer = tokio::spawn(producer);
    let mut nemesis = Nemesis::new(nodes, faults, random, &world);
    for fault in nemesis.faults.clone() {
        let begun = Instant::now();
        let mut tries = 1;
        while let Err(error) = verify_fault(&mut nemesis, &observer, fault).await {
            println!("{}: {error:#}", fault.name());
            ensure!(tries < MAX_ATTEMPTS, "{} does not bite: {error:#}", fault.name());
            tries += 1;
            nemesis.nodes.heal()?;
        }
        println!("{}: {tries} tries, {:?}", fault.name(), begun.elapsed());
    }
    nemesis.await_recovery().await?;
    world.end();
    producer.await?;
    Ok(())
}

/// With disks that ignore fsync, a cluster-wide power loss drops acknowledged data, and the checkers must report it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_loss_from_ignored_fsyncs_is_detected() -> Result<()> {
    let plan = RunPlan {
        seed: 1,
        duration: Duration::from_secs(8),
        options: ClusterOptions {
            count: 3,
            with_power: true,
        },
        fake_fsync: true,
        faults: vec![Fault::PowerAll],
        required: Vec::new(),
    };
    let report = run(&plan).await?;
    let missed = report.findings.count_of(Violation::Lost) + report.findings.count_of(Violation::Diverged);
    ensure!(missed > 0, "nobody misses anything:\n{report}");
    Ok(())
}
