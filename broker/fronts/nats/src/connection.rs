//! Adapts NATS sessions to the connection driver that all frontends share.
//!
//! The callbacks of a delivery may run on [another worker's thread](Conn::allow_any_thread), so they must not use `Local::current`
//! or `spawn_local`.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::IoSlice;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use front_common::{CommonClose, ConnectionCount, Progress};
use mainstem_core::{Conn, Encoder, Node};
use wire_nats::encode;

use crate::error::CloseReason;
use crate::front::Front;
use crate::handshake::Greeting;
use crate::session::Session;
use crate::trace::FrameAssembler;
use crate::{encoder, ops, session, trace};

pub(crate) type Connection = front_common::Connection<Session>;
/// The frontend's per-worker state.
pub type Local = front_common::Local<Session>;

/// Bytes written to traced connections and not yet logged, by connection ID.
#[derive(Default)]
pub struct TraceBuffers(pub(crate) RefCell<HashMap<u64, FrameAssembler>>);

impl front_common::Front for Front {
    fn node(&self) -> &Arc<Node> {
        &self.node
    }

    fn connection_count(&self) -> &ConnectionCount {
        &self.open_connections
    }

    fn write_deadline(&self) -> Duration {
        Duration::from_millis(self.config.load().write_deadline_ms)
    }

    fn on_publisher_stalled(&self) {
        self.stalls.fetch_add(1, Ordering::Relaxed);
    }
}

impl From<CommonClose> for CloseReason {
    fn from(ended: CommonClose) -> Self {
        match ended {
            CommonClose::Closed => Self::ClientClosed,
            CommonClose::Read(cause) => Self::Read(cause),
            CommonClose::Write(cause) => Self::Write(cause),
            CommonClose::SlowConsumer { pending_bytes } => Self::SlowConsumerPending { pending_bytes },
        }
    }
}

impl front_common::Close for CloseReason {
    fn expects_client_to_read(&self) -> bool {
        Self::can_notify_client(self)
    }

    fn is_slow_consumer(&self) -> bool {
        Self::is_slow_consumer(self)
    }

    fn websocket_close(&self) -> (u16, &'static str) {
        (self.websocket_code(), self.name())
    }
}

impl front_common::Session for Session {
    type Front = Front;
    type Close = CloseReason;
    type Greeting = Greeting;
    type WorkerState = TraceBuffers;

    const PROTOCOL: &'static str = "nats";

    fn new(front: &Arc<Front>, greeting: Option<Greeting>) -> Self {
        Self::new(front, greeting.map(|greeting| greeting.nonce))
    }

    fn greeted_id(greeting: &Greeting) -> Option<u64> {
        Some(greeting.id)
    }

    fn encoder() -> &'static dyn Encoder {
        &encoder::WITHOUT_HEADERS
    }

    fn log_id_prefix(is_websocket: bool) -> &'static str {
        if is_websocket { "wid" } else { "cid" }
    }

    fn client_name(&self) -> &str {
        &self.options.name
    }

    fn label(&self) -> String {
        Self::label(self)
    }

    fn open(connection: &Connection, conn: &Rc<Conn>, greeted: bool) {
        session::open(connection, conn, greeted);
    }

    #[inline]
    fn process(
        connection: &Connection,
        conn: &Rc<Conn>,
        data: &[u8],
        shared: Option<&Bytes>,
    ) -> Result<Progress, CloseReason> {
        session::process(connection, conn, data, shared)
    }

    fn is_paused(&self) -> bool {
        self.pending_verification.is_some()
    }

    fn poll_resume(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
        session::poll_resume(connection, conn, cx)
    }

    fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
        ops::ping::on_timer(connection, conn);
    }

    fn expired_reason(error: mainstem_core::auth::AuthError) -> CloseReason {
        CloseReason::of_lost_access(error)
    }

    fn write_close_message(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
        if let Some(text) = reason.client_text() {
            connection
                .local
                .worker
                .enqueue(conn, |out| encode::error(out, text));
        }
    }

    fn on_closed(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
        session::closed(connection, conn, reason);
        connection.local.state.0.borrow_mut().remove(&conn.id());
    }

    fn no_responders(connection: &Connection, conn: &Rc<Conn>, subject: &[u8], reply: &[u8]) {
        session::send_no_responders(connection, conn, subject, reply);
    }

    fn client_details(connection: &Connection) -> Vec<(&'static str, String)> {
        let Ok(session) = connection.session.try_borrow() else {
            return Vec::new();
        };
        let client_type = if connection.info.ws.is_some() {
            "websocket"
        } else {
            "nats"
        };
        vec![
            (
                "start",
                mainstem_text::time::timestamp(connection.info.started_at),
            ),
            ("name", session.options.name.clone()),
            ("lang", session.options.lang.clone()),
            ("ver", session.options.version.clone()),
            ("server", connection.local.front.server_name()),
            ("kind", "Client".to_owned()),
            ("client_type", client_type.to_owned()),
        ]
    }

    fn trace_sent(connection: &Connection, slices: &[IoSlice<'_>], count: usize) {
        trace::log_outgoing(connection, slices, count);
    }

    fn trace_unsubscribed(connection: &Connection, id: &[u8]) {
        trace::log_unsubscribed(connection, id);
    }
}
