//! A schedule of ordinary events on three nodes, under load on all protocols. Nothing fails: users are rotated, nodes reload and
//! restart cleanly, clients come and go, and limits are reached and freed. The [ledger](ledger) must account for every accepted
//! message.

mod cluster;
mod consumers;
mod events;
pub(super) mod ledger;
mod publishers;
mod subscribers;
mod workers;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Endpoint, pause};
use mainstem_tests::random::Random;
use parking_lot::Mutex;

use self::cluster::Cluster;
use self::events::{Event, Operator};
use self::ledger::Ledger;
use crate::torture::run::RUN_LOCK;

/// Delay before a client connects again, and between polls of the ledger.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The run ends once no message has been accounted for in this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(50);

/// State shared by the clients and the schedule.
struct Run {
    nodes: Vec<Endpoint>,
    ledger: Mutex<Ledger>,
    random: Mutex<Random>,
    /// Set after the last event: publishers stop, and consumers take all that is left.
    is_draining: AtomicBool,
    is_over: AtomicBool,
    /// The latest error of each client, which helps to explain a stall.
    errors: Mutex<BTreeMap<String, String>>,
}

impl Run {
    fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Starts a client that repeats `session` until the run is over, each time on a random node.
    fn spawn<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        name: String,
        session: impl Fn(&Endpoint, &mut Random) -> Result<()> + Send + 'scope,
    ) {
        let mut random = self.random.lock().split();
        scope.spawn(move || {
            while !self.is_over() {
                let node = &self.nodes[random.within(0..self.nodes.len() as u64) as usize];
                if let Err(error) = session(node, &mut random) {
                    self.errors.lock().insert(name.clone(), format!("{error:#}"));
                }
                pause(RETRY_DELAY);
            }
        });
    }

    /// Waits until every accepted message has ended, or the consumers make no more progress.
    fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
        let mut fewest = usize::MAX;
        let mut last_progress = Instant::now();
        while last_progress.elapsed() < STALL_TIMEOUT {
            let mut ledger = self.ledger.lock();
            let open = ledger.open_count();
            if open == 0 {
                // Close it under the same lock: a message that is accepted later would have no time to arrive.
                return ledger.close();
            }
            drop(ledger);
            if open < fewest {
                fewest = open;
                last_progress = Instant::now();
            }
            pause(RETRY_DELAY);
        }
    }
}

/// Runs rounds of the events that `is_selected` names until `duration` has passed, and at least one. A round has each event once,
/// in an order that the seed picks.
pub fn run(seed: u64, duration: Duration, is_selected: impl Fn(&str) -> bool) -> Result<()> {
    let _run_lock = RUN_LOCK.blocking_lock();
    let mut events = Event::ALL.to_vec();
    events.retain(|event| is_selected(event.name()));
    ensure!(!events.is_empty(), "TORTURE_FAULTS names no event");
    let mut random = Random::new(seed);
    let cluster = Cluster::start()?;
    let run = Run {
        nodes: cluster.endpoints.clone(),
        ledger: Mutex::new(Ledger::new(&consumers::DESTINATIONS)),
        random: Mutex::new(random.split()),
        is_draining: AtomicBool::new(false),
        is_over: AtomicBool::new(false),
        errors: Mutex::default(),
    };
    let mut logs = String::new();
    let outcome = thread::scope(|scope| {
        // Dropping the operator kills the nodes, which ends the waits of all clients.
        let mut operator = Operator::new(cluster, &run, random);
        let outcome = (|| -> Result<()> {
            operator.set_up().context("setting up")?;
            let _share_worker = workers::start_share_worker(scope, &run)?;
            consumers::start(scope, &run);
            subscribers::start(scope, &run);
            publishers::start(scope, &run);
            operator.run_rounds(&events, duration)?;
            run.drain();
            Ok(())
        })();
        if outcome.is_err() || run.ledger.lock().open_count() > 0 {
            println!("the clients' latest errors: {:#?}", run.errors.lock());
        }
        run.ledger.lock().close();
        run.is_over.store(true, Ordering::Relaxed);
        logs = operator.cluster.logs();
        outcome
    });
    let ledger = run.ledger.lock();
    println!("{ledger}");
    let outcome = outcome.and_then(|()| {
        let findings = ledger.findings();
        ensure!(findings.is_empty(), "{}", findings.join("\n"));
        Ok(())
    });
    if outcome.is_err() {
        let file = std::env::temp_dir().join(format!("torture-ordinary-{seed}-{}.log", std::process::id()));
        std::fs::write(&file, logs)?;
        println!("the logs of the nodes are in {}", file.display());
    }
    outcome.with_context(|| format!("seed {seed}"))
}
