//! Streams on a three-node cluster in one process, over real sockets.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mainstem_streams::command::Conditions;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{
    Ack, AckKind, ConsumerInput, Error, GetMessage, InfoOptions, LeaderLocation, LeaderPlacement,
    PullRequest, Status,
};

use crate::common::ACCOUNT;
use crate::nodes::{
    ClusterLayout, Node, create_stream, leader, start_nodes, three_nodes, until, wait_until_known,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_with_three_replicas_takes_publishes_through_any_node() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[1], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    for round in 0..10 {
        for (at, node) in nodes.iter().enumerate() {
            let stored = node
                .harness
                .publish("S", "S.a", &format!("{round} {at}"))
                .await
                .unwrap();
            assert_eq!(stored.seq, round * 3 + at as u64 + 1);
        }
    }
    // All replicas have the messages and report the same state.
    for node in &nodes {
        until("the replica has all", async || {
            let get = GetMessage::Seq(30);
            let last = node.streams().reads().get_message(ACCOUNT, "S", get).await;
            last.is_ok_and(|message| &*message.payload == b"9 2")
        })
        .await;
        let info = node
            .streams()
            .stream_info(ACCOUNT, "S", &InfoOptions::default())
            .await
            .unwrap();
        assert_eq!((info.state.msgs, info.state.last_seq), (30, 30));
        assert_eq!(info.cluster.unwrap().replicas.len(), 2);
    }
    for node in nodes {
        node.shut_down().await;
    }
}

/// Nodes join one by one, which must be invisible to a client that creates or updates a stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicated_stream_requests_wait_for_joining_nodes() {
    let (plan, listeners) = ClusterLayout::listeners(3);
    let mut listeners = (1..).zip(listeners);
    let (id, listener) = listeners.next().unwrap();
    let first = plan.start(id, listener).await;
    create_stream(&first, "S", 1).await;
    let info = first
        .streams()
        .stream_info(ACCOUNT, "S", &InfoOptions::default())
        .await;
    let config = StreamConfig {
        num_replicas: 3,
        ..info.unwrap().config
    };
    let started = Instant::now();
    let changed = first.streams().update_stream(ACCOUNT, config, false);
    let replicated = first
        .harness
        .try_create_stream("T", |config| config.num_replicas = 3);
    let others = async {
        let mut others = Vec::new();
        for (id, listener) in listeners {
            others.push(plan.start(id, listener).await);
        }
        others
    };
    let (changed, replicated, others) = tokio::join!(changed, replicated, others);
    for outcome in [changed, replicated] {
        // On a busy machine, the nodes may join only after the request has timed out.
        let is_late = started.elapsed() > Duration::from_secs(3);
        assert!(is_late || !matches!(outcome, Err(Error::NoSuitablePeers)));
    }
    first.shut_down().await;
    for node in others {
        node.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_with_one_replica_takes_publishes_through_any_node() {
    let (_plan, nodes) = three_nodes().await;
    for name in ["A", "B", "C"] {
        create_stream(&nodes[2], name, 1).await;
        wait_until_known(&nodes, name).await;
        for (at, node) in nodes.iter().enumerate() {
            let stored = node
                .harness
                .publish(name, &format!("{name}.a"), "x")
                .await
                .unwrap();
            assert_eq!(stored.seq, at as u64 + 1);
        }
    }
    // The streams are on different nodes, and a list includes all of them.
    let locations: std::collections::BTreeSet<_> = ["A", "B", "C"]
        .map(|name| {
            format!(
                "{:?}",
                nodes[0]
                    .streams()
                    .cluster()
                    .leader_location_by_name(ACCOUNT, name)
            )
        })
        .into();
    assert_eq!(locations.len(), 3, "{locations:?}");
    let list = nodes[1]
        .streams()
        .stream_list(ACCOUNT, None, 0, 10, |_| true)
        .await
        .unwrap();
    let msgs: Vec<_> = list.items.iter().map(|info| info.state.msgs).collect();
    assert_eq!(msgs, [3, 3, 3]);
    for node in nodes {
        node.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_are_returned_through_any_node() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    for node in &nodes {
        let conditions = Conditions {
            expected_last_seq: Some(77),
            ..Conditions::default()
        };
        let refused = node.harness.publish_if("S", "S.a", "x", conditions).await;
        assert_eq!(refused, Err(Error::WrongLastSequence { last: 0 }));
    }
    for node in nodes {
        node.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_resumes_after_its_leader_stops() {
    let (plan, mut nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    for number in 0..20 {
        nodes[0]
            .harness
            .publish("S", "S.a", &number.to_string())
            .await
            .unwrap();
    }
    let leader = |nodes: &[Node]| {
        nodes.iter().position(|node| {
            node.streams().cluster().leader_location_by_name(ACCOUNT, "S") == Some(LeaderLocation::Local)
        })
    };
    until("somebody leads", async || leader(&nodes).is_some()).await;
    let first = leader(&nodes).unwrap();
    nodes[first].harness.create_consumer("S", "c", |_| ()).await;
    let pull = |reply: &'static str| PullRequest {
        batch: 10,
        expires_ns: 0,
        no_wait: true,
        max_bytes: 0,
        idle_heartbeat_ns: 0,
        reply: reply.into(),
        ..PullRequest::default()
    };
    nodes[first]
        .streams()
        .consumers()
        .pull(ACCOUNT, "S", "c", pull("one"))
        .unwrap();
    let got = nodes[first].harness.recorder.take(10).await;
    for message in &got {
        let ack = Ack {
            kind: AckKind::Ack,
            stream_seq: message.seq,
            consumer_seq: message.consumer_seq,
            delivered: message.delivered,
            reply: Some(format!("confirm {}", message.seq).into()),
            requester: "".into(),
        };
        nodes[first]
            .streams()
            .consumers()
            .ack(ACCOUNT, "S", "c", ack)
            .unwrap();
        nodes[first].harness.recorder.confirmation().await;
    }
    let id = first as u64 + 1;
    let directory = nodes.remove(first).shut_down().await;
    let mut request = pull("two");
    let got = loop {
        until("another leads", async || leader(&nodes).is_some()).await;
        let Some(second) = leader(&nodes) else { continue };
        let streams = nodes[second].streams();
        let events = &nodes[second].harness.recorder;
        streams
            .consumers()
            .pull(ACCOUNT, "S", "c", request.clone())
            .unwrap();
        tokio::select! {
            got = events.take(10) => break got,
            // Leadership moved on to the preferred node. Resubmit the request, as a frontend would.
            (_, input) = events.forwarded() => match input {
                ConsumerInput::Pull(passed_on) => request = passed_on,
                ConsumerInput::Ack(_) => panic!("all acknowledgements were confirmed"),
            },
        }
    };
    // Confirmed acknowledgements prevent redelivery.
    assert_eq!(
        got.iter().map(|message| message.seq).collect::<Vec<_>>(),
        (11..=20).collect::<Vec<_>>()
    );
    // Publishing continues, and the restarted node catches up.
    for node in &nodes {
        node.harness.publish("S", "S.b", "later").await.unwrap();
    }
    let back = plan.restart(id, directory).await;
    until("it has caught up", async || {
        let last = back
            .streams()
            .reads()
            .get_message(ACCOUNT, "S", GetMessage::Seq(22))
            .await;
        last.is_ok()
    })
    .await;
    back.shut_down().await;
    for node in nodes {
        node.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_creates_and_deletes_are_visible_on_all_nodes() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    for (at, node) in nodes.iter().enumerate() {
        let name = format!("N{at}");
        node.harness
            .create_stream(&name, |config| config.num_replicas = 3)
            .await;
        for node in &nodes {
            assert!(node.streams().find(ACCOUNT, &name).is_ok());
            node.harness
                .publish(&name, &format!("{name}.a"), "x")
                .await
                .unwrap();
        }
        let leader = leader(&nodes, &name).await;
        leader.streams().delete_stream(ACCOUNT, &name).await.unwrap();
        for node in &nodes {
            assert_eq!(
                node.streams().find(ACCOUNT, &name).err(),
                Some(Error::StreamNotFound)
            );
        }
    }
    for node in nodes {
        node.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_info_reports_only_committed_acks() {
    let (_plan, mut nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    nodes[0].harness.publish("S", "S.a", "x").await.unwrap();
    let leads = |node: &Node| {
        node.streams().cluster().leader_location_by_name(ACCOUNT, "S") == Some(LeaderLocation::Local)
    };
    leader(&nodes, "S").await;
    let at = nodes.iter().position(leads);
    let node = nodes.remove(at.unwrap());
    node.harness.create_consumer("S", "c", |_| ()).await;
    node.harness.pull("S", "c", "inbox", 1);
    let got = node.harness.recorder.take(1).await;
    let others = nodes.into_iter().map(Node::shut_down);
    futures_util::future::join_all(others).await;
    // Without a quorum, this acknowledgement cannot commit.
    node.harness.ack("S", "c", &got[0], AckKind::Ack);
    let info = node.streams().consumers().info(ACCOUNT, "S", "c").await;
    assert_eq!(info.map(|info| info.ack_floor.stream), Err(Error::NotAvailable));
    node.shut_down().await;
}

/// Publishes increasing numbers through a node in pipelined bursts, until `stop` is set. Returns the sequence and payload of
/// each acknowledged message.
async fn publish_until(node: &Node, publisher: usize, stop: &AtomicBool) -> Vec<(u64, String)> {
    /// Publishes in flight during a leader change may get no response.
    const ACK_TIMEOUT: Duration = Duration::from_secs(2);
    let mut acknowledged = Vec::new();
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        let mut sent = Vec::new();
        for _ in 0..50 {
            number += 1;
            let subject = format!("S.{publisher}");
            let payload = number.to_string();
            let ticket = node.harness.send("S", &subject, &payload, Conditions::default());
            sent.push((ticket, payload));
        }
        for (ticket, payload) in sent {
            if let Ok(Ok(stored)) =
                tokio::time::timeout(ACK_TIMEOUT, node.harness.recorder.outcome(ticket)).await
            {
                acknowledged.push((stored.seq, payload));
            }
        }
    }
    acknowledged
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publishes_stay_ordered_across_leadership_transfers() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    let nodes = Arc::new(nodes);
    let stop = Arc::new(AtomicBool::new(false));
    let publishers: Vec<_> = (0..3)
        .map(|at| {
            let nodes = Arc::clone(&nodes);
            let stop = Arc::clone(&stop);
            tokio::spawn(async move { publish_until(&nodes[at], at, &stop).await })
        })
        .collect();
    let mut transfers = 0;
    until("the lead is handed over often enough", async || {
        let leads = leader(&nodes, "S").await;
        let placement = LeaderPlacement::default();
        let stepped = leads
            .streams()
            .controller()
            .step_down(ACCOUNT, "S", &placement)
            .await;
        transfers += u64::from(stepped.is_ok());
        transfers == 8
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    let node = leader(&nodes, "S").await;
    for (at, publisher) in publishers.into_iter().enumerate() {
        let acknowledged = publisher.await.unwrap();
        assert!(!acknowledged.is_empty());
        for (seq, payload) in acknowledged {
            let got = node
                .streams()
                .reads()
                .get_message(ACCOUNT, "S", GetMessage::Seq(seq));
            let got = got.await.unwrap();
            assert_eq!(
                (&*got.subject, &*got.payload),
                (format!("S.{at}").as_bytes(), payload.as_bytes())
            );
        }
    }
    let options = InfoOptions::default();
    let info = node.streams().stream_info(ACCOUNT, "S", &options).await;
    let last_seq = info.unwrap().state.last_seq;
    let mut last = [0_u64; 3];
    for seq in 1..=last_seq {
        let got = node
            .streams()
            .reads()
            .get_message(ACCOUNT, "S", GetMessage::Seq(seq))
            .await
            .unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let publisher: usize = text(&got.subject)[2..].parse().unwrap();
        let number: u64 = text(&got.payload).parse().unwrap();
        assert!(
            number > last[publisher],
            "{number} of {publisher} comes after {}",
            last[publisher]
        );
        last[publisher] = number;
    }
    for node in Arc::into_inner(nodes).unwrap() {
        node.shut_down().await;
    }
}

/// Transfers leadership of a stream's group, and returns the former leader.
async fn transfer_leadership<'a>(nodes: &'a [Node], stream: &str) -> &'a Node {
    loop {
        let leads = leader(nodes, stream).await;
        let placement = LeaderPlacement::default();
        if leads
            .streams()
            .controller()
            .step_down(ACCOUNT, stream, &placement)
            .await
            .is_ok()
        {
            return leads;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_keeps_its_position_across_leadership_transfers() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    for number in 0..40 {
        let payload = number.to_string();
        nodes[0].harness.publish("S", "S.a", &payload).await.unwrap();
    }
    // A requested transfer pins leadership, so that balancing does not interfere.
    transfer_leadership(&nodes, "S").await;
    let node = leader(&nodes, "S").await;
    node.harness.create_consumer("S", "c", |_| ()).await;
    let mut all = Vec::new();
    for round in 0..8 {
        let node = leader(&nodes, "S").await;
        node.harness.pull("S", "c", "inbox", 5);
        let got = node.harness.recorder.take(5).await;
        all.extend(got.iter().cloned());
        let first = round * 5 + 1;
        for (seq, got) in (first..).zip(&got) {
            assert_eq!((got.seq, got.delivered), (seq, 1));
        }
        node.harness.ack("S", "c", &got[0], AckKind::Ack);
        let before = transfer_leadership(&nodes, "S").await;
        let node = leader(&nodes, "S").await;
        for got in &got[1..4] {
            node.harness.ack_sync("S", "c", got).await;
        }
        // The former leader forwards new acknowledgements to its successor, and also those that it could not commit.
        before.harness.ack("S", "c", &got[4], AckKind::Ack);
        let floor = async || {
            let info = node.streams().consumers().info(ACCOUNT, "S", "c").await;
            info.unwrap().ack_floor.stream
        };
        while floor().await != got[4].seq {
            let (consumer, input) = before.harness.recorder.forwarded().await;
            let ConsumerInput::Ack(ack) = input else {
                panic!("{input:?} of {consumer}")
            };
            // The acknowledgement may be from an earlier round.
            let got = all.iter().find(|got| got.seq == ack.stream_seq).unwrap();
            node.harness.ack_sync("S", &consumer, got).await;
        }
    }
    let node = leader(&nodes, "S").await;
    let info = node.streams().consumers().info(ACCOUNT, "S", "c").await.unwrap();
    assert_eq!((info.ack_floor.stream, info.num_redelivered), (40, 0));
    for node in nodes {
        node.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfers_lose_nothing_with_max_deliver_one() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    for number in 0..200 {
        let payload = number.to_string();
        nodes[0].harness.publish("S", "S.a", &payload).await.unwrap();
    }
    transfer_leadership(&nodes, "S").await;
    let node = leader(&nodes, "S").await;
    node.harness
        .create_consumer("S", "c", |config| config.max_deliver = 1)
        .await;
    for round in 0..8 {
        let node = leader(&nodes, "S").await;
        node.harness.pull("S", "c", "inbox", 2);
        let got = node.harness.recorder.take(2).await;
        let seqs: Vec<_> = got.iter().map(|got| (got.seq, got.delivered)).collect();
        assert_eq!(seqs, [(round * 2 + 1, 1), (round * 2 + 2, 1)]);
        for got in &got {
            node.harness.ack_sync("S", "c", got).await;
        }
        // The second transfer happens when the engine has barely started.
        transfer_leadership(&nodes, "S").await;
        transfer_leadership(&nodes, "S").await;
    }
    for node in nodes {
        node.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_node_without_a_replica_tracks_the_leader() {
    let (_plan, nodes) = start_nodes(4).await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    let has_replica = |node: &&Node| node.streams().cluster().has_replica(ACCOUNT, "S");
    until("three nodes have replicas", async || {
        nodes.iter().filter(has_replica).count() == 3
    })
    .await;
    let outside = nodes.iter().find(|node| !has_replica(node)).unwrap();
    for _ in 0..2 {
        until("the lead is handed over", async || {
            let leads = leader(&nodes, "S").await;
            let placement = LeaderPlacement::default();
            leads
                .streams()
                .controller()
                .step_down(ACCOUNT, "S", &placement)
                .await
                .is_ok()
        })
        .await;
        until("it is known who leads", async || {
            let place = |node: &Node| node.streams().cluster().leader_location_by_name(ACCOUNT, "S");
            let leads = nodes
                .iter()
                .position(|node| place(node) == Some(LeaderLocation::Local));
            leads.is_some_and(|at| place(outside) == Some(LeaderLocation::Remote(at as u64 + 1)))
        })
        .await;
    }
    for node in nodes {
        node.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_consumer_created_through_a_follower_delivers() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    let leads = leader(&nodes, "S").await;
    leads.harness.publish("S", "S.a", "x").await.unwrap();
    // Use a follower, as if it had just lost leadership: its commands are forwarded to the leader.
    let other = nodes.iter().find(|node| !std::ptr::eq(*node, leads)).unwrap();
    let get = GetMessage::Seq(1);
    other
        .streams()
        .reads()
        .get_message(ACCOUNT, "S", get)
        .await
        .unwrap();
    let created = other
        .harness
        .try_create_consumer("S", "c", |config| config.deliver_subject = "d".into());
    // A frontend would retry at the leader, which has the consumer.
    assert_eq!(created.await.err(), Some(Error::NotAvailable));
    assert_eq!(leads.harness.recorder.take(1).await[0].to, "d");
    for node in nodes {
        node.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_responds_to_a_pull_for_a_deleted_stream() {
    let (_plan, nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    let handles: Vec<_> = nodes
        .iter()
        .map(|node| node.streams().find(ACCOUNT, "S").unwrap())
        .collect();
    leader(&nodes, "S")
        .await
        .streams()
        .delete_stream(ACCOUNT, "S")
        .await
        .unwrap();
    for (node, stream) in nodes.iter().zip(handles) {
        until("the stream is gone", async || {
            node.streams().find(ACCOUNT, "S").is_err()
        })
        .await;
        let pull = ConsumerInput::Pull(PullRequest::default());
        node.streams().consumers().send(&stream, "C", pull);
        let (_, status) = node.harness.recorder.status().await;
        assert!(matches!(status, Status::NoConsumer { .. }), "{status:?}");
    }
    for node in nodes {
        node.shut_down().await;
    }
}
