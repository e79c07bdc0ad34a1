//! An accepted connection as a byte stream, with a deadline on blocked writes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use mainstem_front::census::Registration;
use mainstem_net::{Accepted, Decoded, Transport, linger};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

pub(crate) struct Socket {
    transport: Transport,
    registration: Arc<Registration>,
    /// Decrypted bytes that were not read yet.
    plain: Vec<u8>,
    is_closed: bool,
    write_deadline: Duration,
    blocked: Option<Pin<Box<Sleep>>>,
}

impl Socket {
    pub(crate) fn new(
        accepted: Accepted<()>,
        registration: Arc<Registration>,
        write_deadline: Duration,
    ) -> io::Result<Self> {
        Ok(Self {
            transport: Transport::new(accepted.stream, accepted.layers, accepted.place)?,
            registration,
            plain: accepted.early,
            is_closed: false,
            write_deadline,
            blocked: None,
        })
    }

    /// Lets a client that is still sending read the last response.
    pub(crate) async fn close(mut self) {
        drop(self.registration);
        if let Some((stream, place)) = self.transport.close(0, "") {
            linger(stream, place).await;
        }
    }

    fn poll_io<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: impl Fn(&mut Transport) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            match write(&mut self.transport) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => {
                    self.blocked = None;
                    return Poll::Ready(written);
                }
            }
            if self.transport.poll_writable(cx)?.is_pending() {
                let timer = self
                    .blocked
                    .get_or_insert_with(|| Box::pin(sleep(self.write_deadline)));
                return timer
                    .as_mut()
                    .poll(cx)
                    .map(|()| Err(io::ErrorKind::TimedOut.into()));
            }
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.transport.is_wrapped() && this.plain.is_empty() {
            let room = buffer.remaining();
            ready!(this.transport.poll_read_uninit(cx, buffer))?;
            this.registration
                .count(|traffic| traffic.in_bytes += (room - buffer.remaining()) as u64);
            return Poll::Ready(Ok(()));
        }
        while this.plain.is_empty() && !this.is_closed {
            if this.transport.has_much_wire() {
                ready!(this.poll_io(cx, Transport::flush_wire))?;
            }
            let decoded = ready!(
                this.transport
                    .poll_read_wrapped(cx, &mut [0; 16 << 10], &mut this.plain)
            )?;
            this.is_closed = decoded == Decoded::Closed;
        }
        let count = this.plain.len().min(buffer.remaining());
        buffer.put_slice(&this.plain[..count]);
        this.registration
            .count(|traffic| traffic.in_bytes += count as u64);
        this.plain = this.plain[count..].to_vec();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // Flushing first keeps a TLS write from taking no bytes, which hyper would treat as the end.
        let count = ready!(this.poll_io(cx, |transport| {
            transport.flush_wire().and_then(|()| transport.try_write(slices))
        }))?;
        this.registration
            .count(|traffic| traffic.out_bytes += count as u64);
        Poll::Ready(Ok(count))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.transport.has_wire_bytes() {
            true => self.get_mut().poll_io(cx, Transport::flush_wire),
            false => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
