//! An accepted connection as a byte stream, with a deadline on blocked writes.
//!
//! End of input does not distinguish a disconnected client from one that has half-closed and still awaits the response. Only a
//! write does: a disconnected client responds with a TCP reset.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use front_common::connection_registry::Registration;
use front_common::responses::WritePace;
use mainstem_net::{Accepted, Decoded, Transport, linger};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The first byte of every response (`HTTP/1.1 ...`), sent early to test whether a half-closed client is still connected.
const PROBE: &[u8] = b"H";

/// A shared handle to the connection. All clones must stay in the connection's task, because the socket wakes only one task.
#[derive(Clone)]
pub(crate) struct Socket(Arc<Mutex<State>>);

struct State {
    transport: Transport,
    registration: Arc<Registration>,
    /// Bytes that were decrypted or read ahead, but not yet passed to the reader.
    plain: Vec<u8>,
    is_closed: bool,
    has_failed: bool,
    /// The first byte of the next response has been sent.
    is_probed: bool,
    write_deadline: Duration,
    blocked_write_timer: Option<Pin<Box<Sleep>>>,
    pace: WritePace,
}

impl Socket {
    pub(crate) fn new(
        accepted: Accepted<()>,
        registration: Arc<Registration>,
        write_deadline: Duration,
        pace: WritePace,
    ) -> io::Result<Self> {
        Ok(Self(Arc::new(Mutex::new(State {
            transport: Transport::new(accepted.stream, accepted.layers, accepted.permit)?,
            registration,
            plain: accepted.early_data,
            is_closed: false,
            has_failed: false,
            is_probed: false,
            write_deadline,
            blocked_write_timer: None,
            pace,
        }))))
    }

    /// Closes the connection, lingering so that a client that is still sending can read the last response.
    pub(crate) async fn close(self) {
        let closed = self.0.lock().transport.close(0, "");
        drop(self);
        if let Some((stream, permit)) = closed {
            linger(stream, permit).await;
        }
    }

    /// Polls for the end of the client's input. Stays pending while buffered bytes are unread.
    pub(crate) fn poll_input_end(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if ready!(state.poll_fill::<512>(cx)).is_err() {
            state.is_closed = true;
            state.has_failed = true;
        }
        if state.is_closed {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Completes when the client is known to have disconnected.
    pub(crate) async fn wait_for_reset(&self) {
        poll_fn(|cx| self.poll_input_end(cx)).await;
        if self.0.lock().has_failed {
            return;
        }
        let reset = self.0.lock().transport.watch_reset();
        if let Ok(reset) = reset {
            Box::pin(reset).await;
        }
    }

    /// Once the input has ended, sends the first byte of the response ahead of the rest. Must be dropped before the response starts.
    pub(crate) async fn probe_on_half_close(&self, delay: Option<Duration>) -> Infallible {
        poll_fn(|cx| self.poll_input_end(cx)).await;
        if let Some(delay) = delay {
            sleep(delay).await;
        }
        poll_fn(|cx| self.0.lock().poll_probe(cx)).await;
        pending().await
    }
}

impl State {
    /// Reads until `plain` has bytes or the input ends.
    fn poll_fill<const BYTES: usize>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.plain.is_empty() && !self.is_closed {
            if self.transport.is_wire_buffer_full() {
                ready!(self.poll_io(cx, Transport::flush_wire))?;
            }
            let decoded = ready!(
                self.transport
                    .poll_read_layered(cx, &mut [0; BYTES], &mut self.plain)
            )?;
            self.is_closed = decoded == Decoded::Closed;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_probe(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // A blocked write belongs to the previous response, and already serves as a probe.
        if self.blocked_write_timer.is_none() && ready!(self.transport.poll_writable(cx)).is_ok() {
            self.is_probed = self
                .transport
                .try_write(&[IoSlice::new(PROBE)])
                .is_ok_and(|count| count > 0);
        }
        Poll::Ready(())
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
                    self.blocked_write_timer = None;
                    return Poll::Ready(written);
                }
            }
            if self.transport.poll_writable(cx)?.is_pending() {
                if self.pace.poll_must_close(cx).is_ready() {
                    return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                }
                let timer = self
                    .blocked_write_timer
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
        let this = &mut *self.0.lock();
        if !this.transport.is_layered() && this.plain.is_empty() {
            let capacity = buffer.remaining();
            ready!(this.transport.poll_read_uninit(cx, buffer))?;
            this.registration
                .count_traffic(|traffic| traffic.in_bytes += (capacity - buffer.remaining()) as u64);
            return Poll::Ready(Ok(()));
        }
        ready!(this.poll_fill::<{ 16 << 10 }>(cx))?;
        let count = this.plain.len().min(buffer.remaining());
        buffer.put_slice(&this.plain[..count]);
        this.registration
            .count_traffic(|traffic| traffic.in_bytes += count as u64);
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
        let this = &mut *self.0.lock();
        let count = if std::mem::take(&mut this.is_probed) {
            PROBE.len()
        } else {
            // Flush first, so that a TLS write never accepts zero bytes, which hyper would treat as a closed connection.
            ready!(this.poll_io(cx, |transport| {
                transport.flush_wire().and_then(|()| transport.try_write(slices))
            }))?
        };
        this.pace.count_written(count);
        this.registration
            .count_traffic(|traffic| traffic.out_bytes += count as u64);
        Poll::Ready(Ok(count))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self.0.lock();
        if this.transport.has_wire_bytes() {
            ready!(this.poll_io(cx, Transport::flush_wire))?;
        }
        this.pace.reset();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
