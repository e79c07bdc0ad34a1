//! The protocol state machine of one connection. It does no I/O.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use front_common::Progress;
use mainstem_auth::{MAX_TOKEN_BYTES, PendingLogin};
use mainstem_core::auth::Connected;
use mainstem_core::limits::Limit;
use mainstem_core::telemetry::{Arrival, Receive};
use mainstem_core::{Conn, Publisher, subject};
use mainstem_message::nats;
use mainstem_message::reply::CorrelatedReply;
use mainstem_net::disconnects::{self, Level};
use wire_nats::{Command, Limits, Parsed, ProtocolError, Publish, encode, parse};

use crate::config::NatsConfig;
use crate::connect::ConnectOptions;
use crate::connection::Connection;
use crate::error::CloseReason;
use crate::front::Front;
use crate::message_trace;
use crate::ops;
use crate::trace;

/// Protocol state of one connection.
pub struct Session {
    pub options: Box<ConnectOptions>,
    pub(crate) limits: Limits,
    /// Whether CONNECT was received, or the client was admitted as the `no_auth_user` without it.
    pub(crate) connected: bool,
    /// Whether the client must still authenticate. Until then, only CONNECT is allowed.
    pub(crate) awaits_auth: bool,
    pub(crate) identity: Option<Connected>,
    /// Room for a token in CONNECT, beyond `max_control_line`.
    token_bytes: usize,
    pub(crate) nonce: String,
    /// A verification that waits for a password hash or a provider's keys. Commands are paused until it completes.
    pub(crate) pending_verification: Option<PendingLogin>,
    pub(crate) pings_out: u32,
    pub(crate) last_ping: Option<Instant>,
    pub(crate) next_ping: Instant,
    pub(crate) last_inbound: Instant,
    pub(crate) rtt: Option<Duration>,
    pub(crate) first_pong_sent: bool,
    pub(crate) info_sent: bool,
}

impl Session {
    pub fn new(front: &Front, nonce: Option<String>) -> Self {
        let config = front.config.load();
        let now = Instant::now();
        let users = front.access.users();
        // A NATS JWT must fit `max_control_line`, as in nats-server.
        let token_bytes = if users.accepts_tokens() && !users.is_operator_mode() {
            MAX_TOKEN_BYTES
        } else {
            0
        };
        Self {
            token_bytes,
            options: Box::default(),
            limits: Limits {
                max_control_line: config.max_control_line_bytes.saturating_add(token_bytes),
                max_payload: config.max_payload_bytes,
                headers: false,
            },
            connected: false,
            awaits_auth: front.access.users().is_required(),
            identity: None,
            info_sent: nonce.is_some(),
            nonce: match nonce {
                Some(nonce) => nonce,
                None if front.access.users().needs_nonce() => crate::handshake::nonce(),
                None => String::new(),
            },
            pending_verification: None,
            pings_out: 0,
            last_ping: None,
            next_ping: now,
            last_inbound: now,
            rtt: None,
            first_pong_sent: false,
        }
    }

    /// Applies the configured limits, using the account's payload limit if it is lower.
    pub(crate) fn apply_limits(&mut self, config: &NatsConfig) {
        let token_bytes = if self.awaits_auth { self.token_bytes } else { 0 };
        self.limits.max_control_line = config.max_control_line_bytes.saturating_add(token_bytes);
        let account = self
            .identity
            .as_ref()
            .map_or(usize::MAX, |identity| identity.max_payload());
        self.limits.max_payload = config.max_payload_bytes.min(account);
    }

    /// Whether the client accepts an unsolicited INFO. Until its first PONG, it expects nothing else.
    pub(crate) fn takes_info(&self) -> bool {
        self.first_pong_sent && self.options.protocol >= 1
    }

    /// The limit of the account or the user's JWT on subscriptions per connection.
    pub(crate) fn max_subscriptions(&self) -> usize {
        self.identity
            .as_ref()
            .and_then(|identity| {
                let of_jwt = identity.jwt_user().and_then(|user| user.limits.max_subscriptions);
                of_jwt.or_else(|| identity.account().max_subscriptions_per_connection())
            })
            .map_or(usize::MAX, |limit| limit as usize)
    }
}

/// Starts a session: sends INFO (unless it was sent before TLS), checks the connection limit and schedules the timers.
pub(crate) fn open(connection: &Connection, conn: &Rc<Conn>, greeted: bool) {
    let front = &connection.local.front;
    front.total_connections.fetch_add(1, Ordering::Relaxed);
    tracing::debug!("{} - Client connection created", connection.label(conn));
    // SAFETY: The callbacks in `connection.rs` reach their worker through the connection, and spawn no task.
    unsafe { conn.allow_any_thread() };
    if !greeted {
        ops::info::send(connection, conn, false);
    }
    let config = front.config.load();
    if front.open_connections.count() > config.connection_limit() {
        Limit::NatsConnections.report("refused a connection");
        connection.close(CloseReason::MaxConnections);
        return;
    }
    let awaits_auth = connection.session.borrow().awaits_auth;
    if awaits_auth {
        let timeout = Duration::from_millis(config.auth_timeout_ms);
        let timers = &connection.local.timers;
        timers.schedule(connection.info.start + timeout, conn.id());
    } else if let Err(reason) = ops::connect::join_global_account(connection, conn) {
        connection.close(reason);
    }
    ops::ping::schedule_first(connection, conn);
    connection.local.worker.finish_batch();
}

/// Handles all complete commands in `data`. `shared` is the same buffer, if it is reference-counted.
///
/// # Errors
/// The connection must be closed.
pub(crate) fn process(
    connection: &Connection,
    conn: &Rc<Conn>,
    data: &[u8],
    shared: Option<&Bytes>,
) -> Result<Progress, CloseReason> {
    let worker = &connection.local.worker;
    let mut publisher = Publisher::new(worker, conn, data, shared);
    let mut flags = SessionFlags::new(connection, conn);
    let mut used = 0;
    let mut needs = 0;
    let mut is_active = false;
    while used < data.len() && !conn.is_closed() {
        if flags.awaits_auth && !matches!(data[used], b'C' | b'c') {
            ops::connect::authenticate_without_connect(connection, conn)?;
            publisher.identity_changed();
            flags = SessionFlags::new(connection, conn);
        }
        let (command, len) = match parse(&data[used..], &flags.limits) {
            Ok(Parsed::Command(command, len)) => (command, len),
            Ok(Parsed::Incomplete { total }) => {
                needs = total;
                break;
            }
            Err(error) => {
                publisher.end_run();
                return Err(error.into());
            }
        };
        if flags.has_limits && matches!(command, Command::Publish(_)) && !connection.admit_message(conn, len)
        {
            break;
        }
        used += len;
        // PONG does not count as activity. Otherwise every second PING to an idle client would be skipped.
        is_active |= !matches!(command, Command::Pong);
        // Cold functions take the command by value, because taking its address would keep it out of registers.
        if flags.trace {
            trace::log_incoming(connection, conn, command, &data[used - len..used]);
        }
        match command {
            Command::Publish(message) => publish(connection, conn, &mut publisher, &flags, &message),
            Command::Connect(json) => {
                publisher.end_run();
                ops::connect::connect(connection, conn, json)?;
                publisher.identity_changed();
                flags = SessionFlags::new(connection, conn);
                if connection.session.borrow().pending_verification.is_some() {
                    break;
                }
            }
            other => {
                publisher.end_run();
                handle_control(connection, conn, other)?;
            }
        }
    }
    drop(publisher);
    if is_active {
        connection.session.borrow_mut().last_inbound = Instant::now();
    }
    Ok(Progress { used, needs })
}

/// Session fields cached for the command loop.
struct SessionFlags {
    limits: Limits,
    has_limits: bool,
    awaits_auth: bool,
    verbose: bool,
    pedantic: bool,
    trace: bool,
}

impl SessionFlags {
    fn new(connection: &Connection, conn: &Conn) -> Self {
        let session = connection.session.borrow();
        Self {
            limits: session.limits,
            has_limits: conn.has_limits(),
            awaits_auth: session.awaits_auth,
            verbose: session.options.verbose,
            pedantic: session.options.pedantic,
            trace: trace::is_enabled(),
        }
    }
}

fn handle_control(connection: &Connection, conn: &Rc<Conn>, command: Command<'_>) -> Result<(), CloseReason> {
    match command {
        Command::Subscribe { subject, queue, sid } => {
            ops::sub::subscribe(connection, conn, subject, queue, sid)
        }
        Command::Unsubscribe { sid, max } => ops::unsub::unsubscribe(connection, conn, sid, max),
        Command::Ping => ops::ping::ping(connection, conn),
        Command::Pong => ops::ping::pong(connection),
        Command::Info(json) => return ops::info::validate_client_info(json),
        Command::Error(text) => {
            return Err(CloseReason::ClientError(
                String::from_utf8_lossy(text).into_owned(),
            ));
        }
        Command::Publish(_) | Command::Connect(_) | Command::Ignored => {}
    }
    Ok(())
}

#[inline]
fn publish<'a>(
    connection: &Connection,
    conn: &Rc<Conn>,
    publisher: &mut Publisher<'a>,
    flags: &SessionFlags,
    message: &Publish<'a>,
) {
    if flags.pedantic && !subject::is_valid_literal(message.subject) {
        publisher.end_run();
        send_error(connection, conn, "Invalid Publish Subject");
    }
    if matches!(message.subject.first(), Some(b'$' | b'_')) && ops::publish::is_reserved(message.subject) {
        publisher.end_run();
        record_denial(connection, conn, *message);
        return ops::publish::report_forbidden_subject(connection, conn, message.subject);
    }
    if matches!(message.reply.first(), Some(b'$' | b'_')) && ops::publish::is_reserved_reply(message.reply) {
        publisher.end_run();
        record_denial(connection, conn, *message);
        return ops::publish::report_forbidden_reply(connection, conn, message.reply);
    }
    if message.subject.starts_with(subject::CORRELATED_PREFIX)
        || (message.header_len > 0 && nats::needs_encoding(&message.body[..message.header_len]))
    {
        publisher.end_run();
        return send_converted(connection, conn, flags, *message);
    }
    send(connection, conn, publisher, flags, message);
}

/// Makes the span of a message that is refused before it reaches the core.
#[cold]
fn record_denial(connection: &Connection, conn: &Conn, message: Publish<'_>) {
    let (headers, payload) = message.body.split_at(message.header_len);
    let arrival = Arrival::new(headers, payload);
    Receive::begin(&connection.local.worker, conn, arrival, || {
        message.subject.to_vec()
    })
    .deny();
}

/// Publishes a message whose headers must be converted to the internal tagged form, or whose subject carries a correlation ID.
#[cold]
fn send_converted(connection: &Connection, conn: &Rc<Conn>, flags: &SessionFlags, message: Publish<'_>) {
    let (headers, payload) = message.body.split_at(message.header_len);
    let correlated = CorrelatedReply::from_subject(message.subject);
    let subject = correlated
        .as_ref()
        .map_or(message.subject, |correlated| &correlated.subject);
    let mut block = if subject.starts_with(b"$QUEUE.") {
        nats::encode_for_queue(headers)
    } else {
        nats::encode(headers)
    };
    if let Some(correlated) = &correlated {
        block = correlated.apply(&block);
    }
    let buffer = [message.reply, &block, payload].concat();
    let (reply, body) = buffer.split_at(message.reply.len());
    let converted = Publish {
        subject,
        reply,
        header_len: block.len(),
        has_header: true,
        body,
    };
    let mut publisher = Publisher::new(&connection.local.worker, conn, &buffer, None);
    send(connection, conn, &mut publisher, flags, &converted);
}

#[inline(always)]
fn send<'a>(
    connection: &Connection,
    conn: &Rc<Conn>,
    publisher: &mut Publisher<'a>,
    flags: &SessionFlags,
    message: &Publish<'a>,
) {
    if message.header_len > 0
        && message_trace::may_request_trace(&message.body[..message.header_len])
        && message_trace::publish(connection, conn, publisher, *message)
    {
        return;
    }
    match publisher.publish(message.subject, message.reply, message.header_len, message.body) {
        Ok(()) if flags.verbose => connection
            .local
            .worker
            .enqueue(conn, |out| out.extend_from_slice(encode::OK)),
        Ok(()) => {}
        Err(_) => {
            publisher.end_run();
            ops::publish::report_forbidden_subject(
                connection,
                conn,
                publisher.checked_subject(message.subject),
            );
        }
    }
}

fn report_payload_limit(connection: &Connection, size: impl std::fmt::Display) {
    let session = connection.session.borrow();
    let is_account_limit =
        session.limits.max_payload < connection.local.front.config.load().max_payload_bytes;
    let detail = format!("refused {size} bytes");
    match &session.identity {
        Some(identity) if is_account_limit => {
            Limit::AccountPayload.report_in(&identity.account().name, detail)
        }
        _ => Limit::NatsPayload.report(detail),
    }
}

/// Sends `-ERR` without closing the connection.
pub(crate) fn send_error(connection: &Connection, conn: &Rc<Conn>, text: &str) {
    connection
        .local
        .worker
        .enqueue(conn, |out| encode::error(out, text));
}

/// Waits for the password verification that paused the session.
pub(crate) fn poll_resume(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
    let verified = {
        let mut session = connection.session.borrow_mut();
        let Some(verifying) = &mut session.pending_verification else {
            return Poll::Ready(());
        };
        ready!(verifying.as_mut().poll(cx))
    };
    connection.session.borrow_mut().pending_verification = None;
    let outcome = verified
        .map_err(CloseReason::from)
        .and_then(|principal| ops::connect::on_authenticated(connection, conn, principal));
    if let Err(reason) = outcome {
        connection.close(reason);
    }
    connection.local.worker.finish_batch();
    Poll::Ready(())
}

/// Sends a "no responders" status for `subject`, if the client opted in.
pub(crate) fn send_no_responders(connection: &Connection, conn: &Rc<Conn>, subject: &[u8], reply: &[u8]) {
    if !connection
        .session
        .try_borrow()
        .is_ok_and(|session| session.options.no_responders && session.connected)
    {
        return;
    }
    let worker = &connection.local.worker;
    if let Some(subscription) = worker.own_subscription(conn, reply) {
        worker.enqueue(conn, |out| {
            encode::no_responders(out, reply, subscription.id(), subject)
        });
    }
}

/// Logs why the broker closed a connection, in nats-server's words where it has any.
fn log_disconnect(connection: &Connection, label: &str, reason: &CloseReason) {
    let (level, text) = match reason {
        CloseReason::ClientClosed | CloseReason::Read(_) | CloseReason::Write(_) => return,
        CloseReason::SlowConsumerPending { pending_bytes } => (
            Level::INFO,
            format!("Slow Consumer Detected: MaxPending of {pending_bytes} Exceeded"),
        ),
        CloseReason::SlowConsumerDeadline => {
            let deadline_ms = connection.local.front.config.load().write_deadline_ms;
            (
                Level::INFO,
                format!("Slow Consumer Detected: WriteDeadline of {deadline_ms}ms exceeded"),
            )
        }
        CloseReason::MaxConnections => (Level::ERROR, "maximum connections exceeded".to_owned()),
        CloseReason::Protocol(ProtocolError::Payload { size }) => {
            let limit = connection.session.borrow().limits.max_payload;
            (
                Level::ERROR,
                format!("maximum payload exceeded: {size} vs {limit}"),
            )
        }
        CloseReason::Protocol(error) => (Level::ERROR, error.to_string()),
        CloseReason::BadJson(error) => return disconnects::log(label, format_args!("invalid JSON: {error}")),
        CloseReason::ClientError(text) => {
            return disconnects::log(label, format_args!("the client sent -ERR {text:?}"));
        }
        other => return disconnects::log(label, other.name()),
    };
    disconnects::log_as(level, label, text);
}

/// Logs and counts a closed connection, and records it for monitoring.
pub(crate) fn closed(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
    if let CloseReason::Protocol(ProtocolError::Payload { size }) = reason {
        report_payload_limit(connection, size);
    } else if *reason == CloseReason::Protocol(ProtocolError::ControlLine) {
        Limit::NatsControlLine.report("refused a protocol line");
    }
    let front = &connection.local.front;
    let label = connection.label(conn);
    if reason.is_slow_consumer() {
        front.slow_consumers.fetch_add(1, Ordering::Relaxed);
    } else if *reason == CloseReason::StaleConnection {
        front.stale_connections.fetch_add(1, Ordering::Relaxed);
    }
    log_disconnect(connection, &label, reason);
    tracing::debug!("{label} - Client connection closed: {}", reason.name());
    front.record_closed(crate::collect::closed_snapshot(connection, conn, reason));
    connection.session.borrow_mut().identity = None;
}
