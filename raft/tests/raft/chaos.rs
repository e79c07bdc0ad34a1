//! Kills, stops and partitions nodes and transfers leadership in a seeded random order, under load. Every acknowledged entry
//! must appear exactly once, in the same order on all replicas. Set `SEED` to run a single seed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::cluster::{Cluster, Simulated, TEST_TIMEOUT, encode};
use crate::sim::Disk;
use crate::sim::net::Net;
use mainstem_raft::{Options, ProposeError};

/// A deterministic xorshift generator.
struct Xorshift(u64);

impl Xorshift {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }
}

/// The outcomes of all proposals so far.
#[derive(Default)]
struct ProposalOutcomes {
    next: u64,
    acknowledged: BTreeSet<u64>,
    refused: BTreeSet<u64>,
}

impl ProposalOutcomes {
    /// Proposes five numbers per round on every running node, leader or not.
    async fn propose_rounds(&mut self, cluster: &Cluster, rounds: u64) {
        for _ in 0..rounds {
            let mut proposals = Vec::new();
            for node in cluster.nodes.values() {
                for _ in 0..5 {
                    proposals.push((self.next, node.group.propose(encode(self.next))));
                    self.next += 1;
                }
            }
            for (number, proposal) in proposals {
                match tokio::time::timeout(Duration::from_millis(200), proposal).await {
                    Ok(Ok(_)) => drop(self.acknowledged.insert(number)),
                    Ok(Err(ProposeError::NotLeader)) => drop(self.refused.insert(number)),
                    Ok(Err(ProposeError::Unknown)) | Err(_) => {}
                    Ok(Err(error)) => panic!("{error}"),
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Keeps proposing until one more proposal is acknowledged.
    async fn propose_until_acknowledged(&mut self, cluster: &Cluster, seed: u64) {
        let before = self.acknowledged.len();
        let proposing = async {
            while self.acknowledged.len() == before {
                self.propose_rounds(cluster, 1).await;
            }
        };
        let outcome = tokio::time::timeout(TEST_TIMEOUT, proposing).await;
        assert!(outcome.is_ok(), "nothing was acknowledged, seed {seed}");
    }

    fn check(&self, numbers: &[u64], seed: u64) {
        let applied: BTreeSet<u64> = numbers.iter().copied().collect();
        assert_eq!(
            applied.len(),
            numbers.len(),
            "something is there twice, seed {seed}"
        );
        let lost: Vec<_> = self.acknowledged.difference(&applied).collect();
        assert!(lost.is_empty(), "lost {lost:?}, seed {seed}");
        let wrongly_applied: Vec<_> = self.refused.intersection(&applied).collect();
        assert!(
            wrongly_applied.is_empty(),
            "refused, and there: {wrongly_applied:?}, seed {seed}"
        );
    }
}

fn options() -> Options {
    Options {
        dirty_bytes: 400,
        snapshot_bytes: 800,
        // Short enough for the group to quiesce between steps.
        quiesce_after: Duration::from_millis(50),
        ..Options::default()
    }
}

async fn run(mut cluster: Cluster, seed: u64, steps: u64) {
    let mut random = Xorshift(seed);
    let voters = cluster.nodes.len() as u64;
    let mut down: BTreeMap<u64, Disk> = BTreeMap::new();
    let mut proposed = ProposalOutcomes::default();
    cluster.leader().await;
    proposed.propose_rounds(&cluster, 3).await;
    // A voter that starts late can depose the first leader, and the faults may leave no quorum until the end.
    proposed.propose_until_acknowledged(&cluster, seed).await;
    for _ in 0..steps {
        let id = random.below(voters) + 1;
        match random.below(if cluster.is_simulated() { 7 } else { 6 }) {
            0 | 1 if cluster.nodes.contains_key(&id) => drop(down.insert(id, cluster.kill(id))),
            2 if cluster.nodes.contains_key(&id) => drop(down.insert(id, cluster.stop(id).await)),
            0..3 => {
                let disk = down.remove(&id).unwrap();
                cluster.launch(id, disk).await;
            }
            3 => cluster.partition(&[id]),
            4 => cluster.heal(),
            6 => cluster.slow_down(id, Duration::from_millis(random.below(1000))),
            _ => {
                if let Some(node) = cluster.nodes.values().find(|node| node.group.is_leader()) {
                    let group = node.group.clone();
                    // The transfer may fail.
                    tokio::spawn(async move { group.transfer_leader(id).await });
                }
            }
        }
        if random.below(3) > 0 && cluster.nodes.len() as u64 * 2 > voters {
            // There may be no leader, because a partition can leave no quorum.
            let _ = tokio::time::timeout(Duration::from_secs(3), cluster.leader()).await;
        }
        let rounds = 1 + random.below(30);
        proposed.propose_rounds(&cluster, rounds).await;
    }
    cluster.heal();
    for (id, disk) in down {
        cluster.launch(id, disk).await;
    }
    cluster.wait_idle().await;
    let numbers = cluster.wait_converged().await;
    proposed.check(&numbers, seed);
    proposed.propose_until_acknowledged(&cluster, seed).await;
}

fn seeds(count: u64) -> Vec<u64> {
    match std::env::var("SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (1..=count)
            .map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15))
            .collect(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_lose_nothing() {
    for seed in seeds(2) {
        run(Cluster::start_with(3, 0, options()).await, seed, 14).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_lose_nothing() {
    for seed in seeds(2) {
        run(Cluster::start_with(5, 0, options()).await, seed, 14).await;
    }
}

/// Simulated time allows many more seeds and steps, and makes each seed reproducible.
#[test]
fn simulated_nodes_lose_nothing() {
    let count = std::env::var("SEEDS").map_or(8, |count| count.parse().unwrap());
    for seed in seeds(count) {
        let simulated = Simulated {
            net: Net::new(Duration::from_micros(seed % 3000)),
            fsync_latency: Duration::from_micros(seed % 5000),
            seed,
        };
        let voters = if seed % 2 == 0 { 3 } else { 5 };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let cluster = Cluster::simulate(voters, options(), simulated).await;
            run(cluster, seed, 30).await;
        });
    }
}
