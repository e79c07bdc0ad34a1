//! Implements the shared frontend `Session` trait for STOMP.

pub(crate) mod connect;
pub(crate) mod dispatch;
pub(crate) mod heartbeat;

use std::cell::RefCell;
use std::io::IoSlice;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use front_common::{Close, Progress};
use front_queues::consumers::{self, Maintenance};
use front_queues::count;
use mainstem_core::limits::Limit;
use mainstem_core::{Conn, Encoder, Run, RunSelection};
use mainstem_net::disconnects::{self, Level};
use mainstem_streams::{FrontId, PublishBatch};

use crate::connection::dispatch::Session;
use crate::consume::encoder;
use crate::error::CloseReason;
use crate::front::{Front, limits};
use crate::session::client::Client;

pub(crate) type Connection = front_common::Connection<Session>;
/// The STOMP frontend's connections and timers on one worker.
pub type Local = front_common::Local<Session>;

/// STOMP-specific state of each worker.
pub struct WorkerState {
    /// Stream publishes from this worker's connections, submitted at the end of each read.
    pub(crate) batch: RefCell<PublishBatch>,
    pub(crate) consumers: Maintenance,
}

impl Default for WorkerState {
    fn default() -> Self {
        Self {
            batch: RefCell::new(PublishBatch::for_front(FrontId::STOMP)),
            consumers: Maintenance::default(),
        }
    }
}

/// Access to a connection's authenticated client.
pub(crate) trait WithClient {
    /// Calls `f` with the client, if it is authenticated. The session stays borrowed, so `f` must not trigger deliveries.
    fn with_client<R>(&self, f: impl FnOnce(&mut Client) -> R) -> Option<R>;
}

impl WithClient for Connection {
    fn with_client<R>(&self, f: impl FnOnce(&mut Client) -> R) -> Option<R> {
        self.session.borrow_mut().client.as_deref_mut().map(f)
    }
}

impl front_common::Session for Session {
    type Front = Front;
    type Close = CloseReason;
    type Greeting = ();
    type WorkerState = WorkerState;

    const PROTOCOL: &'static str = "stomp";

    fn new(front: &Arc<Front>, _greeting: Option<()>) -> Self {
        Self::new(limits(front, false))
    }

    fn encoder() -> &'static dyn Encoder {
        encoder::for_version(wire_stomp::Version::V1_0)
    }

    fn log_id_prefix(is_websocket: bool) -> &'static str {
        if is_websocket { "sid_ws" } else { "sid" }
    }

    fn label(&self) -> String {
        let user = self.client.as_ref().and_then(|client| client.principal.user());
        user.map_or_else(String::new, |user| format!(" - {user:?}"))
    }

    fn open(connection: &Connection, conn: &Rc<Conn>, _greeted: bool) {
        let front = &connection.local.front;
        count(&front.counts.connections);
        tracing::debug!("{} - client connection created", connection.label(conn));
        let config = front.config.load();
        if config.max_connections > 0 && front.open_connections.count() > config.max_connections {
            Limit::StompConnections.report("refused a connection");
            let text = "maximum connections exceeded (stomp.max_connections)";
            disconnects::log_as(Level::ERROR, connection.label(conn), text);
            return connection.close(CloseReason::refused(
                "too many connections (stomp.max_connections)",
            ));
        }
        let timeout = Duration::from_millis(config.connect_timeout_ms);
        connection
            .local
            .timers
            .schedule(connection.info.start + timeout, conn.id());
    }

    #[inline]
    fn process(
        connection: &Connection,
        conn: &Rc<Conn>,
        data: &[u8],
        shared: Option<&Bytes>,
    ) -> Result<Progress, CloseReason> {
        dispatch::process(connection, conn, data, shared)
    }

    fn buffered_bytes(&self) -> usize {
        self.client.as_ref().map_or(0, |client| client.transactions.bytes)
    }

    fn is_paused(&self) -> bool {
        self.is_busy()
    }

    fn poll_resume(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
        dispatch::poll_resume(connection, conn, cx)
    }

    fn on_sent(connection: &Connection, _slices: &[IoSlice<'_>], _count: usize) {
        consumers::on_sent(connection);
    }

    fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
        heartbeat::on_timer(connection, conn);
    }

    fn expired_reason(error: mainstem_core::auth::AuthError) -> CloseReason {
        <Self as front_queues::Protocol>::revoked_reason(error.to_string())
    }

    fn write_close_message(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
        dispatch::send_error_frame(connection, conn, reason);
    }

    fn on_closed(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
        let counts = &connection.local.front.counts;
        let label = connection.label(conn);
        let text = reason.description();
        match reason {
            _ if reason.is_slow_consumer() => {
                count(&counts.slow_consumers);
                disconnects::log_as(Level::INFO, label, format_args!("slow consumer: {text}"));
            }
            CloseReason::ErrorFrame(_) => {
                count(&counts.errors);
                disconnects::log_as(Level::INFO, label, format_args!("connection error: {text}"));
            }
            CloseReason::Ended(_) | CloseReason::Disconnected => {
                tracing::debug!("{label} - connection closed: {text}")
            }
            _ => disconnects::log(label, text),
        }
        let client = connection.session.borrow_mut().client.take();
        if let (Some(mut client), Some(store)) = (client, connection.local.front.store()) {
            for reader in client.readers.values_mut() {
                reader.queue_reader.close(&store, conn.pending_bytes() == 0);
            }
            for name in &client.exclusive_queues {
                store.on_owner_disconnected(
                    &client.principal.account().name,
                    name,
                    &connection.local.front.owner(conn),
                );
            }
        }
    }

    fn select_deliveries(
        connection: &Connection,
        run: &Run<'_>,
        id: &[u8],
        _own: bool,
        out: &mut Vec<u8>,
    ) -> RunSelection {
        dispatch::select_messages(connection, run, id, out)
    }
}
