//! Settles deliveries: `basic.ack`, `basic.nack`, `basic.reject` and `basic.recover`.

use std::rc::Rc;

use front_queues::consumers;
use mainstem_core::Conn;
use mainstem_streams::AckKind;
use wire_amqp::BasicRecoverOk;

use crate::connection::{Connection, WithClient, send_method};
use crate::error::Refusal;
use crate::publish::outcomes;
use crate::session::channel::Mode;

pub(crate) fn negative_ack(requeue: bool) -> AckKind {
    if requeue {
        AckKind::Return
    } else {
        AckKind::Term {
            reason: "rejected".to_owned(),
        }
    }
}

/// Settles one delivery, or with `multiple` all up to its tag. In a transaction, this takes effect on commit.
pub(crate) fn settle(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    (tag, multiple): (u64, bool),
    kind: &AckKind,
) -> Result<(), Refusal> {
    let max_bytes = connection.local.front.config.load().max_transaction_bytes;
    let settled = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        let unacked = &mut channel.unacked;
        let is_all = multiple && tag == 0;
        if !is_all && !unacked.contains_key(&tag) {
            return Some(Err(Refusal::precondition(format!("unknown delivery tag {tag}"))));
        }
        let settled: Vec<_> = if multiple {
            let later = if is_all {
                Default::default()
            } else {
                unacked.split_off(&(tag + 1))
            };
            std::mem::replace(unacked, later).into_iter().collect()
        } else {
            unacked
                .remove(&tag)
                .map(|delivery| (tag, delivery))
                .into_iter()
                .collect()
        };
        let Mode::Transaction(transaction) = &mut channel.mode else {
            return Some(Ok(settled));
        };
        let mut deliveries = settled.into_iter();
        let recorded = deliveries
            .try_for_each(|(tag, delivery)| transaction.settle(tag, delivery, kind.clone(), max_bytes));
        Some(recorded.map(|()| Vec::new()))
    });
    for (_, delivery) in settled.flatten().transpose()?.unwrap_or_default() {
        send_to_queue(connection, conn, delivery, kind, None);
    }
    consumers::pump(connection, conn);
    Ok(())
}

/// Sends an acknowledgement to the queue. `awaited` identifies the transaction that waits for it to be stored.
pub(crate) fn send_to_queue(
    connection: &Connection,
    conn: &Rc<Conn>,
    message: (u32, u64),
    kind: &AckKind,
    awaited: Option<u64>,
) {
    let store = connection.local.front.store();
    let confirmations = connection.with_client(|client| {
        client
            .readers
            .settle(&store?.streams, message, false, kind, awaited)
    });
    if let (None | Some(0), Some(awaited)) = (confirmations.flatten(), awaited) {
        // No confirmation will come, because the queue was deleted or is a stream queue.
        outcomes::on_outcome(connection, conn, awaited, false);
    }
}

/// Handles `basic.recover` by requeuing all of the channel's unacknowledged messages.
pub(crate) fn recover(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    (requeue, sends_ok): (bool, bool),
) -> Result<(), Refusal> {
    if !requeue {
        return Err(Refusal::not_implemented("requeue=false"));
    }
    let all = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        Some(std::mem::take(&mut channel.unacked))
    });
    for delivery in all.flatten().unwrap_or_default().into_values() {
        send_to_queue(connection, conn, delivery, &negative_ack(true), None);
    }
    if sends_ok {
        send_method(connection, conn, number, BasicRecoverOk {});
    }
    consumers::pump(connection, conn);
    Ok(())
}
