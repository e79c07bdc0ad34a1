//! Turns the outcomes of stream publishes into confirms and transaction results.

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::{Conn, Node};
use mainstem_queues::{Outcome, tell_workers};
use mainstem_streams::Published;
use wire_amqp::TxCommitOk;

use crate::connection::{Connection, Local, WithClient, say};
use crate::error::Refusal;
use crate::publish::awaited::Awaiting;
use crate::session::channel::{self, Mode};
use crate::session::transactions;

/// Implements [`StreamEvents::published`](mainstem_streams::StreamEvents::published) for this frontend's publishes.
pub fn published(node: &Arc<Node>, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
    tell_workers(node, outcomes, tell);
}

fn tell(told: Vec<Outcome>) {
    let Some(local) = Local::current() else { return };
    let mut conns = Vec::new();
    for (ticket, error) in told {
        let Some(pair) = local.pair(ticket.conn) else {
            continue;
        };
        if let Some(error) = &error {
            tracing::debug!(
                "{} - failed to store a message: {error}",
                pair.connection.label(&pair.conn)
            );
        }
        answered(&pair.connection, &pair.conn, ticket.number, error.is_some());
        if conns.last() != Some(&ticket.conn) {
            conns.push(ticket.conn);
        }
    }
    conns.sort_unstable();
    conns.dedup();
    for pair in conns.into_iter().filter_map(|conn| local.pair(conn)) {
        channel::confirm(&pair.connection, &pair.conn);
        pair.connection.wake();
    }
}

/// Records one outcome of a pending publish or commit, and completes it if that was the last.
pub(crate) fn answered(connection: &Connection, conn: &Rc<Conn>, number: u64, is_failed: bool) {
    let done = connection.with_client(|client| {
        let done = client.awaited.answered(number, is_failed)?;
        if let Awaiting::Confirm(publish) = done.what
            && let Some(channel) = client.channels.get_mut(&done.channel)
            && let Mode::Confirm(confirms) = &mut channel.mode
        {
            confirms.done(publish, done.is_failed);
        }
        Some(done)
    });
    let Some(done) = done.flatten().filter(|done| done.what == Awaiting::Commit) else {
        return;
    };
    if done.is_failed {
        let refusal = Refusal::precondition("partial tx completion");
        if let Err(reason) = channel::refuse(connection, conn, done.channel, refusal, transactions::COMMIT) {
            connection.close(reason);
        }
    } else {
        say(connection, conn, done.channel, TxCommitOk {});
    }
    connection.wake();
}
