//! An accepted connection, with a deadline for its first bytes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Sleep, sleep};
use tonic::transport::server::{Connected, TcpConnectInfo};

use crate::dial::HANDSHAKE_TIMEOUT;

/// Length of the HTTP/2 preface. A node immediately sends at least this much, with or without TLS.
const PREFACE_BYTES: usize = 24;

/// Holds a connection permit until it is closed. Reads time out unless the preface arrives promptly.
pub struct AcceptedConnection {
    stream: TcpStream,
    /// `None` once the preface has arrived.
    preface: Option<PendingPreface>,
    _permit: OwnedSemaphorePermit,
}

struct PendingPreface {
    missing_bytes: usize,
    deadline: Pin<Box<Sleep>>,
}

impl AcceptedConnection {
    pub fn new(stream: TcpStream, permit: OwnedSemaphorePermit) -> AcceptedConnection {
        AcceptedConnection {
            stream,
            preface: Some(PendingPreface {
                missing_bytes: PREFACE_BYTES,
                deadline: Box::pin(sleep(HANDSHAKE_TIMEOUT)),
            }),
            _permit: permit,
        }
    }
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        let Some(preface) = &mut this.preface else {
            return read;
        };
        preface.missing_bytes = preface.missing_bytes.saturating_sub(buf.filled().len() - before);
        if preface.missing_bytes == 0 {
            this.preface = None;
        } else if read.is_pending() && preface.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for AcceptedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Connected for AcceptedConnection {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}
