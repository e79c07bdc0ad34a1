//! Overload on all protocols at once, on nodes with 512 MiB of memory (`make overload`). The nodes must stay within that limit,
//! healthy clients must make progress without an error, and their [ledgers](Ledger) must account for every accepted message.

mod healthy;
mod pressure;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mainstem_tests::protocols::{Endpoint, pause};
use mainstem_tests::watch;
use serde_json::json;

use self::healthy::Lane;
use super::env_or;
use super::ordinary::ledger::Ledger;
use crate::cross::brokers::{ADMIN, Brokers};

const MEMORY_LIMIT_MIB: u64 = 512;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of each client operation, and the longest that a healthy client may go without progress.
const PATIENCE: Duration = Duration::from_secs(60);

struct Run {
    brokers: Brokers,
    is_overloading: AtomicBool,
    is_draining: AtomicBool,
}

impl Run {
    fn endpoint(&self, node: usize) -> Endpoint {
        Endpoint {
            timeout: PATIENCE,
            ..self.brokers.endpoint(node, ADMIN)
        }
    }

    fn is_overloading(&self) -> bool {
        self.is_overloading.load(Ordering::Relaxed)
    }

    /// Repeats `step` with a pause, until the overload ends. It gets the number of the round.
    fn repeat(&self, interval: Duration, mut step: impl FnMut(usize)) {
        for round in (0..).take_while(|_| self.is_overloading()) {
            step(round);
            pause(interval);
        }
    }

    /// Returns the peak of any node's anonymous memory in MiB. Ends early above the limit, since nothing else enforces it.
    fn watch_memory(&self, duration: Duration) -> Result<u64> {
        let end = Instant::now() + duration;
        let mut peak_mib = 0;
        while Instant::now() < end && peak_mib <= MEMORY_LIMIT_MIB {
            for node in 0..self.brokers.node_count() {
                let status =
                    std::fs::read_to_string(format!("/proc/{}/status", self.brokers.server(node).pid()))?;
                let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
                let kib = line.with_context(|| format!("node {node} has exited"))?;
                peak_mib = peak_mib.max(kib.trim_end_matches("kB").trim().parse::<u64>()? >> 10);
            }
            pause(SAMPLE_INTERVAL);
        }
        Ok(peak_mib)
    }

    /// Prints the limits that the first node has reached, and what its memory holds.
    fn print_metrics(&self) -> Result<()> {
        let metrics = watch::get_text(self.brokers.server(0), "/metrics")?;
        let is_wanted =
            |line: &&str| line.starts_with("mainstem_limit_refusals") || line.starts_with("mainstem_memory_");
        for line in metrics
            .lines()
            .filter(is_wanted)
            .filter(|line| !line.ends_with(" 0"))
        {
            println!("{line}");
        }
        Ok(())
    }
}

#[test]
#[ignore = "loads the whole machine for minutes; run by `make overload`"]
fn healthy_clients_outlast_overload() -> Result<()> {
    let duration = Duration::from_secs_f64(60.0 * env_or("TORTURE_MINUTES", 3.0)?);
    let config = json!({"limits": {"memory": format!("{MEMORY_LIMIT_MIB}MiB")}});
    let run = &Run {
        brokers: Brokers::start(env_or("TORTURE_NODES", 3)?, &config)?,
        is_overloading: AtomicBool::new(true),
        is_draining: AtomicBool::new(true),
    };
    let lanes = Lane::create_all(run)?;
    pressure::prepare(run)?;
    let mut cells = thread::scope(|scope| {
        for lane in &lanes {
            scope.spawn(|| lane.publish(run));
            scope.spawn(|| lane.consume(run));
        }
        let senders = healthy::start_large_senders(scope, run);
        pressure::start(scope, run);
        let peak_mib = run.watch_memory(duration);
        let survival = run.print_metrics();
        run.is_overloading.store(false, Ordering::Relaxed);
        let mut cells = vec![("survival".to_owned(), survival)];
        let memory = peak_mib.and_then(|peak_mib| {
            println!("peak memory: {peak_mib} MiB");
            anyhow::ensure!(peak_mib <= MEMORY_LIMIT_MIB, "a node took {peak_mib} MiB");
            Ok(())
        });
        cells.push(("memory".to_owned(), memory));
        cells.extend(
            senders
                .into_iter()
                .map(|sender| ("large messages".to_owned(), crate::cross::brokers::join(sender))),
        );
        let end = Instant::now() + PATIENCE;
        while Instant::now() < end && !lanes.iter().all(Lane::is_drained) {
            pause(SAMPLE_INTERVAL);
        }
        run.is_draining.store(false, Ordering::Relaxed);
        cells
    });
    cells.extend(lanes.iter().map(|lane| (lane.name.to_owned(), lane.verdict())));
    run.brokers.report(cells)
}
