//! Adapts AMQP 1.0 connections to the connection driver that all frontends share.

mod client;
mod context;
mod dispatch;
mod handshake;
mod subscription_id;
mod timers;

use std::cell::RefCell;
use std::io::IoSlice;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use front_common::ports::Ports;
use front_common::{Close, Progress, Step};
use front_queues::amqp::config::AmqpConfig;
use front_queues::amqp::header_cache::EncodeCache;
use front_queues::amqp::{AmqpSession, NO_ENCODER, State};
use front_queues::consumers::{self, Maintenance};
use front_queues::{Front, Protocol, count};
use mainstem_core::auth::{AuthError, Connected};
use mainstem_core::{Conn, Encoder, Run, RunSelection};
use mainstem_net::disconnects::{self, Level};
use mainstem_streams::{FrontId, PublishBatch};
use wire_amqp10::{AMQP_HEADER, SASL_HEADER, condition};

pub(crate) use self::client::Client;
pub(crate) use self::context::Context;
use self::handshake::Phase;
pub(crate) use self::subscription_id::SubscriptionId;
use crate::consume::{deliver, replies};
use crate::error::CloseReason;

pub(crate) type Connection = front_common::Connection<ConnectionState>;
/// The frontend's per-worker context.
pub type Local = front_common::Local<ConnectionState>;

/// Protocol state of one connection.
pub struct ConnectionState {
    phase: Phase,
    /// The `connection_name` property from the client's `open`, or the client's container ID if the property is absent.
    pub(crate) name: Box<str>,
    /// The client's product and version.
    pub(crate) software: Box<str>,
    /// State of the open connection; `None` until the handshake completes.
    pub(crate) client: Option<Box<Client>>,
    /// Asynchronous work that must finish before the next frame is handled.
    pub(crate) step: Option<Step<Self>>,
    timers: timers::Timers,
}

/// The frontend's state on one worker.
pub struct WorkerState {
    /// Stream publishes from this worker's connections, submitted at the end of each socket read.
    pub(crate) batch: RefCell<PublishBatch>,
    pub(crate) consumer_maintenance: Maintenance,
    pub(crate) encode_cache: RefCell<EncodeCache>,
    pub(crate) delivery_cache: RefCell<deliver::DeliveryCache>,
}

impl Default for WorkerState {
    fn default() -> Self {
        Self {
            batch: RefCell::new(PublishBatch::for_front(FrontId::AMQP10)),
            consumer_maintenance: Maintenance::default(),
            encode_cache: RefCell::default(),
            delivery_cache: RefCell::default(),
        }
    }
}

/// The result of [`take_over`].
pub enum TakeOver {
    Done,
    /// The bytes received so far are only a prefix of an AMQP 1.0 protocol header.
    Incomplete,
    OtherProtocol,
}

/// Takes over the socket of a new connection on the AMQP port if `input` starts with an AMQP 1.0 protocol header.
pub fn take_over<S: front_common::Session>(
    connection: &front_common::Connection<S>,
    input: &[u8],
) -> TakeOver {
    let headers = [SASL_HEADER, AMQP_HEADER];
    if headers.iter().any(|header| input.starts_with(*header))
        && let Some(local) = Local::current()
    {
        connection.hand_over(&local, input);
        TakeOver::Done
    } else if headers.iter().any(|header| header.starts_with(input)) {
        TakeOver::Incomplete
    } else {
        TakeOver::OtherProtocol
    }
}

impl AmqpSession for ConnectionState {}

impl Protocol for ConnectionState {
    type Config = AmqpConfig;
    type State = State;
    type OtherVersion = Self;
    const CONNECTION_TYPES: [&'static str; 2] = ["AMQP"; 2];

    fn is_enabled(config: &AmqpConfig) -> bool {
        config.enabled
    }

    fn ports(config: &AmqpConfig) -> Ports<'_> {
        config.ports()
    }

    fn write_deadline_ms(config: &AmqpConfig) -> u64 {
        config.write_deadline_ms
    }

    fn connected(&mut self) -> Option<&mut Connected> {
        Some(&mut self.client.as_mut()?.principal)
    }

    fn reauthorize(connection: &Connection, _: &Rc<Conn>) -> Result<(), String> {
        consumers::recheck(connection).map_err(|denied| format!("permission denied: {denied}"))
    }

    fn revoked_reason(text: String) -> CloseReason {
        CloseReason::error(condition::UNAUTHORIZED_ACCESS, text)
    }

    fn shutdown_reason() -> CloseReason {
        CloseReason::error(condition::CONNECTION_FORCED, "the broker is shutting down")
    }
}

impl front_common::Session for ConnectionState {
    type Front = Front<Self>;
    type Close = CloseReason;
    type Greeting = ();
    type WorkerState = WorkerState;

    const PROTOCOL: &'static str = "amqp";

    fn new(_front: &Arc<Front<Self>>, _greeting: Option<()>) -> Self {
        Self {
            phase: Phase::Header,
            name: Box::default(),
            software: Box::default(),
            client: None,
            step: None,
            timers: timers::Timers::new(Instant::now()),
        }
    }

    fn encoder() -> &'static dyn Encoder {
        &NO_ENCODER
    }

    fn log_id_prefix(_is_websocket: bool) -> &'static str {
        "aid"
    }

    fn client_name(&self) -> &str {
        &self.name
    }

    fn label(&self) -> String {
        let user = self.client.as_ref().and_then(|client| client.principal.user());
        user.map_or_else(String::new, |user| format!(" - {user:?}"))
    }

    fn open(connection: &Connection, conn: &Rc<Conn>, _greeted: bool) {
        tracing::debug!("{} - AMQP 1.0 connection created", connection.label(conn));
        conn.set_filters_runs(true);
        timers::check_liveness(Context { connection, conn });
    }

    #[inline]
    fn process(
        connection: &Connection,
        conn: &Rc<Conn>,
        data: &[u8],
        _shared: Option<&Bytes>,
    ) -> Result<Progress, CloseReason> {
        let cx = Context { connection, conn };
        let result = dispatch::handle_input(cx, data);
        dispatch::flush(cx);
        connection.session.borrow_mut().timers.last_inbound = Instant::now();
        result
    }

    fn buffered_bytes(&self) -> usize {
        self.client.as_ref().map_or(0, |client| client.buffered_bytes())
    }

    fn is_paused(&self) -> bool {
        self.step.is_some()
            || self
                .client
                .as_ref()
                .is_some_and(|client| client.has_too_many_pending())
    }

    fn poll_resume(connection: &Connection, conn: &Rc<Conn>, waker: &mut std::task::Context<'_>) -> Poll<()> {
        let flush = || dispatch::flush(Context { connection, conn });
        connection.poll_step(conn, waker, |state| &mut state.step, flush)
    }

    fn on_sent(connection: &Connection, _slices: &[IoSlice<'_>], _count: usize) {
        consumers::on_sent(connection);
    }

    fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
        timers::on_timer(Context { connection, conn });
    }

    fn expired_reason(error: AuthError) -> CloseReason {
        Self::revoked_reason(error.to_string())
    }

    fn write_close_message(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
        handshake::write_close(Context { connection, conn }, reason);
    }

    fn on_closed(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
        let counts = &connection.local.front.counts;
        let label = connection.label(conn);
        let text = reason.name();
        match reason {
            CloseReason::Error(_) | CloseReason::ContainerInUse => {
                count(&counts.errors);
                disconnects::log_as(Level::INFO, label, format_args!("connection error: {text}"));
            }
            CloseReason::Refused(_) => disconnects::log(label, text),
            _ if reason.is_slow_consumer() => {
                count(&counts.slow_consumers);
                disconnects::log_as(Level::INFO, label, format_args!("slow consumer: {text}"));
            }
            _ => tracing::debug!("{label} - connection closed: {text}"),
        }
        let client = connection.session.borrow_mut().client.take();
        if let Some(client) = client {
            client.release(Context { connection, conn });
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
            Some(SubscriptionId::Replies(link)) => replies::on_replies(connection, run, link, out),
            Some(SubscriptionId::Confirmations) => {
                consumers::on_confirmation(connection, run);
                RunSelection::Written(0)
            }
            _ => RunSelection::Written(0),
        }
    }
}
