//! Taps and injections.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use mainstem_core::config::CoreLimits;
use mainstem_core::{
    BackpressureGate, BufferPool, Collector, Conn, ConnIo, DisconnectReason, ImportContext, Injection, Node,
    Outbound, Publisher, Run, Source, Tap, Worker,
};
use parking_lot::Mutex;

use crate::common::{connect, connect_to, on_worker};

/// A tap that records its messages.
#[derive(Default)]
struct RecordingTap {
    taken: Mutex<Vec<(u64, String)>>,
    full: AtomicBool,
}

impl Tap for RecordingTap {
    fn take(&self, source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        let mut taken = self.taken.lock();
        for entry in run.entries {
            let text = [run.subject, run.reply(entry), run.body(entry)].map(String::from_utf8_lossy);
            taken.push((source.conn, text.join(" ")));
        }
    }

    fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }
}

impl RecordingTap {
    fn texts(&self) -> Vec<String> {
        let taken = self.taken.lock();
        taken.iter().map(|(_, text)| text.clone()).collect()
    }
}

/// Records a connection's output and its number of "no responders" notices.
#[derive(Clone, Default)]
struct Received {
    bytes: Arc<Mutex<Vec<u8>>>,
    no_responders: Rc<Cell<usize>>,
}

impl ConnIo for Received {
    fn flush(&self, out: &mut Outbound, pool: &mut BufferPool) {
        while out.pending() > 0 {
            let front = out.front().to_vec();
            self.bytes.lock().extend_from_slice(&front);
            out.advance(front.len(), pool);
        }
    }

    fn disconnect(&self, reason: DisconnectReason) {
        panic!("cut: {reason:?}");
    }

    fn no_responders(&self, _subject: &[u8], _reply: &[u8]) {
        self.no_responders.set(self.no_responders.get() + 1);
    }
}

struct RunningNode {
    node: Arc<Node>,
    stop: tokio::sync::watch::Sender<bool>,
    threads: Vec<std::thread::JoinHandle<()>>,
}

fn start(workers: usize) -> RunningNode {
    let node = Node::new(CoreLimits {
        workers,
        max_pending_bytes: 64 << 10,
        ..CoreLimits::default()
    });
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let threads = node.start(|_| {}, stopping).unwrap();
    RunningNode { node, stop, threads }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
    }
}

/// Publishes with a reply subject.
fn request(worker: &Worker, conn: &Rc<Conn>, subject: &str) {
    let buffer = format!("{subject}replybody");
    let (name, rest) = buffer.as_bytes().split_at(subject.len());
    let mut publisher = Publisher::new(worker, conn, buffer.as_bytes(), None);
    publisher.publish(name, &rest[..5], 0, &rest[5..]).unwrap();
    drop(publisher);
    worker.finish_batch();
}

#[test]
fn a_tap_takes_each_message_once_and_counts_as_a_responder() {
    let running = start(1);
    let node = Arc::clone(&running.node);
    on_worker(&running.node, 0, move |worker| {
        let account = node.accounts.global();
        let received = Received::default();
        let conn = connect_to(worker, Box::new(received.clone()));
        request(worker, &conn, "orders.new");
        assert_eq!(received.no_responders.get(), 1);

        let recorder = Arc::new(RecordingTap::default());
        let ids: Vec<_> = ["orders.*", "orders.>", ">"]
            .iter()
            .map(|filter| account.add_tap(filter.as_bytes(), Arc::clone(&recorder) as Arc<dyn Tap>))
            .collect();
        request(worker, &conn, "orders.new");
        assert_eq!(recorder.texts(), ["orders.new reply body"]);
        assert_eq!(recorder.taken.lock()[0].0, conn.id());
        assert_eq!(received.no_responders.get(), 1);
        assert!(!account.has_interest(b"orders.new"), "a tap is not a subscriber");

        for id in ids {
            account.remove_tap(&id.unwrap());
        }
        request(worker, &conn, "orders.new");
        assert_eq!(recorder.texts().len(), 1);
        assert_eq!(received.no_responders.get(), 2);
        assert!(account.add_tap(b"a..b", recorder).is_none());
    });
}

#[test]
fn full_tap_stalls_its_publisher() {
    let running = start(1);
    let node = Arc::clone(&running.node);
    on_worker(&running.node, 0, move |worker| {
        let recorder = Arc::new(RecordingTap::default());
        let tap = Arc::clone(&recorder) as Arc<dyn Tap>;
        node.accounts.global().add_tap(b"a", tap).unwrap();
        let conn = connect(worker);
        request(worker, &conn, "a");
        assert!(!worker.is_stalled(&conn));
        recorder.full.store(true, Ordering::Relaxed);
        request(worker, &conn, "b");
        assert!(!worker.is_stalled(&conn), "it publishes elsewhere");
        request(worker, &conn, "a");
        assert!(worker.is_stalled(&conn));
        recorder.full.store(false, Ordering::Relaxed);
        assert!(!worker.is_stalled(&conn));
        assert_eq!(recorder.texts().len(), 2, "what came was taken");
    });
}

/// A tap that logs each subject, and whose collector logs each flush.
struct CollectingTap(Arc<dyn Collector>, Log);

type Log = Arc<Mutex<Vec<String>>>;

struct LoggingCollector(Log);

impl Tap for CollectingTap {
    fn take(&self, _source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        self.1.lock().push(String::from_utf8_lossy(run.subject).into());
    }

    fn collector(&self) -> Option<&Arc<dyn Collector>> {
        Some(&self.0)
    }
}

impl Collector for LoggingCollector {
    fn flush(&self) {
        self.0.lock().push("on".into());
    }
}

#[test]
fn collector_is_flushed_before_other_taps_and_at_batch_end() {
    let running = start(1);
    let node = Arc::clone(&running.node);
    on_worker(&running.node, 0, move |worker| {
        let log = Log::default();
        let collector: Arc<dyn Collector> = Arc::new(LoggingCollector(Arc::clone(&log)));
        let account = node.accounts.global();
        for filter in [b"one", b"two"] {
            let tap = Arc::new(CollectingTap(Arc::clone(&collector), Arc::clone(&log)));
            account.add_tap(filter, tap).unwrap();
        }
        let recorder = Arc::new(RecordingTap::default());
        account
            .add_tap(b"other", Arc::clone(&recorder) as Arc<dyn Tap>)
            .unwrap();
        let taken = || std::mem::take(&mut *log.lock()).join(" ");
        let conn = connect(worker);
        let mut publisher = Publisher::new(worker, &conn, b"onetwoother", None);
        for subject in [&b"one"[..], b"two", b"one"] {
            publisher.publish(subject, b"", 0, b"").unwrap();
        }
        publisher.end_run();
        assert_eq!(taken(), "one two one");
        publisher.publish(b"other", b"", 0, b"").unwrap();
        publisher.end_run();
        assert_eq!((taken().as_str(), recorder.texts().len()), ("on", 1));
        publisher.publish(b"two", b"", 0, b"").unwrap();
        drop(publisher);
        worker.finish_batch();
        assert_eq!(taken(), "two on");
        worker.finish_batch();
        assert_eq!(taken(), "");

        let mut injection = Injection::new(&account).deliver_to_taps();
        injection.push(b"one", b"one", b"", b"", b"");
        node.inject(injection);
        assert_eq!(taken(), "one on", "nothing stays behind on other threads");
    });
}

#[test]
fn injected_messages_reach_subscriptions_of_all_workers_in_order() {
    let running = start(2);
    for worker in 0..2 {
        on_worker(&running.node, worker, |worker| {
            worker
                .subscribe(&connect(worker), b"inbox.*", None, b"1")
                .unwrap();
            for group in [b"g", b"h"] {
                worker
                    .subscribe(&connect(worker), b"work", Some(group), b"2")
                    .unwrap();
            }
        });
    }
    let account = running.node.accounts.global();
    assert!(account.has_interest(b"inbox.7") && account.has_interest(b"work"));
    assert!(!account.has_interest(b"inbox"));

    let recorder = Arc::new(RecordingTap::default());
    let tap = Arc::clone(&recorder) as Arc<dyn Tap>;
    account.add_tap(b">", tap).unwrap();
    let mut injection = Injection::new(&account);
    assert!(injection.is_empty());
    for number in 0..100 {
        let reply = format!("ack.{number}");
        injection.push(b"inbox.1", b"orders.new", reply.as_bytes(), b"", b"x");
        injection.push(b"work", b"work", b"", b"", b"yy");
    }
    injection.push(b"nowhere", b"nowhere", b"", b"", b"");
    let injected = running.node.inject(injection);
    assert_eq!(
        (injected.messages_with_recipients, injected.is_queue_full),
        (200, false)
    );
    assert!(recorder.texts().is_empty(), "not captured");

    let mut plain = Vec::new();
    let mut members = 0;
    for worker in 0..2 {
        let (messages, bytes) = on_worker(&running.node, worker, |worker| {
            let all = worker.conns().into_iter().map(|conn| conn.traffic());
            let (plain, members): (Vec<_>, Vec<_>) = all.partition(|traffic| traffic.out_bytes == 100);
            (
                plain.len(),
                members.iter().map(|traffic| traffic.out_msgs).sum::<u64>(),
            )
        });
        plain.push(messages);
        members += bytes;
    }
    assert_eq!(members, 200, "each group once");
    assert_eq!(plain, [1, 1]);

    let mut injection = Injection::new(&account).deliver_to_taps();
    injection.push(b"api.x", b"api.x", b"r", b"h", b"b");
    assert_eq!(running.node.inject(injection).messages_with_recipients, 1);
    assert_eq!(recorder.texts(), ["api.x r hb"]);
    assert_eq!(recorder.taken.lock()[0].0, 0);
}

#[test]
fn injected_sibling_subjects_reach_their_own_subscribers() {
    let running = start(2);
    let wanted = [
        (0, &b"all.*"[..], None),
        (0, b"some.*", None),
        (1, b"some.2", None),
        (1, b"*.other.3", None),
        (1, b"work.*", Some(&b"g"[..])),
    ];
    for (worker, filter, group) in wanted {
        on_worker(&running.node, worker, move |worker| {
            worker.subscribe(&connect(worker), filter, group, b"1").unwrap();
        });
    }
    let account = running.node.accounts.global();
    let recorder = Arc::new(RecordingTap::default());
    let tap = Arc::clone(&recorder) as Arc<dyn Tap>;
    account.add_tap(b"kept.*", tap).unwrap();
    let mut injection = Injection::new(&account).deliver_to_taps();
    for parent in ["all", "none", "some", "an.other", "work", "kept"] {
        for last in 1..=3 {
            let subject = format!("{parent}.{last}");
            injection.push(subject.as_bytes(), subject.as_bytes(), b"", b"", b"x");
        }
    }
    assert_eq!(running.node.inject(injection).messages_with_recipients, 13);
    assert_eq!(recorder.texts().len(), 3);
    let got = [0, 1].map(|worker| {
        on_worker(&running.node, worker, |worker| {
            let conns = worker.conns().into_iter();
            conns.map(|conn| conn.traffic().out_msgs).sum::<u64>()
        })
    });
    assert_eq!(got, [6, 5]);
}

#[test]
fn shared_and_copied_bodies_stay_in_order() {
    let running = start(1);
    let node = Arc::clone(&running.node);
    let bytes = on_worker(&running.node, 0, move |worker| {
        let received = Received::default();
        let conn = connect_to(worker, Box::new(received.clone()));
        worker.subscribe(&conn, b"a", None, b"1").unwrap();
        let account = node.accounts.global();
        let mut injection = Injection::new(&account);
        let large = Bytes::from(vec![b'z'; 20_000]);
        injection.push(b"a", b"s", b"", b"h1", b"first");
        injection.push_shared(b"a", b"s", b"reply", 2, &large);
        injection.push(b"a", b"s", b"", b"", b"last");
        assert!(injection.size_bytes() > 20_000);
        node.inject(injection);
        received.bytes
    });
    on_worker(&running.node, 0, |worker| worker.finish_batch());
    let bytes = std::mem::take(&mut *bytes.lock());
    let expected = [&b"h1first"[..], &vec![b'z'; 20_000], b"last"].concat();
    assert!(bytes == expected);
}

/// A socket that never accepts data.
struct BlockedSocket;

impl ConnIo for BlockedSocket {
    fn flush(&self, _out: &mut Outbound, _pool: &mut BufferPool) {}
    fn disconnect(&self, _reason: DisconnectReason) {}
    fn no_responders(&self, _subject: &[u8], _reply: &[u8]) {}
}

#[test]
fn slow_recipient_closes_the_backpressure_gate() {
    let running = start(1);
    on_worker(&running.node, 0, |worker| {
        let conn = connect_to(worker, Box::new(BlockedSocket));
        worker.subscribe(&conn, b"a", None, b"1").unwrap();
    });
    let account = running.node.accounts.global();
    let gate = BackpressureGate::new();
    for (bytes, open) in [(20 << 10, true), (20 << 10, true), (30 << 10, false)] {
        let mut injection = Injection::new(&account).with_gate(&gate);
        injection.push(b"a", b"a", b"", b"", &vec![0; bytes]);
        running.node.inject(injection);
        on_worker(&running.node, 0, |_| ());
        assert_eq!(gate.is_open(), open);
    }
}
