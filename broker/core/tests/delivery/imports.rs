//! Imports between accounts, on one node and across nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_core::auth::{Guard, Principal};
use mainstem_core::config::{AccountConfig, ExportConfig, ImportConfig, ResponseType, ShareKind};
use mainstem_core::imports::DropReason;
use mainstem_core::limits::Limit;
use mainstem_core::{ImportContext, Injection, Run, Source, Tap};
use parking_lot::Mutex;

use crate::common::cluster::{Client, TestCluster, format_run};

/// Configures account `B` to import `A`'s stream `news.>` with the prefix `a`, and `A`'s services without renaming.
fn configs() -> [AccountConfig; 2] {
    let service = |subject: &str, response_type, response_threshold| ExportConfig {
        kind: ShareKind::Service,
        subject: subject.into(),
        response_type,
        response_threshold,
        ..ExportConfig::default()
    };
    let exports = vec![
        service("once", ResponseType::Singleton, None),
        service("many", ResponseType::Stream, None),
        service("brief", ResponseType::Singleton, Some(Duration::from_nanos(1))),
        service("$JS.API.>", ResponseType::Singleton, None),
        ExportConfig {
            subject: "news.>".into(),
            ..ExportConfig::default()
        },
    ];
    let imports = exports.iter().map(|export| ImportConfig {
        kind: export.kind,
        account: "A".into(),
        subject: export.subject.clone(),
        prefix: (export.kind == ShareKind::Stream).then(|| "a".into()),
        ..ImportConfig::default()
    });
    let importer = AccountConfig {
        name: "B".into(),
        imports: imports.collect(),
        ..AccountConfig::default()
    };
    let exporter = AccountConfig {
        name: "A".into(),
        exports,
        ..AccountConfig::default()
    };
    [exporter, importer]
}

fn start(nodes: usize) -> TestCluster {
    let cluster = TestCluster::new(nodes);
    (0..nodes).for_each(|node| cluster.node(node).accounts.configure(&configs()));
    cluster
}

fn account(cluster: &TestCluster, node: usize, name: &str) -> Arc<Account> {
    cluster.node(node).accounts.get_or_create(name)
}

fn subscriber(
    cluster: &TestCluster,
    (node, worker): (usize, usize),
    account: &'static str,
    filter: &str,
) -> Client {
    let client = cluster.connect_as(node, worker, account);
    cluster.subscribe_more(&client, filter, None);
    client
}

/// An internal subscriber that stands in for a stream, and records each message and the principal that it was sent under.
#[derive(Default)]
struct Recorder {
    runs: Mutex<Vec<String>>,
    principals: Mutex<Vec<Option<String>>>,
    has_requester: AtomicBool,
    is_full: AtomicBool,
    is_api: bool,
}

impl Tap for Recorder {
    fn take(&self, _: Source, import: Option<&ImportContext<'_>>, run: &Run<'_>) {
        self.runs.lock().push(format_run(run));
        self.has_requester.store(
            import.is_some_and(|import| import.requester.is_some()),
            Ordering::Relaxed,
        );
        self.principals
            .lock()
            .push(import.map(|import| import.principal.name().to_owned()));
    }

    fn stores(&self) -> bool {
        !self.is_api
    }

    fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }
}

impl Recorder {
    fn on(account: &Account, filter: &str) -> Arc<Self> {
        Self::default().attach(account, filter)
    }

    fn attach(self, account: &Account, filter: &str) -> Arc<Self> {
        let recorder = Arc::new(self);
        account.add_tap(filter.as_bytes(), Arc::clone(&recorder) as Arc<dyn Tap>);
        recorder
    }

    fn last_reply(&self) -> String {
        self.runs
            .lock()
            .last()
            .unwrap()
            .split(' ')
            .nth(1)
            .unwrap()
            .to_owned()
    }
}

#[test]
fn a_stream_crosses_once_on_its_publishers_node() {
    let cluster = start(3);
    let places = [(0, 0), (0, 1), (1, 0), (2, 1)];
    let subscribers = places.map(|place| subscriber(&cluster, place, "B", "a.news.*"));
    let members = places.map(|(node, worker)| cluster.connect_as(node, worker, "B"));
    members
        .iter()
        .for_each(|member| cluster.subscribe_more(member, "a.>", Some("group")));
    // Peer nodes also get the message in the exporting account, and must not apply the import a second time.
    subscriber(&cluster, (1, 0), "A", ">");
    let stored = [0, 1].map(|node| Recorder::on(&account(&cluster, node, "B"), "a.>"));
    cluster.run_until_idle();
    cluster.publish(&cluster.connect_as(0, 0, "A"), "news.x", "inbox", "1");
    cluster.run_until_idle();
    let mut injection = Injection::new(&account(&cluster, 0, "A"));
    injection.push(b"news.y", b"news.y", b"inbox", b"", b"2");
    injection.push(b"news.z", b"stored", b"$JS.ACK.s", b"", b"3");
    assert_eq!(cluster.node(0).inject(injection).messages_with_recipients, 2);
    cluster.run_until_idle();
    for subscriber in &subscribers {
        assert_eq!(cluster.received(subscriber), b"123");
    }
    assert_eq!(
        members.iter().flat_map(|member| cluster.received(member)).count(),
        3
    );
    assert_eq!(
        *stored[0].runs.lock(),
        ["a.news.x  1", "a.news.y  2"],
        "no reply subjects, no deliveries"
    );
    assert!(stored[1].runs.lock().is_empty());
    assert_eq!(account(&cluster, 0, "A").importers()[4].messages, 3);
}

#[test]
fn interest_and_cached_routes_follow_the_table() {
    let cluster = start(2);
    let exporter = account(&cluster, 0, "A");
    assert!(!exporter.has_interest(b"news.x"));
    let reader = subscriber(&cluster, (1, 0), "B", "a.news.x");
    cluster.run_until_idle();
    assert!(exporter.has_interest(b"news.x") && !exporter.has_interest(b"news.y"));
    let publisher = cluster.connect_as(0, 0, "A");
    for (count, text) in [(2, "1"), (1, "2"), (2, "3")] {
        cluster.node(0).accounts.configure(&configs()[..count]);
        cluster.publish(&publisher, "news.x", "", text);
    }
    cluster.run_until_idle();
    assert_eq!(cluster.received(&reader), b"13");
}

#[test]
fn a_full_importer_drops_but_a_full_exporter_stalls() {
    let cluster = start(1);
    let importer = account(&cluster, 0, "B");
    let taps = [
        Recorder::on(&importer, "a.>"),
        Recorder::on(&account(&cluster, 0, "A"), "once"),
    ];
    taps.iter()
        .for_each(|tap| tap.is_full.store(true, Ordering::Relaxed));
    let publisher = cluster.connect_as(0, 0, "A");
    cluster.publish(&publisher, "news.x", "", "1");
    assert!(!cluster.is_stalled(&publisher) && taps[0].runs.lock().is_empty());
    assert_eq!(importer.drops(), [(DropReason::ImporterFull, 1)]);
    let requester = cluster.connect_as(0, 0, "B");
    cluster.publish(&requester, "once", "", "1");
    assert!(cluster.is_stalled(&requester) && taps[1].runs.lock().len() == 1);

    // A tap learns a service request's sender, so that it can apply backpressure, but never an imported stream's publisher.
    taps[0].is_full.store(false, Ordering::Relaxed);
    cluster.publish(&publisher, "news.x", "", "2");
    assert_eq!(
        taps.map(|tap| tap.has_requester.load(Ordering::Relaxed)),
        [false, true]
    );
}

#[test]
fn responses_return_from_any_node_until_the_request_ends() {
    let cluster = start(3);
    let requests = Recorder::on(&account(&cluster, 0, "A"), "*");
    let requester = subscriber(&cluster, (0, 0), "B", "inbox");
    let responders = [0, 1, 2].map(|node| cluster.connect_as(node, 1, "A"));
    let ask = |subject| {
        cluster.publish(&requester, subject, "inbox", "?");
        cluster.run_until_idle();
        requests.last_reply()
    };
    let respond = |client, reply: &str, text| {
        cluster.publish(client, reply, "", text);
        cluster.run_until_idle();
    };
    let reply = ask("once");
    assert!(
        [0, 1]
            .iter()
            .all(|node| account(&cluster, *node, "A").has_interest(reply.as_bytes()))
    );
    respond(&requester, &reply, "from the wrong account");
    respond(&responders[1], &reply, "a");
    respond(&responders[0], &reply, "a second answer");
    assert!(!account(&cluster, 0, "A").has_interest(reply.as_bytes()));

    respond(&responders[0], &ask("brief"), "late");

    let reply = ask("many");
    let mut changed = configs();
    changed[1].imports[1].share = true;
    (0..3).for_each(|node| cluster.node(node).accounts.configure(&changed));
    respond(&responders[0], &reply, "b");
    let mut injection = Injection::new(&account(&cluster, 2, "A"));
    injection.push(reply.as_bytes(), b"stored", b"$JS.ACK.s", b"", b"c");
    cluster.node(2).inject(injection);
    cluster.run_until_idle();
    respond(&responders[2], &reply, "");
    respond(&responders[2], &reply, "after the end");
    assert_eq!(cluster.received(&requester), b"abc");
    assert_eq!(account(&cluster, 0, "B").pending_replies(), 0);
    assert_eq!(account(&cluster, 0, "A").drops(), [(DropReason::NoRequest, 3)]);

    let reply = ask("many");
    (0..3).for_each(|node| cluster.node(node).accounts.configure(&[]));
    respond(&responders[0], &reply, "after the import was removed");
    assert_eq!(account(&cluster, 0, "A").drops(), [(DropReason::NoRequest, 4)]);
}

#[test]
fn a_request_gets_no_responders_also_if_the_last_one_just_left_another_node() {
    let cluster = start(2);
    let requester = cluster.connect_as(0, 0, "B");
    cluster.publish(&requester, "once", "inbox", "?");
    assert_eq!(cluster.no_responders_count(&requester), 1);
    let responder = subscriber(&cluster, (1, 0), "A", "once");
    cluster.run_until_idle();
    cluster.close(&responder);
    cluster.publish(&requester, "once", "inbox", "?");
    assert_eq!(cluster.no_responders_count(&requester), 1);
    cluster.run_until_idle();
    assert_eq!(cluster.no_responders_count(&requester), 2);
    assert_eq!(account(&cluster, 0, "B").pending_replies(), 0);
}

#[test]
fn unanswered_requests_are_bounded_and_the_newest_survive() {
    let cluster = start(1);
    let requests = Recorder::on(&account(&cluster, 0, "A"), "once");
    let inbox = "i".repeat(64 << 10);
    let requester = subscriber(&cluster, (0, 0), "B", &inbox);
    (0..600).for_each(|_| cluster.publish(&requester, "once", &inbox, "?"));
    assert!((128..=256).contains(&account(&cluster, 0, "B").pending_replies()));
    assert!(Limit::PendingReplies.refusals() > 0);
    cluster.publish(&cluster.connect_as(0, 0, "A"), &requests.last_reply(), "", "a");
    assert_eq!(cluster.received(&requester), b"a");
}

struct OnlyInfo;

impl Guard for OnlyInfo {
    fn permits(&self, principal: &Principal, subject: &[u8], _: &[u8]) -> bool {
        principal.account().name == "A" && subject == b"$JS.API.INFO"
    }
}

#[test]
fn only_guarded_requests_reach_another_accounts_api() {
    let cluster = start(1);
    cluster.node(0).guards.add(Arc::new(OnlyInfo));
    let api = |name| {
        let recorder = Recorder {
            is_api: true,
            ..Recorder::default()
        };
        recorder.attach(&account(&cluster, 0, name), "$JS.API.>")
    };
    let exporters = api("A");
    let requester = cluster.connect_as(0, 0, "B");
    cluster.publish(&requester, "$JS.API.STREAM.DELETE.s", "inbox", "");
    assert_eq!(cluster.no_responders_count(&requester), 1);
    cluster.publish(&requester, "$JS.API.INFO", "$JS.API.STREAM.DELETE.s", "");
    assert_eq!(*exporters.principals.lock(), [Some("$import?B".to_owned())]);

    let importers = api("B");
    cluster.publish(&cluster.connect_as(0, 0, "A"), &exporters.last_reply(), "", "");
    assert!(importers.runs.lock().is_empty(), "a response is not a command");
}
