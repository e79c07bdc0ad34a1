//! Crashes the broker process under mixed load, and checks that acknowledged data survives exactly once and in order.
//!
//! `CRASH_LOOPS` sets the number of crashes and `CRASH_SEED` the random seed (see `make crash`).

mod bucket;
mod consumer;
mod crash_loop;
mod deletions;
mod findings;
mod producer;
mod recycled_blobs;
mod stream;
mod weak_durability;

use anyhow::{Context, Result};
use crash_loop::{CrashRun, Fault};
use findings::RunSummary;
use mainstem_tests::faultfs::Loss;

/// Default number of crashes per test.
const DEFAULT_LOOPS: u64 = 4;

fn env_number(variable: &str, default: u64) -> Result<u64> {
    match std::env::var(variable) {
        Ok(text) => text.parse().with_context(|| format!("{variable}={text}")),
        Err(_) => Ok(default),
    }
}

/// Runs the workload, cycling through `faults`, then prints and returns the results.
async fn run_crashes(name: &str, faults: &[Fault]) -> Result<RunSummary> {
    let seed = env_number("CRASH_SEED", 1)?;
    let loops = env_number("CRASH_LOOPS", DEFAULT_LOOPS)?;
    let mut run = CrashRun::start(seed, faults.iter().any(|fault| *fault != Fault::Kill), false).await?;
    for round in 0..loops {
        let fault = faults[round as usize % faults.len()];
        run.run_cycle(fault)
            .await
            .with_context(|| format!("{name}: crash {round} of seed {seed}"))?;
        if run.findings.limit_reached() {
            break;
        }
    }
    let table = run.finish().await?;
    println!("{name}, seed {seed}:\n{table}");
    Ok(table)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_processes_lose_nothing() -> Result<()> {
    run_crashes("kill -9", &[Fault::Kill]).await?.ensure_clean()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_failures_lose_nothing() -> Result<()> {
    let faults = [Fault::Power(Loss::Everything), Fault::Power(Loss::Some)];
    run_crashes("power failure", &faults).await?.ensure_clean()
}

/// Validates the checks themselves: they must detect a disk that acknowledges fsync without persisting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_that_ignores_fsync_is_detected() -> Result<()> {
    let mut run = CrashRun::start(1, true, true).await?;
    for _ in 0..3 {
        if let Err(error) = run.run_cycle(Fault::Power(Loss::Everything)).await {
            println!("the broker says: {error:#}");
            return Ok(());
        }
        if run.findings.count() > 0 {
            return Ok(());
        }
    }
    anyhow::bail!("nothing was synced, and nobody noticed")
}
