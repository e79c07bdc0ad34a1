//! Turns the outcomes of stream publishes into confirms and transaction results.

use std::rc::Rc;

use front_queues::publish::skip_deleted_queues;
use mainstem_core::{Conn, Node};
use mainstem_queues::{Outcome, Ticket, notify_workers};
use mainstem_streams::Published;
use wire_amqp::TxCommitOk;

use crate::connection::{Connection, Local, WithClient, send_method};
use crate::error::Refusal;
use crate::publish::pending::PendingKind;
use crate::publish::unconfirmed::{self, is_unconfirmed};
use crate::session::channel::{self, Mode};
use crate::session::transactions;

/// Implements [`StreamEvents::published`](mainstem_streams::StreamEvents::published) for this frontend's publishes.
pub fn published(node: &Node, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
    let is_awaited = |ticket| Ticket::decode(ticket).is_some_and(|ticket| !is_unconfirmed(ticket.number));
    let mut outcomes = outcomes.filter(|outcome| outcome.result.is_err() || is_awaited(outcome.ticket));
    notify_workers(node, &mut outcomes, handle_on_worker);
}

fn handle_on_worker(mut outcomes: Vec<Outcome>) {
    let Some(local) = Local::current() else { return };
    skip_deleted_queues(&local.front, &mut outcomes);
    let mut conns = Vec::new();
    for (ticket, error) in outcomes {
        let unconfirmed_error = if is_unconfirmed(ticket.number) {
            error.as_ref()
        } else {
            None
        };
        if let Some(error) = unconfirmed_error {
            local.front.state.record_unconfirmed_failure(ticket.conn, error);
        }
        let Some(pair) = local.pair(ticket.conn) else {
            continue;
        };
        if let Some(error) = &error {
            tracing::debug!(
                "{} - failed to store a message: {error}",
                pair.connection.label(&pair.conn)
            );
        }
        match unconfirmed_error {
            Some(error) => unconfirmed::on_failure(&pair.connection, &pair.conn, ticket.number, error),
            None => on_outcome(&pair.connection, &pair.conn, ticket.number, error.is_some()),
        }
        if conns.last() != Some(&ticket.conn) {
            conns.push(ticket.conn);
        }
    }
    conns.sort_unstable();
    conns.dedup();
    for pair in conns.into_iter().filter_map(|conn| local.pair(conn)) {
        channel::flush_confirms(&pair.connection, &pair.conn);
        pair.connection.wake();
    }
}

/// Records one outcome of a pending publish or commit, and completes it if that was the last.
pub(crate) fn on_outcome(connection: &Connection, conn: &Rc<Conn>, number: u64, is_failed: bool) {
    let done = connection.with_client(|client| {
        let done = client.pending.operations.record_outcome(number, is_failed)?;
        if let PendingKind::Confirm(publish) = done.operation.kind
            && let Some(channel) = client.channels.get_mut(&done.operation.channel)
            && let Mode::Confirm(confirms) = &mut channel.mode
        {
            confirms.record_outcome(publish, done.is_failed);
        }
        Some(done)
    });
    let Some(done) = done
        .flatten()
        .filter(|done| done.operation.kind == PendingKind::Commit)
    else {
        return;
    };
    if done.is_failed {
        let refusal = Refusal::precondition("partial tx completion");
        if let Err(reason) = channel::refuse(
            connection,
            conn,
            done.operation.channel,
            refusal,
            transactions::COMMIT,
        ) {
            connection.close(reason);
        }
    } else {
        send_method(connection, conn, done.operation.channel, TxCommitOk {});
    }
    connection.wake();
}
