//! Behaviour at the core's limits.

use std::cell::Cell;
use std::rc::Rc;

use mainstem_core::config::CoreLimits;
use mainstem_core::{BufferPool, ConnIo, DisconnectReason, Node, Outbound, SubscribeError};

use crate::common::{connect, connect_to, on_worker};

/// Runs `work` on the only worker of a new node.
fn on_single_worker(limits: CoreLimits, work: impl FnOnce(&Rc<mainstem_core::Worker>) + Send + 'static) {
    let node = Node::new(CoreLimits { workers: 1, ..limits });
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let threads = node.start(|_| {}, stopping).unwrap();
    on_worker(&node, 0, work);
    stop.send_replace(true);
    for thread in threads {
        thread.join().unwrap();
    }
}

#[test]
fn filter_depth_is_limited() {
    on_single_worker(CoreLimits::default(), |worker| {
        let conn = connect(worker);
        let deep = |tokens: usize| vec!["a"; tokens].join(".");
        assert_eq!(worker.subscribe(&conn, deep(2048).as_bytes(), None, b"1"), Ok(()));
        assert_eq!(
            worker.subscribe(&conn, deep(2049).as_bytes(), None, b"2"),
            Err(SubscribeError::BadSubject)
        );
    });
}

#[test]
fn queue_groups_per_filter_are_limited() {
    on_single_worker(CoreLimits::default(), |worker| {
        let conn = connect(worker);
        let group = |index: usize| format!("group{index}");
        for index in 0..1024 {
            let name = group(index);
            assert_eq!(
                worker.subscribe(&conn, b"a", Some(name.as_bytes()), name.as_bytes()),
                Ok(())
            );
        }
        let refused = worker.subscribe(&conn, b"a", Some(b"one more"), b"x");
        assert_eq!(refused, Err(SubscribeError::GroupLimit));
        assert_eq!(worker.subscribe(&conn, b"a", Some(b"group7"), b"member"), Ok(()));
        assert_eq!(worker.subscribe(&conn, b"b", Some(b"one more"), b"y"), Ok(()));
    });
}

#[test]
fn many_subscriptions_are_withdrawn_in_steps() {
    const COUNT: usize = 5000;
    let node = Node::new(CoreLimits {
        workers: 1,
        ..CoreLimits::default()
    });
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let threads = node.start(|_| {}, stopping).unwrap();
    let remaining = |worker: &Rc<mainstem_core::Worker>| {
        let account = worker.node().accounts.global();
        let has_interest = |index: &usize| account.interest.has_subscribers(format!("s.{index}").as_bytes());
        (0..COUNT).filter(has_interest).count()
    };
    let mut left = on_worker(&node, 0, move |worker| {
        let conn = connect(worker);
        for index in 0..COUNT {
            let subject = format!("s.{index}");
            worker
                .subscribe(&conn, subject.as_bytes(), None, subject.as_bytes())
                .unwrap();
        }
        worker.detach(&conn);
        remaining(worker)
    });
    assert!(left > COUNT / 2, "{left}");
    // At least one step runs before each call.
    while left > 0 {
        let before = std::mem::replace(&mut left, on_worker(&node, 0, remaining));
        assert!(left < before);
    }
    stop.send_replace(true);
    for thread in threads {
        thread.join().unwrap();
    }
}

/// A socket that never accepts data.
struct BlockedSocket(Rc<Cell<Option<DisconnectReason>>>);

impl ConnIo for BlockedSocket {
    fn flush(&self, _out: &mut Outbound, _pool: &mut BufferPool) {}

    fn disconnect(&self, reason: DisconnectReason) {
        self.0.set(Some(reason));
    }

    fn no_responders(&self, _subject: &[u8], _reply: &[u8]) {}
}

#[test]
fn protocol_responses_count_towards_the_pending_limit() {
    on_single_worker(
        CoreLimits {
            max_pending_bytes: 64 << 10,
            ..CoreLimits::default()
        },
        |worker| {
            let reason = Rc::new(Cell::new(None));
            let conn = connect_to(worker, Box::new(BlockedSocket(Rc::clone(&reason))));
            for _ in 0..(64 << 10) / 8 {
                worker.enqueue(&conn, |out| out.extend_from_slice(b"-ERR x\r\n"));
            }
            assert_eq!(reason.get(), None);
            worker.enqueue(&conn, |out| out.push(b'x'));
            assert_eq!(
                reason.get(),
                Some(DisconnectReason::PendingBytes {
                    pending_bytes: (64 << 10) + 1
                })
            );
            assert!(conn.is_closed());
        },
    );
}
