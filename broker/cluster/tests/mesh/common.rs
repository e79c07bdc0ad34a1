//! Nodes in one process, linked over real sockets.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use mainstem_cluster::{Cluster, NodeId, Options, PeerSnapshot};
use mainstem_core::config::CoreLimits;
use mainstem_core::{
    BufferPool, Conn, ConnIo, DisconnectReason, Encoder, Entry, Node, Outbound, Publisher, Run, Worker,
};
use mainstem_transport::Transport;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Generous timeout for operations that should succeed.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Encodes each message as its body and a newline.
struct LineEncoder;

static LINE_ENCODER: LineEncoder = LineEncoder;

impl Encoder for LineEncoder {
    fn run(&self, out: &mut Vec<u8>, run: &Run<'_>, _id: &[u8]) {
        for entry in run.entries {
            out.extend_from_slice(run.body(entry));
            out.push(b'\n');
        }
    }

    fn head(&self, _out: &mut Vec<u8>, _run: &Run<'_>, _entry: &Entry, _id: &[u8]) -> usize {
        0
    }

    fn tail(&self) -> &'static [u8] {
        b"\n"
    }
}

/// Records a connection's received bytes and its number of no-responders notices.
#[derive(Clone)]
struct RecordingIo(watch::Sender<(Vec<u8>, usize)>);

impl ConnIo for RecordingIo {
    fn flush(&self, out: &mut Outbound, pool: &mut BufferPool) {
        self.0.send_modify(|(bytes, _)| {
            while out.pending() > 0 {
                let front = out.front().to_vec();
                bytes.extend_from_slice(&front);
                out.advance(front.len(), pool);
            }
        });
    }

    fn disconnect(&self, reason: DisconnectReason) {
        panic!("cut: {reason:?}");
    }

    fn no_responders(&self, _subject: &[u8], _reply: &[u8]) {
        self.0.send_modify(|(_, notices)| *notices += 1);
    }
}

/// A test client's connection to a worker.
pub struct Client {
    node: Arc<Node>,
    worker: usize,
    id: u64,
    recorded: watch::Receiver<(Vec<u8>, usize)>,
}

impl Client {
    pub fn subscribe(&self, filter: &str, queue: Option<&str>) {
        let filter = filter.to_owned();
        let queue = queue.map(str::to_owned);
        self.with_conn(move |worker, conn| {
            let queue = queue.as_ref().map(String::as_bytes);
            worker
                .subscribe(conn, filter.as_bytes(), queue, filter.as_bytes())
                .unwrap();
        });
    }

    /// Subscribes to `count` numbered subjects in one call to the worker.
    pub fn subscribe_many(&self, prefix: &'static str, count: usize) {
        self.with_conn(move |worker, conn| {
            for number in 0..count {
                let filter = format!("{prefix}.{number}").into_bytes();
                worker.subscribe(conn, &filter, None, &filter).unwrap();
            }
        });
    }

    pub fn unsubscribe_all(&self) {
        self.with_conn(|worker, conn| worker.unsubscribe_all(conn));
    }

    /// Publishes a message `count` times in one batch, as if from a single socket read.
    pub fn publish(&self, subject: &str, reply: &str, body: &str, count: usize) {
        let buffer = [subject, reply, body].concat();
        let ends = (subject.len(), subject.len() + reply.len());
        self.with_conn(move |worker, conn| {
            let buffer = buffer.as_bytes();
            let mut publisher = Publisher::new(worker, conn, buffer, None);
            let subject = &buffer[..ends.0];
            let reply = &buffer[ends.0..ends.1];
            let body = &buffer[ends.1..];
            for _ in 0..count {
                publisher.publish(subject, reply, 0, body).unwrap();
            }
            drop(publisher);
            worker.finish_batch();
        });
    }

    fn with_conn<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Rc<Worker>, &Rc<Conn>) -> T + Send + 'static,
    ) -> T {
        let id = self.id;
        on_worker(&self.node, self.worker, move |worker| {
            let conn = worker.conn(id).unwrap();
            work(worker, &conn)
        })
    }

    /// The number of messages received so far.
    pub fn received_count(&self) -> usize {
        self.recorded
            .borrow()
            .0
            .iter()
            .filter(|byte| **byte == b'\n')
            .count()
    }

    /// Waits for at least `bytes` bytes, and returns everything received.
    pub async fn wait_for_bytes(&mut self, bytes: usize) -> Vec<u8> {
        let recorded = self.recorded.wait_for(|recorded| recorded.0.len() >= bytes);
        tokio::time::timeout(TEST_TIMEOUT, recorded)
            .await
            .unwrap()
            .unwrap()
            .0
            .clone()
    }

    /// Waits for at least `times` no-responders notices.
    pub async fn wait_no_responders(&mut self, times: usize) {
        let recorded = self.recorded.wait_for(|recorded| recorded.1 >= times);
        tokio::time::timeout(TEST_TIMEOUT, recorded)
            .await
            .unwrap()
            .unwrap();
    }
}

/// Runs `work` on a worker's thread and waits for what it returns.
pub fn on_worker<T: Send + 'static>(
    node: &Node,
    index: usize,
    work: impl FnOnce(&Rc<Worker>) -> T + Send + 'static,
) -> T {
    let (sender, receiver) = mpsc::sync_channel(1);
    node.call(index, move |worker| sender.send(work(worker)).unwrap());
    receiver.recv().unwrap()
}

/// A test node with its core, links and transport.
pub struct Member {
    pub id: NodeId,
    pub node: Arc<Node>,
    pub cluster: Arc<Cluster>,
    pub transport: Arc<Transport>,
    pub address: SocketAddr,
    stop: watch::Sender<bool>,
    listening: Option<JoinHandle<()>>,
    threads: Vec<std::thread::JoinHandle<()>>,
}

pub fn limits() -> CoreLimits {
    CoreLimits {
        workers: 2,
        ..CoreLimits::default()
    }
}

pub fn options(id: NodeId) -> Options {
    Options {
        name: format!("n{id}"),
        ..Options::default()
    }
}

impl Member {
    pub fn start(id: NodeId, listener: TcpListener) -> Self {
        Self::start_with(id, listener, limits(), options(id))
    }

    pub fn start_with(id: NodeId, listener: TcpListener, limits: CoreLimits, options: Options) -> Self {
        let node = Node::new(limits);
        let (stop, stopping) = watch::channel(false);
        let threads = node.start(|_| {}, stopping.clone()).unwrap();
        let transport = Transport::new(mainstem_transport::Options {
            node_id: id,
            cluster: "test".into(),
            name: format!("n{id}"),
            ..mainstem_transport::Options::default()
        });
        let cluster = Cluster::new(Arc::clone(&node), Arc::clone(&transport), options);
        let address = listener.local_addr().unwrap();
        let listens = Arc::clone(&transport);
        let listening = tokio::spawn(async move { listens.listen(listener, stopping).await.unwrap() });
        Self {
            id,
            node,
            cluster,
            transport,
            address,
            stop,
            listening: Some(listening),
            threads,
        }
    }

    pub fn client(&self, worker: usize) -> Client {
        let (sender, recorded) = watch::channel((Vec::new(), 0));
        let id = on_worker(&self.node, worker, move |worker| {
            let node = worker.node();
            let conn = Conn::new(
                node.next_conn_id(),
                node.accounts.global().id,
                &LINE_ENCODER,
                Box::new(RecordingIo(sender)),
            );
            worker.add(&conn);
            conn.id()
        });
        Client {
            node: Arc::clone(&self.node),
            worker,
            id,
            recorded,
        }
    }

    /// Creates a client with one subscription.
    pub fn subscriber(&self, worker: usize, filter: &str, queue: Option<&str>) -> Client {
        let client = self.client(worker);
        client.subscribe(filter, queue);
        client
    }

    pub fn peer(&self, id: NodeId) -> PeerSnapshot {
        let all = self.cluster.snapshot();
        all.into_iter().find(|peer| peer.id == id).unwrap()
    }

    pub async fn wait_interest(&self, subject: &str, expected: bool) {
        let account = self.node.accounts.global();
        wait_until(|| account.has_interest(subject.as_bytes()) == expected).await;
    }

    /// Blocks a worker until the returned sender is dropped.
    pub fn block_worker(&self, worker: usize) -> mpsc::SyncSender<()> {
        let (sender, receiver) = mpsc::sync_channel::<()>(0);
        self.node.call(worker, move |_| {
            let _ = receiver.recv();
        });
        sender
    }

    /// Shuts the node down, like an exiting process.
    pub async fn shut_down(mut self) {
        self.stop.send_replace(true);
        self.cluster.set_peers(BTreeMap::new());
        self.transport.set_peers(BTreeMap::new());
        if let Some(listening) = self.listening.take() {
            listening.await.unwrap();
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
    }
}

/// Gives each node its own loopback IP address, so that its port is not reassigned while it is down.
fn listener() -> TcpListener {
    static NEXT: AtomicU32 = AtomicU32::new(0x7f01_0001);
    // Tests may run in separate processes, each of which needs its own range.
    let range = (std::process::id() % 0xf000) << 8;
    let own = Ipv4Addr::from(range + NEXT.fetch_add(1, Ordering::Relaxed));
    TcpListener::bind((own, 0)).unwrap()
}

/// Starts a fully linked cluster with node IDs from 1.
pub async fn start_cluster(nodes: u64) -> Vec<Member> {
    let members: Vec<_> = (1..=nodes).map(|id| Member::start(id, listener())).collect();
    join(&members).await;
    members
}

/// Makes all members peers of each other, and waits until they are linked.
pub async fn join(members: &[Member]) {
    let peers: BTreeMap<NodeId, String> = members
        .iter()
        .map(|member| (member.id, member.address.to_string()))
        .collect();
    for member in members {
        member.cluster.set_peers(peers.clone());
        member.transport.set_peers(peers.clone());
    }
    wait_linked(members).await;
}

pub async fn wait_linked(members: &[Member]) {
    for one in members {
        for other in members.iter().filter(|other| other.id != one.id) {
            wait_until(|| one.cluster.is_linked(other.id)).await;
        }
    }
}

/// Polls until a condition holds.
pub async fn wait_until(condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, polling)
        .await
        .expect("in time");
}
