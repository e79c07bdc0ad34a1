//! Model-checks the inbox with loom, whose primitives explore all schedules.

#[allow(
    clippy::duplicate_mod,
    reason = "the same source, with the primitives of this module"
)]
#[allow(dead_code, reason = "the model covers only sending and receiving")]
#[path = "protocol.rs"]
mod protocol;

use loom::sync::Arc;
use loom::sync::atomic::{AtomicUsize, Ordering};
use protocol::Inbox;

/// Adapts loom's `AtomicWaker`, whose `register` takes the waker by value.
struct AtomicWaker(loom::future::AtomicWaker);

impl AtomicWaker {
    fn new() -> Self {
        Self(loom::future::AtomicWaker::new())
    }

    fn register(&self, waker: &std::task::Waker) {
        self.0.register_by_ref(waker);
    }

    fn wake(&self) {
        self.0.wake();
    }
}

/// Stands in for crossbeam's lock-free queue, which is tested upstream. The model checks only the protocol around it.
struct Queue<T>(loom::sync::Mutex<std::collections::VecDeque<T>>);

impl<T> Queue<T> {
    fn new() -> Self {
        Self(loom::sync::Mutex::new(std::collections::VecDeque::new()))
    }

    fn push(&self, item: T) {
        self.0.lock().expect("queue").push_back(item);
    }

    fn pop(&self) -> Option<T> {
        self.0.lock().expect("queue").pop_front()
    }
}

/// Preemption bound per schedule. Most concurrency bugs need only a few (CHESS, Musuvathi and Qadeer).
const PREEMPTIONS: usize = 3;

/// No schedule of two senders and a receiver loses an item or a wake-up.
#[test]
fn nothing_is_lost() {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(PREEMPTIONS);
    model.check(|| {
        let inbox = Arc::new(Inbox::default());
        let senders: Vec<_> = (0..2)
            .map(|item| {
                let inbox = Arc::clone(&inbox);
                loom::thread::spawn(move || inbox.send(item, 1))
            })
            .collect();
        let mut sum = 0;
        for _ in 0..2 {
            sum += loom::future::block_on(std::future::poll_fn(|cx| inbox.poll_recv(cx))) + 1;
        }
        for sender in senders {
            sender.join().expect("sender");
        }
        assert_eq!(sum, 3);
        assert_eq!(inbox.waiting_bytes(), 0);
    });
}
