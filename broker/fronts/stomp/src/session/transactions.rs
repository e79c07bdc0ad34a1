//! BEGIN, COMMIT and ABORT. A transaction's operations are buffered here, and executed in order on commit.

use std::collections::HashMap;
use std::rc::Rc;

use front_queues::consumers;
use mainstem_core::Conn;
use wire_stomp::Frame;

use crate::connection::dispatch::{Turn, done};
use crate::connection::{Connection, WithClient};
use crate::consume::acks::{self, Answer};
use crate::error::Refusal;
use crate::publish::send::{self, Message};

/// Maximum number of open transactions per connection.
const MAX_OPEN: usize = 256;
/// Approximate memory of one operation, excluding its message.
const ACT_BYTES: usize = 128;

#[derive(Default)]
pub(crate) struct Transactions {
    open: HashMap<Box<str>, Vec<Act>, foldhash::fast::RandomState>,
    pub(crate) bytes: usize,
}

enum Act {
    /// With its payload and its `destination` header.
    Send(Message, Vec<u8>, Box<str>),
    Answer(Answer),
}

impl Act {
    fn bytes(&self) -> usize {
        match self {
            Self::Send(message, payload, destination) => {
                ACT_BYTES + destination.len() + message.bytes(payload)
            }
            Self::Answer(_) => ACT_BYTES,
        }
    }

    /// Returns the number of outcomes that the operation waits for.
    fn parts(&self) -> usize {
        match self {
            Self::Send(message, ..) => message.parts(),
            Self::Answer(_) => 1,
        }
    }
}

fn unknown(name: &str) -> Refusal {
    Refusal::session(format!("transaction {name:?} not found"))
}

pub(crate) fn begin(connection: &Connection, conn: &Rc<Conn>, frame: &Frame<'_>) -> Result<Turn, Refusal> {
    let name = frame.require("transaction")?;
    let refused = connection.with_client(|client| {
        let open = &mut client.transactions.open;
        if open.len() >= MAX_OPEN {
            return Some(Refusal::session("too many open transactions"));
        }
        let before = open.insert((&*name).into(), Vec::new());
        before.map(|_| Refusal::session(format!("transaction {name:?} already exists")))
    });
    refused
        .flatten()
        .map_or_else(|| Ok(done(connection, conn, frame)), Err)
}

/// Buffers a SEND in transaction `name`.
pub(crate) fn send(
    connection: &Connection,
    name: &str,
    destination: &str,
    message: Message,
    payload: &[u8],
) -> Result<(), Refusal> {
    add(
        connection,
        name,
        Act::Send(message, payload.to_vec(), destination.into()),
    )
}

/// Buffers an ACK or NACK in transaction `name`.
pub(crate) fn answer(connection: &Connection, name: &str, answer: Answer) -> Result<(), Refusal> {
    add(connection, name, Act::Answer(answer))
}

fn add(connection: &Connection, name: &str, act: Act) -> Result<(), Refusal> {
    let most = connection.local.front.config.load().max_transaction_bytes;
    let added = connection.with_client(|client| {
        let transactions = &mut client.transactions;
        let acts = transactions.open.get_mut(name).ok_or_else(|| unknown(name))?;
        transactions.bytes += act.bytes();
        acts.push(act);
        match transactions.bytes > most {
            true => Err(Refusal::session(format!(
                "open transactions exceed the size limit (stomp.max_transaction is {most} bytes)"
            ))),
            false => Ok(()),
        }
    });
    added.unwrap_or(Ok(()))
}

fn take(connection: &Connection, name: &str) -> Result<Vec<Act>, Refusal> {
    let acts = connection.with_client(|client| {
        let acts = client.transactions.open.remove(name)?;
        client.transactions.bytes -= acts.iter().map(Act::bytes).sum::<usize>();
        Some(acts)
    });
    acts.flatten().ok_or_else(|| unknown(name))
}

/// Executes the transaction's operations. The receipt is sent once all of them are stored.
pub(crate) fn commit(connection: &Connection, conn: &Rc<Conn>, frame: &Frame<'_>) -> Result<Turn, Refusal> {
    let acts = take(connection, &frame.require("transaction")?)?;
    // The configuration may have been reloaded since the sends.
    for act in &acts {
        if let Act::Send(_, payload, destination) = act {
            send::authorize(connection, conn, destination, payload.len())?;
        }
    }
    let parts = acts.iter().map(Act::parts).sum();
    if parts == 0 {
        acts.into_iter()
            .try_for_each(|act| run(connection, conn, act, 0))?;
        return Ok(done(connection, conn, frame));
    }
    let bytes = acts.iter().map(Act::bytes).sum();
    let receipt = frame.receipt();
    let number = connection.with_client(|client| client.receipts.expect(receipt.as_deref(), parts, bytes));
    let number = number.unwrap_or_default();
    acts.into_iter()
        .try_for_each(|act| run(connection, conn, act, number))?;
    consumers::pump(connection, conn);
    Ok(Turn::Done)
}

fn run(connection: &Connection, conn: &Rc<Conn>, act: Act, number: u64) -> Result<(), Refusal> {
    match act {
        Act::Answer(answer) => acks::apply(connection, conn, answer, Some(number)),
        Act::Send(message, payload, _) => {
            send::dispatch(connection, conn, &message, (&payload, None), number)
        }
    }
}

pub(crate) fn abort(connection: &Connection, conn: &Rc<Conn>, frame: &Frame<'_>) -> Result<Turn, Refusal> {
    take(connection, &frame.require("transaction")?)?;
    Ok(done(connection, conn, frame))
}
