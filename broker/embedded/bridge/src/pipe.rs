//! The in-memory pipe to this broker, with the interface of a socket.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use mainstem_net::Pipe;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop;

/// Bounds how far one write can exceed the pipe's capacity.
const MAX_WRITE_BYTES: usize = 256 << 10;

pub(crate) struct PipeSocket(pub(crate) Pipe);

impl AsyncRead for PipeSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A pipe that is always readable must not keep the task from yielding.
        let budget = ready!(coop::poll_proceed(cx));
        let bytes = ready!(self.0.poll_read(cx, buffer.remaining()));
        buffer.put_slice(&bytes);
        budget.made_progress();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PipeSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.0.poll_writable(cx));
        let count = bytes.len().min(MAX_WRITE_BYTES);
        self.0.write(&bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The pipe closes when it is dropped.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
