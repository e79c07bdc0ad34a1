//! Deliveries on behalf of a parked worker.

use std::rc::Rc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;

use mainstem_core::{BufferPool, ConnIo, DisconnectReason, Outbound, Publisher, Worker};

use crate::common::cluster::TestCluster;
use crate::common::{connect, connect_to, on_worker};

const PUBLISHER_THREAD: &str = "worker-0";
const ROUNDS: usize = 2_000;

struct Write {
    thread: String,
    bytes: Vec<u8>,
}

struct Socket(SyncSender<Write>);

impl ConnIo for Socket {
    fn flush(&self, out: &mut Outbound, pool: &mut BufferPool) {
        while out.pending() > 0 {
            let bytes = out.front().to_vec();
            out.advance(bytes.len(), pool);
            let thread = thread::current().name().unwrap().to_owned();
            self.0.send(Write { thread, bytes }).unwrap();
        }
    }

    fn disconnect(&self, reason: DisconnectReason) {
        panic!("cut: {reason:?}");
    }

    fn no_responders(&self, _subject: &[u8], _reply: &[u8]) {}
}

/// A publisher on worker 0 and its subscriber on worker 1.
struct Pair {
    cluster: TestCluster,
    publisher: u64,
    writes: Receiver<Write>,
}

impl Pair {
    fn new(queue: Option<&'static [u8]>, allows_any_thread: bool) -> Self {
        let cluster = TestCluster::new(1);
        let (socket, writes) = mpsc::sync_channel(16);
        on_worker(cluster.node(0), 1, move |worker| {
            let conn = connect_to(worker, Box::new(Socket(socket)));
            if allows_any_thread {
                // SAFETY: `Socket` is `Send`, and the encoder has no state.
                unsafe { conn.allow_any_thread() };
            }
            worker.subscribe(&conn, b"a", queue, b"1").unwrap();
        });
        let publisher = on_worker(cluster.node(0), 0, |worker| connect(worker).id());
        Self {
            cluster,
            publisher,
            writes,
        }
    }

    /// Publishes each body in a batch of its own, and returns the writes that deliver them.
    fn exchange(&self, bodies: Vec<Vec<u8>>) -> Vec<Write> {
        let expected = bodies.concat();
        let id = self.publisher;
        self.cluster.node(0).call(0, move |worker| {
            for (index, body) in bodies.iter().enumerate() {
                // The worker finishes the last batch after this call.
                if index > 0 {
                    worker.finish_batch();
                }
                publish(worker, id, body);
            }
        });
        let (mut writes, mut received) = (Vec::new(), Vec::new());
        while received.len() < expected.len() {
            let write = self.writes.recv_timeout(Duration::from_secs(20)).unwrap();
            received.extend_from_slice(&write.bytes);
            writes.push(write);
        }
        assert!(received == expected, "the messages are out of order");
        writes
    }

    fn is_written_by_publisher(&self, body: &[u8]) -> bool {
        self.exchange(vec![body.to_vec()])[0].thread == PUBLISHER_THREAD
    }

    fn exchange_until_borrowed(&self) {
        assert!((0..100 * ROUNDS).any(|_| self.is_written_by_publisher(b"small")));
    }
}

fn publish(worker: &Rc<Worker>, id: u64, body: &[u8]) {
    let conn = worker.conn(id).unwrap();
    let buffer = [b"a", body].concat();
    let mut publisher = Publisher::new(worker, &conn, &buffer, None);
    publisher.publish(&buffer[..1], b"", 0, &buffer[1..]).unwrap();
}

#[test]
fn a_lone_small_message_is_written_by_its_publishers_thread() {
    for queue in [None, Some(&b"group"[..])] {
        let pair = Pair::new(queue, true);
        pair.exchange_until_borrowed();
        assert!(!(0..100).any(|_| pair.is_written_by_publisher(&[0; 20 << 10])));
    }
}

#[test]
fn other_connections_are_written_only_by_their_own_worker() {
    for queue in [None, Some(&b"group"[..])] {
        let pair = Pair::new(queue, false);
        assert!(!(0..ROUNDS).any(|_| pair.is_written_by_publisher(b"small")));
    }
}

#[test]
fn a_small_message_does_not_overtake_one_in_the_inbox() {
    let pair = Pair::new(None, true);
    for _ in 0..200 {
        pair.exchange_until_borrowed();
        // The large message goes to the inbox. Its worker is still parked when the small one follows.
        pair.exchange(vec![vec![0; 20 << 10], b"small".to_vec()]);
    }
}
