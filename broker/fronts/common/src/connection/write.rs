//! The write path: flushes a connection's outbound buffer and waits for a full socket.

use std::any::TypeId;
use std::io::{self, IoSlice};
use std::rc::{Rc, Weak};
use std::task::{Context, Poll};
use std::time::Instant;

use mainstem_core::meter::Meter;
use mainstem_core::telemetry::{Client, HttpContext};
use mainstem_core::{BufferPool, Conn, ConnIo, DisconnectReason, MAX_SLICES, Outbound, Run, RunSelection};

use super::Connection;
use crate::session::{CommonClose, Front, Session};

impl<S: Session> Connection<S> {
    /// The deadline of the blocked write, if there is one.
    pub fn write_deadline(&self) -> Option<Instant> {
        Some(self.blocked_since.get()? + self.local.front.write_deadline())
    }

    pub(super) fn poll_writable(&self, conn: &Rc<Conn>, cx: &mut Context<'_>) {
        loop {
            match self.transport.borrow().poll_writable(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return self.close(CommonClose::Write(error.to_string()).into()),
                Poll::Pending => return,
            }
            self.blocked_since.set(None);
            self.flush_wire(conn);
            self.local.worker.flush(conn);
            if self.blocked_since.get().is_none() {
                return;
            }
        }
    }

    pub(super) fn flush_wire(&self, conn: &Conn) {
        match self.transport.borrow_mut().flush_wire() {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.mark_blocked(conn.id()),
            Err(error) => {
                self.broken.set(true);
                self.close(CommonClose::Write(error.to_string()).into());
            }
        }
    }

    fn mark_blocked(&self, id: u64) {
        if self.blocked_since.get().is_none() {
            self.blocked_since.set(Some(Instant::now()));
            self.schedule_write_check(id);
            self.wake();
        }
    }

    /// Schedules a timer for the write deadline. One pending timer is enough, however often the socket fills.
    pub fn schedule_write_check(&self, id: u64) {
        let now = Instant::now();
        if self.write_check_at.get().is_some_and(|at| at > now) {
            return;
        }
        let deadline = self.write_deadline();
        self.write_check_at.set(deadline);
        if let Some(deadline) = deadline {
            self.local.timers.schedule(deadline, id);
        }
    }

    fn write(&self, out: &mut Outbound, pool: &mut BufferPool) -> io::Result<()> {
        let mut transport = self.transport.borrow_mut();
        transport.flush_wire()?;
        while out.pending() > 0 {
            let count = {
                let mut slices = [IoSlice::new(&[]); MAX_SLICES];
                let count = out.slices(&mut slices);
                let written = transport.try_write(&slices[..count])?;
                S::on_sent(self, &slices[..count], written);
                if tracing::enabled!(tracing::Level::TRACE) {
                    S::trace_sent(self, &slices[..count], written);
                }
                written
            };
            out.advance(count, pool);
            self.count_traffic(|traffic| traffic.out_bytes += count as u64);
        }
        // Bytes that TLS or WebSocket has encoded but not sent already count as written. Report `WouldBlock`, so that the
        // connection waits for the socket and sends them.
        if transport.has_wire_bytes() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(())
    }
}

/// The core's handle to a connection. It is weak, so a cached route does not keep a closed connection alive.
pub(super) struct IoHandle<S: Session>(pub(super) Weak<Connection<S>>);

impl<S: Session> ConnIo for IoHandle<S> {
    fn frontend(&self) -> Option<TypeId> {
        Some(TypeId::of::<S>())
    }

    fn set_meter(&self, meter: &Rc<Meter>) {
        if let Some(connection) = self.0.upgrade() {
            connection.meter.replace(Some(Rc::clone(meter)));
        }
    }

    fn flush(&self, out: &mut Outbound, pool: &mut BufferPool) {
        let Some(connection) = self.0.upgrade() else {
            return;
        };
        if connection.blocked_since.get().is_some() {
            return;
        }
        match connection.write(out, pool) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                connection.mark_blocked(connection.conn().map_or(0, |conn| conn.id()));
            }
            Err(error) => {
                connection.broken.set(true);
                connection.close(CommonClose::Write(error.to_string()).into());
            }
        }
    }

    fn disconnect(&self, reason: DisconnectReason) {
        if let Some(connection) = self.0.upgrade() {
            connection.close(CommonClose::from(reason).into());
        }
    }

    fn unsubscribed(&self, id: &[u8]) {
        if tracing::enabled!(tracing::Level::TRACE)
            && let Some(connection) = self.0.upgrade()
        {
            S::trace_unsubscribed(&connection, id);
        }
    }

    fn select(&self, run: &Run<'_>, id: &[u8], own: bool, out: &mut Vec<u8>) -> RunSelection {
        match self.0.upgrade() {
            Some(connection) => S::select_deliveries(&connection, run, id, own, out),
            None => RunSelection::Written(0),
        }
    }

    fn client_details(&self) -> Vec<(&'static str, String)> {
        let Some(connection) = self.0.upgrade() else {
            return Vec::new();
        };
        let mut details = S::client_details(&connection);
        details.push(("host", connection.info.peer.ip().to_string()));
        details
    }

    fn client(&self) -> Client {
        let Some(connection) = self.0.upgrade() else {
            return Client::default();
        };
        let session = connection.session.try_borrow();
        Client {
            protocol: S::PROTOCOL,
            id: session.map_or_else(|_| String::new(), |session| session.client_name().to_owned()),
            address: (!connection.info.is_in_process()).then(|| connection.info.peer.ip()),
        }
    }

    fn http_context(&self) -> Option<HttpContext> {
        self.0.upgrade()?.info.http_context()
    }

    fn no_responders(&self, subject: &[u8], reply: &[u8]) {
        let Some(connection) = self.0.upgrade() else {
            return;
        };
        if let Some(conn) = connection.conn() {
            S::no_responders(&connection, &conn, subject, reply);
        }
    }
}
