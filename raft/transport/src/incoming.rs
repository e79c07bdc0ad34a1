//! An accepted connection, with a deadline for its first bytes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Sleep, sleep};
use tonic::transport::server::{Connected, TcpConnectInfo};

use crate::dial::GREETING;

/// Length of the HTTP/2 preface. A node immediately sends at least this much, with or without TLS.
const PREFACE_BYTES: usize = 24;

/// Holds a connection permit until it is closed. Reads time out unless the preface arrives promptly.
pub struct Incoming {
    stream: TcpStream,
    /// `None` once the preface has arrived.
    beginning: Option<Beginning>,
    _place: OwnedSemaphorePermit,
}

struct Beginning {
    missing_bytes: usize,
    patience: Pin<Box<Sleep>>,
}

impl Incoming {
    pub fn new(stream: TcpStream, place: OwnedSemaphorePermit) -> Incoming {
        Incoming {
            stream,
            beginning: Some(Beginning {
                missing_bytes: PREFACE_BYTES,
                patience: Box::pin(sleep(GREETING)),
            }),
            _place: place,
        }
    }
}

impl AsyncRead for Incoming {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        let Some(beginning) = &mut this.beginning else {
            return read;
        };
        beginning.missing_bytes = beginning
            .missing_bytes
            .saturating_sub(buf.filled().len() - before);
        if beginning.missing_bytes == 0 {
            this.beginning = None;
        } else if read.is_pending() && beginning.patience.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for Incoming {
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

impl Connected for Incoming {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}
