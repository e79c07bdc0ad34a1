//! Parses and dispatches the frames of one connection. Does no I/O.

use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use front_common::Progress;
use front_queues::{consumers, publish};
use mainstem_core::{Conn, Entry, Run, RunSelection, Span};
use wire_stomp::{Command, Frame, Limits, Parsed, Parser, Version, encode};

use crate::connection::connect;
use crate::connection::{Connection, WithClient};
use crate::consume::encoder::{self, SubscriptionId};
use crate::consume::{acks, selectors, subscribe};
use crate::error::{CloseReason, Refusal};
use crate::publish::send;
use crate::session::client::{Client, Subscribed};
use crate::session::transactions;

/// Protocol state of one connection.
pub struct Session {
    parser: Parser,
    /// Set once CONNECT has negotiated a version.
    pub(crate) version: Option<Version>,
    /// Set once the client is authenticated.
    pub(crate) client: Option<Box<Client>>,
    /// While this is set, no frames are processed.
    pub(crate) pending_task: Option<PendingTask>,
    pub(crate) last_inbound: Instant,
    /// Time of the next heartbeat and timeout check. The connection's timer may also fire earlier, for other reasons.
    pub(crate) next_check: Instant,
    pub(crate) next_heartbeat: Option<Instant>,
}

pub(crate) type PendingTask = front_common::Step<Session>;
pub(crate) type Continuation = front_common::Continuation<Session>;

/// The result of handling a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameStatus {
    Done,
    /// The frame had no effect yet, and is processed again when the session's pending task completes.
    Retry,
}

impl Session {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            parser: Parser::new(limits),
            version: None,
            client: None,
            pending_task: None,
            last_inbound: Instant::now(),
            next_check: Instant::now(),
            next_heartbeat: None,
        }
    }

    /// Installs the authenticated client, and the parser limits that apply after CONNECT.
    pub(crate) fn set_client(&mut self, client: Client, limits: Limits) {
        self.parser.on_connected(client.version, limits);
        self.client = Some(Box::new(client));
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.pending_task.is_some() || self.client.as_ref().is_some_and(|client| client.is_busy())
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
    shared: Option<&Bytes>,
) -> Result<Progress, CloseReason> {
    let result = process_frames(connection, conn, data, shared);
    connection.local.state.batch.borrow_mut().send();
    connection.session.borrow_mut().last_inbound = Instant::now();
    result
}

fn process_frames(
    connection: &Connection,
    conn: &Rc<Conn>,
    data: &[u8],
    buffer: Option<&Bytes>,
) -> Result<Progress, CloseReason> {
    let mut used = 0;
    let mut needs = 0;
    while used < data.len() && !conn.is_closed() && !connection.session.borrow().is_busy() {
        let parsed = connection.session.borrow_mut().parser.parse(&data[used..]);
        match parsed? {
            Parsed::Blank(len) => used += len,
            Parsed::Incomplete { total } => {
                needs = total;
                break;
            }
            Parsed::Frame(frame, len) => {
                let is_limited = conn.has_limits() && matches!(frame.command, Command::Send);
                if is_limited && !connection.reserve_message(conn, len) {
                    break;
                }
                match handle_frame(connection, conn, &frame, buffer)? {
                    FrameStatus::Done => used += len,
                    FrameStatus::Retry => break,
                }
                if is_limited {
                    connection.admit_message(conn, len);
                }
            }
        }
    }
    Ok(Progress { used, needs })
}

fn handle_frame(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    buffer: Option<&Bytes>,
) -> Result<FrameStatus, CloseReason> {
    let status = match frame.command {
        Command::Connect | Command::Stomp => {
            connect::connect(connection, conn, frame)?;
            Ok(FrameStatus::Done)
        }
        Command::Send => send::send(connection, conn, frame, buffer),
        Command::Subscribe => subscribe::subscribe(connection, conn, frame),
        Command::Unsubscribe => subscribe::unsubscribe(connection, conn, frame),
        Command::Ack | Command::Nack => acks::acknowledge(connection, conn, frame),
        Command::Begin => transactions::begin(connection, conn, frame),
        Command::Commit => transactions::commit(connection, conn, frame),
        Command::Abort => transactions::abort(connection, conn, frame),
        Command::Disconnect => {
            let receipt = frame.receipt().map(|receipt| (&*receipt).into());
            connection.with_client(|client| client.pending_disconnect = Some(receipt));
            finish_disconnect(connection, conn);
            Ok(FrameStatus::Done)
        }
    };
    status.map_err(|refusal: Refusal| refusal.into_close_reason(frame))
}

/// Sends a RECEIPT if the client requested one.
pub(crate) fn send_receipt(connection: &Connection, conn: &Rc<Conn>, id: Option<&str>) {
    let version = connection.session.borrow().version;
    if let (Some(id), Some(version)) = (id, version) {
        let worker = &connection.local.worker;
        worker.enqueue(conn, |out| encode::receipt(out, version, id));
    }
}

/// Completes a frame that awaits no outcomes, and sends its receipt if requested.
pub(crate) fn complete_frame(connection: &Connection, conn: &Rc<Conn>, frame: &Frame<'_>) -> FrameStatus {
    send_receipt(connection, conn, frame.receipt().as_deref());
    FrameStatus::Done
}

/// Records one outcome for the pending frame `number`, and sends its receipt after the last.
pub(crate) fn on_outcome(connection: &Connection, conn: &Rc<Conn>, number: u64) {
    let completed = connection.with_client(|client| client.receipts.record_outcome(number));
    if let Some(id) = completed.flatten() {
        send_receipt(connection, conn, id.as_deref());
        finish_disconnect(connection, conn);
        connection.wake();
    }
}

/// Closes the connection after DISCONNECT, once all earlier frames have completed.
fn finish_disconnect(connection: &Connection, conn: &Rc<Conn>) {
    let id = connection.with_client(|client| {
        if client.receipts.frames.is_empty() {
            client.pending_disconnect.clone()
        } else {
            None
        }
    });
    if let Some(id) = id.flatten() {
        for reader in consumers::closable_readers(connection) {
            consumers::stop_reader(connection, conn, reader);
        }
        send_receipt(connection, conn, id.as_deref());
        connection.close(CloseReason::Disconnected);
    }
}

/// Waits until the session can process frames again, and runs the continuation of its pending task.
pub(crate) fn poll_resume(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
    connection.poll_step(conn, cx, |session| &mut session.pending_task, || ())
}

/// Selects the messages of a run that subscription `id` receives. Encodes them into `out` unless the run is delivered unchanged.
pub(crate) fn select_messages(
    connection: &Connection,
    run: &Run<'_>,
    id: &[u8],
    out: &mut Vec<u8>,
) -> RunSelection {
    let id = match SubscriptionId::read(id) {
        SubscriptionId::LiveSubscription(live) => live,
        SubscriptionId::Queue(number) => return consumers::on_inbox_run(connection, run, number, out),
        SubscriptionId::Owner => return RunSelection::Written(0),
        SubscriptionId::Confirmations => {
            consumers::on_confirmation(connection, run);
            return RunSelection::Written(0);
        }
    };
    if id.starts_with_wildcard && run.subject.first() == Some(&b'$') {
        return RunSelection::Written(0);
    }
    // On a captured subject, a NATS reply subject is for the PubAck. Other reply addresses are in the headers.
    let hides_reply = run.entries.iter().any(|entry| !entry.reply.is_empty())
        && publish::routes(connection).is_some_and(|routes| routes.is_captured(run.subject));
    if !id.has_selector && !hides_reply {
        return RunSelection::All;
    }
    let session = connection.session.borrow();
    let selector = session
        .client
        .as_ref()
        .and_then(|client| match client.subscriptions.get(id.key)? {
            Subscribed::Live { selector, .. } => selector.as_ref(),
            Subscribed::Queue(_) | Subscribed::Dedicated(_) => None,
        });
    let Some(version) = session.version else {
        return RunSelection::All;
    };
    let mut written = 0;
    for entry in run.entries {
        let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
        if selector.is_none_or(|selector| selectors::matches_headers(selector, block)) {
            let entry = &if hides_reply {
                Entry {
                    reply: Span::default(),
                    ..*entry
                }
            } else {
                *entry
            };
            encoder::for_version(version).put_frame(out, run, entry, &id, payload);
            written += 1;
        }
    }
    RunSelection::Written(written)
}

/// Sends the final ERROR frame, if the close reason has one.
pub(crate) fn send_error_frame(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
    let version = connection.session.borrow().version;
    let worker = &connection.local.worker;
    match reason {
        CloseReason::UnknownVersion => worker.enqueue(conn, encode::unknown_version),
        CloseReason::ErrorFrame(error) => worker.enqueue(conn, |out| {
            let receipt = error.receipt.as_deref();
            encode::error(out, version, &error.message, receipt, &error.frame);
        }),
        _ => {}
    }
}
