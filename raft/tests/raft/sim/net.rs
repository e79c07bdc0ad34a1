//! An in-memory network on tokio's clock.

use std::collections::BTreeMap;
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
const PIECES: usize = 1024;
const PIECE_BYTES: usize = 64 << 10;

/// One node's handle to the simulated network.
#[derive(Clone, Debug)]
pub struct Net {
    own: Option<SocketAddr>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    listeners: Mutex<BTreeMap<SocketAddr, mpsc::Sender<DuplexStream>>>,
    /// Default one-way latency.
    delay: Duration,
    /// Latency overrides for traffic to and from specific nodes.
    slow: Mutex<BTreeMap<SocketAddr, Duration>>,
}

/// The path between two nodes.
#[derive(Clone)]
struct Way {
    ends: [Option<SocketAddr>; 2],
    shared: Arc<Shared>,
}

impl Way {
    fn delay(&self) -> Duration {
        let slow = self.shared.slow.lock();
        let delays = self.ends.iter().flatten().filter_map(|end| slow.get(end));
        delays.copied().max().unwrap_or(self.shared.delay)
    }
}

impl Net {
    pub fn new(delay: Duration) -> Net {
        let shared = Shared {
            listeners: Mutex::default(),
            delay,
            slow: Mutex::default(),
        };
        Net {
            own: None,
            shared: Arc::new(shared),
        }
    }

    /// Returns the handle for the node at this address.
    pub fn of(&self, own: SocketAddr) -> Net {
        Net {
            own: Some(own),
            shared: self.shared.clone(),
        }
    }

    /// Sets the latency of all traffic to and from a node.
    pub fn slow_down(&self, node: SocketAddr, delay: Duration) {
        self.shared.slow.lock().insert(node, delay);
    }

    /// Restores the default latency for all nodes.
    pub fn heal(&self) {
        self.shared.slow.lock().clear();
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
        let way = Way {
            ends: [self.own, Some(address)],
            shared: self.shared.clone(),
        };
        Box::pin(async move {
            tokio::time::sleep(2 * way.delay()).await;
            let nobody = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let (near, from_near) = tokio::io::duplex(PIECE_BYTES);
            let (far, from_far) = tokio::io::duplex(PIECE_BYTES);
            listener
                .ok_or_else(nobody)?
                .send(far)
                .await
                .map_err(|_| nobody())?;
            let (near_reads, near_writes) = tokio::io::split(from_near);
            let (far_reads, far_writes) = tokio::io::split(from_far);
            tokio::spawn(carry(near_reads, far_writes, way.clone()));
            tokio::spawn(carry(far_reads, near_writes, way));
            Ok(Box::new(near) as Box<dyn Wire>)
        })
    }
}

/// Forwards one direction of a connection, delaying each chunk by the path's latency.
async fn carry(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin + Send + 'static, way: Way) {
    let (sent, mut under_way) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES);
    tokio::spawn(async move {
        while let Some((due, piece)) = under_way.recv().await {
            tokio::time::sleep_until(due).await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
        // The receiving end may already be closed.
        let _ = to.shutdown().await;
    });
    let mut piece = vec![0; PIECE_BYTES];
    while let Ok(length @ 1..) = from.read(&mut piece).await {
        let due = Instant::now() + way.delay();
        if sent.send((due, piece[..length].to_vec())).await.is_err() {
            return;
        }
    }
}
