//! Tails: following a stream as it grows.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::join;
use mainstem_storage::{GroupId, LogStore};
use mainstem_streams::{Error, LeaderLocation, StoredMessage, Tail};

use crate::common::gate::GatedLog;
use crate::common::{ACCOUNT, Harness};
use crate::nodes::{create_stream, leader, three_nodes, until, wait_until_known};

/// A standalone node's group for fsynced streams.
const GROUP: GroupId = GroupId(1);

/// Timeout for an expected message.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Reads the next messages. A lost wake-up fails the test with a timeout.
async fn next(tail: &mut Tail, limit: usize) -> Result<Vec<StoredMessage>, Error> {
    tokio::time::timeout(TIMEOUT, tail.next(limit)).await.unwrap()
}

fn seqs(messages: &[StoredMessage]) -> Vec<u64> {
    messages.iter().map(|message| message.seq).collect()
}

/// Reads exactly `count` messages.
async fn take(tail: &mut Tail, count: usize) -> Vec<StoredMessage> {
    let mut taken = Vec::new();
    while taken.len() < count {
        taken.extend(next(tail, count - taken.len()).await.unwrap());
    }
    taken
}

#[tokio::test]
async fn tail_reads_stored_messages_then_new_ones() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.fill("S", "S.a", 10).await;
    for seq in [4, 5, 10] {
        harness
            .streams
            .delete_message(ACCOUNT, "S", seq, false)
            .await
            .unwrap();
    }
    let mut tail = harness.streams.reads().tail(ACCOUNT, "S", 2).unwrap();
    assert_eq!((tail.position(), tail.last_seq()), (2, 10));
    let first = next(&mut tail, 3).await.unwrap();
    assert_eq!(seqs(&first), [2, 3, 6]);
    assert_eq!((&*first[0].subject, &*first[0].payload), (&b"S.a"[..], &b"2"[..]));
    assert_eq!(tail.position(), 7);
    assert_eq!(seqs(&take(&mut tail, 3).await), [7, 8, 9]);
    // Cancelling a wait loses no message.
    let waited = tokio::time::timeout(Duration::from_millis(5), tail.next(9)).await;
    assert!(waited.is_err());
    assert_eq!(tail.position(), 11);
    let (got, stored) = join(next(&mut tail, 9), harness.publish("S", "S.b", "new")).await;
    assert_eq!((seqs(&got.unwrap()), stored.unwrap().seq), (vec![11], 11));
    // A tail that starts past the end waits for exactly that sequence.
    let mut ahead = harness.streams.reads().tail(ACCOUNT, "S", 14).unwrap();
    let (got, ()) = join(next(&mut ahead, 9), harness.fill("S", "S.a", 3)).await;
    assert_eq!(seqs(&got.unwrap()), [14]);
    harness.stop().await;
}

/// Sends one message at a time, each after the previous one was read, so that every read needs a wake-up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_message_wakes_all_tails() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    harness.create_stream("T", |_| {}).await;
    let mut tails = Vec::new();
    for _ in 0..3 {
        tails.push(harness.streams.reads().tail(ACCOUNT, "S", 1).unwrap());
    }
    for seq in 1..=1000 {
        harness.send("T", "T.a", "x", Default::default());
        harness.send("S", "S.a", "x", Default::default());
        for tail in &mut tails {
            assert_eq!(seqs(&next(tail, 9).await.unwrap()), [seq]);
        }
        // Also cover going from no watchers to one.
        if seq % 10 == 0 {
            tails.clear();
            harness.publish("T", "T.a", "x").await.unwrap();
            tails.push(harness.streams.reads().tail(ACCOUNT, "S", seq + 1).unwrap());
        }
    }
    harness.stop().await;
}

#[tokio::test]
async fn tail_distinguishes_deletion_from_shutdown() {
    let harness = Harness::new().await;
    for name in ["S", "T"] {
        harness.create_stream(name, |_| {}).await;
    }
    assert_eq!(
        harness.streams.reads().tail(ACCOUNT, "U", 1).err(),
        Some(Error::StreamNotFound)
    );
    let mut deleted = harness.streams.reads().tail(ACCOUNT, "S", 1).unwrap();
    let mut stopped = harness.streams.reads().tail(ACCOUNT, "T", 1).unwrap();
    let (ended, done) = join(next(&mut deleted, 1), harness.streams.delete_stream(ACCOUNT, "S")).await;
    assert_eq!((ended, done), (Err(Error::StreamNotFound), Ok(())));
    assert_eq!(next(&mut deleted, 1).await, Err(Error::StreamNotFound));
    let streams = Arc::clone(&harness.streams);
    let (ended, ()) = join(next(&mut stopped, 1), harness.stop()).await;
    assert_eq!(ended, Err(Error::NotAvailable));
    assert_eq!(next(&mut stopped, 1).await, Err(Error::NotAvailable));
    assert_eq!(
        streams.reads().tail(ACCOUNT, "T", 1).err(),
        Some(Error::NotAvailable)
    );
}

#[tokio::test]
async fn tail_disk_reads_do_not_block_publishes() {
    let gate = OnceLock::new();
    let harness =
        Harness::simulated(|log| Arc::clone(gate.get_or_init(|| GatedLog::new(log))) as Arc<dyn LogStore>);
    let harness = harness.await;
    let gate = gate.get().unwrap();
    harness.create_stream("S", |_| {}).await;
    harness.create_stream("T", |_| {}).await;
    for _ in 0..20 {
        harness.publish("S", "S.a", &"x".repeat(60_000)).await.unwrap();
    }
    let mut tail = harness.streams.reads().tail(ACCOUNT, "S", 1).unwrap();
    gate.close(GROUP);
    let publish = async {
        gate.wait_for_read().await;
        harness.publish("T", "T.a", "x").await.unwrap();
        gate.open();
    };
    let (read, ()) = join(next(&mut tail, 100), publish).await;
    assert!(!gate.timed_out(), "the publish waited for the disk");
    // One read covers 512 KiB of entries.
    assert_eq!(seqs(&read.unwrap()), (1..=9).collect::<Vec<_>>());
    assert_eq!(seqs(&take(&mut tail, 11).await), (10..=20).collect::<Vec<_>>());
    harness.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tails_on_all_replicas_read_messages_in_order() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    until("all have whole replicas", async || {
        nodes
            .iter()
            .all(|node| node.streams().reads().tail(ACCOUNT, "S", 1).is_ok())
    })
    .await;
    let mut tails: Vec<_> = nodes
        .iter()
        .map(|node| node.streams().reads().tail(ACCOUNT, "S", 1).unwrap())
        .collect();
    let leads = leader(&nodes, "S").await;
    let mut took = [const { Vec::new() }; 3];
    for seq in 1..=100 {
        let began = Instant::now();
        leads.harness.send("S", "S.a", "x", Default::default());
        let one = |at: usize, mut tail: Tail| async move {
            let got = next(&mut tail, 9).await.unwrap();
            (at, seqs(&got), began.elapsed(), tail)
        };
        let reading: Vec<_> = tails
            .drain(..)
            .enumerate()
            .map(|(at, tail)| tokio::spawn(one(at, tail)))
            .collect();
        for read in reading {
            let (at, got, elapsed, tail) = read.await.unwrap();
            assert_eq!(got, [seq]);
            took[at].push(elapsed);
            tails.push(tail);
        }
    }
    for (node, mut took) in nodes.iter().zip(took) {
        took.sort();
        let leads =
            node.streams().cluster().leader_location_by_name(ACCOUNT, "S") == Some(LeaderLocation::Local);
        println!("leads: {leads}, median {:?}, 90% {:?}", took[50], took[90]);
    }
    for node in nodes {
        node.shut_down().await;
    }
}
