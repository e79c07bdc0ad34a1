//! Single-node tests.

use std::time::Duration;

use mainstem_exchanges::{Destination, Exchange, Limits, Refusal, Topology};
use mainstem_storage::sim::Disk;
use mainstem_streams::InfoOptions;
use wire_amqp::{Table, Value};

use crate::node::{ACCOUNT, Node, auto_delete, bind, bind_exchange, declare, route, route_with, unbind};

#[tokio::test]
async fn exchanges_and_bindings_survive_a_restart() {
    let disk = Disk::new(1);
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    declare(&topology, "logs", "topic").await;
    declare(&topology, "all", "fanout").await;
    bind(&topology, "logs", "errors", "*.error").await;
    bind(&topology, "logs", "everything", "#").await;
    bind_exchange(&topology, "logs", "all", "disk.*").await;
    bind(&topology, "all", "audit", "").await;
    bind(&topology, "all", "gone", "").await;
    unbind(&topology, "all", "gone", "").await;
    let routes = |topology: &Topology| {
        assert_eq!(
            route(topology, "logs", "disk.error").unwrap(),
            ["audit", "errors", "everything"]
        );
        assert_eq!(route(topology, "logs", "net.info").unwrap(), ["everything"]);
        assert_eq!(route(topology, "", "errors").unwrap(), ["errors"]);
        assert_eq!(route(topology, "amq.topic", "a").unwrap(), [""; 0]);
        assert_eq!(
            route(topology, "none", "a"),
            Err(Refusal::NoExchange("none".into()))
        );
    };
    routes(&topology);
    drop(topology);
    node.stop().await;
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    routes(&topology);
    // Pagination lists every binding.
    let mut keys = Vec::new();
    let mut after = None;
    loop {
        let page = topology.bindings(after, 1);
        let Some((row_ref, binding)) = page.first() else {
            break;
        };
        keys.push(format!("{} {}", binding.source, binding.destination));
        after = Some(*row_ref);
    }
    assert_eq!(keys, ["logs errors", "logs everything", "logs all", "all audit"]);
    let names: Vec<_> = topology.exchanges().into_iter().map(|(name, _)| name).collect();
    assert_eq!(names.len(), 7);
    node.stop().await;
}

#[tokio::test]
async fn redeclaration_must_be_equivalent() {
    let disk = Disk::new(1);
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    declare(&topology, "e", "direct").await;
    declare(&topology, "e", "direct").await;
    declare(&topology, "amq.direct", "direct").await;
    let inequivalent = |what| {
        Err(Refusal::Inequivalent {
            name: "e".into(),
            what,
        })
    };
    let fanout = Exchange::new("fanout", &Table::default());
    assert_eq!(topology.declare("e", &fanout, None).await, inequivalent("type"));
    assert_eq!(
        topology.declare("e", &auto_delete("direct"), None).await,
        inequivalent("auto_delete")
    );
    let mut buffer = Vec::new();
    let alternate = Table::build(&mut buffer, [("alternate-exchange", Value::Text(b"x"))]);
    let other = Exchange::new("direct", &alternate);
    assert_eq!(
        topology.declare("e", &other, None).await,
        inequivalent("alternate-exchange")
    );
    assert_eq!(topology.exchange("e").unwrap().kind, "direct".into());
    assert_eq!(topology.exchange("f"), Err(Refusal::NoExchange("f".into())));
    for name in ["amq.mine", ""] {
        let reserved = Err(Refusal::Reserved(name.into()));
        assert_eq!(topology.declare(name, &fanout, None).await, reserved);
        assert_eq!(topology.delete(name, false).await, reserved);
    }
    let unknown = Exchange::new("x-odd", &Table::default());
    assert!(matches!(
        topology.declare("x", &unknown, None).await,
        Err(Refusal::Kind(_))
    ));
    let too_long = topology.declare(&"x".repeat(256), &fanout, None).await;
    assert!(matches!(too_long, Err(Refusal::TooLong { .. })));
    node.stop().await;
}

#[tokio::test]
async fn invalid_bindings_are_refused_and_not_stored() {
    let disk = Disk::new(1);
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    declare(&topology, "hash", "x-consistent-hash").await;
    let queue = Destination::Queue("q");
    let none = Table::default();
    let refused = topology.bind("hash", queue, b"heavy", &none, None).await;
    assert!(matches!(refused, Err(Refusal::Binding(_))));
    let mut buffer = Vec::new();
    let odd = Table::build(&mut buffer, [("x-match", Value::Text(b"most"))]);
    let refused = topology.bind("amq.headers", queue, b"", &odd, None).await;
    assert!(matches!(refused, Err(Refusal::Binding(_))));
    let no_exchange = Err(Refusal::NoExchange("none".into()));
    assert_eq!(topology.bind("none", queue, b"", &none, None).await, no_exchange);
    let nowhere = Destination::Exchange("none");
    assert_eq!(
        topology.bind("hash", nowhere, b"1", &none, None).await,
        no_exchange
    );
    assert_eq!(topology.bindings(None, 9), []);
    // Removing something that does not exist succeeds.
    assert_eq!(topology.unbind("none", queue, b"", &none).await, Ok(()));
    assert_eq!(topology.delete("none", true).await, Ok(()));
    node.topologies.set_limits(Limits {
        exchanges: 6,
        bindings: 1,
    });
    bind(&topology, "amq.direct", "q", "a").await;
    bind(&topology, "amq.direct", "q", "a").await;
    let refused = topology.bind("amq.direct", queue, b"b", &none, None).await;
    assert!(matches!(refused, Err(Refusal::TooMany { max: 1, .. })));
    let one_more = Exchange::new("direct", &none);
    let refused = topology.declare("e", &one_more, None).await;
    assert!(matches!(refused, Err(Refusal::TooMany { max: 6, .. })));
    node.stop().await;
}

#[tokio::test]
async fn the_order_of_arguments_does_not_matter() {
    let disk = Disk::new(1);
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    let one = ("a", Value::I32(1));
    let other = ("b", Value::Text(b"x"));
    let mut buffer = Vec::new();
    let mut reversed = Vec::new();
    let arguments = Table::build(&mut buffer, [one, other]);
    let reversed = Table::build(&mut reversed, [other, one]);
    let queue = Destination::Queue("q");
    topology
        .bind("amq.headers", queue, b"", &arguments, None)
        .await
        .unwrap();
    topology
        .bind("amq.headers", queue, b"", &reversed, None)
        .await
        .unwrap();
    assert_eq!(topology.bindings(None, 9).len(), 1);
    let routed = || route_with(&topology, "amq.headers", "", &[one, other]).unwrap();
    assert_eq!(routed(), ["q"]);
    topology
        .unbind("amq.headers", queue, b"", &reversed)
        .await
        .unwrap();
    assert_eq!(routed(), [""; 0]);
    node.stop().await;
}

#[tokio::test]
async fn late_removal_spares_the_bindings_of_a_recreated_queue() {
    let disk = Disk::new(1);
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    bind(&topology, "amq.fanout", "q", "").await;
    let last_seq = topology.last_seq();
    topology.unbind_queue("q", last_seq).await.unwrap();
    assert!(!topology.has_bindings_to("q"));
    bind(&topology, "amq.fanout", "q", "").await;
    topology.unbind_queue("q", last_seq).await.unwrap();
    assert_eq!(route(&topology, "amq.fanout", "").unwrap(), ["q"]);
    node.stop().await;
}

#[tokio::test]
async fn auto_delete_exchanges_are_deleted_with_their_last_binding() {
    let disk = Disk::new(1);
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    for name in ["first", "second"] {
        topology
            .declare(name, &auto_delete("fanout"), None)
            .await
            .unwrap();
    }
    bind_exchange(&topology, "first", "second", "").await;
    bind(&topology, "second", "q", "").await;
    bind(&topology, "second", "r", "").await;
    bind(&topology, "amq.fanout", "q", "").await;
    let internal = Exchange {
        internal: true,
        ..auto_delete("direct")
    };
    topology.declare("inside", &internal, None).await.unwrap();
    assert!(topology.is_internal("inside") && !topology.is_internal("first"));
    bind(&topology, "inside", "q", "").await;
    let in_use = Err(Refusal::InUse("second".into()));
    assert_eq!(topology.delete("second", true).await, in_use);
    unbind(&topology, "second", "r", "").await;
    assert_eq!(route(&topology, "first", "").unwrap(), ["q"]);
    // Unbinding the queue auto-deletes "second", which in turn auto-deletes "first".
    topology.unbind_queue("q", topology.last_seq()).await.unwrap();
    for name in ["first", "second", "inside"] {
        assert_eq!(topology.exchange(name), Err(Refusal::NoExchange(name.into())));
    }
    assert!(!topology.is_internal("inside"));
    assert_eq!(route(&topology, "amq.fanout", "").unwrap(), [""; 0]);
    drop(topology);
    node.stop().await;
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    assert_eq!(topology.exchanges().len(), 5);
    assert_eq!(topology.bindings(None, 9), []);
    node.stop().await;
}

#[tokio::test]
async fn an_exchange_that_is_declared_again_has_no_old_bindings() {
    let disk = Disk::new(1);
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    declare(&topology, "e", "direct").await;
    declare(&topology, "before", "fanout").await;
    bind_exchange(&topology, "before", "e", "").await;
    bind(&topology, "e", "q", "a").await;
    topology.delete("e", false).await.unwrap();
    assert_eq!(route(&topology, "e", "a"), Err(Refusal::NoExchange("e".into())));
    declare(&topology, "e", "fanout").await;
    assert_eq!(route(&topology, "e", "a").unwrap(), [""; 0]);
    bind(&topology, "e", "q", "a").await;
    assert_eq!(route(&topology, "before", "a").unwrap(), [""; 0]);
    drop(topology);
    node.stop().await;
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    assert_eq!(route(&topology, "e", "a").unwrap(), ["q"]);
    assert_eq!(route(&topology, "before", "a").unwrap(), [""; 0]);
    node.stop().await;
}

/// Removed rows eventually free their disk space, and do not reappear once their tombstone is deleted.
#[tokio::test]
async fn sweep_removes_obsolete_rows() {
    let disk = Disk::new(1);
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    declare(&topology, "e", "direct").await;
    for key in ["a", "b", "c"] {
        bind(&topology, "e", "q", key).await;
        bind(&topology, "amq.direct", "q", key).await;
    }
    topology.delete("e", false).await.unwrap();
    unbind(&topology, "amq.direct", "q", "a").await;
    let rows = async || {
        let options = InfoOptions::default();
        let info = node.streams.stream_info(ACCOUNT, "$EXCHANGES", &options).await;
        info.unwrap().state.msgs
    };
    assert_eq!(rows().await, 9);
    topology.sweep().await.unwrap();
    // Two bindings and two tombstones remain.
    assert_eq!(rows().await, 4);
    topology.sweep().await.unwrap();
    assert_eq!(rows().await, 4);
    node.clock.advance(Duration::from_secs(1_000));
    topology.sweep().await.unwrap();
    assert_eq!(rows().await, 2);
    bind(&topology, "amq.direct", "r", "a").await;
    assert_eq!(route(&topology, "amq.direct", "a").unwrap(), ["r"]);
    drop(topology);
    node.stop().await;
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    assert_eq!(route(&topology, "amq.direct", "b").unwrap(), ["q"]);
    assert_eq!(topology.exchanges().len(), 5);
    node.stop().await;
}

#[tokio::test]
async fn a_sweep_skips_a_binding_that_was_purged_with_its_exchange() {
    let disk = Disk::new(1);
    let node = Node::start_on_disk(&disk, None).await;
    let topology = node.topology().await;
    declare(&topology, "e", "direct").await;
    bind(&topology, "e", "q", "a").await;
    unbind(&topology, "e", "q", "a").await;
    topology.delete("e", false).await.unwrap();
    assert_eq!(topology.sweep().await, Ok(()));
    drop(topology);
    node.stop().await;
}

#[tokio::test]
async fn consistent_hash_weight_is_limited() {
    let node = Node::start_on_disk(&Disk::new(1), None).await;
    let topology = node.topology().await;
    declare(&topology, "hash", "x-consistent-hash").await;
    bind(&topology, "hash", "0", "1000").await;
    bind(&topology, "hash", "1", "1000").await;
    // The limit covers all exchanges of the account, and small rings are built faster than one large ring.
    for number in 0..180 {
        let exchange = format!("hash{number}");
        declare(&topology, &exchange, "x-consistent-hash").await;
        bind(&topology, &exchange, "0", "100").await;
    }
    let refused = topology
        .bind("hash", Destination::Queue("q"), b"1", &Table::default(), None)
        .await;
    assert!(matches!(refused, Err(Refusal::TooMany { .. })));
    unbind(&topology, "hash", "0", "1000").await;
    bind(&topology, "hash", "q", "1").await;
    node.stop().await;
}
