//! The scenarios. Each run has a process of its own, because tokio's seeds also depend on a process-wide counter.

use std::ops::Range;
use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use mainstem_streams::command::Conditions;
use rand::RngExt;
use rand::seq::SliceRandom;
use tracing_subscriber::EnvFilter;

use crate::clients::{PLAIN, WORK_QUEUE};
use crate::cluster::{Cluster, Fault};
use crate::executor::Scheduling;
use crate::ledger::Outcome;
use crate::system;

/// The variable that passes a child process its seed.
const CHILD_SEED: &str = "SIMULATION_CHILD_SEED";

/// Returns `SEEDS` seeds, starting at `SEED`.
fn seeds() -> Range<u64> {
    let first = env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    first..first + env::var("SEEDS").map_or(1, |count| count.parse().unwrap())
}

struct Run {
    has_passed: bool,
    /// The history, the log lines that `RUST_LOG` selects, and the panic message of a failed run.
    output: String,
}

/// Runs a scenario in a child process, which executes the calling test again up to this call.
fn run(seed: u64, scenario: fn(u64)) -> Run {
    if let Ok(seed) = env::var(CHILD_SEED) {
        run_child(seed.parse().unwrap(), scenario);
    }
    let child = Command::new(env::current_exe().unwrap())
        .args([thread::current().name().unwrap(), "--exact", "--nocapture"])
        .env(CHILD_SEED, seed.to_string())
        .output()
        .unwrap();
    Run {
        has_passed: child.status.success(),
        output: String::from_utf8([child.stdout, child.stderr].concat()).unwrap(),
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "the child must not return to the calling test"
)]
fn run_child(seed: u64, scenario: fn(u64)) -> ! {
    // Tokio catches a panic in a task, but a broken invariant on any node must fail the run.
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report_panic(panic);
        std::process::exit(1);
    }));
    system::start(seed);
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::from_default_env())
        .with_ansi(false)
        .init();
    scenario(seed);
    std::process::exit(0);
}

/// Runs a scenario that must pass, and returns its output.
fn check(seed: u64, scenario: fn(u64)) -> String {
    let Run { has_passed, output } = run(seed, scenario);
    assert!(has_passed, "{output}\nfailed with SEED={seed}");
    output
}

fn history(output: &str) -> impl Iterator<Item = &str> {
    output.lines().filter(|line| line.starts_with('@'))
}

/// Injects every kind of fault twice, in a random order. Some faults overlap, and many interrupt a move.
fn random_faults(seed: u64, scheduling: Scheduling) {
    let mut cluster = Cluster::start(seed, scheduling);
    let mut faults = Fault::ALL.repeat(2);
    faults.shuffle(&mut cluster.random);
    for fault in faults {
        if cluster.random.random_bool(0.5) {
            cluster.start_move();
        }
        run_for_up_to(&mut cluster, 500);
        cluster.inject(fault);
        run_for_up_to(&mut cluster, 4000);
        if cluster.random.random_bool(0.7) {
            cluster.heal();
            run_for_up_to(&mut cluster, 4000);
        }
    }
    cluster.verify();
}

fn run_for_up_to(cluster: &mut Cluster, max_ms: u64) {
    let duration = Duration::from_millis(cluster.random.random_range(0..max_ms));
    cluster.run_for(duration);
}

#[test]
fn streams_survive_faults_and_a_seed_repeats_its_history() {
    for seed in seeds() {
        let [first, second] =
            [seed; 2].map(|seed| check(seed, |seed| random_faults(seed, Scheduling::Deterministic)));
        assert!(first.contains("replicas: Ok"), "no stream moved with SEED={seed}");
        for (first, second) in history(&first).zip(history(&second)) {
            assert_eq!(first, second, "two runs differ with SEED={seed}");
        }
    }
}

#[test]
fn streams_survive_faults_with_snapshots_and_log_cleaning() {
    for seed in seeds() {
        check(seed, |seed| random_faults(seed, Scheduling::Threaded));
    }
}

#[test]
fn publishes_on_healthy_nodes_survive_the_loss_of_their_leader() {
    for seed in seeds() {
        check(seed, |seed| {
            let mut cluster = Cluster::start(seed, Scheduling::Deterministic);
            for fault in [Fault::Pause, Fault::Isolate, Fault::Crash] {
                cluster.run_for(Duration::from_secs(4));
                let leader = cluster.leader_index(PLAIN);
                let first = cluster.clients.ledger(PLAIN).next_id();
                // Latency leaves some publishes committed, but without a response.
                cluster.inject_at(leader, Fault::SlowNetwork);
                run_for_up_to(&mut cluster, 1000);
                cluster.inject_at(leader, fault);
                cluster.run_for(Duration::from_secs(8));
                let failures = cluster
                    .clients
                    .ledger(PLAIN)
                    .failures(first, cluster.nodes[leader].id);
                assert!(failures.is_empty(), "{fault:?} failed messages {failures:?}");
                cluster.heal();
            }
            cluster.verify();
        });
    }
}

/// An isolated node misses whole moves, and then sends its publishes to groups that have forgotten the streams.
#[test]
fn publishes_follow_moves_that_their_node_missed() {
    check(1, |seed| {
        let mut cluster = Cluster::start(seed, Scheduling::Deterministic);
        for _ in 0..4 {
            cluster.start_move();
            cluster.start_move();
            cluster.run_for(Duration::from_millis(100));
            cluster.inject(Fault::Isolate);
            cluster.run_for(Duration::from_secs(4));
            cluster.heal();
            cluster.run_for(Duration::from_secs(2));
        }
        cluster.verify();
    });
}

/// One log entry can afford only a few searches through many subjects, so the publisher's node retries the other publishes.
#[test]
fn publishes_with_a_wildcard_condition_follow_a_move_that_their_node_missed() {
    check(1, |seed| {
        let mut cluster = Cluster::start(seed, Scheduling::Deterministic);
        let follower = (cluster.leader_index(PLAIN) + 1) % 3;
        let server = cluster.nodes[follower].server().unwrap();
        let pending = Outcome::Pending { node: server.id };
        for _ in 0..600 {
            cluster.clients.publish(&server, PLAIN);
        }
        for number in 0..200 {
            let filter = format!("{PLAIN}.*.{number}");
            let conditions = Conditions {
                expected_subject: Some(filter.as_bytes()),
                expected_last_subject_seq: Some(0),
                ..Conditions::default()
            };
            cluster.clients.publish_if(&server, PLAIN, conditions);
        }
        cluster.start_move_of(PLAIN);
        cluster.run_for(Duration::from_millis(100));
        cluster.inject_at(follower, Fault::Isolate);
        cluster.run_for(Duration::from_secs(4));
        cluster.heal();
        // The ledger rejects a permanent error.
        cluster.run_until("respond to every publish", |cluster| {
            cluster.clients.ledger(PLAIN).count(pending) == 0
        });
    });
}

/// After a power failure, a data group can have a leader before that node's metadata shows the latest moves.
#[test]
fn consumers_are_found_while_the_metadata_lags_behind_a_move() {
    check(1, |seed| {
        let mut cluster = Cluster::start(seed, Scheduling::Deterministic);
        for _ in 0..5 {
            cluster.start_move();
            cluster.start_move();
            cluster.run_for(Duration::from_secs(4));
            cluster.inject(Fault::CrashAll);
            cluster.heal();
            cluster.run_for(Duration::from_secs(3));
        }
        cluster.verify();
    });
}

/// A leader that cannot store its vote still reports that it leads, while its successor already confirms acknowledgements.
#[test]
fn a_leader_with_a_stalled_disk_delivers_nothing_after_a_leadership_transfer() {
    check(1, |seed| {
        let mut cluster = Cluster::start(seed, Scheduling::Deterministic);
        for _ in 0..6 {
            cluster.run_for(Duration::from_secs(2));
            let leader = cluster.leader_index(WORK_QUEUE);
            cluster.inject_at(leader, Fault::StallDisk);
            cluster.inject(Fault::StepDown);
            cluster.run_for(Duration::from_secs(2));
            cluster.heal();
        }
        cluster.verify();
    });
}

#[test]
fn ledger_detects_disks_that_lose_acknowledged_writes() {
    let Run { has_passed, output } = run(1, |seed| {
        let mut cluster = Cluster::start(seed, Scheduling::Deterministic);
        cluster.run_for(Duration::from_secs(1));
        let stale_disks = cluster.nodes.each_ref().map(|node| node.disk.fork());
        cluster.run_for(Duration::from_secs(1));
        cluster.inject(Fault::CrashAll);
        for (node, disk) in cluster.nodes.iter_mut().zip(stale_disks) {
            disk.crash();
            node.disk = disk;
        }
        cluster.verify();
    });
    assert!(!has_passed && output.contains("data loss"), "{output}");
}
