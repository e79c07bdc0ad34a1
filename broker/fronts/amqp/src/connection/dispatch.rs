//! The protocol state machine of one connection. It does no I/O.

use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use front_amqp10::TakeOver;
use front_common::Progress;
use front_queues::consumers;
use mainstem_core::Conn;
use mainstem_core::limits::Limit;
use mainstem_streams::Streams;
use wire_amqp::{
    ConnectionClose, ConnectionCloseOk, Expected, Frame, FrameKind, Greeting, Method, PROTOCOL_HEADER,
    Parsed, Part, ProtocolError, ReplyCode, greeting, parse,
};

use crate::connection::{Connection, WithClient, blocked, handshake, send_method};
use crate::consume::deliver;
use crate::error::{CloseReason, Refusal};
use crate::publish::unconfirmed;
use crate::session::channel;
use crate::session::client::{Client, NegotiatedParams};

/// Maximum frame size until the connection is tuned.
const MAX_HANDSHAKE_FRAME_BYTES: usize = 64 << 10;

/// Protocol state of one connection.
pub struct Session {
    pub(crate) phase: Phase,
    /// The connection name, product and version from the client properties.
    pub(crate) name: Box<str>,
    pub(crate) software: [Box<str>; 2],
    /// Set once the virtual host is open.
    pub(crate) client: Option<Box<Client>>,
    /// Asynchronous work that must finish before the next frame is handled.
    pub(crate) step: Option<Step>,
    pub(crate) max_frame_bytes: usize,
    /// The negotiated heartbeat timeout.
    pub(crate) heartbeat: Option<Duration>,
    pub(crate) last_inbound: Instant,
    /// Time of the next liveness check. The timer also fires earlier for other deadlines.
    pub(crate) next_check: Instant,
    pub(crate) next_heartbeat: Option<Instant>,
}

/// The handshake phase, named after the input expected next.
#[derive(Default)]
pub(crate) enum Phase {
    #[default]
    Header,
    StartOk,
    TuneOk(Box<NegotiatedParams>),
    Open(Box<NegotiatedParams>),
    Running,
}

pub(crate) type Step = front_common::Step<Session>;
pub(crate) type Continuation = front_common::Continuation<Session>;

impl Default for Session {
    fn default() -> Self {
        Self {
            phase: Phase::default(),
            name: Box::default(),
            software: Default::default(),
            client: None,
            step: None,
            max_frame_bytes: MAX_HANDSHAKE_FRAME_BYTES,
            heartbeat: None,
            last_inbound: Instant::now(),
            next_check: Instant::now(),
            next_heartbeat: None,
        }
    }
}

impl Session {
    /// Whether the connection's next frames must wait.
    pub(crate) fn is_busy(&self) -> bool {
        self.has_work_in_progress() || self.client.as_deref().is_some_and(blocked::stops_reading)
    }

    pub(crate) fn has_work_in_progress(&self) -> bool {
        self.step.is_some() || self.client.as_ref().is_some_and(|client| client.is_busy())
    }
}

/// Handles all complete frames in `data`.
///
/// # Errors
/// The connection must be closed.
pub(crate) fn process(
    connection: &Connection,
    conn: &Rc<Conn>,
    data: &[u8],
) -> Result<Progress, CloseReason> {
    let result = handle_frames(connection, conn, data);
    flush(connection, conn);
    connection.session.borrow_mut().last_inbound = Instant::now();
    result
}

/// Submits the publishes of the frames handled so far, and sends the confirms that are due.
pub(crate) fn flush(connection: &Connection, conn: &Rc<Conn>) {
    connection.local.state.batch.borrow_mut().send();
    channel::flush_confirms(connection, conn);
}

fn handle_frames(connection: &Connection, conn: &Rc<Conn>, data: &[u8]) -> Result<Progress, CloseReason> {
    let mut used = 0;
    let mut needs = 0;
    while used < data.len() && !conn.is_closed() && !connection.is_closing() {
        let (has_protocol_header, is_busy, max_frame_bytes) = {
            let session = connection.session.borrow();
            let has_protocol_header = !matches!(session.phase, Phase::Header);
            (has_protocol_header, session.is_busy(), session.max_frame_bytes)
        };
        if is_busy {
            break;
        }
        if !has_protocol_header {
            match greeting(&data[used..]) {
                Greeting::Amqp => {
                    used += PROTOCOL_HEADER.len();
                    handshake::start(connection, conn);
                    continue;
                }
                Greeting::Incomplete => {
                    needs = PROTOCOL_HEADER.len();
                    break;
                }
                Greeting::Other => match front_amqp10::take_over(connection, &data[used..]) {
                    TakeOver::Done => return Err(CloseReason::HandedOver),
                    TakeOver::OtherProtocol => return Err(CloseReason::OtherProtocol),
                    TakeOver::Incomplete => {
                        needs = PROTOCOL_HEADER.len();
                        break;
                    }
                },
            }
        }
        let parsed = parse(&data[used..], max_frame_bytes);
        match parsed.inspect_err(|error| report_frame_limit(connection, error, max_frame_bytes))? {
            Parsed::Incomplete { total } => {
                needs = total;
                break;
            }
            Parsed::Frame(frame, len) => {
                if conn.has_limits()
                    && frame.kind == FrameKind::Header
                    && !connection.admit_message(conn, len + body_frame_bytes(connection, &frame))
                {
                    break;
                }
                used += len;
                if connection.with_client(|client| client.blocked.is_some()) == Some(true) {
                    blocked::on_frame(connection, conn, &frame)?;
                } else {
                    handle_frame(connection, conn, &frame)?;
                }
            }
        }
    }
    Ok(Progress { used, needs })
}

/// The size of the body frames that a content header announces, or 0 if the message will be refused.
fn body_frame_bytes(connection: &Connection, header: &Frame<'_>) -> usize {
    const FRAMING_BYTES: usize = 8;
    let max_bytes = connection.local.front.config.load().max_message_bytes;
    let size = header.payload.get(4..).and_then(<[u8]>::first_chunk);
    let size = size.map(|size| u64::from_be_bytes(*size));
    let body = size.filter(|size| *size <= max_bytes as u64).unwrap_or(0) as usize;
    let max_frame_bytes = connection.session.borrow().max_frame_bytes;
    body + FRAMING_BYTES * body.div_ceil(max_frame_bytes.saturating_sub(FRAMING_BYTES).max(1))
}

/// Reports a frame that exceeds `amqp.max_frame`, as opposed to the handshake's maximum or a lower one that the client chose.
#[cold]
fn report_frame_limit(connection: &Connection, error: &ProtocolError, max_frame_bytes: usize) {
    let is_configured = max_frame_bytes == connection.local.front.config.load().max_frame_bytes;
    if is_configured && *error == ProtocolError::FRAME_TOO_LARGE {
        Limit::AmqpFrame.report("refused a frame");
    }
}

pub(crate) fn handle_frame(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<(), CloseReason> {
    if frame.kind == FrameKind::HeartBeat {
        return Ok(());
    }
    if frame.channel != 0 {
        if connection.session.borrow().client.is_none() {
            let reason = "the connection is not open yet";
            return Err(CloseReason::exception(ReplyCode::CHANNEL_ERROR, reason));
        }
        return channel::handle_frame(connection, conn, frame);
    }
    let Part::Method(method) = Expected::Method.read(frame)? else {
        return Err(CloseReason::exception(
            ReplyCode::UNEXPECTED_FRAME,
            "content frames are not allowed on channel 0",
        ));
    };
    let id = method.id();
    let phase = std::mem::replace(&mut connection.session.borrow_mut().phase, Phase::Running);
    match (phase, method) {
        (_, Method::ConnectionClose(ConnectionClose { .. })) => {
            for reader in consumers::closable_readers(connection) {
                deliver::stop_queue_reader(connection, conn, reader);
            }
            send_method(connection, conn, 0, ConnectionCloseOk {});
            connection.close(CloseReason::Closed);
            Ok(())
        }
        (Phase::StartOk, Method::ConnectionStartOk(start)) => handshake::start_ok(connection, conn, &start),
        (Phase::TuneOk(tuned), Method::ConnectionTuneOk(tune)) => {
            handshake::tune_ok(connection, conn, *tuned, tune)
        }
        (Phase::Open(tuned), Method::ConnectionOpen(open)) => {
            handshake::open(connection, conn, *tuned, &open)
        }
        (Phase::Running, Method::ConnectionUpdateSecret(update)) => {
            handshake::update_secret(connection, conn, &update)
        }
        (_, method) => {
            let text = format!("unexpected method {}", method.name());
            Err(Refusal::new(ReplyCode::COMMAND_INVALID, text).close_connection(id))
        }
    }
}

/// Completes the pending step, or waits until the session can handle frames again.
pub(crate) fn poll_resume(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
    connection.poll_step(
        conn,
        cx,
        |session| &mut session.step,
        || {
            unconfirmed::close_failed_channels(connection, conn);
            blocked::handle_held_frames(connection, conn);
            flush(connection, conn);
        },
    )
}

/// Runs `work` on the store's runtime while the connection is paused, then calls `then` with the result, or `None` if the task
/// failed.
pub(crate) fn run_step<T: Send + 'static>(
    connection: &Connection,
    work: impl Future<Output = T> + Send + 'static,
    then: impl FnOnce(&Connection, &Rc<Conn>, Option<T>) -> Result<(), CloseReason> + 'static,
) -> Result<(), Refusal> {
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    // Submit pending publishes first, since `work` may expect to see them.
    connection.local.state.batch.borrow_mut().send();
    let task = store.runtime.spawn(work);
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let result = task.await.ok();
        let then: Continuation = Box::new(move |connection, conn| then(connection, conn, result));
        then
    }));
    Ok(())
}

/// Calls `access` with the stream service, if it is available.
pub(crate) fn with_streams<R>(connection: &Connection, access: impl FnOnce(&Streams) -> R) -> Option<R> {
    let store = connection.local.front.store()?;
    Some(access(&store.streams))
}

/// Sends the final output: the supported protocol header, or `connection.close`.
pub(crate) fn write_close_message(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
    match reason {
        CloseReason::OtherProtocol => {
            let worker = &connection.local.worker;
            worker.enqueue(conn, |out| out.extend_from_slice(PROTOCOL_HEADER));
        }
        CloseReason::Exception(error) => {
            let close = ConnectionClose {
                reply_code: error.refusal.code as u16,
                reply_text: &error.refusal.to_string(),
                class_id: error.method.class,
                method_id: error.method.method,
            };
            send_method(connection, conn, 0, close);
        }
        _ => {}
    }
}
