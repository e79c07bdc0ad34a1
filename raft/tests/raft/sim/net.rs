//! An in-memory network on tokio's clock.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{Stream, stream};
use mainstem_transport::{Network, Wire};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Limits on the chunks in flight in one direction of a connection: their number, and the size of each.
const MAX_CHUNKS: usize = 1024;
const CHUNK_BYTES: usize = 64 << 10;
/// Interval at which data is sent again across a partition.
const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(50);

/// One node's handle to the simulated network.
#[derive(Clone, Debug)]
pub struct Net {
    own_address: Option<SocketAddr>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    listeners: Mutex<BTreeMap<SocketAddr, mpsc::Sender<DuplexStream>>>,
    /// Default one-way latency.
    delay: Duration,
    /// Latency overrides for traffic to and from specific nodes.
    delay_overrides: Mutex<BTreeMap<SocketAddr, Duration>>,
    /// The pairs of nodes that cannot reach each other, in both orders.
    partitions: Mutex<BTreeSet<[Option<SocketAddr>; 2]>>,
}

/// The path between two nodes.
#[derive(Clone)]
struct NetPath {
    ends: [Option<SocketAddr>; 2],
    shared: Arc<Shared>,
}

impl NetPath {
    async fn wait_until_reachable(&self) {
        while self.shared.partitions.lock().contains(&self.ends) {
            tokio::time::sleep(RETRANSMIT_INTERVAL).await;
        }
    }

    fn delay(&self) -> Duration {
        let slow = self.shared.delay_overrides.lock();
        let delays = self.ends.iter().flatten().filter_map(|end| slow.get(end));
        delays.copied().max().unwrap_or(self.shared.delay)
    }
}

impl Net {
    pub fn new(delay: Duration) -> Net {
        let shared = Shared {
            listeners: Mutex::default(),
            delay,
            delay_overrides: Mutex::default(),
            partitions: Mutex::default(),
        };
        Net {
            own_address: None,
            shared: Arc::new(shared),
        }
    }

    /// Returns the handle for the node at this address.
    pub fn for_node(&self, own_address: SocketAddr) -> Net {
        Net {
            own_address: Some(own_address),
            shared: self.shared.clone(),
        }
    }

    /// Sets the latency of all traffic to and from a node.
    pub fn slow_down(&self, node: SocketAddr, delay: Duration) {
        self.shared.delay_overrides.lock().insert(node, delay);
    }

    /// Holds back all traffic between two nodes, as dropped packets do. Their connections stay open.
    pub fn partition(&self, a: SocketAddr, b: SocketAddr) {
        self.shared
            .partitions
            .lock()
            .extend([[Some(a), Some(b)], [Some(b), Some(a)]]);
    }

    /// Ends all partitions, and restores the default latency for all nodes.
    pub fn heal(&self) {
        self.shared.partitions.lock().clear();
        self.shared.delay_overrides.lock().clear();
    }

    /// Returns the incoming connections for an address, replacing any previous listener.
    pub fn listen(&self, address: SocketAddr) -> impl Stream<Item = io::Result<DuplexStream>> + use<> {
        let (arrived, arriving) = mpsc::channel(100);
        self.shared.listeners.lock().insert(address, arrived);
        stream::unfold(arriving, |mut arriving| async {
            let next = arriving.recv().await?;
            Some((Ok(next), arriving))
        })
    }
}

impl Network for Net {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>> {
        let address: SocketAddr = address.parse().unwrap();
        let listener = self.shared.listeners.lock().get(&address).cloned();
        let path = NetPath {
            ends: [self.own_address, Some(address)],
            shared: self.shared.clone(),
        };
        Box::pin(async move {
            tokio::time::sleep(2 * path.delay()).await;
            path.wait_until_reachable().await;
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let (near, from_near) = tokio::io::duplex(CHUNK_BYTES);
            let (far, from_far) = tokio::io::duplex(CHUNK_BYTES);
            listener
                .ok_or_else(refused)?
                .send(far)
                .await
                .map_err(|_| refused())?;
            let (near_reads, near_writes) = tokio::io::split(from_near);
            let (far_reads, far_writes) = tokio::io::split(from_far);
            tokio::spawn(forward(near_reads, far_writes, path.clone()));
            tokio::spawn(forward(far_reads, near_writes, path));
            Ok(Box::new(near) as Box<dyn Wire>)
        })
    }
}

/// Forwards one direction of a connection, delaying each chunk by the path's latency.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin + Send + 'static,
    path: NetPath,
) {
    let (sent, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_CHUNKS);
    let delivery_path = path.clone();
    tokio::spawn(async move {
        while let Some((due, chunk)) = in_flight.recv().await {
            tokio::time::sleep_until(due).await;
            delivery_path.wait_until_reachable().await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
        // The receiving end may already be closed.
        let _ = to.shutdown().await;
    });
    let mut chunk = vec![0; CHUNK_BYTES];
    while let Ok(length @ 1..) = from.read(&mut chunk).await {
        let due = Instant::now() + path.delay();
        if sent.send((due, chunk[..length].to_vec())).await.is_err() {
            return;
        }
    }
}
