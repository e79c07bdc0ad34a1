//! The read path: into the worker's shared buffer, into a dedicated buffer for a large message, or through TLS and WebSocket.

use std::io;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use mainstem_core::Conn;
use mainstem_net::Decoded;
use mainstem_net::disconnects::{self, Level};

use super::Connection;
use crate::local::READ_BYTES;
use crate::session::{CommonClose, Progress, Session};

/// Maximum allocation based on a client's announced size alone. A larger command's buffer grows as its bytes arrive.
const MAX_PREALLOCATED_BYTES: usize = 2 << 20;

/// Buffered bytes of an incomplete command.
#[derive(Default)]
pub(super) enum Input {
    #[default]
    Empty,
    /// Fits the worker's read buffer.
    Small(Vec<u8>),
    /// Too large for the worker's read buffer. It is read in place, and delivered without another copy once `needs` bytes have
    /// arrived.
    Large { buffer: BytesMut, needs: usize },
}

impl<S: Session> Connection<S> {
    /// Reads once and processes all complete commands. If a pause left input unprocessed, processes that instead.
    pub(super) fn poll_read(&self, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<Result<(), S::Close>> {
        if self.has_unprocessed_input.get() {
            self.process_buffered_input(conn);
            return Poll::Ready(Ok(()));
        }
        if self.has_input_ended.get() {
            return Poll::Ready(Err(CommonClose::Closed.into()));
        }
        ready!(self.poll_budget(conn, cx))?;
        if self.transport.borrow().is_layered() {
            return self.poll_read_layered(conn, cx);
        }
        let input = self.input.take();
        match input {
            Input::Large { buffer, needs } => self.poll_read_large(buffer, needs, conn, cx),
            input => self.poll_read_small(input, conn, cx),
        }
    }

    /// Charges what is buffered now to the node's memory budget.
    #[inline]
    pub(super) fn update_budget(&self) {
        let input = match &*self.input.borrow() {
            Input::Empty => 0,
            Input::Small(bytes) => bytes.len(),
            Input::Large { buffer, .. } => buffer.len(),
        };
        let buffered = input + self.session.borrow().buffered_bytes();
        self.charge.borrow_mut().set(buffered);
    }

    /// Closes the connection if it has held the budget's overdraft for too long without being read.
    #[inline]
    pub(super) fn check_paused_overdraft(&self, conn: &Conn, cx: &mut Context<'_>) {
        if let Poll::Ready(error) = self.charge.borrow_mut().poll_paused_overdraft(cx) {
            disconnects::log_as(Level::WARN, self.label(conn), error);
            self.close(error.into());
        }
    }

    fn poll_budget(&self, conn: &Conn, cx: &mut Context<'_>) -> Poll<Result<(), S::Close>> {
        self.update_budget();
        let mut charge = self.charge.borrow_mut();
        // The HTTP request behind an in-process client has waited for room, and may hold the overdraft.
        let ready = if self.info.embedded.is_none() {
            charge.poll_ready(cx)
        } else if let Poll::Ready(error) = charge.poll_expired(cx) {
            Poll::Ready(Err(error))
        } else {
            Poll::Ready(Ok(()))
        };
        ready.map_err(|error| {
            disconnects::log_as(Level::WARN, self.label(conn), error);
            error.into()
        })
    }

    fn process(&self, conn: &Rc<Conn>, data: &[u8], shared: Option<&Bytes>) -> Result<Progress, S::Close> {
        self.is_message_waiting.set(false);
        let progress = S::process(self, conn, data, shared).inspect_err(|_| {
            let used = data.len();
            self.charge_input(conn, &Progress { used, needs: 0 });
        })?;
        self.count_traffic(|traffic| traffic.in_bytes += progress.used as u64);
        self.charge_input(conn, &progress);
        let has_stopped = || self.is_message_waiting.get() || self.session.borrow().is_paused();
        self.has_unprocessed_input
            .set(progress.used < data.len() && has_stopped());
        Ok(progress)
    }

    /// Records activity, and drains the worker's inbox again. Messages from other workers are delivered before the new input is
    /// handled, because the client may already have known of them when it sent that input.
    fn on_read(&self) {
        self.last_activity.set(Instant::now());
        self.local.worker.drain_inbox(None);
    }

    fn poll_read_small(
        &self,
        input: Input,
        conn: &Rc<Conn>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), S::Close>> {
        let mut buffer = self.local.read_buffer.borrow_mut();
        let kept = match &input {
            Input::Small(bytes) => {
                buffer[..bytes.len()].copy_from_slice(bytes);
                bytes.len()
            }
            _ => 0,
        };
        let read = self.transport.borrow_mut().poll_read(cx, &mut buffer[kept..]);
        let Poll::Ready(read) = read else {
            *self.input.borrow_mut() = input;
            return Poll::Pending;
        };
        let count = read.map_err(read_error::<S>)?;
        if count == 0 {
            return Poll::Ready(Err(CommonClose::Closed.into()));
        }
        self.on_read();
        let data = &buffer[..kept + count];
        let progress = self.process(conn, data, None)?;
        self.buffer_remainder(&data[progress.used..], &progress, input);
        Poll::Ready(Ok(()))
    }

    fn poll_read_large(
        &self,
        mut buffer: BytesMut,
        needs: usize,
        conn: &Rc<Conn>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), S::Close>> {
        if buffer.len() == buffer.capacity() {
            buffer.reserve(READ_BYTES);
        }
        let max_bytes = self.charge.borrow().max_read_bytes();
        let read = self
            .transport
            .borrow_mut()
            .poll_read_buf(cx, &mut buffer, max_bytes);
        let Poll::Ready(read) = read else {
            *self.input.borrow_mut() = Input::Large { buffer, needs };
            return Poll::Pending;
        };
        if read.map_err(read_error::<S>)? == 0 {
            return Poll::Ready(Err(CommonClose::Closed.into()));
        }
        self.on_read();
        if buffer.len() < needs {
            *self.input.borrow_mut() = Input::Large { buffer, needs };
            self.update_budget();
            return Poll::Ready(Ok(()));
        }
        let data = buffer.freeze();
        let progress = self.process(conn, &data, Some(&data))?;
        self.buffer_remainder(&data[progress.used..], &progress, Input::Empty);
        Poll::Ready(Ok(()))
    }

    fn poll_read_layered(&self, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<Result<(), S::Close>> {
        let mut plain = match self.input.take() {
            Input::Small(kept) => kept,
            _ => self.local.plaintext_buffer.take(),
        };
        let kept = plain.len();
        let read = {
            let mut scratch = self.local.read_buffer.borrow_mut();
            self.transport
                .borrow_mut()
                .poll_read_layered(cx, &mut scratch[..], &mut plain)
        };
        let result = match read {
            Poll::Pending => Poll::Pending,
            Poll::Ready(read) => Poll::Ready(self.process_decoded(read, &mut plain, kept, conn)),
        };
        if !plain.is_empty() {
            *self.input.borrow_mut() = Input::Small(plain);
        } else if plain.capacity() <= 4 * READ_BYTES {
            *self.local.plaintext_buffer.borrow_mut() = plain;
        }
        result
    }

    fn process_decoded(
        &self,
        read: io::Result<Decoded>,
        plain: &mut Vec<u8>,
        kept: usize,
        conn: &Rc<Conn>,
    ) -> Result<(), S::Close> {
        // Send the layers' responses (alerts, pongs) even if the input was invalid.
        if self.transport.borrow().has_wire_bytes() {
            self.flush_wire(conn);
        }
        // TLS or WebSocket rejected the input. Other read errors mean that the client is gone.
        if let Err(error) = &read
            && error.kind() == io::ErrorKind::InvalidData
        {
            disconnects::log(self.label(conn), error);
        }
        let decoded = read.map_err(read_error::<S>)?;
        self.on_read();
        if plain.len() > kept {
            let progress = self.process(conn, plain, None)?;
            plain.drain(..progress.used);
        }
        match decoded {
            Decoded::Open | Decoded::More => Ok(()),
            Decoded::Closed if conn.has_limits() && self.has_unprocessed_input.get() => {
                self.has_input_ended.set(true);
                Ok(())
            }
            Decoded::Closed => Err(CommonClose::Closed.into()),
        }
    }

    /// Processes input that was buffered during the handshake or while the session was paused.
    pub(super) fn process_buffered_input(&self, conn: &Rc<Conn>) {
        self.has_unprocessed_input.set(false);
        let kept = match self.input.take() {
            Input::Empty => return,
            Input::Small(bytes) => bytes,
            Input::Large { buffer, .. } => buffer.into(),
        };
        match self.process(conn, &kept, None) {
            Ok(progress) => self.buffer_remainder(&kept[progress.used..], &progress, Input::Empty),
            Err(reason) => self.close(reason),
        }
        self.local.worker.finish_batch();
    }

    /// Buffers an incomplete command, reusing the allocation of `old`.
    fn buffer_remainder(&self, rest: &[u8], progress: &Progress, old: Input) {
        if rest.is_empty() {
            return;
        }
        if progress.needs > READ_BYTES && !self.transport.borrow().is_layered() {
            let mut buffer =
                BytesMut::with_capacity(progress.needs.min(MAX_PREALLOCATED_BYTES).max(2 * rest.len()));
            buffer.extend_from_slice(rest);
            *self.input.borrow_mut() = Input::Large {
                buffer,
                needs: progress.needs,
            };
            return;
        }
        let mut small = match old {
            Input::Small(bytes) => bytes,
            _ => Vec::new(),
        };
        small.clear();
        small.extend_from_slice(rest);
        *self.input.borrow_mut() = Input::Small(small);
    }
}

fn read_error<S: Session>(error: io::Error) -> S::Close {
    CommonClose::Read(error.to_string()).into()
}
