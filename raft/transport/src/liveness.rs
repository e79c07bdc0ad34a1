//! Liveness and progress of a connection, measured in bytes.
//!
//! On a slow link, an HTTP/2 ping and a response both wait behind everything that was sent before them. Their age therefore says
//! nothing about the peer; whether bytes still move does.

use std::any::Any;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};
use tonic::Request;
use tonic::transport::server::{Connected, TcpConnectInfo, TlsConnectInfo};

use crate::login::Nonce;

/// A connection without traffic for this long is closed. Pings generate traffic on an idle one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Progress is reported after this many bytes, so that pings and the reports themselves hardly count.
const REPORT_BYTES: usize = 4 << 10;
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// `TCP_NOTSENT_LOWAT`. Without it the kernel would buffer megabytes, which hides a slow link's progress for many seconds.
const MAX_UNSENT_BYTES: u32 = 128 << 10;

/// Sets the socket options of a connection between nodes.
pub fn configure_socket(stream: &TcpStream) {
    // These fail only if the peer is gone, which the next read reports.
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
}

/// A callback that notifies a stream when its connection transfers data.
#[derive(Clone, Default)]
pub struct ProgressCallback(Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>);

impl ProgressCallback {
    pub fn subscribe(&self, report: impl Fn() + Send + Sync + 'static) {
        // A connection carries one stream.
        let _ = self.0.set(Box::new(report));
    }
}

/// The connection that a request arrived on.
#[derive(Clone)]
pub struct Origin {
    pub address: Option<SocketAddr>,
    pub progress: ProgressCallback,
    /// The listener's nonce for proofs of the secret on this connection.
    pub nonce: Nonce,
}

impl Default for Origin {
    fn default() -> Origin {
        Origin {
            address: None,
            progress: ProgressCallback::default(),
            nonce: Nonce::random(),
        }
    }
}

impl Origin {
    pub fn of_request<T>(request: &Request<T>) -> Origin {
        let extensions = request.extensions();
        let under_tls = || extensions.get().map(TlsConnectInfo::<Origin>::get_ref);
        extensions.get().or_else(under_tls).cloned().unwrap_or_default()
    }
}

/// A connection that reports its progress, and fails when it makes none.
pub struct MonitoredIo<W> {
    wire: W,
    progress: ProgressCallback,
    progress_at: Instant,
    reported_at: Instant,
    unreported_bytes: usize,
    is_write_blocked: bool,
    timer: Pin<Box<Sleep>>,
}

impl<W> MonitoredIo<W> {
    pub fn new(wire: W, progress: ProgressCallback) -> MonitoredIo<W> {
        MonitoredIo {
            wire,
            progress,
            progress_at: Instant::now(),
            reported_at: Instant::now(),
            unreported_bytes: 0,
            is_write_blocked: false,
            timer: Box::pin(sleep(IDLE_TIMEOUT)),
        }
    }

    fn record_progress(&mut self, bytes: usize) {
        self.progress_at = Instant::now();
        self.unreported_bytes += bytes;
        if self.unreported_bytes >= REPORT_BYTES
            && self.progress_at >= self.reported_at + REPORT_INTERVAL
            && let Some(report) = self.progress.0.get()
        {
            (self.reported_at, self.unreported_bytes) = (self.progress_at, 0);
            report();
        }
    }

    fn poll_timeout<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let deadline = self.progress_at + IDLE_TIMEOUT;
            if deadline <= self.timer.deadline() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.timer.as_mut().reset(deadline);
        }
    }

    /// Handles a write's result. Only a write that was blocked shows that the peer is reading: any other just fills a local
    /// buffer.
    fn on_write(&mut self, cx: &mut Context<'_>, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        let was_blocked = std::mem::replace(&mut self.is_write_blocked, result.is_pending());
        match result {
            Poll::Pending => return self.poll_timeout(cx),
            Poll::Ready(Ok(bytes)) if was_blocked => self.record_progress(bytes),
            Poll::Ready(_) => {}
        }
        result
    }
}

impl<W: AsyncRead + Unpin> AsyncRead for MonitoredIo<W> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if Pin::new(&mut self.wire).poll_read(cx, buf)?.is_pending() {
            return self.poll_timeout(cx);
        }
        self.record_progress(buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for MonitoredIo<W> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.wire).poll_write(cx, bytes);
        self.on_write(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.wire).poll_write_vectored(cx, bytes);
        self.on_write(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.wire.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_shutdown(cx)
    }
}

impl<W: Connected> Connected for MonitoredIo<W> {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        let info: &dyn Any = &self.wire.connect_info();
        Origin {
            address: info.downcast_ref().and_then(TcpConnectInfo::remote_addr),
            progress: self.progress.clone(),
            nonce: Nonce::random(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_peer_is_kept_and_a_silent_one_is_not() {
        let (near, mut far) = duplex(10);
        let mut near = MonitoredIo::new(near, ProgressCallback::default());
        let slowly = async {
            for _ in 0..10 {
                sleep(IDLE_TIMEOUT / 2).await;
                far.read_exact(&mut [0; 10]).await.unwrap();
            }
        };
        tokio::join!(near.write_all(&[1; 110]), slowly).0.unwrap();
        assert_eq!(
            near.write_all(&[1]).await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
        assert_eq!(near.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
