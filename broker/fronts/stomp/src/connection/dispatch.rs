//! Parses and dispatches the frames of one connection. Does no I/O.

use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use front_common::Progress;
use front_queues::consumers;
use mainstem_core::{Conn, Entry, Picked, Run, Span};
use wire_stomp::{Command, Frame, Limits, Parsed, Parser, Version, encode};

use crate::connection::connect;
use crate::connection::{Connection, WithClient};
use crate::consume::encoder::{self, Id};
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
    pub(crate) step: Option<Step>,
    pub(crate) last_inbound: Instant,
    /// Time of the next heartbeat and timeout check. The connection's timer may also fire earlier, for other reasons.
    pub(crate) next_look: Instant,
    pub(crate) next_beat: Option<Instant>,
}

pub(crate) type Step = front_common::Step<Session>;
pub(crate) type Then = front_common::Then<Session>;

/// The result of handling a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    Done,
    /// The frame had no effect yet, and is processed again when the session's pending task completes.
    Again,
}

impl Session {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            parser: Parser::new(limits),
            version: None,
            client: None,
            step: None,
            last_inbound: Instant::now(),
            next_look: Instant::now(),
            next_beat: None,
        }
    }

    /// Installs the authenticated client, and the parser limits that apply after CONNECT.
    pub(crate) fn enter(&mut self, client: Client, limits: Limits) {
        self.parser.connected(client.version, limits);
        self.client = Some(Box::new(client));
    }

    pub(crate) fn is_busy(&self) -> bool {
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
    shared: Option<&Bytes>,
) -> Result<Progress, CloseReason> {
    let result = frames(connection, conn, data, shared);
    connection.local.own.batch.borrow_mut().send();
    connection.session.borrow_mut().last_inbound = Instant::now();
    result
}

fn frames(
    connection: &Connection,
    conn: &Rc<Conn>,
    data: &[u8],
    buffer: Option<&Bytes>,
) -> Result<Progress, CloseReason> {
    let (mut used, mut needs) = (0, 0);
    while used < data.len() && !conn.is_closed() && !connection.session.borrow().is_busy() {
        let parsed = connection.session.borrow_mut().parser.parse(&data[used..]);
        match parsed? {
            Parsed::Blank(len) => used += len,
            Parsed::Incomplete { total } => {
                needs = total;
                break;
            }
            Parsed::Frame(frame, len) => match one(connection, conn, &frame, buffer)? {
                Turn::Done => used += len,
                Turn::Again => break,
            },
        }
    }
    Ok(Progress { used, needs })
}

fn one(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    buffer: Option<&Bytes>,
) -> Result<Turn, CloseReason> {
    let turn = match frame.command {
        Command::Connect | Command::Stomp => {
            connect::connect(connection, conn, frame)?;
            Ok(Turn::Done)
        }
        Command::Send => send::send(connection, conn, frame, buffer),
        Command::Subscribe => subscribe::subscribe(connection, conn, frame),
        Command::Unsubscribe => subscribe::unsubscribe(connection, conn, frame),
        Command::Ack | Command::Nack => acks::answer(connection, conn, frame),
        Command::Begin => transactions::begin(connection, conn, frame),
        Command::Commit => transactions::commit(connection, conn, frame),
        Command::Abort => transactions::abort(connection, conn, frame),
        Command::Disconnect => {
            let receipt = frame.receipt().map(|receipt| (&*receipt).into());
            connection.with_client(|client| client.leaves = Some(receipt));
            leave(connection, conn);
            Ok(Turn::Done)
        }
    };
    turn.map_err(|refusal: Refusal| refusal.of(frame))
}

/// Sends a RECEIPT if the client requested one.
pub(crate) fn receipt(connection: &Connection, conn: &Rc<Conn>, id: Option<&str>) {
    let version = connection.session.borrow().version;
    if let (Some(id), Some(version)) = (id, version) {
        let worker = &connection.local.worker;
        worker.enqueue(conn, |out| encode::receipt(out, version, id));
    }
}

/// Completes a frame that awaits no outcomes, and sends its receipt if requested.
pub(crate) fn done(connection: &Connection, conn: &Rc<Conn>, frame: &Frame<'_>) -> Turn {
    receipt(connection, conn, frame.receipt().as_deref());
    Turn::Done
}

/// Records one outcome for the pending frame `number`, and sends its receipt after the last.
pub(crate) fn answered(connection: &Connection, conn: &Rc<Conn>, number: u64) {
    let done = connection.with_client(|client| client.receipts.answered(number));
    if let Some(id) = done.flatten() {
        receipt(connection, conn, id.as_deref());
        leave(connection, conn);
        connection.wake();
    }
}

/// Closes the connection after DISCONNECT, once all earlier frames have completed.
fn leave(connection: &Connection, conn: &Rc<Conn>) {
    let id = connection.with_client(|client| match client.receipts.is_empty() {
        true => client.leaves.clone(),
        false => None,
    });
    if let Some(id) = id.flatten() {
        for reader in consumers::closable(connection) {
            consumers::end(connection, conn, reader);
        }
        receipt(connection, conn, id.as_deref());
        connection.close(CloseReason::Disconnected);
    }
}

/// Waits until the session can process frames again, and runs the continuation of its pending task.
pub(crate) fn poll_resume(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
    connection.poll_step(conn, cx, |session| &mut session.step, || ())
}

/// Selects the messages of a run that subscription `id` receives. Encodes them into `out` unless the run is delivered unchanged.
pub(crate) fn pick(connection: &Connection, run: &Run<'_>, id: &[u8], out: &mut Vec<u8>) -> Picked {
    let id = match Id::read(id) {
        Id::Live(live) => live,
        Id::Queue(number) => return consumers::arrive(connection, run, number, out),
        Id::Owner => return Picked::Written(0),
        Id::Confirmations => {
            consumers::confirmed(connection, run);
            return Picked::Written(0);
        }
    };
    if id.is_wild && run.subject.first() == Some(&b'$') {
        return Picked::Written(0);
    }
    // On a captured subject, a NATS reply subject is for the PubAck. Other reply addresses are in the headers.
    let hides_reply = run.entries.iter().any(|entry| !entry.reply.is_empty())
        && send::routes(connection).is_some_and(|routes| routes.is_captured(run.subject));
    if !id.selects && !hides_reply {
        return Picked::All;
    }
    let session = connection.session.borrow();
    let selector = session
        .client
        .as_ref()
        .and_then(|client| match client.subscriptions.get(id.key)? {
            Subscribed::Live { selector, .. } => selector.as_ref(),
            Subscribed::Queue(_) | Subscribed::Own(_) => None,
        });
    let Some(version) = session.version else {
        return Picked::All;
    };
    let mut written = 0;
    for entry in run.entries {
        let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
        if selector.is_none_or(|selector| selectors::selects(selector, block)) {
            let entry = &if hides_reply {
                Entry {
                    reply: Span::default(),
                    ..*entry
                }
            } else {
                *entry
            };
            encoder::of(version).one(out, run, entry, &id, payload);
            written += 1;
        }
    }
    Picked::Written(written)
}

/// Sends the final ERROR frame, if the close reason has one.
pub(crate) fn farewell(connection: &Connection, conn: &Rc<Conn>, reason: &CloseReason) {
    let version = connection.session.borrow().version;
    let worker = &connection.local.worker;
    match reason {
        CloseReason::UnknownVersion => worker.enqueue(conn, encode::unknown_version),
        CloseReason::Told(told) => worker.enqueue(conn, |out| {
            let receipt = told.receipt.as_deref();
            encode::error(out, version, &told.message, receipt, &told.frame);
        }),
        _ => {}
    }
}
