//! Checks, with a counting allocator, that routing a cached subject does not allocate per message.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "this program uses only part of the module")]
#[path = "delivery/common/mod.rs"]
mod common;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::rc::Rc;

use common::{connect, on_worker};
use mainstem_core::auth::Principal;
use mainstem_core::config::{
    AccountConfig, CoreLimits, ExportConfig, GLOBAL_ACCOUNT, ImportConfig, MappingConfig, MappingDestination,
};
use mainstem_core::{Conn, Node, PeerInterest, PeerMessage, Publisher, Worker};

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

struct CountingAllocator;

// SAFETY: every call is passed on to the system's allocator unchanged; the counter is a plain thread-local cell
// that neither allocates nor has a destructor.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller's contract is the system's.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: the pointer came from `alloc` or `realloc` above.
        unsafe { System.dealloc(ptr, layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the pointer came from `alloc` or `realloc` above.
        unsafe { System.realloc(ptr, layout, new_size) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Publishes `messages` messages of several subjects as one read batch.
fn publish(worker: &Worker, conn: &Rc<Conn>, messages: usize) {
    const BUFFER: &[u8] = b"orders.eu.newpayload";
    let mut publisher = Publisher::new(worker, conn, BUFFER, None);
    for index in 0..messages {
        // Alternate two subjects, so that each message is its own run.
        let subject = if index % 2 == 0 {
            &BUFFER[..13]
        } else {
            &BUFFER[..9]
        };
        publisher.publish(subject, b"", 0, &BUFFER[13..]).unwrap();
    }
    drop(publisher);
    worker.finish_batch();
}

fn count_allocations(work: impl FnOnce()) -> u64 {
    let before = ALLOCATIONS.get();
    work();
    ALLOCATIONS.get() - before
}

#[test]
fn allocates_nothing_locally_and_little_per_remote_batch() {
    let node = Node::new(CoreLimits {
        workers: 2,
        ..CoreLimits::default()
    });
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let threads = node.start(|_| {}, stopping).unwrap();

    let local = on_worker(&node, 0, |worker| {
        let publisher = connect(worker);
        let plain = connect(worker);
        let member = connect(worker);
        worker.subscribe(&plain, b"orders.>", None, b"1").unwrap();
        worker
            .subscribe(&member, b"orders.*", Some(b"group"), b"1")
            .unwrap();
        // Warm up, until every recipient's buffer has reached its full size.
        (0..4).for_each(|_| publish(worker, &publisher, 1000));
        let counted = count_allocations(|| publish(worker, &publisher, 1000));
        assert_eq!(plain.traffic().out_msgs, 5000);
        assert_eq!(member.traffic().out_msgs, 2500);
        worker.unsubscribe_all(&plain);
        worker.unsubscribe_all(&member);
        counted
    });
    assert_eq!(local, 0, "allocations of 1,000 messages on one worker");

    on_worker(&node, 1, |worker| {
        let conn = connect(worker);
        worker.subscribe(&conn, b"orders.>", None, b"1").unwrap();
    });
    let (small, large) = on_worker(&node, 0, |worker| {
        let publisher = connect(worker);
        publish(worker, &publisher, 10);
        (
            count_allocations(|| publish(worker, &publisher, 10)),
            count_allocations(|| publish(worker, &publisher, 1000)),
        )
    });
    assert!(small <= 16, "{small} allocations of a batch of 10 messages");
    // The batch's three vectors double in capacity a few times; nothing is allocated per message.
    assert!(
        large <= small + 24,
        "{large} allocations of a batch of 1,000 messages, {small} of one of 10"
    );

    // A batch for a peer costs the same as one for a worker.
    on_worker(&node, 1, |worker| {
        for conn in worker.conns() {
            worker.unsubscribe_all(&conn);
        }
    });
    let peer = node.add_peer(2).unwrap();
    peer.open();
    let mut inbound = peer.inbound_batch();
    inbound.push(&PeerMessage::Interest(PeerInterest {
        account: "$G",
        filter: b"orders.>",
        queue: None,
        count: 1,
    }));
    inbound.finish(());
    let (small, large) = on_worker(&node, 0, |worker| {
        let publisher = connect(worker);
        publish(worker, &publisher, 10);
        (
            count_allocations(|| publish(worker, &publisher, 10)),
            count_allocations(|| publish(worker, &publisher, 1000)),
        )
    });
    let mut messages = 0;
    while peer.take(&mut |message| {
        if let PeerMessage::Run(run) = message {
            messages += run.run.entries.len();
        }
    }) {}
    assert_eq!(messages, 1020);
    assert!(small <= 16, "{small} allocations of a batch of 10 messages");
    assert!(
        large <= small + 24,
        "{large} allocations of a batch of 1,000 messages"
    );

    stop.send_replace(true);
    for thread in threads {
        thread.join().unwrap();
    }
}

#[test]
fn a_queue_group_allocates_nothing_per_message_between_nodes() {
    let node = Node::new(CoreLimits {
        workers: 1,
        ..CoreLimits::default()
    });
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let threads = node.start(|_| {}, stopping).unwrap();
    let peer = node.add_peer(2).unwrap();
    peer.open();
    let mut inbound = peer.inbound_batch();
    inbound.push(&PeerMessage::Interest(PeerInterest {
        account: GLOBAL_ACCOUNT,
        filter: b"orders.>",
        queue: Some(b"group"),
        count: 1,
    }));
    inbound.finish(());
    let sending = on_worker(&node, 0, |worker| {
        let publisher = connect(worker);
        worker
            .subscribe(&connect(worker), b"orders.>", Some(b"group"), b"1")
            .unwrap();
        publish(worker, &publisher, 1000);
        count_allocations(|| publish(worker, &publisher, 1000))
    });
    // Receive the peer's share as if the peer had sent it.
    let mut inbound = peer.inbound_batch();
    let receiving = count_allocations(|| while peer.take(&mut |message| inbound.push(message)) {});
    assert!(peer.traffic().in_msgs > 800);
    assert!(
        sending < 100 && receiving < 100,
        "{sending} and {receiving} allocations"
    );

    stop.send_replace(true);
    for thread in threads {
        thread.join().unwrap();
    }
}

#[test]
fn a_mapping_and_a_stream_import_allocate_nothing() {
    let node = Node::new(CoreLimits {
        workers: 1,
        ..CoreLimits::default()
    });
    let exporter = AccountConfig {
        name: GLOBAL_ACCOUNT.into(),
        mappings: vec![MappingConfig {
            source: "orders.*.*".into(),
            destinations: vec![MappingDestination {
                subject: "orders.$2.$1".into(),
                weight: 50,
                cluster: None,
            }],
        }],
        exports: vec![ExportConfig {
            subject: "orders.>".into(),
            ..ExportConfig::default()
        }],
        ..AccountConfig::default()
    };
    let importer = AccountConfig {
        name: "B".into(),
        imports: vec![ImportConfig {
            account: GLOBAL_ACCOUNT.into(),
            subject: "orders.>".into(),
            prefix: Some("shop".into()),
            ..ImportConfig::default()
        }],
        ..AccountConfig::default()
    };
    node.accounts.configure(&[exporter, importer]);
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let threads = node.start(|_| {}, stopping).unwrap();

    let counted = on_worker(&node, 0, |worker| {
        let publisher = connect(worker);
        let subscriber = connect(worker);
        let account = worker.node().accounts.get_or_create("B");
        worker.set_principal(&subscriber, &Principal::service("test", account, None));
        worker.subscribe(&subscriber, b"shop.>", None, b"1").unwrap();
        (0..4).for_each(|_| publish(worker, &publisher, 1000));
        let counted = count_allocations(|| publish(worker, &publisher, 1000));
        assert_eq!(subscriber.traffic().out_msgs, 5000);
        counted
    });
    assert_eq!(counted, 0);

    stop.send_replace(true);
    for thread in threads {
        thread.join().unwrap();
    }
}
