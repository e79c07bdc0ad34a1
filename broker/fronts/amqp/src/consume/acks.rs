//! Settles deliveries: `basic.ack`, `basic.nack`, `basic.reject` and `basic.recover`.

use std::rc::Rc;

use front_queues::consumers;
use mainstem_core::Conn;
use mainstem_streams::AckKind;
use wire_amqp::BasicRecoverOk;

use crate::connection::{Connection, WithClient, say as say_method};
use crate::error::Refusal;
use crate::publish::outcomes;
use crate::session::channel::Mode;

pub(crate) fn kind(requeue: bool) -> AckKind {
    match requeue {
        true => AckKind::Nak { delay_ns: 0 },
        false => AckKind::Term {
            reason: "rejected".to_owned(),
        },
    }
}

/// Settles one delivery, or with `multiple` all up to its tag. In a transaction, this takes effect on commit.
pub(crate) fn answer(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    (tag, multiple): (u64, bool),
    kind: &AckKind,
) -> Result<(), Refusal> {
    let most = connection.local.front.config.load().max_transaction_bytes;
    let said = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        let unacked = &mut channel.unacked;
        let is_all = multiple && tag == 0;
        if !is_all && !unacked.contains_key(&tag) {
            return Some(Err(Refusal::precondition(format!("unknown delivery tag {tag}"))));
        }
        let said: Vec<_> = match multiple {
            false => unacked.remove(&tag).map(|what| (tag, what)).into_iter().collect(),
            true => {
                let later = if is_all {
                    Default::default()
                } else {
                    unacked.split_off(&(tag + 1))
                };
                std::mem::replace(unacked, later).into_iter().collect()
            }
        };
        let Mode::Transaction(transaction) = &mut channel.mode else {
            return Some(Ok(said));
        };
        let mut each = said.into_iter();
        let kept = each.try_for_each(|(tag, what)| transaction.answer(tag, what, kind.clone(), most));
        Some(kept.map(|()| Vec::new()))
    });
    for (_, what) in said.flatten().transpose()?.unwrap_or_default() {
        say(connection, conn, what, kind, None);
    }
    consumers::pump(connection, conn);
    Ok(())
}

/// Sends an acknowledgement to the queue. `awaited` identifies the transaction that waits for it to be stored.
pub(crate) fn say(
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
        outcomes::answered(connection, conn, awaited, false);
    }
}

/// Handles `basic.recover` by requeuing all of the channel's unacknowledged messages.
pub(crate) fn recover(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    (requeue, is_answered): (bool, bool),
) -> Result<(), Refusal> {
    if !requeue {
        return Err(Refusal::not_implemented("requeue=false"));
    }
    let all = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        Some(std::mem::take(&mut channel.unacked))
    });
    for what in all.flatten().unwrap_or_default().into_values() {
        say(connection, conn, what, &kind(true), None);
    }
    if is_answered {
        say_method(connection, conn, number, BasicRecoverOk {});
    }
    consumers::pump(connection, conn);
    Ok(())
}
