//! Routing and interest exchange between nodes, over links that the tests drive manually.

use std::sync::Arc;

use mainstem_core::config::CoreLimits;
use mainstem_core::{ForwardError, ForwardReceiver, ImportContext, Injection, PeerError, Run, Source, Tap};
use parking_lot::Mutex;

use crate::common::cluster::{TestCluster, format_run};
use crate::common::on_worker;

#[test]
fn a_message_goes_once_to_each_node_that_wants_it() {
    let cluster = TestCluster::new(3);
    for node in 1..3 {
        for worker in 0..2 {
            cluster.subscribe(node, worker, "orders.*", None);
            cluster.subscribe(node, worker, "orders.>", None);
        }
    }
    cluster.subscribe(2, 0, "other", None);
    cluster.run_until_idle();
    let publisher = cluster.connect(0, 0);
    cluster.publish(&publisher, "orders.new", "", "x");
    cluster.run_until_idle();
    for node in 1..3 {
        assert_eq!(cluster.delivered(node), 4, "each subscription once");
        assert_eq!(cluster.traffic(0, node).out_msgs, 1, "one message a node");
        assert_eq!(cluster.traffic(node, 0).in_msgs, 1);
    }
    cluster.publish(&publisher, "other", "", "x");
    cluster.run_until_idle();
    assert_eq!(
        (cluster.traffic(0, 1).out_msgs, cluster.traffic(0, 2).out_msgs),
        (1, 2)
    );
    assert_eq!(
        cluster.traffic(2, 1).out_msgs,
        0,
        "what came from a node goes to no other"
    );
}

#[test]
fn only_the_first_and_last_subscription_update_peers() {
    let cluster = TestCluster::new(2);
    let subscribers: Vec<_> = (0..2)
        .flat_map(|worker| (0..10).map(move |_| worker))
        .map(|worker| cluster.subscribe(0, worker, "a.b", None))
        .collect();
    assert_eq!(cluster.take(0, 1), ["+ $G a.b"]);
    for subscriber in &subscribers[1..] {
        cluster.close(subscriber);
    }
    assert!(cluster.take(0, 1).is_empty());
    cluster.close(&subscribers[0]);
    assert_eq!(cluster.take(0, 1), ["- $G a.b"]);
}

#[test]
fn queue_group_count_updates_are_coalesced() {
    let cluster = TestCluster::new(2);
    let members: Vec<_> = (0..10)
        .map(|member| cluster.subscribe(0, member % 2, "q", Some("g")))
        .collect();
    // One update per worker that has members.
    assert_eq!(cluster.take(0, 1), ["+ $G q g 10", "+ $G q g 10"]);
    cluster.close(&members[0]);
    assert_eq!(cluster.take(0, 1), ["+ $G q g 9"]);
    members.iter().for_each(|member| cluster.close(member));
    let updates = cluster.take(0, 1);
    assert_eq!(updates.last().unwrap(), "- $G q g");
}

#[test]
fn reply_subscription_reaches_the_peer_before_the_request() {
    let cluster = TestCluster::new(2);
    cluster.subscribe(1, 0, "service", None);
    cluster.run_until_idle();
    let client = cluster.connect(0, 0);
    cluster.subscribe_more(&client, "_INBOX.1", None);
    cluster.publish(&client, "service", "_INBOX.1", "q");
    assert_eq!(cluster.take(0, 1), ["+ $G _INBOX.1", "service _INBOX.1 q"]);
}

#[test]
fn reply_returns_to_the_requesting_node() {
    let cluster = TestCluster::new(2);
    cluster.subscribe(1, 1, "service", None);
    cluster.run_until_idle();
    let client = cluster.connect(0, 0);
    cluster.subscribe_more(&client, "_INBOX.1", None);
    cluster.publish(&client, "service", "_INBOX.1", "q");
    cluster.run_until_idle();
    assert_eq!(cluster.delivered(1), 1);
    let service = cluster.connect(1, 1);
    cluster.publish(&service, "_INBOX.1", "", "a");
    cluster.run_until_idle();
    assert_eq!(cluster.received(&client), b"a");
    assert_eq!(cluster.no_responders_count(&client), 0);
}

#[test]
fn members_of_this_node_can_be_preferred() {
    let cluster = TestCluster::new(2);
    cluster.node(0).prefer_local_queue_members();
    let here = cluster.subscribe(0, 1, "q", Some("g"));
    let there = cluster.subscribe(1, 0, "q", Some("g"));
    cluster.run_until_idle();
    let publisher = cluster.connect(0, 0);
    (0..20).for_each(|_| cluster.publish(&publisher, "q", "", "x"));
    cluster.run_until_idle();
    assert_eq!(
        (cluster.received(&here).len(), cluster.received(&there).len()),
        (20, 0)
    );
    cluster.close(&here);
    cluster.publish(&publisher, "q", "", "x");
    cluster.run_until_idle();
    assert_eq!(cluster.received(&there).len(), 1);
}

#[test]
fn peers_are_weighted_by_their_queue_members() {
    let cluster = TestCluster::new(3);
    let one = cluster.subscribe(1, 0, "q", Some("g"));
    let many: Vec<_> = (0..3)
        .map(|member| cluster.subscribe(2, member % 2, "q", Some("g")))
        .collect();
    cluster.run_until_idle();
    let publisher = cluster.connect(0, 0);
    (0..4000).for_each(|_| cluster.publish(&publisher, "q", "", "x"));
    cluster.run_until_idle();
    let one: usize = cluster.received(&one).len();
    let many: usize = many.iter().map(|member| cluster.received(member).len()).sum();
    assert_eq!(one + many, 4000);
    assert!(
        (800..1200).contains(&one),
        "{one} of 4,000 to one of four members"
    );
}

#[test]
fn no_responders_is_immediate_without_any_interest() {
    let cluster = TestCluster::new(2);
    let client = cluster.connect(0, 0);
    cluster.publish(&client, "nobody", "r", "x");
    assert_eq!(cluster.no_responders_count(&client), 1);
    assert!(cluster.take(0, 1).is_empty());
}

#[test]
fn peer_reports_no_responders_to_the_publisher() {
    let cluster = TestCluster::new(2);
    let plain = cluster.subscribe(1, 0, "plain", None);
    let member = cluster.subscribe(1, 1, "queue", Some("g"));
    cluster.run_until_idle();
    let client = cluster.connect(0, 1);
    // The publisher's node has not learned of the unsubscribes yet.
    cluster.close(&plain);
    cluster.close(&member);
    cluster.publish(&client, "plain", "r", "x");
    cluster.publish(&client, "queue", "r", "x");
    cluster.publish(&client, "plain", "", "no reply");
    assert_eq!(cluster.no_responders_count(&client), 0);
    cluster.run_until_idle();
    assert_eq!(cluster.no_responders_count(&client), 2);
    cluster.publish(&client, "plain", "r", "x");
    assert_eq!(cluster.no_responders_count(&client), 3, "now it is known here");
}

#[test]
fn delivered_request_gets_no_notice_from_an_empty_queue_group() {
    let cluster = TestCluster::new(2);
    let member = cluster.subscribe(1, 0, "q", Some("g"));
    let plain = cluster.subscribe(0, 1, "q", None);
    cluster.run_until_idle();
    let client = cluster.connect(0, 0);
    cluster.close(&member);
    cluster.publish(&client, "q", "r", "x");
    cluster.run_until_idle();
    assert_eq!(
        (cluster.received(&plain), cluster.no_responders_count(&client)),
        (b"x".to_vec(), 0)
    );
}

#[test]
fn message_for_a_departed_queue_member_goes_to_a_member_on_any_node() {
    let cluster = TestCluster::new(3);
    let [leaves, stays] = [0, 1].map(|worker| cluster.subscribe(1, worker, "q", Some("g")));
    let other = cluster.subscribe(1, 0, "r", Some("g"));
    let elsewhere = cluster.subscribe(2, 0, "r", Some("g"));
    cluster.run_until_idle();
    let client = cluster.connect(0, 0);
    for subject in ["q", "r"] {
        (0..50).for_each(|_| cluster.publish(&client, subject, "reply", "x"));
    }
    // The workers process the unsubscribes before the messages, which were routed while the subscriptions still existed.
    let held = [cluster.block_worker(1, 0), cluster.block_worker(1, 1)];
    cluster.close_soon(&leaves);
    cluster.close_soon(&other);
    cluster.deliver_queued(0, 1);
    drop(held);
    cluster.run_until_idle();
    assert_eq!(cluster.received(&stays).len(), 50);
    assert_eq!(cluster.received(&elsewhere).len(), 50);
    assert_eq!(cluster.no_responders_count(&client), 0);
}

#[test]
fn exhausted_subscription_causes_no_responders() {
    let cluster = TestCluster::new(2);
    let client = cluster.connect(0, 0);
    let subscriber = cluster.subscribe(1, 0, "once", None);
    cluster.set_max_deliveries(&subscriber, 1);
    cluster.run_until_idle();
    // Both messages are in flight before the first one ends the subscription.
    cluster.publish(&client, "once", "r", "1");
    cluster.publish(&client, "once", "r", "2");
    cluster.run_until_idle();
    assert_eq!(cluster.received(&subscriber), b"1");
    assert_eq!(cluster.no_responders_count(&client), 1);
}

#[test]
fn peer_interest_is_cleared_and_restored_with_its_link() {
    let cluster = TestCluster::new(2);
    cluster.subscribe(1, 0, "a", None);
    cluster.subscribe(1, 0, "q", Some("g"));
    cluster.run_until_idle();
    let client = cluster.connect(0, 0);
    assert_eq!(cluster.traffic(0, 1).interest_entries, 2);
    cluster.unlink(0, 1);
    assert_eq!(cluster.traffic(0, 1).interest_entries, 0);
    for subject in ["a", "q"] {
        cluster.publish(&client, subject, "r", "lost");
    }
    assert_eq!(cluster.no_responders_count(&client), 2);
    // Interest added while the link was down is sent when it reopens.
    cluster.subscribe(1, 1, "b", None);
    cluster.link(0, 1);
    cluster.run_until_idle();
    for subject in ["a", "q", "b"] {
        cluster.publish(&client, subject, "r", "x");
    }
    cluster.run_until_idle();
    assert_eq!(cluster.no_responders_count(&client), 2);
    assert_eq!(cluster.delivered(1), 3);
}

#[test]
fn accounts_are_isolated_across_nodes() {
    let cluster = TestCluster::new(2);
    let a = cluster.connect_as(1, 0, "A");
    let b = cluster.connect_as(1, 0, "B");
    cluster.subscribe_more(&a, "x", None);
    cluster.subscribe_more(&b, "x", None);
    cluster.run_until_idle();
    // The publisher's node learns of the account only from its peer.
    let publisher = cluster.connect_as(0, 0, "B");
    cluster.publish(&publisher, "x", "", "1");
    cluster.run_until_idle();
    assert_eq!((cluster.received(&a).len(), cluster.received(&b).len()), (0, 1));
}

#[test]
fn injections_go_to_peers_too() {
    let cluster = TestCluster::new(2);
    let inbox = cluster.subscribe(1, 0, "inbox", None);
    let member = cluster.subscribe(1, 1, "work", Some("g"));
    cluster.run_until_idle();
    let mut injection = Injection::new(&cluster.node(0).accounts.global());
    injection.push(b"inbox", b"orders.new", b"", b"", b"d");
    injection.push(b"work", b"work", b"", b"", b"w");
    injection.push(b"nowhere", b"nowhere", b"", b"", b"");
    assert_eq!(cluster.node(0).inject(injection).messages_with_recipients, 2);
    cluster.run_until_idle();
    assert_eq!(
        (cluster.received(&inbox), cluster.received(&member)),
        (b"d".to_vec(), b"w".to_vec())
    );
}

#[test]
fn deliveries_avoid_a_member_without_room_until_no_other_is_left() {
    let cluster = TestCluster::new(3);
    for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        cluster.peer(from, to).set_grants_credit(true);
    }
    let deliver = |count: usize, payload: &[u8]| {
        let mut injection = Injection::new(&cluster.node(0).accounts.global());
        (0..count).for_each(|_| injection.push(b"work", b"stored", b"$JS.ACK.s.c", b"", payload));
        cluster.node(0).inject(injection);
    };
    let stalled = cluster.subscribe(1, 0, "work", Some("g"));
    cluster.stop_reading(&stalled);
    cluster.run_until_idle();
    deliver(1, &vec![0; 2 << 20]);
    cluster.run_until_idle();
    let healthy = cluster.subscribe(2, 0, "work", Some("g"));
    cluster.run_until_idle();
    deliver(50, b"x");
    cluster.run_until_idle();
    assert_eq!((cluster.delivered(1), cluster.received(&healthy).len()), (1, 50));

    // The stalled member declines its share before it learns that it is the last.
    deliver(50, b"x");
    cluster.deliver_queued(0, 1);
    cluster.close(&healthy);
    cluster.run_until_idle();
    assert_eq!(cluster.delivered(1), 51);
}

/// Records the runs that it receives as a tap or forward receiver.
#[derive(Default)]
struct RunRecorder {
    shared: bool,
    taken: Mutex<Vec<(u64, bool, String)>>,
}

impl RunRecorder {
    fn record(&self, source: Source, what: String) {
        self.taken.lock().push((source.node, source.conn != 0, what));
    }

    fn taken(&self) -> Vec<(u64, bool, String)> {
        std::mem::take(&mut self.taken.lock())
    }
}

impl Tap for RunRecorder {
    fn take(&self, source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        self.record(source, format_run(run));
    }

    fn is_shared(&self) -> bool {
        self.shared
    }
}

impl ForwardReceiver for RunRecorder {
    fn take(&self, source: Source, channel: u8, run: &Run<'_>) {
        self.record(source, format!("{channel} {}", format_run(run)));
    }
}

#[test]
fn shared_taps_capture_messages_from_other_nodes() {
    let cluster = TestCluster::new(2);
    let recorders: Vec<_> = [true, true, false]
        .map(|shared| RunRecorder {
            shared,
            ..RunRecorder::default()
        })
        .into_iter()
        .map(Arc::new)
        .collect();
    for (at, node) in [0, 1, 1].into_iter().enumerate() {
        let tap = Arc::clone(&recorders[at]) as Arc<dyn Tap>;
        cluster
            .node(node)
            .accounts
            .global()
            .add_tap(b"$SYS.REQ.>", tap)
            .unwrap();
    }
    cluster.run_until_idle();
    let client = cluster.connect(0, 0);
    cluster.publish(&client, "$SYS.REQ.PING", "r", "x");
    cluster.run_until_idle();
    let expected = "$SYS.REQ.PING r x".to_owned();
    assert_eq!(recorders[0].taken(), [(0, true, expected.clone())]);
    assert_eq!(recorders[1].taken(), [(1, true, expected.clone())]);
    assert!(
        recorders[2].taken().is_empty(),
        "it takes what is published at its node"
    );
    assert_eq!(cluster.no_responders_count(&client), 0);

    // Injected messages reach taps only if the injection is marked as captured.
    for captured in [false, true] {
        let mut injection = Injection::new(&cluster.node(0).accounts.global());
        if captured {
            injection = injection.deliver_to_taps();
        }
        injection.push(b"$SYS.REQ.PING", b"$SYS.REQ.PING", b"r", b"", b"x");
        cluster.node(0).inject(injection);
        cluster.run_until_idle();
        assert_eq!(recorders[1].taken().len(), usize::from(captured));
    }
}

#[test]
fn forwarded_runs_follow_earlier_interest() {
    let cluster = TestCluster::new(2);
    let recorder = Arc::new(RunRecorder::default());
    cluster
        .node(1)
        .set_forward_receiver(Arc::clone(&recorder) as Arc<dyn ForwardReceiver>);
    let client = cluster.connect(0, 0);
    cluster.subscribe_more(&client, "_INBOX.1", None);
    let buffer = b"apireplybody";
    let entries = [mainstem_core::Entry {
        reply: mainstem_core::Span::new(3, 5),
        body: mainstem_core::Span::new(8, 4),
        header_len: 0,
    }];
    let run = Run {
        subject: b"api",
        buffer,
        reply_buffer: buffer,
        entries: &entries,
        shared: None,
    };
    let source = Source {
        account: cluster.node(0).accounts.global().id,
        node: 0,
        worker: 0,
        conn: client.id,
    };
    let forward = |to| cluster.node(0).forward(to, 7, source, &run);
    forward(2).unwrap();
    assert_eq!(forward(9), Err(ForwardError::NotConnected));
    cluster.run_until_idle();
    assert_eq!(recorder.taken(), [(1, true, "7 api reply body".to_owned())]);
    assert!(cluster.node(1).accounts.global().has_interest(b"_INBOX.1"));
    assert!(cluster.node(1).accounts.global().has_named_interest(b"_INBOX.1"));

    while forward(2).is_ok() {}
    assert_eq!(forward(2), Err(ForwardError::Full));
    cluster.unlink(0, 1);
    assert_eq!(forward(2), Err(ForwardError::NotConnected));
}

#[test]
fn stalled_peer_briefly_stalls_publishers_then_drops_messages() {
    let limits = CoreLimits {
        workers: 2,
        peer_queue_bytes: 64 << 10,
        ..CoreLimits::default()
    };
    let cluster = TestCluster::with_limits(2, limits);
    cluster.subscribe(1, 0, "a", None);
    cluster.run_until_idle();
    let client = cluster.connect(0, 0);
    // Retry, because a stall lasts at most 10 ms and may end before it is checked.
    let body = "x".repeat(80 << 10);
    loop {
        cluster.publish(&client, "a", "", &body);
        if cluster.is_stalled(&client) {
            break;
        }
        cluster.take(0, 1);
    }
    cluster.wait_while_stalled(&client);
    let body = "x".repeat(1 << 10);
    (0..200).for_each(|_| cluster.publish(&client, "a", "", &body));
    let traffic = cluster.traffic(0, 1);
    assert!(traffic.pending_bytes < 140 << 10, "{traffic:?}");
    assert!(traffic.dropped_msgs > 50, "{traffic:?}");

    // Interest is never lost: dropped changes trigger a full resync.
    for number in 0..2000 {
        cluster.subscribe(0, 0, &format!("some.filter.{number}"), None);
    }
    assert!(cluster.peer(0, 1).needs_resync());
    assert!(cluster.traffic(0, 1).pending_bytes < 200 << 10);
    cluster.run_until_idle();
    assert_eq!(cluster.traffic(1, 0).interest_entries, 2000);
    cluster.publish(&client, "a", "", "works");
    cluster.run_until_idle();
    assert_eq!(cluster.delivered(1), 1, "the rest was dropped with the queue");
}

#[test]
fn removing_a_peer_frees_its_slot_and_interest() {
    let cluster = TestCluster::new(2);
    let node = cluster.node(0);
    assert!(matches!(node.add_peer(2), Err(PeerError::AlreadyAdded)));
    let mut peers: Vec<_> = (10..25).map(|id| node.add_peer(id).unwrap()).collect();
    assert!(matches!(node.add_peer(25), Err(PeerError::TooMany)));
    let mut inbound = peers[3].inbound_batch();
    inbound.push(&mainstem_core::PeerMessage::Interest(
        mainstem_core::PeerInterest {
            account: "$G",
            filter: b"a",
            queue: None,
            count: 1,
        },
    ));
    inbound.finish(());
    let account = node.accounts.global();
    assert!(account.has_interest(b"a"));
    let client = cluster.connect(0, 0);
    cluster.publish(&client, "a", "r", "x");
    assert_eq!(cluster.no_responders_count(&client), 0);
    peers.remove(3);
    assert!(!account.has_interest(b"a"));
    assert!(node.add_peer(25).is_ok());
    cluster.publish(&client, "a", "r", "x");
    assert_eq!(cluster.no_responders_count(&client), 1);
}

#[test]
fn receipt_is_dropped_when_all_workers_are_done() {
    let cluster = TestCluster::new(2);
    for worker in 0..2 {
        cluster.subscribe(1, worker, "a", None);
    }
    cluster.run_until_idle();
    let client = cluster.connect(0, 0);
    cluster.publish(&client, "a", "", "x");
    struct Receipt(Arc<Mutex<usize>>);
    impl Drop for Receipt {
        fn drop(&mut self) {
            *self.0.lock() += 1;
        }
    }
    let dropped = Arc::new(Mutex::new(0));
    let receiver = cluster.peer(1, 0);
    let mut inbound = receiver.inbound_batch();
    cluster.peer(0, 1).take(&mut |message| inbound.push(message));
    let workers = [cluster.block_worker(1, 0), cluster.block_worker(1, 1)];
    inbound.finish(Receipt(Arc::clone(&dropped)));
    let [first, second] = workers;
    drop(first);
    on_worker(cluster.node(1), 0, |_| ());
    assert_eq!(*dropped.lock(), 0);
    drop(second);
    cluster.run_until_idle();
    assert_eq!(*dropped.lock(), 1);
}
