//! Adapts AMQP sessions to the connection driver that all frontends share.

pub(crate) mod blocked;
pub(crate) mod dispatch;
pub(crate) mod handshake;
pub(crate) mod heartbeat;
pub(crate) mod methods;
pub(crate) mod teardown;

use std::cell::RefCell;
use std::io::IoSlice;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use front_common::{Close, Progress};
use front_queues::amqp::header_cache::{DecodeCache, EncodeCache};
use front_queues::consumers::{self, Maintenance};
use front_queues::count;
use mainstem_core::limits::Limit;
use mainstem_core::{Conn, Encoder, Run, RunSelection};
use mainstem_net::disconnects::{self, Level};
use mainstem_streams::{FrontId, PublishBatch};
use wire_amqp::{Method, encode};

use crate::connection::dispatch::Session;
use crate::consume::encoder::SubscriptionId;
use crate::error::CloseReason;
use crate::front::Front;
use crate::publish::replies;
use crate::session::channel::Channel;
use crate::session::client::Client;

pub(crate) type Connection = front_common::Connection<Session>;
/// The frontend's per-worker context.
pub type Local = front_common::Local<Session>;

/// AMQP-specific state of one worker.
pub struct WorkerState {
    /// Stream publishes from this worker's connections, submitted at the end of each read.
    pub(crate) batch: RefCell<PublishBatch>,
    pub(crate) consumer_maintenance: Maintenance,
    /// Caches of the most recent header conversions, for publishes (`encode_cache`) and for deliveries (`decode_cache`).
    pub(crate) encode_cache: RefCell<EncodeCache>,
    pub(crate) decode_cache: RefCell<DecodeCache>,
}

impl Default for WorkerState {
    fn default() -> Self {
        Self {
            batch: RefCell::new(PublishBatch::for_front(FrontId::AMQP)),
            consumer_maintenance: Maintenance::default(),
            encode_cache: RefCell::default(),
            decode_cache: RefCell::default(),
        }
    }
}

/// Gives access to a connection's AMQP client state.
pub(crate) trait WithClient {
    /// Calls `access` with the client, if the connection is open. The session is borrowed meanwhile, so `access` must not
    /// trigger deliveries.
    fn with_client<R>(&self, access: impl FnOnce(&mut Client) -> R) -> Option<R>;
}

impl WithClient for Connection {
    fn with_client<R>(&self, access: impl FnOnce(&mut Client) -> R) -> Option<R> {
        self.session.borrow_mut().client.as_deref_mut().map(access)
    }
}

/// Sends a method to the client.
pub(crate) fn send_method<'a>(
    connection: &Connection,
    conn: &Rc<Conn>,
    channel: u16,
    method: impl Into<Method<'a>>,
) {
    let worker = &connection.local.worker;
    worker.enqueue(conn, |out| encode::method(out, channel, method));
}

impl front_common::Session for Session {
    type Front = Front;
    type Close = CloseReason;
    type Greeting = ();
    type WorkerState = WorkerState;

    const PROTOCOL: &'static str = "amqp";

    fn new(_front: &Arc<Front>, _greeting: Option<()>) -> Self {
        Self::default()
    }

    fn encoder() -> &'static dyn Encoder {
        &front_queues::amqp::NO_ENCODER
    }

    fn log_id_prefix(_is_websocket: bool) -> &'static str {
        "aid"
    }

    fn client_name(&self) -> &str {
        &self.name
    }

    fn label(&self) -> String {
        let client = self.client.as_ref();
        let user = client.and_then(|client| client.principal.user());
        user.map_or_else(String::new, |user| format!(" - {user:?}"))
    }

    fn open(connection: &Connection, conn: &Rc<Conn>, _greeted: bool) {
        let front = &connection.local.front;
        count(&front.counts.connections);
        tracing::debug!("{} - client connection created", connection.label(conn));
        let config = front.config.load();
        if config.max_connections > 0 && front.open_connections.count() > config.max_connections {
            Limit::AmqpConnections.report("refused a connection");
            let text = "maximum connections exceeded (amqp.max_connections)";
            disconnects::log_as(Level::ERROR, connection.label(conn), text);
            return connection.close(CloseReason::Refused("too many connections"));
        }
        conn.set_filters_runs(true);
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
        _shared: Option<&Bytes>,
    ) -> Result<Progress, CloseReason> {
        dispatch::process(connection, conn, data)
    }

    fn buffered_bytes(&self) -> usize {
        self.client.as_ref().map_or(0, |client| {
            let held_bytes = client.blocked.as_ref().map_or(0, |blocked| blocked.held_bytes());
            held_bytes
                + client
                    .channels
                    .values()
                    .map(Channel::buffered_bytes)
                    .sum::<usize>()
        })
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
        dispatch::write_close_message(connection, conn, reason);
    }

    fn on_closed(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
        let counts = &connection.local.front.counts;
        let label = connection.label(conn);
        let text = reason.name();
        match reason {
            _ if reason.is_slow_consumer() => {
                count(&counts.slow_consumers);
                disconnects::log_as(Level::INFO, label, format_args!("slow consumer: {text}"));
            }
            CloseReason::Exception(_) => {
                count(&counts.errors);
                disconnects::log_as(Level::INFO, label, format_args!("connection error: {text}"));
            }
            CloseReason::Ended(_) | CloseReason::Closed | CloseReason::HandedOver => {
                tracing::debug!("{label} - connection closed: {text}")
            }
            _ => disconnects::log(label, text),
        }
        let client = connection.session.borrow_mut().client.take();
        if let Some(mut client) = client {
            if let Some(blocked) = &client.blocked {
                blocked::report_discarded(connection, conn, blocked);
            }
            teardown::release_client(connection, conn, &mut client);
        }
    }

    fn select_deliveries(
        connection: &Connection,
        run: &Run<'_>,
        id: &[u8],
        _own: bool,
        out: &mut Vec<u8>,
    ) -> RunSelection {
        match SubscriptionId::decode(id) {
            Some(SubscriptionId::Queue(number)) => consumers::on_inbox_run(connection, run, number, out),
            Some(SubscriptionId::Replies(channel)) => replies::on_replies(connection, run, channel, out),
            Some(SubscriptionId::Confirmations) => {
                consumers::on_confirmation(connection, run);
                RunSelection::Written(0)
            }
            Some(SubscriptionId::Owner | SubscriptionId::ExclusiveConsumer(_)) | None => {
                RunSelection::Written(0)
            }
        }
    }
}
