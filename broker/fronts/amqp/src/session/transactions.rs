//! Transactions (`tx`): a channel's publishes and acknowledgements are buffered, and executed on commit.

use std::rc::Rc;

use front_queues::consumers;
use mainstem_core::Conn;
use mainstem_queues::Side;
use mainstem_streams::{AckKind, StreamRef};
use wire_amqp::{MethodId, ReplyCode, TxCommitOk, TxRollbackOk, TxSelectOk};

use crate::connection::{Connection, WithClient, say};
use crate::consume::acks;
use crate::consume::encoder::Id;
use crate::error::Refusal;
use crate::publish::authorization;
use crate::publish::awaited::Awaiting;
use crate::publish::{self, Content};
use crate::session::channel::Mode;

pub(crate) const COMMIT: MethodId = MethodId {
    class: 90,
    method: 20,
};

/// Approximate overhead of a buffered operation, excluding its message.
const ACT_BYTES: usize = 128;

#[derive(Default)]
pub(crate) struct Transaction {
    acts: Vec<Act>,
    bytes: usize,
    /// Bytes that the commit will copy for queues that cannot share a message.
    copied_bytes: usize,
}

enum Act {
    Publish(Content, Vec<StreamRef>),
    /// Settles a delivery: its tag, its reader and number, and the kind of acknowledgement.
    Answer(u64, (u32, u64), AckKind),
}

impl Transaction {
    /// Approximate size of the buffered operations.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn add(&mut self, act: Act, bytes: usize, most: usize) -> Result<(), Refusal> {
        self.bytes += ACT_BYTES + bytes;
        self.acts.push(act);
        match self.bytes > most {
            true => Err(Refusal::precondition(format!(
                "transaction size limit exceeded (amqp.max_transaction is {most} bytes)"
            ))),
            false => Ok(()),
        }
    }

    pub(crate) fn publish(
        &mut self,
        content: Content,
        (queues, copied_bytes): (Vec<StreamRef>, usize),
        most: usize,
    ) -> Result<(), Refusal> {
        self.copied_bytes += copied_bytes;
        publish::check_copied(self.copied_bytes)?;
        let bytes = content.bytes();
        self.add(Act::Publish(content, queues), bytes, most)
    }

    pub(crate) fn answer(
        &mut self,
        tag: u64,
        what: (u32, u64),
        kind: AckKind,
        most: usize,
    ) -> Result<(), Refusal> {
        self.add(Act::Answer(tag, what, kind), 0, most)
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
    say(connection, conn, number, TxSelectOk {});
    Ok(())
}

/// Takes the channel's buffered operations, which starts a new transaction.
fn take(connection: &Connection, number: u16) -> Result<Vec<Act>, Refusal> {
    let acts = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        match &mut channel.mode {
            Mode::Transaction(transaction) => Some(std::mem::take(transaction).acts),
            _ => None,
        }
    });
    acts.flatten()
        .ok_or_else(|| Refusal::precondition("channel is not transactional"))
}

pub(crate) fn rollback(connection: &Connection, conn: &Rc<Conn>, number: u16) -> Result<(), Refusal> {
    let acts = take(connection, number)?;
    connection.with_client(|client| {
        if let Some(channel) = client.channels.get_mut(&number) {
            // The deliveries become unacknowledged again.
            let answers = acts.into_iter().filter_map(|act| match act {
                Act::Answer(tag, what, _) => Some((tag, what)),
                Act::Publish(..) => None,
            });
            channel.unacked.extend(answers);
        }
    });
    say(connection, conn, number, TxRollbackOk {});
    Ok(())
}

/// Executes the transaction. `tx.commit-ok` is sent once all its publishes and acknowledgements are stored.
pub(crate) fn commit(connection: &Connection, conn: &Rc<Conn>, number: u16) -> Result<(), Refusal> {
    let acts = take(connection, number)?;
    // The configuration may have been reloaded since the publishes.
    for act in &acts {
        if let Act::Publish(content, _) = act {
            authorization::of_publish(connection, content)?;
            authorization::of_payload(connection, content.body.len())?;
        }
    }
    let parts = |act: &Act| match act {
        Act::Publish(content, queues) => content.parts(queues),
        Act::Answer(..) => 1,
    };
    let parts = acts.iter().map(parts).sum();
    let awaited = (parts > 0).then(|| {
        connection.with_client(|client| client.awaited.expect(number, Awaiting::Commit, (parts, 0)))
    });
    let awaited = awaited.flatten();
    if acts.iter().any(|act| matches!(act, Act::Answer(..))) {
        consumers::expect_confirmations(connection, conn, Side::Amqp, &Id::Confirmations.write())
            .map_err(|error| Refusal::new(ReplyCode::RESOURCE_ERROR, error.to_string()))?;
    }
    for act in acts {
        match act {
            Act::Publish(content, queues) => {
                publish::send(connection, conn, number, &content, &queues, awaited);
            }
            Act::Answer(_, what, kind) => acks::say(connection, conn, what, &kind, awaited),
        }
    }
    if awaited.is_none() {
        say(connection, conn, number, TxCommitOk {});
    }
    consumers::pump(connection, conn);
    Ok(())
}
