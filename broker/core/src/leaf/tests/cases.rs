//! Tests of leaf links, each for a single behavior.

use super::*;
use crate::imports::DropReason;
use crate::leaf::deliver::split_delivery;
use crate::leaf::remote::Announcement;

#[test]
fn a_request_follows_the_interest_in_its_reply() {
    let cluster = Cluster::new(2);
    let mut link = cluster.link(0, 0, hub_of("x"));
    link.wants("service", None, 1);
    cluster.settle();
    link.filters();
    for (node, worker) in [(0, 0), (0, 1), (1, 0)] {
        let (client, inbox) = (cluster.client(node, worker), format!("inbox.{node}.{worker}"));
        client.subscribe(&inbox, None);
        client.publish("service", &inbox, "");
        cluster.settle();
        assert_eq!(
            link.client.lines(),
            [format!("LS {inbox} - 1"), format!("service|{inbox}|")]
        );
    }
}

#[test]
fn a_burst_of_changes_is_coalesced() {
    let cluster = Cluster::new(1);
    let mut link = cluster.link(0, 0, hub_of("x"));
    let client = cluster.client(0, 1);
    (0..8000).for_each(|number| client.subscribe(&format!("passing.{number}"), None));
    for subscription in client.conn.all_subscriptions() {
        client.worker.unsubscribe(&subscription);
    }
    client.subscribe("kept", None);
    cluster.settle();
    assert!(link.client.conn.pending_bytes() < 100);
    assert_eq!(link.filters(), ["kept -"]);
}

#[test]
fn weights_spread_a_group_over_links() {
    let cluster = Cluster::new(1);
    let mut links = [cluster.link(0, 0, hub_of("x")), cluster.link(0, 1, hub_of("y"))];
    links[0].wants("jobs", Some("q"), 1);
    links[1].wants("jobs", Some("q"), 3);
    let client = cluster.client(0, 0);
    (0..1000).for_each(|_| client.publish("jobs", "", ""));
    cluster.settle();
    let [light, heavy] = links.each_mut().map(|link| link.messages().len());
    assert!(
        light + heavy == 1000 && (180..320).contains(&light),
        "{light}, {heavy}"
    );
}

#[test]
fn a_group_gets_a_link_that_may_carry_the_subject() {
    let cluster = Cluster::new(2);
    let mut links = [cluster.link(0, 0, hub_of("x")), cluster.link(1, 1, hub_of("y"))];
    links[0].wants("jobs.*", Some("q"), 1_000_000);
    links[1].wants("jobs.*", Some("q"), 1);
    let mut rules = Rules::default();
    for denied in ["jobs.a", "jobs.b"] {
        rules.outgoing.deny = vec![denied.into()];
        links[0].link.set_rules(&links[0].client.worker, &rules);
        cluster.settle();
        for (node, worker) in [(0, 0), (0, 1), (1, 0)] {
            let client = cluster.client(node, worker);
            ["jobs.a", "jobs.b"]
                .iter()
                .for_each(|subject| client.publish(subject, "", ""));
            cluster.settle();
            let [limited, other] = links.each_mut().map(Link::messages);
            assert!(
                limited.len() + other.len() == 2 && other.contains(&format!("{denied}||q")),
                "{other:?}"
            );
        }
    }
    links[0].client.worker.detach(&links[0].client.conn);
    links[1].wants("jobs.*", Some("q"), 0);
    cluster.settle();
    assert!((0..2).all(|node| !cluster.account(node).has_interest(b"jobs.c")));
}

#[test]
fn rules_apply_to_the_stored_subject_of_a_delivery() {
    let cluster = Cluster::new(1);
    let link = cluster.link(0, 0, Role::Spoke { remote: "hub".into() });
    let mut rules = Rules::default();
    rules.incoming.deny = vec!["door.>".into()];
    link.link.set_rules(&link.client.worker, &rules);
    let client = cluster.client(0, 0);
    client.subscribe(">", None);
    for (inbox, stored) in [
        ("inbox", "door.open"),
        ("$JS.S.a", "door.open"),
        ("inbox", "lamp"),
    ] {
        link.receive(inbox, &format!("$JS.ACK.S.c.1.2.3.4.0@{stored}"), "");
    }
    cluster.settle();
    assert_eq!(client.lines(), ["lamp|$JS.ACK.S.c.1.2.3.4.0|> -"]);
    assert_eq!(link.link.stats().refused, 2);
}

#[test]
fn deliveries_travel_under_their_inbox() {
    const ACK: &str = "$JS.ACK.S@1.c.1.2.3.4.0";
    let cluster = Cluster::new(2);
    let (near, mut far) = (cluster.link(0, 0, hub_of("x")), cluster.link(1, 1, hub_of("y")));
    let (client, store) = (cluster.client(1, 0), Arc::new(Store::default()));
    cluster.account(0).add_tap(b">", Arc::<Store>::clone(&store));
    client.subscribe("inbox", None);
    far.wants("inbox", None, 1);
    cluster.settle();
    near.receive("inbox", &format!("{ACK}@$KV.b.k@1"), "");
    near.receive("inbox", &format!("{ACK}@$MQTT.msgs.a"), "");
    cluster.settle();
    assert_eq!(client.lines(), [format!("$KV.b.k@1|{ACK}|inbox -")]);
    assert_eq!(far.messages(), [format!("inbox|{ACK}@$KV.b.k@1|")]);
    assert_eq!(
        (store.0.load(Ordering::Relaxed), near.link.stats().refused),
        (0, 1)
    );
    assert_eq!(split_delivery(ACK.as_bytes()), None);
}

#[test]
fn rules_apply_to_interest_and_to_each_message() {
    let cluster = Cluster::new(1);
    let mut link = cluster.link(0, 0, Role::Spoke { remote: "hub".into() });
    let list = |allow: &str, deny: &str| SubjectPermission {
        allow: Some(vec![allow.into(), "$SYS.>".into(), "$KV.>".into()]),
        deny: vec![deny.into()],
    };
    let client = cluster.client(0, 1);
    let subjects = [
        "up.open",
        "up.kept",
        "down.open",
        "down.kept",
        "$SYS.x",
        "$KV.b.k",
        "$JS.API.INFO",
    ];
    subjects
        .iter()
        .for_each(|subject| client.subscribe(subject, None));
    link.wants(">", None, 1);
    cluster.settle();
    assert_eq!(
        link.filters(),
        ["down.kept -", "down.open -", "up.kept -", "up.open -"]
    );
    let rules = Rules {
        incoming: list("down.>", "down.kept"),
        outgoing: list("up.>", "up.kept"),
    };
    link.link.set_rules(&link.client.worker, &rules);
    assert_eq!(link.filters(), ["down.open -"]);
    subjects
        .iter()
        .chain(&["$MQTT.msgs.a"])
        .for_each(|subject| link.receive(subject, "", ""));
    cluster.settle();
    assert_eq!(client.lines(), ["down.open||down.open -"]);
    client.worker.unsubscribe_all(&client.conn);
    subjects
        .iter()
        .for_each(|subject| client.publish(subject, "inbox", ""));
    cluster.settle();
    assert_eq!(link.messages(), ["up.open|inbox|"]);
    assert_eq!(client.unanswered.borrow().len(), subjects.len() - 1);
    assert!(!cluster.account(0).has_interest(b"$KV.b.k") && cluster.account(0).has_interest(b"up.open"));
}

#[test]
fn a_loop_is_detected_on_any_node() {
    let cluster = Cluster::new(2);
    let (one, other) = (cluster.link(0, 0, hub_of("x")), cluster.link(1, 0, hub_of("y")));
    let filter = one.client.lines()[0].split(' ').nth(1).unwrap().to_owned();
    one.wants("$LDS.x", None, 1);
    cluster.settle();
    assert!(other.client.lines().contains(&"LS $LDS.x - 1".into()));
    for link in [one, other] {
        let result = link
            .link
            .set_remote_interest(&link.client.worker, filter.as_bytes(), None, 1);
        assert_eq!(result, Err(InterestError::Loop));
    }
}

#[test]
fn a_slow_link_drops_and_stalls_nobody() {
    let cluster = Cluster::new(1);
    let link = cluster.link(0, 0, hub_of("x"));
    link.wants(">", None, 1);
    let (client, subject) = (cluster.client(0, 0), "s".repeat(10_000));
    client.publish("large", "", &"x".repeat(101));
    (0..500).for_each(|_| client.publish(&subject, "", ""));
    assert!(!client.worker.is_stalled(&client.conn) && link.client.conn.pending_bytes() <= 2 << 20);
    let dropped = link.link.stats().dropped;
    assert_eq!(link.client.conn.traffic().out_msgs + dropped, 501);
    assert_eq!(
        cluster.account(0).drops(),
        [(DropReason::LeafFull, dropped - 1), (DropReason::LeafPayload, 1)]
    );
}

#[test]
fn one_link_of_a_cluster_stores() {
    let cluster = Cluster::new(3);
    let store = Arc::new(Store::default());
    let open = |node: usize| {
        cluster
            .account(node)
            .add_tap(b"stored", Arc::<Store>::clone(&store));
        let link = cluster.link(node, node % WORKERS, Role::Spoke { remote: "hub".into() });
        link.wants("up", None, 1);
        link
    };
    let mut links: Vec<_> = (0..3).map(open).collect();
    let active = |links: &[Link]| -> Vec<usize> {
        cluster.settle();
        (0..3)
            .filter(|node| links[*node].link.stats().is_active)
            .collect()
    };
    let stored = |links: &[Link]| {
        links.iter().for_each(|link| link.receive("stored", "", ""));
        store.0.swap(0, Ordering::Relaxed)
    };
    let [first] = active(&links)[..] else { panic!() };
    assert_eq!(stored(&links), 1);
    // The node whose link is down still reaches the hub.
    links[first].client.worker.detach(&links[first].client.conn);
    let [second] = active(&links)[..] else { panic!() };
    cluster.client(first, 0).publish("up", "", "");
    cluster.settle();
    assert_eq!(
        links.iter_mut().flat_map(Link::messages).collect::<Vec<_>>(),
        ["up||"]
    );
    // A new link does not replace the active one, even if their nodes cannot reach each other.
    links[first] = open(first);
    assert_eq!(active(&links), [second]);
    cluster.cut(first, second);
    assert_eq!((active(&links), stored(&links)), (vec![second], 1));
    // A node that is partitioned from its cluster still announces its own subscribers to the hub.
    cluster.client(second, 0).subscribe("live", None);
    cluster.cut(3 - first - second, second);
    assert_eq!((active(&links).len(), stored(&links)), (2, 1));
    assert_eq!(links[second].filters(), ["live -"]);
}

#[test]
fn the_limit_of_remote_interest_counts_tokens() {
    let account = Cluster::new(1).account(0);
    let mut remote = crate::leaf::remote::RemoteInterest::default();
    let tail = ".a".repeat(2000);
    let mut add = |number| {
        let filter = format!("{number}{tail}");
        let entry = Announcement {
            filter: filter.as_bytes(),
            queue: None,
            weight: 1,
        };
        remote.set(&account, entry)
    };
    assert!((0..1000).any(|number| add(number) == Err(InterestError::Limit)));
}
