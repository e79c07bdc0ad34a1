//! A client connection from accept to close. All socket I/O happens here; the session interprets the bytes.

mod limits;
mod read;
mod write;

use std::cell::{Cell, OnceCell, RefCell};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant, SystemTime};

use mainstem_core::auth::Principal;
use mainstem_core::budget::Charge;
use mainstem_core::meter::Meter;
use mainstem_core::{Conn, Traffic};
use mainstem_net::tls::TlsInfo;
use mainstem_net::upgrade::WsInfo;
use mainstem_net::{Accepted, SocketPermit, Transport, linger};
use tokio::net::TcpStream;
use tokio::time::Sleep;

use self::read::Input;
use self::write::IoHandle;
use crate::embedded::Embedded;
use crate::events::DisconnectReporter;
use crate::local::{ConnectionPair, Local};
use crate::session::{Close, CommonClose, Front, InputDrain, Session};

/// Maximum reads before a connection yields to the worker's other tasks.
const MAX_READS_PER_POLL: usize = 4;
/// Enough reads to empty the receive buffer that a quota has let fill up: 6 MiB by default on Linux.
const MAX_THROTTLED_DRAIN_READS: usize = 128;
/// Interval at which a publisher under backpressure checks whether it may resume.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Timeout for each closing phase: handling the remaining input, and flushing the final output.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Immutable properties of a connection.
#[derive(Clone)]
pub struct ConnectionInfo {
    pub peer: SocketAddr,
    pub start: Instant,
    pub started_at: SystemTime,
    pub tls: Option<Box<TlsInfo>>,
    pub ws: Option<Box<WsInfo>>,
    /// TLS began with the first byte, before any greeting.
    pub tls_first: bool,
    pub embedded: Option<Arc<Embedded>>,
}

/// The frontend's half of a connection; the core's half is a [`Conn`].
pub struct Connection<S: Session> {
    pub local: Rc<Local<S>>,
    conn: OnceCell<Weak<Conn>>,
    pub info: ConnectionInfo,
    pub session: RefCell<S>,
    transport: RefCell<Transport>,
    input: RefCell<Input>,
    charge: RefCell<Charge>,
    /// The session paused before it had processed all of `input`. An external event may end the pause without `poll_resume`
    /// being called.
    has_unprocessed_input: Cell<bool>,
    waker: RefCell<Option<Waker>>,
    /// Set while the socket's send buffer is full.
    blocked_since: Cell<Option<Instant>>,
    /// The time of the scheduled write deadline check.
    write_check_at: Cell<Option<Instant>>,
    closing: RefCell<Option<S::Close>>,
    /// A write failed, so the socket is unusable.
    broken: Cell<bool>,
    /// The inbox position that must be reached before the next read, if the last drain stopped early.
    inbox_target: Cell<Option<usize>>,
    pub last_activity: Cell<Instant>,
    pub stalls: Cell<u64>,
    own_traffic: Cell<Traffic>,
    meter: RefCell<Option<Rc<Meter>>>,
    /// The session stopped before a message that waits for a quota.
    is_message_waiting: Cell<bool>,
    /// TLS or WebSocket reported the end of the input together with messages that have yet to be handled.
    has_input_ended: Cell<bool>,
    /// The time at which the latest pause for a quota was to be checked again.
    throttle_check_at: Cell<Option<Instant>>,
    /// The time of the scheduled check of the token's expiry.
    expiry_check_at: Cell<Option<Instant>>,
    /// Set between the reports of a connect and of its disconnect.
    pub(crate) disconnect_reporter: Cell<Option<DisconnectReporter<S>>>,
}

impl<S: Session> Connection<S> {
    /// Takes ownership of an accepted socket and serves it until it closes.
    pub fn start(local: &Rc<Local<S>>, accepted: Accepted<S::Greeting>) {
        let node = local.front.node();
        let greeting = accepted.state;
        let greeted = greeting.is_some();
        let transport = match Transport::new(accepted.stream, accepted.layers, accepted.permit) {
            Ok(transport) => transport,
            Err(error) => {
                tracing::error!(peer = %accepted.peer, "failed to register a connection for polling: {error}");
                node.unassign_worker(local.worker.index());
                local.front.connection_count().decrement();
                return;
            }
        };
        let now = Instant::now();
        let info = ConnectionInfo {
            peer: accepted.peer,
            start: now,
            started_at: SystemTime::now(),
            tls_first: accepted.tls.is_some() && !greeted && accepted.ws.is_none(),
            tls: accepted.tls.map(Box::new),
            ws: accepted.ws.map(Box::new),
            embedded: None,
        };
        Self::serve(local, transport, info, greeting, accepted.early_data);
    }

    pub(crate) fn serve(
        local: &Rc<Local<S>>,
        transport: Transport,
        info: ConnectionInfo,
        greeting: Option<S::Greeting>,
        early: Vec<u8>,
    ) {
        let node = local.front.node();
        let now = info.start;
        let greeted = greeting.is_some();
        let id = greeting
            .as_ref()
            .and_then(S::greeted_id)
            .unwrap_or_else(|| node.next_conn_id());
        let connection = Rc::new(Self {
            local: Rc::clone(local),
            conn: OnceCell::new(),
            session: RefCell::new(S::new(&local.front, greeting)),
            info,
            transport: RefCell::new(transport),
            input: RefCell::new(if early.is_empty() {
                Input::Empty
            } else {
                Input::Small(early)
            }),
            charge: RefCell::new(node.budget.charge()),
            has_unprocessed_input: Cell::new(false),
            waker: RefCell::default(),
            blocked_since: Cell::new(None),
            write_check_at: Cell::new(None),
            closing: RefCell::default(),
            broken: Cell::new(false),
            inbox_target: Cell::new(None),
            last_activity: Cell::new(now),
            stalls: Cell::new(0),
            own_traffic: Cell::default(),
            meter: RefCell::default(),
            is_message_waiting: Cell::new(false),
            has_input_ended: Cell::new(false),
            throttle_check_at: Cell::new(None),
            expiry_check_at: Cell::new(None),
            disconnect_reporter: Cell::new(None),
        });
        let account = node.accounts.global();
        let io = Box::new(IoHandle(Rc::downgrade(&connection)));
        let conn = Conn::new(id, account.id, S::encoder(), io);
        // This is the only place that sets the cell, so it cannot fail.
        let _ = connection.conn.set(Rc::downgrade(&conn));
        local.worker.add(&conn);
        local
            .worker
            .set_principal(&conn, &Principal::unauthenticated(account));
        local.insert(ConnectionPair {
            conn: Rc::clone(&conn),
            connection: Rc::clone(&connection),
        });
        S::open(&connection, &conn, greeted);
        tokio::task::spawn_local(serve(conn, connection));
    }

    /// Passes the socket to a new connection of another protocol on this worker, which starts with `input`. Nothing may have been
    /// written yet. The caller then closes this connection.
    pub fn hand_over<T: Session>(&self, local: &Rc<Local<T>>, input: &[u8]) {
        local.front.connection_count().increment();
        local.front.node().assign_to_worker(local.worker.index());
        let transport = self.transport.borrow_mut().take();
        Connection::serve(local, transport, self.info.clone(), None, input.to_vec());
    }

    /// Log label: the peer address and connection ID, followed by the client's identity once known.
    pub fn label(&self, conn: &Conn) -> String {
        let kind = S::log_id_prefix(self.info.ws.is_some());
        let prefix = format!("{} - {kind}:{}", self.info.peer, conn.id());
        match self.session.try_borrow() {
            Ok(session) => prefix + &session.label(),
            // The session is mutably borrowed by the caller, so omit its label.
            Err(_) => prefix,
        }
    }

    pub fn conn(&self) -> Option<Rc<Conn>> {
        self.conn.get().and_then(Weak::upgrade)
    }

    /// Schedules the connection to close. The first reason is kept, unless a later one [drains](Close::input_drain) less input.
    pub fn close(&self, reason: S::Close) {
        let mut closing = self.closing.borrow_mut();
        if closing
            .as_ref()
            .is_none_or(|first| reason.input_drain() < first.input_drain())
        {
            *closing = Some(reason);
        }
        drop(closing);
        self.wake();
    }

    /// Updates the connection's traffic counters. Sessions call it for the messages that their client publishes, and for
    /// deliveries that bypass the core.
    #[inline]
    pub fn count_traffic(&self, add: impl Fn(&mut Traffic)) {
        if let Some(meter) = &*self.meter.borrow() {
            meter.count(|metered| add(&mut metered.own));
        }
        let mut own_traffic = self.own_traffic.get();
        add(&mut own_traffic);
        self.own_traffic.set(own_traffic);
    }

    pub(crate) fn traffic(&self, conn: &Conn) -> Traffic {
        let own_traffic = self.own_traffic.get();
        Traffic {
            out_msgs: own_traffic.out_msgs + conn.traffic().out_msgs,
            ..own_traffic
        }
    }

    pub fn is_closing(&self) -> bool {
        self.closing.borrow().is_some()
    }

    pub fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    fn poll(&self, conn: &Rc<Conn>, stall: &mut Option<Pin<Box<Sleep>>>, cx: &mut Context<'_>) -> Poll<()> {
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        drop(waker);
        self.check_paused_overdraft(conn, cx);
        for _ in 0..MAX_READS_PER_POLL {
            if self.is_closing() {
                return Poll::Ready(());
            }
            if conn.has_limits() {
                self.schedule_expiry(conn);
            }
            if self.blocked_since.get().is_some() {
                self.poll_writable(conn, cx);
            }
            S::on_output_drained(self, conn);
            if self.is_output_backlogged(conn) {
                return Poll::Pending;
            }
            self.inbox_target
                .set(self.local.worker.drain_inbox(self.inbox_target.get()));
            if self.inbox_target.get().is_some() {
                break;
            }
            if self.session.borrow().is_paused() {
                ready!(S::poll_resume(self, conn, cx));
                self.process_buffered_input(conn);
                continue;
            }
            if conn.has_limits() {
                ready!(self.poll_throttle(conn, stall, cx));
            }
            if self.local.worker.is_stalled(conn) {
                return self.poll_stall(stall, cx);
            }
            match ready!(self.poll_read(conn, cx)) {
                Ok(()) => self.local.worker.finish_batch(),
                Err(reason) => {
                    self.local.worker.finish_batch();
                    self.close(reason);
                }
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Processes one more round of the input that is already in a closing connection's socket. Does not wait for more.
    fn poll_drain_input(
        &self,
        conn: &Rc<Conn>,
        stall: &mut Option<Pin<Box<Sleep>>>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        self.transport.borrow_mut().bypass_readiness();
        let was_throttled = conn.throttled_until().is_some();
        for _ in 0..if was_throttled {
            MAX_THROTTLED_DRAIN_READS
        } else {
            MAX_READS_PER_POLL
        } {
            let is_paused = self.session.borrow().is_paused();
            match (self.close_reason().input_drain(), is_paused) {
                (InputDrain::Discard, _) | (InputDrain::UntilPaused, true) => break,
                (InputDrain::AcrossPauses, true) => {
                    ready!(S::poll_resume(self, conn, cx));
                    self.process_buffered_input(conn);
                }
                (drain, false) => {
                    // Quotas apply to a closing connection too, or a client could bypass them by reconnecting.
                    if self.is_message_waiting.get() && self.poll_throttle(conn, stall, cx).is_pending() {
                        if drain == InputDrain::AcrossPauses {
                            return Poll::Pending;
                        }
                        break;
                    }
                    let Poll::Ready(read) = self.poll_read(conn, cx) else {
                        break;
                    };
                    self.local.worker.finish_batch();
                    read.unwrap_or_else(|reason| self.close(reason));
                }
            }
        }
        Poll::Ready(())
    }

    /// Whether reading should pause because the client is not reading its responses. Write readiness or the write deadline ends
    /// the pause.
    fn is_output_backlogged(&self, conn: &Conn) -> bool {
        if self.blocked_since.get().is_none() {
            false
        } else if self.session.borrow().reads_while_blocked() {
            self.transport.borrow().is_wire_buffer_overrun()
        } else {
            conn.pending_bytes() > self.local.front.node().limits.max_pending_bytes / 2
                || self.transport.borrow().is_wire_buffer_full()
        }
    }

    fn poll_stall(&self, stall: &mut Option<Pin<Box<Sleep>>>, cx: &mut Context<'_>) -> Poll<()> {
        let sleep = stall.get_or_insert_with(|| {
            self.stalls.set(self.stalls.get() + 1);
            self.local.front.on_publisher_stalled();
            Box::pin(tokio::time::sleep(STALL_POLL_INTERVAL))
        });
        ready!(sleep.as_mut().poll(cx));
        *stall = None;
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Queues the session's final message to the client and detaches the connection from the core.
    fn write_close_and_detach(&self, conn: &Rc<Conn>) {
        S::write_close_message(self, conn, &self.close_reason());
        self.local.worker.detach(conn);
        self.local.worker.finish_batch();
    }

    fn poll_final_flush(&self, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
        let reason = self.close_reason();
        if reason.is_slow_consumer() || self.is_drained(conn) {
            return Poll::Ready(());
        }
        if self.blocked_since.get().is_none() {
            self.local.worker.flush(conn);
        }
        self.poll_writable(conn, cx);
        if self.is_drained(conn) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Whether no output is left to write, or the socket is broken.
    fn is_drained(&self, conn: &Conn) -> bool {
        self.broken.get() || (conn.pending_bytes() == 0 && !self.transport.borrow().has_wire_bytes())
    }

    fn close_reason(&self) -> S::Close {
        let reason = self.closing.borrow().clone();
        reason.unwrap_or_else(|| CommonClose::Closed.into())
    }

    /// Closes the transport. Returns the socket for a lingering close if the client may be in the middle of a command and must
    /// still read the close reason.
    fn close_transport(&self) -> Option<(TcpStream, Option<SocketPermit>)> {
        let reason = self.close_reason();
        let (code, why) = reason.websocket_close();
        let mut transport = self.transport.borrow_mut();
        let open = transport.close(code, why);
        open.filter(|_| reason.expects_client_to_read() && !self.broken.get())
    }

    /// Closes the socket and releases all state.
    fn end(&self, conn: &Rc<Conn>) {
        drop(self.close_transport());
        let reason = self.close_reason();
        self.report_disconnect(conn, &reason);
        S::on_closed(self, conn, &reason);
        conn.discard_pending();
        self.local.remove(conn.id());
        self.local.front.connection_count().decrement();
        self.waker.take();
        self.input.take();
        self.charge.borrow_mut().set(0);
    }
}

/// Cleans up the connection even if its task panics.
struct EndGuard<S: Session>(Rc<Conn>, Rc<Connection<S>>);

impl<S: Session> Drop for EndGuard<S> {
    fn drop(&mut self) {
        self.1.end(&self.0);
    }
}

async fn serve<S: Session>(conn: Rc<Conn>, connection: Rc<Connection<S>>) {
    let _end = EndGuard(Rc::clone(&conn), Rc::clone(&connection));
    connection.process_buffered_input(&conn);
    let mut stall = None;
    std::future::poll_fn(|cx| connection.poll(&conn, &mut stall, cx)).await;
    let drained = std::future::poll_fn(|cx| connection.poll_drain_input(&conn, &mut stall, cx));
    // Input that is not processed before the timeout is discarded.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, drained).await;
    connection.report_delayed_message(&conn);
    connection.write_close_and_detach(&conn);
    // The timeout keeps a peer that does not read from holding the connection open.
    let _ = tokio::time::timeout(
        CLOSE_TIMEOUT,
        std::future::poll_fn(|cx| connection.poll_final_flush(&conn, cx)),
    )
    .await;
    if let Some((stream, permit)) = connection.close_transport() {
        tokio::task::spawn_local(linger(stream, permit));
    }
}
