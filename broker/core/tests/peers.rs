//! Routing and interest exchange between nodes, over links that the tests drive manually.
#![allow(clippy::unwrap_used)]

mod common;

use std::sync::Arc;

use common::cluster::{Group, said};
use common::on_worker;
use mainstem_core::config::CoreLimits;
use mainstem_core::{ForwardError, Forwarded, Injection, PeerError, Run, Source, Tap};
use parking_lot::Mutex;

#[test]
fn a_message_goes_once_to_each_node_that_wants_it() {
    let group = Group::of(3);
    for node in 1..3 {
        for worker in 0..2 {
            group.subscribe(node, worker, "orders.*", None);
            group.subscribe(node, worker, "orders.>", None);
        }
    }
    group.subscribe(2, 0, "other", None);
    group.settle();
    let publisher = group.connect(0, 0);
    group.publish(&publisher, "orders.new", "", "x");
    group.settle();
    for node in 1..3 {
        assert_eq!(group.delivered(node), 4, "each subscription once");
        assert_eq!(group.traffic(0, node).out_msgs, 1, "one message a node");
        assert_eq!(group.traffic(node, 0).in_msgs, 1);
    }
    group.publish(&publisher, "other", "", "x");
    group.settle();
    assert_eq!(
        (group.traffic(0, 1).out_msgs, group.traffic(0, 2).out_msgs),
        (1, 2)
    );
    assert_eq!(
        group.traffic(2, 1).out_msgs,
        0,
        "what came from a node goes to no other"
    );
}

#[test]
fn only_first_and_last_of_a_filter_are_told() {
    let group = Group::of(2);
    let subscribers: Vec<_> = (0..2)
        .flat_map(|worker| (0..10).map(move |_| worker))
        .map(|worker| group.subscribe(0, worker, "a.b", None))
        .collect();
    assert_eq!(group.take(0, 1), ["+ $G a.b"]);
    for subscriber in &subscribers[1..] {
        group.close(subscriber);
    }
    assert!(group.take(0, 1).is_empty());
    group.close(&subscribers[0]);
    assert_eq!(group.take(0, 1), ["- $G a.b"]);
}

#[test]
fn counts_of_a_queue_group_are_told_together() {
    let group = Group::of(2);
    let members: Vec<_> = (0..10)
        .map(|member| group.subscribe(0, member % 2, "q", Some("g")))
        .collect();
    // One update per worker that has members.
    assert_eq!(group.take(0, 1), ["+ $G q g 10", "+ $G q g 10"]);
    group.close(&members[0]);
    assert_eq!(group.take(0, 1), ["+ $G q g 9"]);
    members.iter().for_each(|member| group.close(member));
    let words = group.take(0, 1);
    assert_eq!(words.last().unwrap(), "- $G q g");
}

#[test]
fn a_request_comes_after_the_interest_in_its_answer() {
    let group = Group::of(2);
    group.subscribe(1, 0, "service", None);
    group.settle();
    let client = group.connect(0, 0);
    group.subscribe_more(&client, "_INBOX.1", None);
    group.publish(&client, "service", "_INBOX.1", "q");
    assert_eq!(group.take(0, 1), ["+ $G _INBOX.1", "service _INBOX.1 q"]);
}

#[test]
fn an_answer_finds_its_way_back() {
    let group = Group::of(2);
    group.subscribe(1, 1, "service", None);
    group.settle();
    let client = group.connect(0, 0);
    group.subscribe_more(&client, "_INBOX.1", None);
    group.publish(&client, "service", "_INBOX.1", "q");
    group.settle();
    assert_eq!(group.delivered(1), 1);
    let service = group.connect(1, 1);
    group.publish(&service, "_INBOX.1", "", "a");
    group.settle();
    assert_eq!(group.received(&client), b"a");
    assert_eq!(group.told(&client), 0);
}

#[test]
fn members_of_this_node_are_preferred() {
    let group = Group::of(2);
    let (here, there) = (
        group.subscribe(0, 1, "q", Some("g")),
        group.subscribe(1, 0, "q", Some("g")),
    );
    group.settle();
    let publisher = group.connect(0, 0);
    (0..20).for_each(|_| group.publish(&publisher, "q", "", "x"));
    group.settle();
    assert_eq!(
        (group.received(&here).len(), group.received(&there).len()),
        (20, 0)
    );
    group.close(&here);
    group.publish(&publisher, "q", "", "x");
    group.settle();
    assert_eq!(group.received(&there).len(), 1);
}

#[test]
fn without_members_here_nodes_are_picked_by_their_members() {
    let group = Group::of(3);
    let one = group.subscribe(1, 0, "q", Some("g"));
    let many: Vec<_> = (0..3)
        .map(|member| group.subscribe(2, member % 2, "q", Some("g")))
        .collect();
    group.settle();
    let publisher = group.connect(0, 0);
    (0..4000).for_each(|_| group.publish(&publisher, "q", "", "x"));
    group.settle();
    let (one, many): (usize, usize) = (
        group.received(&one).len(),
        many.iter().map(|member| group.received(member).len()).sum(),
    );
    assert_eq!(one + many, 4000);
    assert!(
        (800..1200).contains(&one),
        "{one} of 4,000 to one of four members"
    );
}

#[test]
fn nobody_anywhere_is_told_at_once() {
    let group = Group::of(2);
    let client = group.connect(0, 0);
    group.publish(&client, "nobody", "r", "x");
    assert_eq!(group.told(&client), 1);
    assert!(group.take(0, 1).is_empty());
}

#[test]
fn nobody_at_the_node_that_wanted_it_is_told_to_the_publisher() {
    let group = Group::of(2);
    let plain = group.subscribe(1, 0, "plain", None);
    let member = group.subscribe(1, 1, "queue", Some("g"));
    group.settle();
    let client = group.connect(0, 1);
    // The publisher's node has not learned of the unsubscribes yet.
    group.close(&plain);
    group.close(&member);
    group.publish(&client, "plain", "r", "x");
    group.publish(&client, "queue", "r", "x");
    group.publish(&client, "plain", "", "no reply");
    assert_eq!(group.told(&client), 0);
    group.settle();
    assert_eq!(group.told(&client), 2);
    group.publish(&client, "plain", "r", "x");
    assert_eq!(group.told(&client), 3, "now it is known here");
}

#[test]
fn who_was_answered_is_not_told_that_a_queue_group_is_empty() {
    let group = Group::of(2);
    let member = group.subscribe(1, 0, "q", Some("g"));
    let plain = group.subscribe(0, 1, "q", None);
    group.settle();
    let client = group.connect(0, 0);
    group.close(&member);
    group.publish(&client, "q", "r", "x");
    group.settle();
    assert_eq!((group.received(&plain), group.told(&client)), (b"x".to_vec(), 0));
}

#[test]
fn a_member_that_left_is_replaced_by_another_of_its_node_only() {
    let group = Group::of(3);
    let [leaves, stays] = [0, 1].map(|worker| group.subscribe(1, worker, "q", Some("g")));
    let other = group.subscribe(1, 0, "r", Some("g"));
    let elsewhere = group.subscribe(2, 0, "r", Some("g"));
    group.settle();
    let client = group.connect(0, 0);
    for subject in ["q", "r"] {
        (0..50).for_each(|_| group.publish(&client, subject, "reply", "x"));
    }
    // The workers process the unsubscribes before the messages, which were routed while the subscriptions still existed.
    let held = [group.hold(1, 0), group.hold(1, 1)];
    group.close_soon(&leaves);
    group.close_soon(&other);
    group.carry(0, 1);
    drop(held);
    group.settle();
    assert_eq!(group.received(&stays).len(), 50);
    let found = group.received(&elsewhere).len();
    assert!((1..50).contains(&found));
    assert_eq!(
        group.told(&client),
        50 - found,
        "one that left has none of its node, and no other node is asked"
    );
}

#[test]
fn a_subscriber_that_refuses_counts_as_nobody() {
    let group = Group::of(2);
    let client = group.connect(0, 0);
    let subscriber = group.subscribe(1, 0, "once", None);
    group.limit(&subscriber, 1);
    group.settle();
    // Both messages are in flight before the first one ends the subscription.
    group.publish(&client, "once", "r", "1");
    group.publish(&client, "once", "r", "2");
    group.settle();
    assert_eq!(group.received(&subscriber), b"1");
    assert_eq!(group.told(&client), 1);
}

#[test]
fn what_a_node_wants_goes_with_its_link_and_comes_back_with_it() {
    let group = Group::of(2);
    group.subscribe(1, 0, "a", None);
    group.subscribe(1, 0, "q", Some("g"));
    group.settle();
    let client = group.connect(0, 0);
    assert_eq!(group.traffic(0, 1).wanted, 2);
    group.cut(0, 1);
    assert_eq!(group.traffic(0, 1).wanted, 0);
    for subject in ["a", "q"] {
        group.publish(&client, subject, "r", "lost");
    }
    assert_eq!(group.told(&client), 2);
    // Interest added while the link was down is sent when it reopens.
    group.subscribe(1, 1, "b", None);
    group.join(0, 1);
    group.settle();
    for subject in ["a", "q", "b"] {
        group.publish(&client, subject, "r", "x");
    }
    group.settle();
    assert_eq!(group.told(&client), 2);
    assert_eq!(group.delivered(1), 3);
}

#[test]
fn accounts_stay_apart() {
    let group = Group::of(2);
    let (a, b) = (group.connect_as(1, 0, "A"), group.connect_as(1, 0, "B"));
    group.subscribe_more(&a, "x", None);
    group.subscribe_more(&b, "x", None);
    group.settle();
    // The publisher's node learns of the account only from its peer.
    let publisher = group.connect_as(0, 0, "B");
    group.publish(&publisher, "x", "", "1");
    group.settle();
    assert_eq!((group.received(&a).len(), group.received(&b).len()), (0, 1));
}

#[test]
fn injections_go_to_peers_too() {
    let group = Group::of(2);
    let inbox = group.subscribe(1, 0, "inbox", None);
    let member = group.subscribe(1, 1, "work", Some("g"));
    group.settle();
    let mut injection = Injection::new(&group.node(0).accounts.global());
    injection.push(b"inbox", b"orders.new", b"", b"", b"d");
    injection.push(b"work", b"work", b"", b"", b"w");
    injection.push(b"nowhere", b"nowhere", b"", b"", b"");
    assert_eq!(group.node(0).inject(injection).reached, 2);
    group.settle();
    assert_eq!(
        (group.received(&inbox), group.received(&member)),
        (b"d".to_vec(), b"w".to_vec())
    );
}

/// Records the runs that it receives as a tap or forward receiver.
#[derive(Default)]
struct Keeper {
    shared: bool,
    taken: Mutex<Vec<(u64, bool, String)>>,
}

impl Keeper {
    fn keep(&self, source: Source, what: String) {
        self.taken.lock().push((source.node, source.conn != 0, what));
    }

    fn taken(&self) -> Vec<(u64, bool, String)> {
        std::mem::take(&mut self.taken.lock())
    }
}

impl Tap for Keeper {
    fn take(&self, source: Source, run: &Run<'_>) {
        self.keep(source, said(run));
    }

    fn is_shared(&self) -> bool {
        self.shared
    }
}

impl Forwarded for Keeper {
    fn take(&self, source: Source, channel: u8, run: &Run<'_>) {
        self.keep(source, format!("{channel} {}", said(run)));
    }
}

#[test]
fn shared_taps_take_what_is_published_elsewhere() {
    let group = Group::of(2);
    let keepers: Vec<_> = [true, true, false]
        .map(|shared| Keeper {
            shared,
            ..Keeper::default()
        })
        .into_iter()
        .map(Arc::new)
        .collect();
    for (at, node) in [0, 1, 1].into_iter().enumerate() {
        let tap = Arc::clone(&keepers[at]) as Arc<dyn Tap>;
        group
            .node(node)
            .accounts
            .global()
            .add_tap(b"$SYS.REQ.>", tap)
            .unwrap();
    }
    group.settle();
    let client = group.connect(0, 0);
    group.publish(&client, "$SYS.REQ.PING", "r", "x");
    group.settle();
    let said = "$SYS.REQ.PING r x".to_owned();
    assert_eq!(keepers[0].taken(), [(0, true, said.clone())]);
    assert_eq!(keepers[1].taken(), [(1, true, said.clone())]);
    assert!(
        keepers[2].taken().is_empty(),
        "it takes what is published at its node"
    );
    assert_eq!(group.told(&client), 0);

    // Injected messages reach taps only if the injection is marked as captured.
    for captured in [false, true] {
        let mut injection = Injection::new(&group.node(0).accounts.global());
        if captured {
            injection = injection.captured();
        }
        injection.push(b"$SYS.REQ.PING", b"$SYS.REQ.PING", b"r", b"", b"x");
        group.node(0).inject(injection);
        group.settle();
        assert_eq!(keepers[1].taken().len(), usize::from(captured));
    }
}

#[test]
fn what_is_forwarded_comes_behind_earlier_interest() {
    let group = Group::of(2);
    let keeper = Arc::new(Keeper::default());
    group
        .node(1)
        .set_forwarded(Arc::clone(&keeper) as Arc<dyn Forwarded>);
    let client = group.connect(0, 0);
    group.subscribe_more(&client, "_INBOX.1", None);
    let buffer = b"apireplybody";
    let entries = [mainstem_core::Entry {
        reply: mainstem_core::Span::new(3, 5),
        body: mainstem_core::Span::new(8, 4),
        header_len: 0,
    }];
    let run = Run {
        subject: b"api",
        buffer,
        names: buffer,
        entries: &entries,
        shared: None,
    };
    let source = Source {
        account: group.node(0).accounts.global().id,
        node: 0,
        worker: 0,
        conn: client.id,
    };
    let forward = |to| group.node(0).forward(to, 7, source, &run);
    forward(2).unwrap();
    assert_eq!(forward(9), Err(ForwardError::NotConnected));
    group.settle();
    assert_eq!(keeper.taken(), [(1, true, "7 api reply body".to_owned())]);
    assert!(group.node(1).accounts.global().has_interest(b"_INBOX.1"));
    assert!(group.node(1).accounts.global().has_named_interest(b"_INBOX.1"));

    while forward(2).is_ok() {}
    assert_eq!(forward(2), Err(ForwardError::Full));
    group.cut(0, 1);
    assert_eq!(forward(2), Err(ForwardError::NotConnected));
}

#[test]
fn a_deaf_peer_holds_publishers_back_for_a_while_and_then_loses_messages() {
    let limits = CoreLimits {
        workers: 2,
        peer_queue_bytes: 64 << 10,
        ..CoreLimits::default()
    };
    let group = Group::limited(2, limits);
    group.subscribe(1, 0, "a", None);
    group.settle();
    let client = group.connect(0, 0);
    // Retry, because a stall lasts at most 10 ms and may end before it is checked.
    let body = "x".repeat(80 << 10);
    loop {
        group.publish(&client, "a", "", &body);
        if group.is_stalled(&client) {
            break;
        }
        group.take(0, 1);
    }
    group.wait_while_stalled(&client);
    let body = "x".repeat(1 << 10);
    (0..200).for_each(|_| group.publish(&client, "a", "", &body));
    let traffic = group.traffic(0, 1);
    assert!(traffic.pending_bytes < 140 << 10, "{traffic:?}");
    assert!(traffic.dropped_msgs > 50, "{traffic:?}");

    // Interest is never lost: dropped changes trigger a full resync.
    for number in 0..2000 {
        group.subscribe(0, 0, &format!("some.filter.{number}"), None);
    }
    assert!(group.peer(0, 1).is_lost());
    assert!(group.traffic(0, 1).pending_bytes < 200 << 10);
    group.settle();
    assert_eq!(group.traffic(1, 0).wanted, 2000);
    group.publish(&client, "a", "", "works");
    group.settle();
    assert_eq!(group.delivered(1), 1, "the rest was dropped with the queue");
}

#[test]
fn a_place_is_given_again_when_nothing_is_left_of_who_had_it() {
    let group = Group::of(2);
    let node = group.node(0);
    assert!(matches!(node.add_peer(2), Err(PeerError::Known)));
    let mut peers: Vec<_> = (10..25).map(|id| node.add_peer(id).unwrap()).collect();
    assert!(matches!(node.add_peer(25), Err(PeerError::TooMany)));
    let mut arrival = peers[3].arrival();
    arrival.take(&mainstem_core::PeerMessage::Wanted(mainstem_core::Wanted {
        account: "$G",
        filter: b"a",
        queue: None,
        count: 1,
    }));
    arrival.finish(());
    let account = node.accounts.global();
    assert!(account.has_interest(b"a"));
    let client = group.connect(0, 0);
    group.publish(&client, "a", "r", "x");
    assert_eq!(group.told(&client), 0);
    peers.remove(3);
    assert!(!account.has_interest(b"a"));
    assert!(node.add_peer(25).is_ok());
    group.publish(&client, "a", "r", "x");
    assert_eq!(group.told(&client), 1);
}

#[test]
fn receipts_come_back_when_all_workers_are_done() {
    let group = Group::of(2);
    for worker in 0..2 {
        group.subscribe(1, worker, "a", None);
    }
    group.settle();
    let client = group.connect(0, 0);
    group.publish(&client, "a", "", "x");
    struct Receipt(Arc<Mutex<usize>>);
    impl Drop for Receipt {
        fn drop(&mut self) {
            *self.0.lock() += 1;
        }
    }
    let dropped = Arc::new(Mutex::new(0));
    let receiver = group.peer(1, 0);
    let mut arrival = receiver.arrival();
    group.peer(0, 1).take(&mut |message| arrival.take(message));
    let workers = [group.hold(1, 0), group.hold(1, 1)];
    arrival.finish(Receipt(Arc::clone(&dropped)));
    let [first, second] = workers;
    drop(first);
    on_worker(group.node(1), 0, |_| ());
    assert_eq!(*dropped.lock(), 0);
    drop(second);
    group.settle();
    assert_eq!(*dropped.lock(), 1);
}
