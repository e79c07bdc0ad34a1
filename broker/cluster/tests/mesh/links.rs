//! Message delivery between linked nodes in one process, over real sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_cluster::ClientUrls;
use mainstem_core::config::CoreLimits;
use mainstem_core::{Entry, ForwardReceiver, Injection, Run, Source, Span};
use mainstem_transport::{Handler, Responder, Service, Transport};
use parking_lot::Mutex;

use crate::common::{Member, TEST_TIMEOUT, join, limits, options, start_cluster, wait_linked, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_sent_once_to_each_interested_node() {
    let nodes = start_cluster(3).await;
    let mut subscribers = Vec::new();
    for node in &nodes[1..] {
        for worker in [0, 0, 1] {
            subscribers.push(node.subscriber(worker, "orders.*", None));
        }
    }
    let publisher = nodes[0].client(0);
    wait_until(|| {
        nodes[0].peer(2).traffic.interest_entries == 1 && nodes[0].peer(3).traffic.interest_entries == 1
    })
    .await;
    publisher.publish("orders.new", "", "body", 100);
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.wait_for_bytes(500).await, b"body\n".repeat(100));
    }
    for id in [2, 3] {
        let peer = nodes[0].peer(id);
        assert_eq!((peer.traffic.out_msgs, peer.traffic.out_bytes), (100, 400));
        assert_eq!((peer.name, peer.is_up), (format!("n{id}"), true));
        assert_eq!(peer.address, nodes[id as usize - 1].address.to_string());
    }
    assert_eq!(nodes[1].peer(1).traffic.in_msgs, 100);
    assert_eq!(nodes[1].peer(3).traffic.out_msgs, 0);
    wait_until(|| nodes[0].peer(2).rtt_us > 0 && nodes[0].peer(2).unacked_bytes == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_never_overtakes_its_reply_subscription() {
    let nodes = start_cluster(2).await;
    let requester = nodes[0].client(0);
    let mut service = nodes[1].subscriber(0, "service", None);
    nodes[0].wait_interest("service", true).await;
    let replier = nodes[1].client(0);
    for number in 0..200 {
        let mut inbox = nodes[0].client(0);
        let name = format!("_INBOX.{number}");
        inbox.subscribe(&name, None);
        requester.publish("service", &name, "q", 1);
        service.wait_for_bytes(2 * (number + 1)).await;
        replier.publish(&name, "", "a", 1);
        assert_eq!(inbox.wait_for_bytes(2).await, b"a\n");
        inbox.unsubscribe_all();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_group_gets_each_message_once_and_can_prefer_local_members() {
    let nodes = start_cluster(3).await;
    nodes[0].node.prefer_local_queue_members();
    let members: Vec<_> = nodes[1..]
        .iter()
        .map(|node| node.subscriber(0, "work", Some("g")))
        .collect();
    wait_until(|| {
        nodes[0].peer(2).traffic.interest_entries == 1 && nodes[0].peer(3).traffic.interest_entries == 1
    })
    .await;
    let publisher = nodes[0].client(1);
    publisher.publish("work", "", "x", 1000);
    let lines = || {
        members
            .iter()
            .map(crate::common::Client::received_count)
            .sum::<usize>()
    };
    wait_until(|| lines() == 1000).await;
    assert!(
        members.iter().all(|member| member.received_count() > 350),
        "spread over both nodes"
    );
    let mut local = nodes[0].subscriber(0, "work", Some("g"));
    publisher.publish("work", "", "x", 100);
    local.wait_for_bytes(200).await;
    assert_eq!(lines(), 1000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_responders_works_across_nodes() {
    let nodes = start_cluster(2).await;
    let mut requester = nodes[0].client(0);
    requester.publish("nobody", "r", "x", 1);
    requester.wait_no_responders(1).await;
    // Race an unsubscribe with a request: the blocked worker has both queued when it resumes.
    let service = nodes[1].subscriber(1, "service", None);
    nodes[0].wait_interest("service", true).await;
    let blocked = nodes[1].block_worker(1);
    requester.publish("service", "r", "x", 1);
    wait_until(|| nodes[1].peer(1).traffic.in_msgs == 1).await;
    let ended = std::thread::spawn(move || service.unsubscribe_all());
    drop(blocked);
    ended.join().unwrap();
    nodes[0].wait_interest("service", false).await;
    requester.publish("service", "r", "x", 1);
    requester.wait_no_responders(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interest_is_removed_on_shutdown_and_restored_on_restart() {
    let mut nodes = start_cluster(3).await;
    let mut survivor = nodes[1].subscriber(0, "a", None);
    nodes[2].subscriber(0, "a", None);
    nodes[2].subscriber(0, "b", Some("g"));
    nodes[0].wait_interest("b", true).await;
    wait_until(|| nodes[0].peer(2).traffic.interest_entries == 1).await;
    let mut publisher = nodes[0].client(0);
    let last = nodes.pop().unwrap();
    let address = last.address;
    last.shut_down().await;
    nodes[0].wait_interest("b", false).await;
    publisher.publish("b", "r", "x", 1);
    publisher.wait_no_responders(1).await;
    publisher.publish("a", "", "x", 1);
    survivor.wait_for_bytes(2).await;
    assert!(!nodes[0].peer(3).is_up);

    let again = Member::start(3, TcpListener::bind(address).unwrap());
    let mut subscriber = again.subscriber(0, "b", None);
    nodes.push(again);
    join(&nodes).await;
    // The publisher's worker has cached an empty route for "b". New interest is visible before that route is invalidated, but
    // is counted only afterwards.
    wait_until(|| nodes[0].peer(3).traffic.interest_entries == 1).await;
    publisher.publish("b", "", "y", 1);
    assert_eq!(subscriber.wait_for_bytes(2).await, b"y\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_come_and_go_while_the_node_runs() {
    let nodes = start_cluster(2).await;
    nodes[1].subscriber(0, "a", None);
    nodes[0].wait_interest("a", true).await;
    let all: BTreeMap<_, _> = nodes
        .iter()
        .map(|node| (node.id, node.address.to_string()))
        .collect();
    nodes[0].cluster.set_peers(BTreeMap::new());
    nodes[0].wait_interest("a", false).await;
    assert!(nodes[0].cluster.snapshot().is_empty());
    nodes[0].cluster.set_peers(all);
    wait_linked(&nodes).await;
    nodes[0].wait_interest("a", true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_interest_and_large_messages_arrive() {
    let nodes: Vec<_> = (1..=2)
        .map(|id| Member::start(id, TcpListener::bind("127.0.0.1:0").unwrap()))
        .collect();
    let many = nodes[1].client(0);
    many.subscribe_many("some.longer.filter", 20_000);
    let mut subscriber = nodes[1].subscriber(1, "large", None);
    join(&nodes).await;
    wait_until(|| nodes[0].peer(2).traffic.interest_entries == 20_001).await;
    // Subscribe with the maximum number of tokens.
    let deep = vec!["a"; 2048].join(".");
    let mut deep_subscriber = nodes[1].subscriber(0, &deep, None);
    wait_until(|| nodes[0].peer(2).traffic.interest_entries == 20_002).await;
    let publisher = nodes[0].client(0);
    publisher.publish(&deep, "", "x", 1);
    deep_subscriber.wait_for_bytes(2).await;
    // A resync traverses all interest, and must include the deep filter.
    nodes[1].cluster.set_peers(BTreeMap::new());
    join(&nodes).await;
    wait_until(|| nodes[0].peer(2).traffic.interest_entries == 20_002).await;
    deep_subscriber.unsubscribe_all();
    // Send a message larger than both the window and the peer's queue limit.
    publisher.publish("large", "", "x", 1);
    subscriber.wait_for_bytes(2).await;
    let since = nodes[0].peer(2).opened_at;
    let body = "x".repeat(40 << 20);
    publisher.publish("large", "", &body, 1);
    assert_eq!(
        subscriber.wait_for_bytes(body.len() + 3).await.len(),
        body.len() + 3
    );
    publisher.publish("large", "", "x", 1);
    subscriber.wait_for_bytes(body.len() + 5).await;
    assert_eq!(nodes[0].peer(2).opened_at, since, "the same link");
    many.unsubscribe_all();
    wait_until(|| nodes[0].peer(2).traffic.interest_entries == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_peer_causes_drops_instead_of_unbounded_buffering() {
    let nodes = nodes_with_small_buffers();
    let mut subscriber = nodes[1].subscriber(0, "a", None);
    join(&nodes).await;
    nodes[0].wait_interest("a", true).await;
    let publisher = nodes[0].client(0);
    let blocked = nodes[1].block_worker(0);
    let body = "x".repeat(1000);
    (0..200).for_each(|_| publisher.publish("a", "", &body, 64));
    let peer = nodes[0].peer(2);
    assert!(peer.traffic.dropped_msgs > 100, "{peer:?}");
    assert!(peer.traffic.pending_bytes < 3 << 20, "{peer:?}");
    assert!(peer.unacked_bytes < 3 << 19, "{peer:?}");
    assert!(nodes[1].node.waiting_bytes(0) < 3 << 20);

    drop(blocked);
    wait_until(|| nodes[0].peer(2).traffic.pending_bytes == 0).await;
    let before = nodes[0].peer(2).traffic.out_msgs as usize;
    publisher.publish("a", "", &body, 1);
    subscriber.wait_for_bytes((before + 1) * 1001).await;
    assert_eq!(nodes[0].peer(2).traffic.dropped_msgs, peer.traffic.dropped_msgs);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interest_is_never_missing_during_a_resync() {
    let nodes = nodes_with_small_buffers();
    let mut old = nodes[0].subscriber(0, "old", None);
    let removed = nodes[0].subscriber(0, "gone", None);
    nodes[1].subscriber(0, "a", None);
    join(&nodes).await;
    nodes[0].wait_interest("a", true).await;
    nodes[1].wait_interest("gone", true).await;
    let publisher = nodes[0].client(0);
    let blocked = nodes[1].block_worker(0);
    let body = "x".repeat(1000);
    // Fill the window and then the queue, so that the interest changes overflow it and force a resync.
    (0..100).for_each(|_| publisher.publish("a", "", &body, 64));
    removed.unsubscribe_all();
    let many = nodes[0].client(1);
    many.subscribe_many("many", 40_000);
    assert!(nodes[0].peer(2).traffic.pending_bytes < 4 << 20);
    let requester = nodes[1].client(1);
    drop(blocked);
    let mut requests = 0;
    let account = nodes[1].node.accounts.global();
    while nodes[1].peer(1).traffic.interest_entries != 40_001 || account.has_interest(b"gone") {
        requester.publish("old", "r", "x", 1);
        requests += 1;
        old.wait_for_bytes(2 * requests).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interest_changes_during_a_partition_are_synced_afterwards() {
    let nodes: Vec<_> = (1..=2)
        .map(|id| {
            let mut options = options(id);
            options.response_timeout = Duration::from_millis(200);
            Member::start_with(id, TcpListener::bind("127.0.0.1:0").unwrap(), limits(), options)
        })
        .collect();
    let old = nodes[1].subscriber(0, "old", None);
    join(&nodes).await;
    nodes[0].wait_interest("old", true).await;
    for (node, other) in [(0, 2), (1, 1)] {
        nodes[node].transport.set_blocked_peers(BTreeSet::from([other]));
    }
    old.unsubscribe_all();
    nodes[1].subscriber(0, "new", None);
    // The streams stay connected but carry nothing, so the link times out.
    nodes[0].wait_interest("old", false).await;
    assert!(!nodes[0].cluster.is_linked(2));
    nodes
        .iter()
        .for_each(|node| node.transport.set_blocked_peers(BTreeSet::new()));
    wait_linked(&nodes).await;
    nodes[0].wait_interest("new", true).await;
    assert!(!nodes[0].node.accounts.global().has_interest(b"old"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn urls_of_all_linked_nodes_are_advertised() {
    let nodes = start_cluster(2).await;
    let urls = |tcp: &[&str], websocket: &[&str]| ClientUrls {
        tcp: tcp.iter().map(|url| (*url).to_owned()).collect(),
        websocket: websocket.iter().map(|url| (*url).to_owned()).collect(),
        leaf: websocket.iter().map(|url| url.replace(":80", ":7422")).collect(),
    };
    let (sender, mut changed) = tokio::sync::watch::channel(ClientUrls::default());
    nodes[0].cluster.on_urls_changed(move |all| {
        sender.send_replace(all);
    });
    nodes[0].cluster.set_urls(urls(&["one:4222"], &["one:80"]));
    nodes[1]
        .cluster
        .set_urls(urls(&["two:4222", "one:4222"], &["two:80"]));
    let both = urls(&["one:4222", "two:4222"], &["one:80", "two:80"]);
    changed.wait_for(|all| *all == both).await.unwrap();
    assert_eq!(nodes[0].cluster.urls(), both);
    nodes[0].cluster.set_peers(BTreeMap::new());
    let own = urls(&["one:4222"], &["one:80"]);
    changed.wait_for(|all| *all == own).await.unwrap();
}

/// A handler that never responds.
#[derive(Default)]
struct SilentHandler(Mutex<Vec<Responder>>);

impl Handler for SilentHandler {
    fn message(&self, _from: u64, _body: Bytes) {}

    fn request(&self, _from: u64, _body: Bytes, responder: Responder) {
        self.0.lock().push(responder);
    }
}

/// Starts two nodes with a 1 MiB window and peer queue.
fn nodes_with_small_buffers() -> Vec<Member> {
    let limits = CoreLimits {
        peer_queue_bytes: 1 << 20,
        ..limits()
    };
    let nodes = (1..=2).map(|id| {
        let mut options = options(id);
        options.window_bytes = 1 << 20;
        options.response_timeout = TEST_TIMEOUT;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        Member::start_with(id, listener, limits.clone(), options)
    });
    nodes.collect()
}

/// Records the source node, connection, channel and body of each forwarded message.
#[derive(Default)]
struct ForwardRecorder(Mutex<Vec<ForwardedMessage>>);

type ForwardedMessage = (u64, u64, u8, Vec<u8>);

impl ForwardReceiver for ForwardRecorder {
    fn take(&self, source: Source, channel: u8, run: &Run<'_>) {
        let bodies = run.entries.iter().map(|entry| run.body(entry).to_vec());
        let mut recorded = self.0.lock();
        recorded.extend(bodies.map(|body| (source.node, source.conn, channel, body)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_runs_and_injections_arrive() {
    let nodes = start_cluster(2).await;
    let recorder = Arc::new(ForwardRecorder::default());
    nodes[1]
        .node
        .set_forward_receiver(Arc::clone(&recorder) as Arc<dyn ForwardReceiver>);
    let account = nodes[0].node.accounts.global();
    let source = Source {
        account: account.id,
        node: 0,
        worker: 1,
        conn: 77,
    };
    let entries = [Entry {
        reply: Span::default(),
        body: Span::new(0, 4),
        header_len: 0,
    }];
    let run = Run {
        subject: b"api",
        buffer: b"body",
        reply_buffer: b"",
        entries: &entries,
        shared: None,
    };
    nodes[0].node.forward(2, 3, source, &run).unwrap();
    wait_until(|| *recorder.0.lock() == [(1, 77, 3, b"body".to_vec())]).await;

    let mut subscriber = nodes[1].subscriber(0, "inbox", None);
    nodes[0].wait_interest("inbox", true).await;
    let mut injection = Injection::new(&account);
    injection.push(b"inbox", b"other.subject", b"", b"", b"x");
    assert_eq!(nodes[0].node.inject(injection).messages_with_recipients, 1);
    assert_eq!(subscriber.wait_for_bytes(2).await, b"x\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_message_blocks_the_link_until_it_is_reopened() {
    let mut long_timeout = options(1);
    long_timeout.response_timeout = TEST_TIMEOUT;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = Member::start_with(1, listener, limits(), long_timeout);
    let stranger = Transport::new(mainstem_transport::Options {
        node_id: 2,
        cluster: "test".into(),
        ..mainstem_transport::Options::default()
    });
    stranger.serve(Service::Live, Arc::new(SilentHandler::default()));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let peers = |id, address: String| BTreeMap::from([(id, address)]);
    let address = listener.local_addr().unwrap().to_string();
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let listens = Arc::clone(&stranger);
    let listening = tokio::spawn(async move { listens.listen(listener, stopping).await });
    node.cluster.set_peers(peers(2, address.clone()));
    stranger.set_peers(peers(1, node.address.to_string()));
    wait_until(|| stranger.is_connected(1, Service::Live)).await;
    let call =
        |request: &'static [u8]| stranger.call(1, Service::Live, Bytes::from_static(request), TEST_TIMEOUT);
    let open = || call(b"\x01\x01\x00\x01s");
    // The node has registered the test's raw transport as a peer, but has no address for it yet.
    while open().await.is_err() {}
    assert_eq!(open().await.unwrap(), &b"\x01\x03"[..]);
    node.transport.set_peers(peers(2, address));
    while open().await.unwrap() != b"\x01\x00"[..] {}
    let filter = b"\x01\x01\x02$G\x02\x00\x01a\x01";
    stranger
        .send(1, Service::Live, Bytes::from_static(filter))
        .unwrap();
    assert_eq!(call(b"\x01\x02\x01").await.unwrap(), &b"\x01\x00"[..]);
    assert!(node.node.accounts.global().has_interest(b"a"));

    stranger
        .send(1, Service::Live, Bytes::from_static(b"\x01\x63"))
        .unwrap();
    assert_eq!(call(b"\x01\x02\x02").await.unwrap(), &b"\x01\x02"[..]);
    assert!(!node.node.accounts.global().has_interest(b"a"));
    assert_eq!(call(b"\x09").await.unwrap(), &b"\x01\x02"[..]);
    assert_eq!(open().await.unwrap(), &b"\x01\x00"[..]);
    assert_eq!(call(b"\x01\x02\x00").await.unwrap(), &b"\x01\x00"[..]);
    // A fence whose count does not match requests a resync.
    assert_eq!(call(b"\x01\x02\x05").await.unwrap(), &b"\x01\x01"[..]);
    listening.abort();
}
