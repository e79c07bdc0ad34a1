//! Tests the transport between nodes in one process, over real sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_transport::{
    CallError, Handler, Hello, NodeId, Options, PeerConnectError, Responder, SendError, Service, Transport,
};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Generous timeout for operations that should succeed.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const SHORT_TIMEOUT: Duration = Duration::from_millis(50);

pub enum Event {
    Message(NodeId, Bytes),
    Request(Bytes, Responder),
    Up(NodeId),
    Down,
}

/// Forwards all events to the test.
pub struct EventCollector(pub mpsc::Sender<Event>);

impl Handler for EventCollector {
    fn message(&self, from: NodeId, body: Bytes) {
        self.0.try_send(Event::Message(from, body)).unwrap();
    }
    fn request(&self, _from: NodeId, body: Bytes, responder: Responder) {
        self.0.try_send(Event::Request(body, responder)).unwrap();
    }
    fn on_connected(&self, peer: NodeId) {
        let _ = self.0.try_send(Event::Up(peer));
    }
    fn on_disconnected(&self, _peer: NodeId) {
        let _ = self.0.try_send(Event::Down);
    }
}

/// Responds to each request with its body.
struct Echo;

impl Handler for Echo {
    fn message(&self, _from: NodeId, _body: Bytes) {}
    fn request(&self, _from: NodeId, body: Bytes, responder: Responder) {
        responder.send(body);
    }
}

pub struct Node {
    pub transport: Arc<Transport>,
    pub address: SocketAddr,
    stop: watch::Sender<bool>,
    listening: JoinHandle<()>,
}

pub fn options(node_id: NodeId) -> Options {
    Options {
        node_id,
        cluster: "test".into(),
        name: format!("n{node_id}"),
        ..Options::default()
    }
}

pub fn node_with(options: Options, handler: Arc<dyn Handler>, listener: TcpListener) -> Node {
    let transport = Transport::new(options);
    transport.serve(Service::Append, handler);
    for service in [Service::Beat, Service::Snapshot, Service::Live, Service::Ask] {
        transport.serve(service, Arc::new(Echo));
    }
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = watch::channel(false);
    let listens = transport.clone();
    let listening = tokio::spawn(async move { listens.listen(listener, stopped).await.unwrap() });
    Node {
        transport,
        address,
        stop,
        listening,
    }
}

fn node(node_id: NodeId, handler: Arc<dyn Handler>) -> Node {
    node_with(
        options(node_id),
        handler,
        TcpListener::bind("127.0.0.1:0").unwrap(),
    )
}

fn start_collecting_node(node_id: NodeId) -> (Node, mpsc::Receiver<Event>) {
    let (events, received) = mpsc::channel(100_000);
    (node(node_id, Arc::new(EventCollector(events))), received)
}

impl Node {
    async fn shut_down(self) -> SocketAddr {
        self.stop.send(true).unwrap();
        self.transport.set_peers(BTreeMap::new());
        self.listening.await.unwrap();
        self.address
    }

    pub fn dial(&self, others: &[(NodeId, SocketAddr)]) {
        let peers = others.iter().map(|(id, address)| (*id, address.to_string()));
        self.transport.set_peers(peers.collect());
    }
}

pub async fn wait_up(events: &mut mpsc::Receiver<Event>, peer: NodeId) {
    loop {
        if let Event::Up(id) = events.recv().await.unwrap()
            && id == peer
        {
            return;
        }
    }
}

pub async fn wait_down(events: &mut mpsc::Receiver<Event>) {
    while !matches!(events.recv().await.unwrap(), Event::Down) {}
}

fn encode_number(n: u32) -> Bytes {
    Bytes::copy_from_slice(&n.to_le_bytes())
}

#[tokio::test]
async fn messages_and_requests_arrive_in_the_order_of_the_calls() {
    let (a, mut at_a) = start_collecting_node(1);
    let (b, mut at_b) = start_collecting_node(2);
    a.dial(&[(2, b.address)]);
    wait_up(&mut at_a, 2).await;
    for n in 0..2000 {
        if n % 3 == 0 {
            a.transport.send(2, Service::Append, encode_number(n)).unwrap();
        } else {
            // The request is sent even though the future is never polled.
            drop(
                a.transport
                    .call(2, Service::Append, encode_number(n), TEST_TIMEOUT),
            );
        }
    }
    for n in 0..2000 {
        let body = match at_b.recv().await.unwrap() {
            Event::Message(from, body) => {
                assert_eq!(from, 1);
                body
            }
            Event::Request(body, _) => body,
            _ => panic!("nothing else happens"),
        };
        assert_eq!(body, encode_number(n));
    }
}

#[tokio::test]
async fn dialing_a_stale_node_id_does_not_disturb_the_real_peer() {
    let (a, mut at_a) = start_collecting_node(1);
    let (b, _at_b) = start_collecting_node(2);
    a.dial(&[(2, b.address)]);
    wait_up(&mut at_a, 2).await;
    // Also dial the same address under a stale node ID.
    a.dial(&[(2, b.address), (3, b.address)]);
    for _ in 0..10 {
        b.transport.wait_stream_opened().await;
    }
    a.transport
        .call(2, Service::Ask, encode_number(1), TEST_TIMEOUT)
        .await
        .unwrap();
    while let Ok(event) = at_a.try_recv() {
        assert!(
            !matches!(event, Event::Down),
            "a stream of the node that is there ended"
        );
    }
    assert!(!a.transport.is_connected(3, Service::Append));
}

/// Lingering health checks and port scanners would otherwise exhaust the file descriptors.
#[tokio::test]
async fn connections_without_a_preface_are_closed() {
    let few = Options {
        max_connections: 2,
        ..options(1)
    };
    let a = node_with(few, Arc::new(Echo), TcpListener::bind("127.0.0.1:0").unwrap());
    let mut silent = TcpStream::connect(a.address).await.unwrap();
    let mut partial = TcpStream::connect(a.address).await.unwrap();
    partial.write_all(b"PRI * HTTP").await.unwrap();
    let mut surplus = TcpStream::connect(a.address).await.unwrap();
    // The connection over the limit is closed immediately. The other two wait for their timeout.
    assert_eq!(surplus.read(&mut [0]).await.unwrap(), 0);
    for stranger in [&mut silent, &mut partial] {
        // The server may send its HTTP/2 settings before closing.
        let ended = timeout(TEST_TIMEOUT, stranger.read_to_end(&mut Vec::new())).await;
        ended.expect("it is closed").ok();
    }
    let b = node(2, Arc::new(Echo));
    b.transport
        .request_hello(&a.address.to_string(), TEST_TIMEOUT)
        .await
        .unwrap();
}

#[tokio::test]
async fn responses_may_arrive_in_any_order() {
    let (a, mut at_a) = start_collecting_node(1);
    let (b, mut at_b) = start_collecting_node(2);
    a.dial(&[(2, b.address)]);
    wait_up(&mut at_a, 2).await;
    let calls: Vec<_> = (0..100)
        .map(|n| {
            a.transport
                .call(2, Service::Append, encode_number(n), TEST_TIMEOUT)
        })
        .collect();
    let mut requests = Vec::new();
    while requests.len() < 100 {
        if let Event::Request(body, reply) = at_b.recv().await.unwrap() {
            requests.push((body, reply));
        }
    }
    for (body, reply) in requests.into_iter().rev() {
        reply.send(vec![body, Bytes::from_static(b"!")]);
    }
    for (n, call) in (0..).zip(calls) {
        let reply = call.await.unwrap();
        assert_eq!(reply, [&encode_number(n)[..], b"!"].concat());
    }
}

#[tokio::test]
async fn dropped_responder_fails_the_call_as_lost() {
    let (a, mut at_a) = start_collecting_node(1);
    let (b, mut at_b) = start_collecting_node(2);
    a.dial(&[(2, b.address)]);
    wait_up(&mut at_a, 2).await;
    let call = a
        .transport
        .call(2, Service::Append, encode_number(1), TEST_TIMEOUT);
    let Event::Request(_, responder) = at_b.recv().await.unwrap() else {
        panic!("a request");
    };
    drop(responder);
    assert_eq!(call.await, Err(CallError::Lost));
}

#[tokio::test]
async fn bodies_of_any_size_round_trip() {
    let (a, mut at_a) = start_collecting_node(1);
    let b = node(2, Arc::new(Echo));
    a.dial(&[(2, b.address)]);
    wait_up(&mut at_a, 2).await;
    for length in [0, 1, 300_000, 40 << 20] {
        let body = Bytes::from(vec![7; length]);
        let response = a
            .transport
            .call(2, Service::Append, body.clone(), TEST_TIMEOUT)
            .await;
        assert_eq!(response.unwrap(), body);
    }
}

#[tokio::test]
async fn an_unknown_peer_is_unreachable_at_once() {
    let (a, _at_a) = start_collecting_node(1);
    let response = a
        .transport
        .call(9, Service::Append, encode_number(1), TEST_TIMEOUT)
        .await;
    assert_eq!(response, Err(CallError::Unreachable));
    assert_eq!(
        a.transport.send(9, Service::Append, encode_number(1)),
        Err(SendError::Unreachable)
    );
}

#[tokio::test]
async fn restarted_peer_is_reconnected() {
    let (a, mut at_a) = start_collecting_node(1);
    let (b, mut at_b) = start_collecting_node(2);
    a.dial(&[(2, b.address)]);
    wait_up(&mut at_a, 2).await;
    let call = a
        .transport
        .call(2, Service::Append, encode_number(1), TEST_TIMEOUT);
    assert!(matches!(at_b.recv().await.unwrap(), Event::Request(..)));
    let address = b.shut_down().await;
    assert_eq!(call.await, Err(CallError::Lost));
    wait_down(&mut at_a).await;
    let refused = a
        .transport
        .call(2, Service::Append, encode_number(2), TEST_TIMEOUT)
        .await;
    assert_eq!(refused, Err(CallError::Unreachable));

    let _b = node_with(options(2), Arc::new(Echo), TcpListener::bind(address).unwrap());
    wait_up(&mut at_a, 2).await;
    let response = a
        .transport
        .call(2, Service::Append, encode_number(3), TEST_TIMEOUT)
        .await;
    assert_eq!(response.unwrap(), encode_number(3));
}

/// Blocks the thread that reads the stream, and so its whole runtime, until released.
struct HangingHandler(Mutex<std::sync::mpsc::Receiver<()>>);

impl Handler for HangingHandler {
    fn message(&self, _from: NodeId, _body: Bytes) {
        let _ = self.0.lock().recv();
    }
    fn request(&self, _from: NodeId, body: Bytes, responder: Responder) {
        responder.send(body);
    }
}

/// Starts a node on its own thread. It hangs on its first message.
fn start_hanging_node() -> (
    SocketAddr,
    std::sync::mpsc::SyncSender<()>,
    std::thread::JoinHandle<()>,
) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (go, hangs) = std::sync::mpsc::sync_channel(1);
    let thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async move {
            let node = node_with(options(2), Arc::new(HangingHandler(Mutex::new(hangs))), listener);
            node.listening.await.unwrap();
        });
    });
    (address, go, thread)
}

#[tokio::test]
async fn hung_peer_times_out_without_blocking_other_peers() {
    let (address, _go, _thread) = start_hanging_node();
    let (events, mut at_a) = mpsc::channel(100_000);
    let bounded = Options {
        max_waiting_bytes: 1 << 20,
        ..options(1)
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let a = node_with(bounded, Arc::new(EventCollector(events)), listener);
    let c = node(3, Arc::new(Echo));
    a.dial(&[(2, address), (3, c.address)]);
    let mut hung = false;
    let mut healthy = false;
    while !(hung && healthy) {
        if let Event::Up(id) = at_a.recv().await.unwrap() {
            hung |= id == 2;
            healthy |= id == 3;
        }
    }
    a.transport.send(2, Service::Append, encode_number(0)).unwrap();
    let late = a
        .transport
        .call(2, Service::Append, encode_number(1), SHORT_TIMEOUT)
        .await;
    assert_eq!(late, Err(CallError::TimedOut));

    // Socket buffers and HTTP/2 windows fill up, and then the bounded send queue does.
    let chunk = Bytes::from(vec![0; 100 << 10]);
    let full = async {
        loop {
            match a.transport.send(2, Service::Append, chunk.clone()) {
                Ok(()) => tokio::task::yield_now().await,
                Err(error) => return error,
            }
        }
    };
    assert_eq!(full.await, SendError::Full);
    let queued = a.transport.peers().remove(0).streams[0].queued_bytes;
    assert!(queued <= 1 << 20, "{queued}");

    let response = a
        .transport
        .call(3, Service::Append, encode_number(3), TEST_TIMEOUT)
        .await;
    assert_eq!(response.unwrap(), encode_number(3));
    // The idle timeout closes the hung connection.
    wait_down(&mut at_a).await;
}

#[tokio::test]
async fn timed_out_calls_do_not_fill_the_queue() {
    let (a, mut at_a) = start_collecting_node(1);
    let (b, _at_b) = start_collecting_node(2);
    a.dial(&[(2, b.address)]);
    wait_up(&mut at_a, 2).await;
    b.transport.set_blocked_peers(BTreeSet::from([1]));
    for _ in 0..100 {
        let body = Bytes::from(vec![0; 1 << 20]);
        let response = a
            .transport
            .call(2, Service::Append, body, Duration::from_millis(2))
            .await;
        assert_eq!(response, Err(CallError::TimedOut));
    }
}

#[tokio::test]
async fn a_node_of_another_cluster_or_with_the_same_id_is_refused() {
    let (a, mut at_a) = start_collecting_node(1);
    let b = node(2, Arc::new(Echo));
    let stranger = Options {
        cluster: "other".into(),
        ..options(4)
    };
    let c = node_with(
        stranger,
        Arc::new(Echo),
        TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let same = node(1, Arc::new(Echo));
    // The address given for node 5 belongs to node 2.
    a.dial(&[(2, b.address), (4, c.address), (3, same.address), (5, b.address)]);
    c.dial(&[(2, b.address)]);
    wait_up(&mut at_a, 2).await;
    for id in [3, 4, 5] {
        let refused = a
            .transport
            .call(id, Service::Append, encode_number(1), TEST_TIMEOUT)
            .await;
        assert_eq!(refused, Err(CallError::Unreachable));
    }
    let refused = c
        .transport
        .call(2, Service::Append, encode_number(1), TEST_TIMEOUT)
        .await;
    assert_eq!(refused, Err(CallError::Unreachable));
}

#[tokio::test]
async fn removed_peers_are_disconnected() {
    let (a, mut at_a) = start_collecting_node(1);
    let b = node(2, Arc::new(Echo));
    a.dial(&[(2, b.address)]);
    wait_up(&mut at_a, 2).await;
    assert_eq!(a.transport.peers().len(), 1);
    a.dial(&[]);
    wait_down(&mut at_a).await;
    assert!(a.transport.peers().is_empty());
    let response = a
        .transport
        .call(2, Service::Append, encode_number(1), TEST_TIMEOUT)
        .await;
    assert_eq!(response, Err(CallError::Unreachable));
    a.dial(&[(2, b.address)]);
    wait_up(&mut at_a, 2).await;
    assert!(
        a.transport
            .call(2, Service::Append, encode_number(1), TEST_TIMEOUT)
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn hello_returns_the_listeners_identity() {
    let (a, _at_a) = start_collecting_node(1);
    let b = node(2, Arc::new(Echo));
    let address = b.address.to_string();
    let hello = a.transport.request_hello(&address, TEST_TIMEOUT).await.unwrap();
    assert_eq!(
        (hello.node_id, hello.cluster.as_str(), hello.initialised),
        (2, "test", false)
    );
    let announced = Hello {
        cluster: "test".into(),
        node_id: 2,
        name: "n2".into(),
        initialised: true,
        address: "there:1".into(),
        anywhere: true,
        extra: Bytes::from_static(b"more"),
        ..hello
    };
    b.transport.set_hello(announced.clone());
    assert_eq!(
        a.transport.request_hello(&address, TEST_TIMEOUT).await.unwrap(),
        announced
    );
    // A port that was just released has no listener.
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let refused = a.transport.request_hello(&free.to_string(), TEST_TIMEOUT).await;
    assert_eq!(refused, Err(PeerConnectError::Refused));
}
