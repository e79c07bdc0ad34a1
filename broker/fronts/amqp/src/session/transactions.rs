//! Transactions (`tx`): a channel's publishes and acknowledgements are buffered, and executed on commit.

use std::rc::Rc;

use front_queues::consumers;
use front_queues::publish::{Content, check_copy_limit};
use mainstem_core::Conn;
use mainstem_core::limits::Limit;
use mainstem_queues::ReaderKind;
use mainstem_streams::AckKind;
use wire_amqp::{MethodId, ReplyCode, TxCommitOk, TxRollbackOk, TxSelectOk};

use crate::connection::{Connection, WithClient, send_method};
use crate::consume::acks;
use crate::consume::encoder::SubscriptionId;
use crate::error::Refusal;
use crate::publish::pending::PendingKind;
use crate::publish::{self, authorization};
use crate::session::channel::Mode;

pub(crate) const COMMIT: MethodId = MethodId {
    class: 90,
    method: 20,
};

/// Approximate overhead of a buffered operation, excluding its message.
const OPERATION_OVERHEAD_BYTES: usize = 128;

#[derive(Default)]
pub(crate) struct Transaction {
    operations: Vec<TxOperation>,
    bytes: usize,
    /// Bytes that the commit will copy for queues that cannot share a message.
    copied_bytes: usize,
}

enum TxOperation {
    Publish(Box<Content>),
    /// Settles a delivery: its tag, its reader and number, and the kind of acknowledgement.
    Settle(u64, (u32, u64), AckKind),
}

impl Transaction {
    /// Approximate size of the buffered operations.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn add(&mut self, operation: TxOperation, bytes: usize, max_bytes: usize) -> Result<(), Refusal> {
        self.bytes += OPERATION_OVERHEAD_BYTES + bytes;
        self.operations.push(operation);
        if self.bytes > max_bytes {
            Limit::AmqpTransaction.report("refused a transaction");
            Err(Refusal::precondition(format!(
                "transaction size limit exceeded (amqp.max_transaction is {max_bytes} bytes)"
            )))
        } else {
            Ok(())
        }
    }

    pub(crate) fn publish(
        &mut self,
        content: Content,
        copied_bytes: usize,
        max_bytes: usize,
    ) -> Result<(), Refusal> {
        self.copied_bytes += copied_bytes;
        check_copy_limit(self.copied_bytes)?;
        let bytes = content.bytes();
        self.add(TxOperation::Publish(Box::new(content)), bytes, max_bytes)
    }

    pub(crate) fn settle(
        &mut self,
        tag: u64,
        delivery: (u32, u64),
        kind: AckKind,
        max_bytes: usize,
    ) -> Result<(), Refusal> {
        self.add(TxOperation::Settle(tag, delivery, kind), 0, max_bytes)
    }
}

pub(crate) fn select(connection: &Connection, conn: &Rc<Conn>, number: u16) -> Result<(), Refusal> {
    let refused = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        match channel.mode {
            Mode::Confirm(_) => Some(Refusal::precondition("cannot switch from confirm to tx mode")),
            Mode::Transaction(_) => None,
            Mode::Plain => {
                channel.mode = Mode::Transaction(Transaction::default());
                None
            }
        }
    });
    refused.flatten().map_or(Ok(()), Err)?;
    send_method(connection, conn, number, TxSelectOk {});
    Ok(())
}

/// Takes the channel's buffered operations, which starts a new transaction.
fn take_operations(connection: &Connection, number: u16) -> Result<Vec<TxOperation>, Refusal> {
    let operations = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        match &mut channel.mode {
            Mode::Transaction(transaction) => Some(std::mem::take(transaction).operations),
            _ => None,
        }
    });
    operations
        .flatten()
        .ok_or_else(|| Refusal::precondition("channel is not transactional"))
}

pub(crate) fn rollback(connection: &Connection, conn: &Rc<Conn>, number: u16) -> Result<(), Refusal> {
    let operations = take_operations(connection, number)?;
    connection.with_client(|client| {
        if let Some(channel) = client.channels.get_mut(&number) {
            // The deliveries become unacknowledged again.
            let unsettled = operations.into_iter().filter_map(|operation| match operation {
                TxOperation::Settle(tag, delivery, _) => Some((tag, delivery)),
                TxOperation::Publish(..) => None,
            });
            channel.unacked.extend(unsettled);
        }
    });
    send_method(connection, conn, number, TxRollbackOk {});
    Ok(())
}

/// Executes the transaction. `tx.commit-ok` is sent once all its publishes and acknowledgements are stored.
pub(crate) fn commit(connection: &Connection, conn: &Rc<Conn>, number: u16) -> Result<(), Refusal> {
    let operations = take_operations(connection, number)?;
    // Check the publishes again, because a reload may have changed permissions or limits since they were buffered.
    for operation in &operations {
        if let TxOperation::Publish(content) = operation {
            content
                .check_permission(connection)
                .map_err(|error| publish::to_refusal(connection, conn, error))?;
            authorization::check_payload(connection, content.body.len())?;
        }
    }
    let parts = |operation: &TxOperation| match operation {
        TxOperation::Publish(content) => content.outcome_count(),
        TxOperation::Settle(..) => 1,
    };
    let parts = operations.iter().map(parts).sum();
    let awaited = (parts > 0).then(|| {
        connection.with_client(|client| client.pending.register(number, PendingKind::Commit, parts, 0))
    });
    let awaited = awaited.flatten();
    if operations
        .iter()
        .any(|operation| matches!(operation, TxOperation::Settle(..)))
    {
        consumers::expect_confirmations(
            connection,
            conn,
            ReaderKind::Amqp,
            &SubscriptionId::Confirmations.encode(),
        )
        .map_err(|error| Refusal::new(ReplyCode::RESOURCE_ERROR, error.to_string()))?;
    }
    for operation in operations {
        match operation {
            TxOperation::Publish(content) => publish::send(connection, conn, number, &content, awaited),
            TxOperation::Settle(_, delivery, kind) => {
                acks::send_to_queue(connection, conn, delivery, &kind, awaited)
            }
        }
    }
    if awaited.is_none() {
        send_method(connection, conn, number, TxCommitOk {});
    }
    consumers::pump(connection, conn);
    Ok(())
}
