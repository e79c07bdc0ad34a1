//! Cluster tests: a change confirmed by one node applies on all.

use std::sync::Arc;
use std::time::Instant;

use mainstem_exchanges::{Destination, Refusal, Topology};
use mainstem_streams::{Error, LeaderPlacement};
use wire_amqp::Table;

use crate::node::{ACCOUNT, bind, declare, route, unbind};
use crate::test_cluster::{TestCluster, wait_until};

async fn topologies(nodes: &TestCluster) -> Vec<Arc<Topology>> {
    let mut all = Vec::new();
    for member in &nodes.members {
        all.push(member.node.topology().await);
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_changes_apply_on_all_nodes() {
    let nodes = TestCluster::start(3).await;
    let all = topologies(&nodes).await;
    let began = Instant::now();
    for round in 0..60 {
        let name = format!("e{round}");
        let queue = format!("q{round}");
        declare(&all[round % 3], &name, "direct").await;
        bind(&all[(round + 1) % 3], &name, &queue, "a").await;
        for topology in &all {
            topology.wait_until_current().await;
            assert_eq!(route(topology, &name, "a").unwrap(), [&*queue]);
        }
        unbind(&all[(round + 2) % 3], &name, &queue, "a").await;
        for topology in &all {
            topology.wait_until_current().await;
            assert_eq!(route(topology, &name, "a").unwrap(), [""; 0]);
        }
    }
    println!("{:?} a change", began.elapsed() / 180);
    drop(all);
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_node_does_not_route_by_stale_bindings() {
    let nodes = TestCluster::start(3).await;
    let all = topologies(&nodes).await;
    bind(&all[0], "amq.direct", "before", "a").await;
    nodes.partition(3);
    let began = Instant::now();
    // The first change waits until that node has stopped routing.
    bind(&all[0], "amq.direct", "q", "a").await;
    assert_eq!(route(&all[2], "amq.direct", "a"), Err(Refusal::Stale));
    println!("the first change took {:?}", began.elapsed());
    let began = Instant::now();
    for number in 0..50 {
        bind(&all[number % 2], "amq.direct", "q", &number.to_string()).await;
    }
    println!("later ones {:?} each", began.elapsed() / 50);
    assert_eq!(route(&all[2], "amq.direct", "a"), Err(Refusal::Stale));
    nodes.heal();
    all[2].wait_until_current().await;
    assert_eq!(route(&all[2], "amq.direct", "a").unwrap(), ["before", "q"]);
    assert_eq!(route(&all[2], "amq.direct", "49").unwrap(), ["q"]);
    drop(all);
    nodes.stop().await;
}

/// Creates bindings through one node as fast as possible, and returns the confirmed keys.
async fn keep_binding(topology: Arc<Topology>, queue: String) -> Vec<String> {
    let mut bound = Vec::new();
    for number in 0..150 {
        let key = number.to_string();
        let destination = Destination::Queue(&queue);
        let none = Table::default();
        match topology
            .bind("amq.direct", destination, key.as_bytes(), &none, None)
            .await
        {
            Ok(()) => bound.push(key),
            Err(Refusal::Failed(Error::OutcomeUnknown | Error::NotAvailable)) => {}
            Err(error) => panic!("{error}"),
        }
    }
    bound
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_changes_survive_leadership_transfers() {
    let nodes = TestCluster::start(3).await;
    let all = topologies(&nodes).await;
    let binding: Vec<_> = (0..3)
        .map(|at| tokio::spawn(keep_binding(Arc::clone(&all[at]), format!("q{at}"))))
        .collect();
    let mut transfers = 0;
    while !binding.iter().all(tokio::task::JoinHandle::is_finished) || transfers < 2 {
        let placement = LeaderPlacement::default();
        let leader = nodes.leader().await;
        let stepped = leader
            .streams
            .controller()
            .step_down(ACCOUNT, "$EXCHANGES", &placement)
            .await;
        transfers += usize::from(stepped.is_ok());
        tokio::task::yield_now().await;
    }
    println!("handed over {transfers} times");
    for (at, binding) in binding.into_iter().enumerate() {
        let bound = binding.await.unwrap();
        assert!(!bound.is_empty());
        for topology in &all {
            topology.wait_until_current().await;
            for key in &bound {
                let queues = route(topology, "amq.direct", key).unwrap();
                assert!(queues.contains(&format!("q{at}")), "{key} {queues:?}");
            }
        }
    }
    // All nodes converge on the same bindings.
    let listed = |topology: &Topology| topology.bindings(None, usize::MAX);
    wait_until("all know all", async || {
        all.iter().all(|topology| listed(topology) == listed(&all[0]))
    })
    .await;
    drop(all);
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_replica_routes_as_well() {
    let nodes = TestCluster::start(4).await;
    let all = topologies(&nodes).await;
    let has_replica = |at: usize| {
        nodes.members[at]
            .node
            .streams
            .cluster()
            .has_replica(ACCOUNT, "$EXCHANGES")
    };
    let without: Vec<_> = (0..4).filter(|at| !has_replica(*at)).collect();
    assert!(!without.is_empty());
    for at in 0..4 {
        let queue = format!("q{at}");
        bind(&all[at], "amq.topic", &queue, "a.*").await;
        for topology in &all {
            topology.wait_until_current().await;
            assert!(route(topology, "amq.topic", "a.b").unwrap().contains(&queue));
        }
    }
    drop(all);
    nodes.stop().await;
}
