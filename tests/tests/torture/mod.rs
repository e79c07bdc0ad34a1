//! Torture tests: a cluster of real processes under mixed load, while nodes are killed, paused, partitioned and lose power.
//! Acknowledged writes must be stored exactly once, in order and on every node, and be visible to reads.
//!
//! `TORTURE_MINUTES`, `TORTURE_SEED` and `TORTURE_NODES` set the duration, seed and cluster size (`make torture`).
//! `TORTURE_FAULTS` selects fault kinds by comma-separated substrings of their names. `TORTURE_REPORT` names a directory for
//! reports.

mod acks;
mod append;
mod append_checker;
mod batches;
mod bridges;
mod bucket;
mod cas;
mod consumer;
mod crossings;
mod damage;
mod final_check;
mod kafka_client;
mod leaves;
mod nemesis;
mod net;
mod nodes;
mod ordinary;
mod overload;
mod pipeline;
mod queues;
mod receipts;
mod report;
mod rot;
mod run;
mod run_state;
mod self_test;
mod sessions;
mod shares;
mod sources;
mod symptoms;
mod timeline;
mod timers;
mod transactions;
mod unconfirmed;

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nemesis::{FAILING_DISKS, FAULTS, Fault};
use nodes::ClusterOptions;
use run::RunPlan;

pub fn env_or<T: FromStr<Err: std::error::Error + Send + Sync + 'static>>(
    name: &str,
    default: T,
) -> Result<T> {
    match std::env::var(name) {
        Ok(text) => text.parse().with_context(|| format!("{name}={text}")),
        Err(_) => Ok(default),
    }
}

/// The faults that `TORTURE_FAULTS` names, except those of failing disks.
fn selected_faults() -> Vec<Fault> {
    let mut faults = named_faults();
    faults.retain(|fault| !FAILING_DISKS.contains(fault));
    faults
}

/// Whether `TORTURE_FAULTS` selects the fault or event of this name.
fn is_picked(name: &str) -> bool {
    let picked = std::env::var("TORTURE_FAULTS").unwrap_or_default();
    picked.is_empty() || picked.split(',').any(|part| name.contains(part))
}

fn named_faults() -> Vec<Fault> {
    FAULTS
        .iter()
        .filter(|(_, name)| is_picked(name))
        .map(|(fault, _)| *fault)
        .collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Disks {
    Normal,
    Small,
    Failing,
}

impl Disks {
    fn needed_by(fault: Fault) -> Disks {
        match fault {
            _ if fault.needs_small_disks() => Disks::Small,
            _ if FAILING_DISKS.contains(&fault) => Disks::Failing,
            _ => Disks::Normal,
        }
    }
}

/// Runs one torture test and fails on any violation. Runs are serialized, and take about five minutes in total.
async fn run_and_check(nodes: usize, minutes: f64, disks: Disks, required: &[Fault]) -> Result<()> {
    let mut faults = named_faults();
    ensure!(!faults.is_empty(), "TORTURE_FAULTS names none");
    faults.retain(|fault| Disks::needed_by(*fault) == disks);
    if faults.is_empty() {
        return Ok(());
    }
    let plan = RunPlan {
        seed: env_or("TORTURE_SEED", 1)?,
        duration: Duration::from_secs_f64(minutes * 60.0),
        options: ClusterOptions {
            count: nodes,
            with_power: disks != Disks::Small,
        },
        fake_fsync: false,
        faults,
        required: required.to_vec(),
    };
    let report = run::run(&plan).await?;
    println!("{report}");
    if let Some(directory) = std::env::var_os("TORTURE_REPORT") {
        let suffix = match disks {
            Disks::Normal => "",
            Disks::Small => "-small-disks",
            Disks::Failing => "-failing-disks",
        };
        let file = report.write(
            directory.as_ref(),
            &format!("{nodes}-nodes-seed-{}{suffix}", plan.seed),
        )?;
        println!("report: {}", file.display());
    }
    report.ensure_clean()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_cluster_loses_nothing() -> Result<()> {
    run_and_check(
        env_or("TORTURE_NODES", 3)?,
        env_or("TORTURE_MINUTES", 2.0)?,
        Disks::Normal,
        &[Fault::ClockAhead, Fault::ClockBehind, Fault::RemoveOne],
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn five_nodes_lose_nothing() -> Result<()> {
    run_and_check(5, 1.5, Disks::Normal, &[]).await
}

/// This run is always short, because the streams of most workloads have no size limits and would fill the small disks.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn a_cluster_loses_nothing_on_small_disks() -> Result<()> {
    let minutes = env_or("TORTURE_MINUTES", 0.1_f64)?.min(0.5);
    let required = [Fault::SmallDisks, Fault::FullLeader];
    run_and_check(env_or("TORTURE_NODES", 3)?, minutes, Disks::Small, &required).await
}

/// By default, each fault is injected once.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_cluster_loses_nothing_on_failing_disks() -> Result<()> {
    let minutes = env_or("TORTURE_MINUTES", 0.0)?;
    run_and_check(
        env_or("TORTURE_NODES", 3)?,
        minutes,
        Disks::Failing,
        &FAILING_DISKS,
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_cluster_loses_nothing_without_confirms() -> Result<()> {
    let rounds = env_or("TORTURE_MINUTES", 0.0_f64)?.max(2.0) as usize;
    unconfirmed::run(rounds, env_or("TORTURE_SEED", 1)?).await
}

/// The plan of a run in which the cluster is connected to another broker.
fn linked_plan() -> Result<RunPlan> {
    Ok(RunPlan {
        seed: env_or("TORTURE_SEED", 1)?,
        duration: Duration::from_secs_f64(env_or("TORTURE_MINUTES", 0.25)? * 60.0),
        options: ClusterOptions {
            count: env_or("TORTURE_NODES", 3)?,
            with_power: true,
        },
        fake_fsync: false,
        faults: selected_faults()
            .into_iter()
            .filter(|fault| !fault.needs_small_disks())
            .collect(),
        required: Vec::new(),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn bridges_lose_nothing() -> Result<()> {
    bridges::run(&linked_plan()?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_hub_and_its_leaf_lose_nothing() -> Result<()> {
    let plan = linked_plan()?;
    // `make torture` also runs this test if only the faults of other runs are selected.
    if plan.faults.is_empty() {
        return Ok(());
    }
    leaves::run(&plan, leaves::Role::Hub).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leaf_and_its_hub_lose_nothing() -> Result<()> {
    leaves::run(&linked_plan()?, leaves::Role::Leaf).await
}

/// By default, each event happens once.
#[test]
fn ordinary_events_lose_nothing() -> Result<()> {
    let duration = Duration::from_secs_f64(env_or("TORTURE_MINUTES", 0.0)? * 60.0);
    ordinary::run(env_or("TORTURE_SEED", 1)?, duration, is_picked)
}

/// By default, each node is restarted once.
#[test]
fn a_cluster_loses_nothing_of_an_exactly_once_application() -> Result<()> {
    if !named_faults().contains(&Fault::RollingRestart) {
        return Ok(());
    }
    let duration = Duration::from_secs_f64(env_or("TORTURE_MINUTES", 0.0)? * 60.0);
    pipeline::run(env_or("TORTURE_SEED", 1)?, duration)
}
