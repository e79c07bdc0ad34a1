//! A rate-limiting loopback proxy.

use std::io::Result;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// Maximum idle time credited to the rate limiter, to compensate for timers that fire late.
const MAX_BURST_CREDIT: Duration = Duration::from_millis(20);

/// A proxy for one port. Traffic toward that port shares one rate limit across all connections; responses are not limited.
#[derive(Debug)]
pub struct Link {
    pub address: SocketAddr,
    rate: AtomicU64,
    forwarded_bytes: AtomicU64,
    next_send_at: Mutex<Instant>,
}

impl Link {
    pub const UNLIMITED: u64 = u64::MAX;

    /// Forwards to a loopback port until the runtime ends.
    ///
    /// # Errors
    /// It cannot listen.
    pub fn open(port: u16) -> Result<Arc<Link>> {
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(64 << 10)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let listener = socket.listen(64)?;
        let link = Arc::new(Link {
            address: listener.local_addr()?,
            rate: AtomicU64::new(Self::UNLIMITED),
            forwarded_bytes: AtomicU64::new(0),
            next_send_at: Mutex::new(Instant::now()),
        });
        let shared = Arc::clone(&link);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).forward(client, port));
            }
        });
        Ok(link)
    }

    /// Sets the rate limit in bytes per second, and resets [`Link::forwarded_bytes`].
    pub fn set_rate(&self, rate: u64) {
        self.forwarded_bytes.store(0, Relaxed);
        self.rate.store(rate, Relaxed);
    }

    /// Returns the bytes forwarded toward the target port since the rate was last set.
    pub fn forwarded_bytes(&self) -> u64 {
        self.forwarded_bytes.load(Relaxed)
    }

    async fn forward(self: Arc<Self>, mut client: TcpStream, port: u16) -> Result<()> {
        let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (mut from_client, mut to_client) = client.split();
        let (mut from_server, mut to_server) = server.split();
        let limited = async {
            let mut buffer = vec![0; 16 << 10];
            while let count @ 1.. = from_client.read(&mut buffer).await? {
                let rate = self.rate.load(Relaxed);
                if rate != Self::UNLIMITED {
                    let mut due = self.next_send_at.lock().await;
                    *due = (*due).max(Instant::now() - MAX_BURST_CREDIT)
                        + Duration::from_secs_f64(count as f64 / rate as f64);
                    sleep_until(*due).await;
                }
                self.forwarded_bytes.fetch_add(count as u64, Relaxed);
                to_server.write_all(&buffer[..count]).await?;
            }
            Ok(())
        };
        tokio::select! {
            result = limited => result,
            _ = copy(&mut from_server, &mut to_client) => Ok(()),
        }
    }
}
