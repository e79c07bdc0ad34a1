//! Captures the first bytes received on a connection, which identify the other side if it is not a cluster node.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::Wire;

/// Enough bytes to identify the protocol.
const MAX_CAPTURED_BYTES: usize = 512;

/// The first bytes received, if any.
#[derive(Clone, Debug, Default)]
pub struct FirstBytes(Arc<OnceLock<Box<[u8]>>>);

impl FirstBytes {
    pub fn bytes(&self) -> &[u8] {
        self.0.get().map_or(&[], AsRef::as_ref)
    }

    fn set(&self, bytes: &[u8]) {
        // Later reads are ignored.
        let _ = self.0.set(bytes[..bytes.len().min(MAX_CAPTURED_BYTES)].into());
    }
}

/// A connection that records its first read.
pub struct Sniffer {
    wire: Box<dyn Wire>,
    /// `None` once the first bytes are recorded.
    first: Option<FirstBytes>,
}

impl Sniffer {
    pub fn new(wire: Box<dyn Wire>, first: FirstBytes) -> Sniffer {
        Sniffer {
            wire,
            first: Some(first),
        }
    }
}

impl Sniffer {
    /// Tries one read after a failed write. A server of another protocol may close the connection before its greeting has been
    /// read.
    fn try_capture(&mut self, cx: &mut Context<'_>) {
        let mut bytes = [0; MAX_CAPTURED_BYTES];
        let mut buf = ReadBuf::new(&mut bytes);
        if let Some(first) = self.first.take()
            && Pin::new(&mut self.wire).poll_read(cx, &mut buf).is_ready()
            && !buf.filled().is_empty()
        {
            first.set(buf.filled());
        }
    }

    fn on_write<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if matches!(written, Poll::Ready(Err(_))) {
            self.try_capture(cx);
        }
        written
    }
}

impl AsyncRead for Sniffer {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.wire).poll_read(cx, buf))?;
        if let Some(first) = self.first.take_if(|_| buf.filled().len() > before) {
            first.set(&buf.filled()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Sniffer {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.wire).poll_write(cx, bytes);
        self.on_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.wire).poll_write_vectored(cx, bytes);
        self.on_write(cx, written)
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
