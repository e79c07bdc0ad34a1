//! Measures the cost of a million bindings on one node: `cargo run --release -p mainstem-exchanges --example million`.
#![allow(clippy::unwrap_used, reason = "a measurement that can not go on may panic")]

#[allow(dead_code)]
#[path = "../tests/topology/node.rs"]
mod node;

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_exchanges::Topology;
use mainstem_storage::{Options, Storage};

use crate::node::{Node, bind, route, unbind};

const BINDINGS: usize = 1_000_000;
/// Clients that bind concurrently.
const CLIENTS: usize = 1_000;
/// Iterations of each routing measurement.
const ROUNDS: usize = 100_000;

/// Returns the exchange of binding `number`. Half of the bindings have plain keys on `amq.direct`, and half are patterns on
/// `amq.topic`.
fn exchange(number: usize) -> &'static str {
    ["amq.direct", "amq.topic"][number % 2]
}

fn key(number: usize) -> String {
    match number % 2 {
        0 => format!("orders.{number}"),
        _ => format!("site.{number}.*.alarm"),
    }
}

async fn bind_some(topology: Arc<Topology>, first: usize) {
    for number in (first..BINDINGS).step_by(CLIENTS) {
        bind(
            &topology,
            exchange(number),
            &format!("queue {number}"),
            &key(number),
        )
        .await;
    }
}

/// The average latency of one bind or unbind.
async fn change_latency(topology: &Topology) -> Duration {
    let began = Instant::now();
    for _ in 0..100 {
        bind(topology, "amq.topic", "one more", "one.more").await;
        unbind(topology, "amq.topic", "one more", "one.more").await;
    }
    average(began.elapsed(), 200)
}

fn resident_mib() -> usize {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    let resident: usize = pages.split(' ').nth(1).unwrap().parse().unwrap();
    (resident * 4096) >> 20
}

fn average(elapsed: Duration, count: usize) -> Duration {
    elapsed / count as u32
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Storage::open(dir.path(), Options::default()).unwrap();
    let storage = open();
    let node = Node::start(storage.log.clone(), storage.state.clone(), None).await;
    let topology = node.topology().await;

    println!("the first one: {:?}", change_latency(&topology).await);

    let began = Instant::now();
    let clients = (0..CLIENTS).map(|first| tokio::spawn(bind_some(Arc::clone(&topology), first)));
    for client in clients.collect::<Vec<_>>() {
        client.await.unwrap();
    }
    println!("{BINDINGS} bindings by {CLIENTS} clients: {:?}", began.elapsed());

    println!("one more: {:?}", change_latency(&topology).await);

    for (number, routed) in [(500_000, "orders.500000"), (500_001, "site.500001.7.alarm")] {
        let began = Instant::now();
        for _ in 0..ROUNDS {
            assert_eq!(route(&topology, exchange(number), routed).unwrap().len(), 1);
        }
        println!(
            "{} {routed}: {:?}",
            exchange(number),
            average(began.elapsed(), ROUNDS)
        );
    }

    drop(topology);
    node.stop().await;
    storage.close().unwrap();
    let storage = open();
    let node = Node::start(storage.log.clone(), storage.state.clone(), None).await;
    let began = Instant::now();
    let before = resident_mib();
    let topology = node.topology().await;
    println!(
        "read anew: {:?}, {} MiB",
        began.elapsed(),
        resident_mib() - before
    );
    drop(topology);
    node.stop().await;
    storage.close().unwrap();
}
