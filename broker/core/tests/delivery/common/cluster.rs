//! Several nodes in one process, whose links the test drives manually.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::{Arc, mpsc};

use mainstem_core::config::CoreLimits;
use mainstem_core::{
    BufferPool, Conn, ConnIo, DisconnectReason, Node, Outbound, Peer, PeerMessage, PeerTraffic, Publisher,
    Run, Worker,
};
use parking_lot::Mutex;

use super::on_worker;

/// A connection's socket, which records what it is given.
#[derive(Clone, Default)]
struct Received(Arc<Mutex<Socket>>);

#[derive(Default)]
struct Socket {
    bytes: Vec<u8>,
    no_responders: usize,
    is_full: bool,
}

impl ConnIo for Received {
    fn flush(&self, out: &mut Outbound, pool: &mut BufferPool) {
        while out.pending() > 0 && !self.0.lock().is_full {
            let front = out.front().to_vec();
            self.0.lock().bytes.extend_from_slice(&front);
            out.advance(front.len(), pool);
        }
    }

    fn disconnect(&self, reason: DisconnectReason) {
        panic!("cut: {reason:?}");
    }

    fn no_responders(&self, _subject: &[u8], _reply: &[u8]) {
        self.0.lock().no_responders += 1;
    }
}

/// The test thread's handle to a connection.
pub struct Client {
    node: usize,
    worker: usize,
    pub id: u64,
    received: Received,
}

struct Member {
    node: Arc<Node>,
    stop: tokio::sync::watch::Sender<bool>,
    threads: Vec<std::thread::JoinHandle<()>>,
}

/// Fully linked nodes with IDs 1, 2, ... at indexes 0, 1, ...
pub struct TestCluster {
    members: Vec<Member>,
    peers: RefCell<HashMap<(usize, usize), Rc<Peer>>>,
}

impl TestCluster {
    pub fn new(nodes: usize) -> Self {
        Self::with_limits(
            nodes,
            CoreLimits {
                workers: 2,
                ..CoreLimits::default()
            },
        )
    }

    pub fn with_limits(nodes: usize, limits: CoreLimits) -> Self {
        let members = (0..nodes).map(|_| {
            let node = Node::new(limits.clone());
            let (stop, stopping) = tokio::sync::watch::channel(false);
            let threads = node.start(|_| {}, stopping).unwrap();
            Member { node, stop, threads }
        });
        let group = Self {
            members: members.collect(),
            peers: RefCell::default(),
        };
        for from in 0..nodes {
            for to in (0..nodes).filter(|to| *to != from) {
                let peer = group.node(from).add_peer(to as u64 + 1).unwrap();
                group.peers.borrow_mut().insert((from, to), Rc::new(peer));
            }
        }
        for from in 0..nodes {
            for to in from + 1..nodes {
                group.link(from, to);
            }
        }
        group
    }

    pub fn node(&self, index: usize) -> &Arc<Node> {
        &self.members[index].node
    }

    pub fn peer(&self, from: usize, to: usize) -> Rc<Peer> {
        Rc::clone(&self.peers.borrow()[&(from, to)])
    }

    pub fn traffic(&self, from: usize, to: usize) -> PeerTraffic {
        self.peer(from, to).traffic()
    }

    /// Opens the link between two nodes in both directions.
    pub fn link(&self, one: usize, other: usize) {
        self.open(one, other);
        self.open(other, one);
    }

    fn open(&self, from: usize, to: usize) {
        let sender = self.peer(from, to);
        let receiver = self.peer(to, from);
        sender.open();
        receiver.clear_interest();
        let mut inbound = receiver.inbound_batch();
        sender.visit_local_interest(&mut |interest| inbound.push(&PeerMessage::Interest(*interest)));
        inbound.finish(());
    }

    /// Closes the link between two nodes in both directions.
    pub fn unlink(&self, one: usize, other: usize) {
        for peer in [self.peer(one, other), self.peer(other, one)] {
            peer.close();
            peer.clear_interest();
        }
    }

    /// Delivers queued items on all links, until all queues are empty and all workers idle.
    pub fn run_until_idle(&self) {
        loop {
            self.wait_for_workers();
            let mut moved = false;
            let all: Vec<_> = self.peers.borrow().keys().copied().collect();
            for (from, to) in all {
                moved |= self.deliver_queued(from, to);
            }
            if !moved {
                return;
            }
        }
    }

    /// Delivers the items queued from one node to another. Returns whether there were any.
    pub fn deliver_queued(&self, from: usize, to: usize) -> bool {
        let sender = self.peer(from, to);
        let receiver = self.peer(to, from);
        if sender.needs_resync() {
            self.open(from, to);
            return true;
        }
        let mut inbound = receiver.inbound_batch();
        let mut moved = false;
        while sender.take(&mut |message| inbound.push(message)) {
            moved = true;
        }
        inbound.finish(());
        moved
    }

    fn wait_for_workers(&self) {
        // Twice, because the first round may pass batches to another worker.
        for _ in 0..2 {
            for member in &self.members {
                for worker in 0..member.node.worker_count() {
                    on_worker(&member.node, worker, |worker| worker.finish_batch());
                }
            }
        }
    }

    /// Dequeues the messages from one node to another, and describes each as text.
    pub fn take(&self, from: usize, to: usize) -> Vec<String> {
        self.wait_for_workers();
        let mut words = Vec::new();
        while self
            .peer(from, to)
            .take(&mut |message| words.push(describe(message)))
        {}
        words
    }

    pub fn connect(&self, node: usize, worker: usize) -> Client {
        self.connect_as(node, worker, "$G")
    }

    pub fn connect_as(&self, node: usize, worker: usize, account: &'static str) -> Client {
        let received = Received::default();
        let io = Box::new(received.clone());
        let id = on_worker(self.node(node), worker, move |worker| {
            let id = worker.node().next_conn_id();
            let account = worker.node().accounts.get_or_create(account);
            worker.add(&Conn::new(id, account.id, super::plain(), io));
            id
        });
        Client {
            node,
            worker,
            id,
            received,
        }
    }

    /// Creates a connection with one subscription.
    pub fn subscribe(&self, node: usize, worker: usize, filter: &str, queue: Option<&str>) -> Client {
        let client = self.connect(node, worker);
        self.subscribe_more(&client, filter, queue);
        client
    }

    pub fn subscribe_more(&self, client: &Client, filter: &str, queue: Option<&str>) {
        let filter = filter.to_owned();
        let queue = queue.map(str::to_owned);
        self.with_conn(client, move |worker, conn| {
            let id = filter.as_bytes();
            let queue = queue.as_ref().map(String::as_bytes);
            worker.subscribe(conn, filter.as_bytes(), queue, id).unwrap();
        });
    }

    /// Makes all of a client's subscriptions end after `max` messages.
    pub fn set_max_deliveries(&self, client: &Client, max: u64) {
        self.with_conn(client, move |_, conn| {
            conn.all_subscriptions()
                .iter()
                .for_each(|subscription| subscription.set_max_deliveries(max));
        });
    }

    pub fn close(&self, client: &Client) {
        let id = client.id;
        on_worker(self.node(client.node), client.worker, move |worker| {
            if let Some(conn) = worker.conn(id) {
                worker.unsubscribe_all(&conn);
            }
        });
    }

    /// Queues the removal of a client's subscriptions on its worker, without waiting.
    pub fn close_soon(&self, client: &Client) {
        let id = client.id;
        self.node(client.node).call(client.worker, move |worker| {
            if let Some(conn) = worker.conn(id) {
                worker.unsubscribe_all(&conn);
            }
        });
    }

    pub fn publish(&self, client: &Client, subject: &str, reply: &str, body: &str) {
        let buffer = [subject, reply, body].concat();
        let ends = (subject.len(), subject.len() + reply.len());
        self.with_conn(client, move |worker, conn| {
            let buffer = buffer.as_bytes();
            let mut publisher = Publisher::new(worker, conn, buffer, None);
            let subject = &buffer[..ends.0];
            let reply = &buffer[ends.0..ends.1];
            let body = &buffer[ends.1..];
            publisher.publish(subject, reply, 0, body).unwrap();
            drop(publisher);
            worker.finish_batch();
        });
    }

    pub fn is_stalled(&self, client: &Client) -> bool {
        self.with_conn(client, |worker, conn| worker.is_stalled(conn))
    }

    /// Waits until the client's stall times out.
    pub fn wait_while_stalled(&self, client: &Client) {
        while self.is_stalled(client) {
            std::thread::yield_now();
        }
    }

    /// Blocks a worker until the returned sender is dropped.
    pub fn block_worker(&self, node: usize, worker: usize) -> mpsc::SyncSender<()> {
        let (sender, receiver) = mpsc::sync_channel::<()>(0);
        self.node(node).call(worker, move |_| {
            let _ = receiver.recv();
        });
        sender
    }

    fn with_conn<T: Send + 'static>(
        &self,
        client: &Client,
        work: impl FnOnce(&Rc<Worker>, &Rc<Conn>) -> T + Send + 'static,
    ) -> T {
        let id = client.id;
        on_worker(self.node(client.node), client.worker, move |worker| {
            let conn = worker.conn(id).unwrap();
            work(worker, &conn)
        })
    }

    /// Returns the bytes that a client has received.
    pub fn received(&self, client: &Client) -> Vec<u8> {
        client.received.0.lock().bytes.clone()
    }

    /// Makes a client's socket accept nothing from now on.
    pub fn stop_reading(&self, client: &Client) {
        client.received.0.lock().is_full = true;
    }

    /// Returns the number of "no responders" notices that a client has received.
    pub fn no_responders_count(&self, client: &Client) -> usize {
        client.received.0.lock().no_responders
    }

    /// Counts the messages delivered to all connections of a node.
    pub fn delivered(&self, node: usize) -> u64 {
        let workers = 0..self.node(node).worker_count();
        let count_delivered = |worker: &Rc<Worker>| {
            worker
                .conns()
                .iter()
                .map(|conn| conn.traffic().out_msgs)
                .sum::<u64>()
        };
        workers
            .map(|worker| on_worker(self.node(node), worker, count_delivered))
            .sum()
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            member.stop.send_replace(true);
            for thread in member.threads.drain(..) {
                thread.join().unwrap();
            }
        }
    }
}

/// Formats the subject, reply subject and body of each message in a run.
pub fn format_run(run: &Run<'_>) -> String {
    let entries = run.entries.iter().map(|entry| {
        [run.subject, run.reply(entry), run.body(entry)]
            .map(|part| String::from_utf8_lossy(part).into_owned())
            .join(" ")
    });
    entries.collect::<Vec<_>>().join(", ")
}

fn describe(message: &PeerMessage<'_>) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match message {
        PeerMessage::Interest(interest) => {
            let sign = if interest.count > 0 { "+" } else { "-" };
            let mut words = vec![
                sign.to_owned(),
                interest.account.to_owned(),
                text(interest.filter),
            ];
            if let Some(queue) = interest.queue {
                words.push(text(queue));
                words.extend((interest.count > 0).then(|| interest.count.to_string()));
            }
            words.join(" ")
        }
        PeerMessage::Run(run) => format_run(&run.run),
        PeerMessage::Forward { channel, run, .. } => format!("{channel} {}", format_run(run)),
        PeerMessage::NoResponders { subject, .. } => format!("nobody {}", text(subject)),
    }
}
