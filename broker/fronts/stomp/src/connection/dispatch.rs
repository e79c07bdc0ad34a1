//! The protocol of one connection: frames in, effects out. No IO.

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

/// State of one connection's conversation.
pub struct Session {
    parser: Parser,
    /// Since CONNECT agreed on one.
    pub(crate) version: Option<Version>,
    /// Since it was let in.
    pub(crate) client: Option<Box<Client>>,
    /// What frames wait for.
    pub(crate) step: Option<Step>,
    pub(crate) last_inbound: Instant,
    /// When the client is looked after next; other timers come in between.
    pub(crate) next_look: Instant,
    pub(crate) next_beat: Option<Instant>,
}

pub(crate) type Step = front_common::Step<Session>;
pub(crate) type Then = front_common::Then<Session>;

/// How far a frame is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    Done,
    /// Nothing has happened: it has its turn again when the session's step is over.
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

    /// The client is let in.
    pub(crate) fn enter(&mut self, client: Client, limits: Limits) {
        self.parser.connected(client.version, limits);
        self.client = Some(Box::new(client));
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.step.is_some() || self.client.as_ref().is_some_and(|client| client.is_busy())
    }
}

/// Handles all whole frames of `data`.
///
/// # Errors
/// The connection has to end.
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

/// Tells the client that a frame is done, if it wants to know.
pub(crate) fn receipt(connection: &Connection, conn: &Rc<Conn>, id: Option<&str>) {
    let version = connection.session.borrow().version;
    if let (Some(id), Some(version)) = (id, version) {
        let worker = &connection.local.worker;
        worker.enqueue(conn, |out| encode::receipt(out, version, id));
    }
}

/// The same for a frame that is done at once.
pub(crate) fn done(connection: &Connection, conn: &Rc<Conn>, frame: &Frame<'_>) -> Turn {
    receipt(connection, conn, frame.receipt().as_deref());
    Turn::Done
}

/// An answer to a frame has come.
pub(crate) fn answered(connection: &Connection, conn: &Rc<Conn>, number: u64) {
    let done = connection.with_client(|client| client.receipts.answered(number));
    if let Some(id) = done.flatten() {
        receipt(connection, conn, id.as_deref());
        leave(connection, conn);
        connection.wake();
    }
}

/// Ends the connection of a client that said goodbye, when all that it sent is done.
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

/// Goes on when what frames waited for is there.
pub(crate) fn poll_resume(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
    connection.poll_step(conn, cx, |session| &mut session.step, || ())
}

/// What a subscription gets of a run.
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

/// The last words.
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
