//! A test harness for leaf links without sockets, in which the test drives the nodes' workers and peer queues.

mod cases;
mod election;
mod failover;
mod model;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::account::Account;
use crate::config::CoreLimits;
use crate::{
    BufferPool, Conn, ConnIo, DisconnectReason, Encoder, Entry, ImportContext, Node, Outbound, Peer,
    Publisher, Run, Source, Tap, Worker,
};

const WORKERS: usize = 2;

/// Writes `SUBJECT|REPLY|ID` for each message.
struct Lines;

impl Encoder for Lines {
    fn run(&self, out: &mut Vec<u8>, run: &Run<'_>, id: &[u8]) {
        for entry in run.entries {
            out.extend([run.subject, run.reply(entry), id].join(&b'|'));
            out.push(b'\n');
        }
    }

    fn head(&self, _: &mut Vec<u8>, _: &Run<'_>, _: &Entry, _: &[u8]) -> usize {
        0
    }

    fn tail(&self) -> &'static [u8] {
        b""
    }
}

fn write_interest(out: &mut Vec<u8>, filter: &[u8], queue: Option<&[u8]>, weight: u32) {
    out.extend(
        [
            b"LS",
            filter,
            queue.unwrap_or(b"-"),
            format!("{weight}\n").as_bytes(),
        ]
        .join(&b' '),
    );
}

/// A socket that accepts nothing, so that all output stays pending.
struct Blocked(Rc<RefCell<Vec<String>>>);

impl ConnIo for Blocked {
    fn flush(&self, _: &mut Outbound, _: &mut BufferPool) {}

    fn disconnect(&self, reason: DisconnectReason) {
        panic!("{reason:?}");
    }

    fn no_responders(&self, subject: &[u8], _: &[u8]) {
        self.0.borrow_mut().push(String::from_utf8_lossy(subject).into());
    }
}

#[derive(Default)]
struct Store(AtomicUsize);

impl Tap for Store {
    fn take(&self, _: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        self.0.fetch_add(run.entries.len(), Ordering::Relaxed);
    }

    fn stores(&self) -> bool {
        true
    }
}

struct Cluster {
    workers: Vec<Vec<Rc<Worker>>>,
    peers: BTreeMap<(usize, usize), Peer>,
}

impl Cluster {
    fn new(nodes: usize) -> Self {
        let limits = CoreLimits {
            workers: WORKERS,
            max_pending_bytes: 4 << 20,
            ..CoreLimits::default()
        };
        let start = |node: Arc<Node>| {
            (0..WORKERS)
                .map(|index| Worker::new(index, Arc::clone(&node)))
                .collect()
        };
        let workers: Vec<Vec<_>> = (0..nodes).map(|_| start(Node::new(limits.clone()))).collect();
        let mut peers = BTreeMap::new();
        for (from, of_node) in workers.iter().enumerate() {
            for to in (0..nodes).filter(|to| *to != from) {
                let peer = of_node[0].node.add_peer(to as u64 + 1).unwrap();
                peer.open();
                peer.interest_complete();
                peers.insert((from, to), peer);
            }
        }
        Self { workers, peers }
    }

    fn account(&self, node: usize) -> Arc<Account> {
        self.workers[node][0].node.accounts.global()
    }

    fn cut(&self, one: usize, other: usize) {
        for peer in [&self.peers[&(one, other)], &self.peers[&(other, one)]] {
            peer.close();
            peer.clear_interest();
        }
    }

    /// Delivers queued messages between workers and nodes until all queues are empty.
    fn settle(&self) {
        let mut quiet_rounds = 0;
        while quiet_rounds < 3 {
            quiet_rounds += 1;
            for (&(from, to), peer) in &self.peers {
                peer.tick();
                let mut inbound = self.peers[&(to, from)].inbound_batch();
                while peer.take(&mut |message| inbound.push(message)) {
                    quiet_rounds = 0;
                }
                inbound.finish(());
            }
            for worker in self.workers.iter().flatten() {
                while let Some(message) = worker.node.inbox(worker.index).try_recv() {
                    worker.receive(message, worker);
                    quiet_rounds = 0;
                }
                worker.finish_batch();
            }
        }
    }

    fn client(&self, node: usize, worker: usize) -> Client {
        let worker = Rc::clone(&self.workers[node][worker]);
        let unanswered = Rc::default();
        let io = Box::new(Blocked(Rc::clone(&unanswered)));
        let conn = Conn::new(worker.node.next_conn_id(), self.account(node).id, &Lines, io);
        worker.add(&conn);
        Client {
            worker,
            conn,
            unanswered,
        }
    }

    fn link(&self, node: usize, worker: usize, role: Role) -> Link {
        let client = self.client(node, worker);
        let options = LinkOptions {
            close_for_loop: |_, _| panic!("a probe has returned"),
            role,
            rules: Rules::default(),
            write_interest,
            is_dialed: true,
            is_system_account: false,
            max_payload: 100,
        };
        Link {
            link: LeafLink::open(&client.worker, &client.conn, options),
            client,
            announced: BTreeMap::new(),
        }
    }
}

fn hub_of(origin: &str) -> Role {
    Role::Hub {
        origin: origin.into(),
    }
}

struct Client {
    worker: Rc<Worker>,
    conn: Rc<Conn>,
    unanswered: Rc<RefCell<Vec<String>>>,
}

impl Client {
    /// Subscribes with `FILTER GROUP` as the subscription ID.
    fn subscribe(&self, filter: &str, queue: Option<&str>) {
        let id = format!("{filter} {}", queue.unwrap_or("-"));
        (self.worker.subscribe(
            &self.conn,
            filter.as_bytes(),
            queue.map(str::as_bytes),
            id.as_bytes(),
        ))
        .unwrap();
    }

    fn publish(&self, subject: &str, reply: &str, payload: &str) {
        let buffer = [reply, payload].concat().into_bytes();
        let (reply, body) = buffer.split_at(reply.len());
        Publisher::new(&self.worker, &self.conn, &buffer, None)
            .publish(subject.as_bytes(), reply, 0, body)
            .unwrap();
        self.worker.finish_batch();
    }

    fn lines(&self) -> Vec<String> {
        let mut out = self.conn.out.borrow_mut();
        let mut bytes = Vec::new();
        while out.pending() > 0 {
            let count = out.front().len();
            bytes.extend_from_slice(out.front());
            out.advance(count, &mut self.worker.pool.borrow_mut());
        }
        String::from_utf8(bytes)
            .unwrap()
            .lines()
            .map(str::to_owned)
            .collect()
    }
}

struct Link {
    client: Client,
    link: Rc<LeafLink>,
    /// The weights that the link has announced, keyed by `FILTER GROUP`, without the loop detection filters.
    announced: BTreeMap<String, u32>,
}

impl Link {
    fn wants(&self, filter: &str, queue: Option<&str>, weight: u32) {
        let (filter, queue) = (filter.as_bytes(), queue.map(str::as_bytes));
        self.link
            .set_remote_interest(&self.client.worker, filter, queue, weight)
            .unwrap();
    }

    fn receive(&self, subject: &str, reply: &str, groups: &str) {
        let Client { worker, .. } = &self.client;
        let buffer = reply.as_bytes();
        LinkPublisher::new(worker, &self.link, buffer, None).publish(
            subject.as_bytes(),
            buffer,
            groups.as_bytes(),
            0,
            b"",
        );
        worker.finish_batch();
    }

    /// Reads the link's output: records its interest announcements, asserts that none is redundant, and returns its messages.
    fn messages(&mut self) -> Vec<String> {
        let (interest, messages): (Vec<_>, _) = self
            .client
            .lines()
            .into_iter()
            .partition(|line| line.starts_with("LS "));
        for line in interest.iter().filter(|line| !line.contains("$LDS.")) {
            let (key, weight) = line[3..].rsplit_once(' ').unwrap();
            let weight = weight.parse().unwrap();
            let before = match weight {
                0 => self.announced.remove(key),
                _ => self.announced.insert(key.into(), weight),
            };
            assert_ne!(before.unwrap_or(0), weight, "{line}");
        }
        messages
    }

    fn filters(&mut self) -> Vec<&str> {
        assert_eq!(self.messages(), [""; 0]);
        self.announced.keys().map(String::as_str).collect()
    }
}
