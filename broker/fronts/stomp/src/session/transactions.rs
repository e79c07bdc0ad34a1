//! BEGIN, COMMIT and ABORT. A transaction's operations are buffered here, and executed in order on commit.

use std::collections::HashMap;
use std::rc::Rc;

use front_queues::consumers;
use mainstem_core::Conn;
use mainstem_core::limits::Limit;
use wire_stomp::Frame;

use crate::connection::dispatch::{FrameStatus, complete_frame};
use crate::connection::{Connection, WithClient};
use crate::consume::acks::{self, Acknowledgement};
use crate::error::Refusal;
use crate::publish::send::{self, Message};

/// Maximum number of open transactions per connection.
const MAX_OPEN_TRANSACTIONS: usize = 256;
/// Approximate memory of one operation, excluding its message.
const OPERATION_OVERHEAD_BYTES: usize = 128;

#[derive(Default)]
pub(crate) struct Transactions {
    open: HashMap<Box<str>, Vec<Operation>, foldhash::fast::RandomState>,
    pub(crate) bytes: usize,
}

enum Operation {
    /// A buffered SEND: the resolved message, its payload and its `destination` header.
    Send(Message, Vec<u8>, Box<str>),
    Acknowledge(Acknowledgement),
}

impl Operation {
    fn bytes(&self) -> usize {
        match self {
            Self::Send(message, payload, destination) => {
                OPERATION_OVERHEAD_BYTES + destination.len() + message.bytes(payload)
            }
            Self::Acknowledge(_) => OPERATION_OVERHEAD_BYTES,
        }
    }

    /// Returns the number of outcomes that the operation waits for.
    fn outcome_count(&self) -> usize {
        match self {
            Self::Send(message, ..) => message.outcome_count(),
            Self::Acknowledge(_) => 1,
        }
    }
}

fn unknown_transaction(name: &str) -> Refusal {
    Refusal::session(format!("transaction {name:?} not found"))
}

pub(crate) fn begin(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<FrameStatus, Refusal> {
    let name = frame.require("transaction")?;
    let refused = connection.with_client(|client| {
        let open = &mut client.transactions.open;
        if open.len() >= MAX_OPEN_TRANSACTIONS {
            return Some(Refusal::session("too many open transactions"));
        }
        let before = open.insert((&*name).into(), Vec::new());
        before.map(|_| Refusal::session(format!("transaction {name:?} already exists")))
    });
    refused
        .flatten()
        .map_or_else(|| Ok(complete_frame(connection, conn, frame)), Err)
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
        Operation::Send(message, payload.to_vec(), destination.into()),
    )
}

/// Buffers an ACK or NACK in transaction `name`.
pub(crate) fn acknowledge(connection: &Connection, name: &str, ack: Acknowledgement) -> Result<(), Refusal> {
    add(connection, name, Operation::Acknowledge(ack))
}

fn add(connection: &Connection, name: &str, operation: Operation) -> Result<(), Refusal> {
    let max_bytes = connection.local.front.config.load().max_transaction_bytes;
    let added = connection.with_client(|client| {
        let transactions = &mut client.transactions;
        let operations = transactions
            .open
            .get_mut(name)
            .ok_or_else(|| unknown_transaction(name))?;
        transactions.bytes += operation.bytes();
        operations.push(operation);
        if transactions.bytes > max_bytes {
            Limit::StompTransaction.report("refused a transaction");
            Err(Refusal::session(format!(
                "open transactions exceed the size limit (stomp.max_transaction is {max_bytes} bytes)"
            )))
        } else {
            Ok(())
        }
    });
    added.unwrap_or(Ok(()))
}

fn take(connection: &Connection, name: &str) -> Result<Vec<Operation>, Refusal> {
    let operations = connection.with_client(|client| {
        let operations = client.transactions.open.remove(name)?;
        client.transactions.bytes -= operations.iter().map(Operation::bytes).sum::<usize>();
        Some(operations)
    });
    operations.flatten().ok_or_else(|| unknown_transaction(name))
}

/// Executes the transaction's operations. The receipt is sent once all of them are stored.
pub(crate) fn commit(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<FrameStatus, Refusal> {
    let operations = take(connection, &frame.require("transaction")?)?;
    // Authorize the sends again: permissions may have been reloaded since they were buffered.
    for operation in &operations {
        if let Operation::Send(_, payload, destination) = operation {
            send::authorize(connection, conn, destination, payload.len())?;
        }
    }
    let parts = operations.iter().map(Operation::outcome_count).sum();
    if parts == 0 {
        operations
            .into_iter()
            .try_for_each(|operation| run(connection, conn, operation, 0))?;
        return Ok(complete_frame(connection, conn, frame));
    }
    let bytes = operations.iter().map(Operation::bytes).sum();
    let receipt = frame.receipt();
    let number = connection.with_client(|client| client.receipts.expect(receipt.as_deref(), parts, bytes));
    let number = number.unwrap_or_default();
    operations
        .into_iter()
        .try_for_each(|operation| run(connection, conn, operation, number))?;
    consumers::pump(connection, conn);
    Ok(FrameStatus::Done)
}

fn run(connection: &Connection, conn: &Rc<Conn>, operation: Operation, number: u64) -> Result<(), Refusal> {
    match operation {
        Operation::Acknowledge(ack) => acks::apply(connection, conn, ack, Some(number)),
        Operation::Send(message, payload, _) => {
            send::dispatch(connection, conn, &message, (&payload, None), number)
        }
    }
}

pub(crate) fn abort(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<FrameStatus, Refusal> {
    take(connection, &frame.require("transaction")?)?;
    Ok(complete_frame(connection, conn, frame))
}
