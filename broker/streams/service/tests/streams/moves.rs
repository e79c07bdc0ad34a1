//! Moves of streams between groups while they are in use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mainstem_streams::command::Conditions;
use mainstem_streams::{AckKind, ConsumerInfo, Error, GetMessage, InfoOptions, StreamInfo};

use crate::common::{ACCOUNT, Harness};
use crate::nodes::{Node, create_stream, leader, three_nodes, until, wait_until_known};

/// Fetches the stream's info from its leader.
async fn info(nodes: &[Node], stream: &str) -> Option<StreamInfo> {
    let node = leader(nodes, stream).await;
    let options = InfoOptions {
        deleted_details: true,
        ..InfoOptions::default()
    };
    node.streams().stream_info(ACCOUNT, stream, &options).await.ok()
}

/// Changes a stream's replica count.
async fn set_replicas(nodes: &[Node], stream: &str, replicas: i32) {
    until("the update is taken", async || {
        let Some(before) = info(nodes, stream).await else {
            return false;
        };
        let mut config = before.config;
        config.num_replicas = replicas;
        let node = leader(nodes, stream).await;
        node.streams().update_stream(ACCOUNT, config, false).await.is_ok()
    })
    .await;
}

/// Waits until the stream is served by a group with this many replicas.
async fn wait_for_move(nodes: &[Node], stream: &str, replicas: i32) {
    until("the stream has moved", async || {
        let has = |info: &StreamInfo| {
            info.cluster
                .as_ref()
                .map_or(0, |cluster| cluster.replicas.len() + 1)
        };
        let info = info(nodes, stream).await;
        info.is_some_and(|info| has(&info) == replicas as usize)
    })
    .await;
}

/// A stream's observable state.
#[derive(Debug, PartialEq)]
struct Observed {
    state: String,
    messages: BTreeMap<u64, (u64, String, String)>,
    consumers: Vec<String>,
}

async fn observe(nodes: &[Node], stream: &str) -> Observed {
    let info = info(nodes, stream).await.unwrap();
    let node = leader(nodes, stream).await;
    let mut messages = BTreeMap::new();
    for seq in info.state.first_seq..=info.state.last_seq {
        let got = node
            .streams()
            .reads()
            .get_message(ACCOUNT, stream, GetMessage::Seq(seq))
            .await;
        if let Ok(message) = got {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let seen = (
                message.timestamp_ns,
                text(&message.subject),
                text(&message.payload),
            );
            messages.insert(seq, seen);
        }
    }
    let mut listed = Vec::new();
    until("a leader lists the consumers", async || {
        let node = leader(nodes, stream).await;
        let list = node.streams().consumers().list(ACCOUNT, stream, 0, 100).await;
        list.map(|list| listed = list.items).is_ok()
    })
    .await;
    let one = |info: &ConsumerInfo| {
        format!(
            "{} {} {:?} {:?} {} {} {}",
            info.name,
            info.created_ns,
            (info.delivered.consumer, info.delivered.stream),
            (info.ack_floor.consumer, info.ack_floor.stream),
            info.num_ack_pending,
            info.num_redelivered,
            info.num_pending
        )
    };
    Observed {
        state: format!("{} {:?} {:?}", info.created_ns, info.state, info.deleted),
        messages,
        consumers: listed.iter().map(one).collect(),
    }
}

async fn stop_all(nodes: Vec<Node>) {
    for node in nodes {
        node.shut_down().await;
    }
}

fn with_id(id: &str) -> Conditions<'_> {
    Conditions {
        msg_id: id.as_bytes(),
        ..Conditions::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_preserves_messages_consumers_and_message_ids() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[1], "S", 1).await;
    wait_until_known(&nodes, "S").await;
    let node = leader(&nodes, "S").await;
    node.harness.fill("S", "S.a", 150).await;
    for number in 0..20 {
        let subject = format!("S.b.{}", number % 7);
        let id = format!("id{number}");
        node.harness
            .publish_if("S", &subject, "x", with_id(&id))
            .await
            .unwrap();
    }
    for seq in [3, 50, 51, 52, 170] {
        node.streams()
            .delete_message(ACCOUNT, "S", seq, false)
            .await
            .unwrap();
    }
    node.harness.create_consumer("S", "c", |_| ()).await;
    node.harness.pull("S", "c", "inbox", 20);
    let got = node.harness.recorder.take(20).await;
    for message in got.iter().filter(|message| message.seq % 3 != 0) {
        node.harness.ack_sync("S", "c", message).await;
    }
    let before = observe(&nodes, "S").await;
    for replicas in [3, 1, 3] {
        set_replicas(&nodes, "S", replicas).await;
        wait_for_move(&nodes, "S", replicas).await;
        assert_eq!(observe(&nodes, "S").await, before, "{replicas}");
        // Message IDs moved too, so a duplicate is detected through any node.
        for node in &nodes {
            let again = node
                .harness
                .publish_if("S", "S.b.1", "x", with_id("id8"))
                .await
                .unwrap();
            assert!(again.duplicate && again.seq == 159, "{again:?}");
        }
    }
    let stored = nodes[0].harness.publish("S", "S.a", "next").await.unwrap();
    assert_eq!(stored.seq, 171);
    let node = leader(&nodes, "S").await;
    node.harness.pull("S", "c", "more", 200);
    let rest = node.harness.recorder.take(146).await;
    let again: Vec<_> = rest
        .iter()
        .filter(|message| message.seq <= 21)
        .map(|message| message.seq)
        .collect();
    assert!(again.is_empty(), "{again:?}");
    node.harness.ack("S", "c", &rest[0], AckKind::Ack);
    stop_all(nodes).await;
}

/// Publishes through a node until `stop` is set. Returns the acknowledged messages in order, and the longest gap between
/// acknowledgements.
async fn publish_until(
    harness: &Harness,
    stream: &str,
    publisher: usize,
    stop: &AtomicBool,
) -> (Vec<(u64, String)>, Duration) {
    let mut acknowledged = Vec::new();
    let mut longest = Duration::ZERO;
    let mut last = Instant::now();
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        // Pipeline several publishes, to check that their order is kept.
        let sent: Vec<_> = (0..8)
            .map(|_| {
                number += 1;
                let payload = format!("{publisher} {number}");
                let subject = format!("{stream}.{publisher}");
                (
                    harness.send(stream, &subject, &payload, Conditions::default()),
                    payload,
                )
            })
            .collect();
        for (number, payload) in sent {
            let stored = harness.recorder.outcome(number).await;
            longest = longest.max(last.elapsed());
            last = Instant::now();
            match stored {
                Ok(stored) => acknowledged.push((stored.seq, payload)),
                Err(error) => panic!("{payload}: {error}"),
            }
        }
    }
    (acknowledged, longest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_only_pauses_publishers() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 1).await;
    wait_until_known(&nodes, "S").await;
    leader(&nodes, "S")
        .await
        .harness
        .fill("S", "S.before", 3000)
        .await;
    let nodes = Arc::new(nodes);
    let stop = Arc::new(AtomicBool::new(false));
    let mut publishers = Vec::new();
    for publisher in 0..3 {
        let nodes = Arc::clone(&nodes);
        let stop = Arc::clone(&stop);
        publishers.push(tokio::spawn(async move {
            publish_until(&nodes[publisher].harness, "S", publisher, &stop).await
        }));
    }
    for replicas in [3, 1, 3] {
        set_replicas(&nodes, "S", replicas).await;
        wait_for_move(&nodes, "S", replicas).await;
    }
    stop.store(true, Ordering::Relaxed);
    let seen = {
        let mut all = BTreeMap::new();
        for publisher in publishers {
            let (acknowledged, longest) = publisher.await.unwrap();
            println!(
                "{} messages acknowledged, longest without one: {longest:?}",
                acknowledged.len()
            );
            let in_order = acknowledged.windows(2).all(|pair| pair[0].0 < pair[1].0);
            assert!(in_order, "what one publishes stays in order");
            for (seq, payload) in acknowledged {
                assert_eq!(all.insert(seq, payload), None, "{seq} was given twice");
            }
        }
        all
    };
    let state = info(&nodes, "S").await.unwrap().state;
    assert_eq!(state.msgs, 3000 + seen.len() as u64);
    let node = leader(&nodes, "S").await;
    // The count shows that nothing was lost or duplicated. Spot-check the payloads.
    for (seq, payload) in seen.into_iter().step_by(61) {
        let got = node
            .streams()
            .reads()
            .get_message(ACCOUNT, "S", GetMessage::Seq(seq))
            .await
            .unwrap();
        assert_eq!(got.payload, payload.as_bytes(), "{seq}");
    }
    stop_all(Arc::into_inner(nodes).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_replicas_than_nodes_are_refused() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 1).await;
    wait_until_known(&nodes, "S").await;
    let mut config = info(&nodes, "S").await.unwrap().config;
    config.num_replicas = 5;
    let node = leader(&nodes, "S").await;
    let refused = node.streams().update_stream(ACCOUNT, config, false).await;
    assert_eq!(refused.map(drop), Err(Error::NoSuitablePeers));
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tail_ends_on_a_move_and_can_restart_in_the_new_group() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 1).await;
    wait_until_known(&nodes, "S").await;
    let first = leader(&nodes, "S").await;
    first.harness.fill("S", "S.a", 50).await;
    let mut tail = first.streams().reads().tail(ACCOUNT, "S", 1).unwrap();
    let mut next = 1;
    while next <= 50 {
        for message in tail.next(20).await.unwrap() {
            assert_eq!(message.seq, next);
            next += 1;
        }
    }
    set_replicas(&nodes, "S", 3).await;
    let ended = tokio::time::timeout(Duration::from_secs(60), tail.next(1)).await;
    assert_eq!(ended.unwrap(), Err(Error::NotAvailable));
    assert_eq!(tail.position(), 51);
    wait_for_move(&nodes, "S", 3).await;
    first.harness.publish("S", "S.a", "new").await.unwrap();
    for node in &nodes {
        let mut tail = None;
        until("the replica is whole", async || {
            tail = node.streams().reads().tail(ACCOUNT, "S", 50).ok();
            tail.is_some()
        })
        .await;
        let mut tail = tail.unwrap();
        assert_eq!(tail.next(1).await.unwrap()[0].payload, "50");
        assert_eq!(tail.next(1).await.unwrap()[0].payload, "new");
    }
    stop_all(nodes).await;
}
