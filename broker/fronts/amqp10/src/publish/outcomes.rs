//! Turns the outcomes of stream operations into dispositions.

use front_queues::publish::skip_deleted_queues;
use mainstem_core::Node;
use mainstem_queues::notify_workers;
use mainstem_streams::{Error, Published};
use wire_amqp10::{
    Accepted, Declared, DeliveryState, Disposition, Encoded, FrameKind, Rejected, Released, Role,
    TransactionalState, condition, write_frame,
};

use super::transfers::Delivery;
use crate::connection::{Context, Local};
use crate::consume::settle::{self, AwaitedSettlement};
use crate::error::Refusal;
use crate::session::{self, Link, link};
use crate::transactions::{self, Commit, TransactionId};

/// Bit set in the publish ticket number of a presettled message. A failure to store a presettled message is logged even if the
/// publisher's connection has closed.
const PRESETTLED_FLAG: u64 = 1 << 63;

/// An operation that waits for streams to store messages or acknowledgements.
pub(crate) enum Operation {
    Publish(Delivery),
    /// First step of a commit: storing the transaction's messages. The acknowledgements are sent once the messages are stored.
    CommitMessages(Box<Commit>),
    /// Second step of a commit: storing the transaction's acknowledgements. Holds the delivery of the `discharge` request.
    CommitSettlements(Delivery),
    Settlement(AwaitedSettlement),
}

/// The outcome that the broker reports for a delivery received from the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Accepted,
    /// The message was not routed to any destination.
    Released,
    Rejected(Refusal),
    Declared(TransactionId),
}

/// Registers a pending operation of size `bytes`, and returns its ID. `outcomes` is the number of outcomes that must be recorded
/// for the operation to complete.
pub(crate) fn register(cx: Context<'_>, operation: Operation, outcomes: usize, bytes: usize) -> u64 {
    cx.with_client(|client| Some(client.pending.register(operation, outcomes, bytes)))
        .unwrap_or_default()
}

pub(super) fn ticket_number(id: u64, is_confirmed: bool) -> u64 {
    if is_confirmed { id } else { id | PRESETTLED_FLAG }
}

pub(super) fn not_stored(error: &Error) -> Refusal {
    if mainstem_routing::is_transient(error) {
        Refusal::new(
            condition::INTERNAL_ERROR,
            format!("the message may not have been stored: {error}"),
        )
    } else {
        Refusal::new(
            condition::RESOURCE_LIMIT_EXCEEDED,
            format!("a destination refused the message: {error}"),
        )
    }
}

/// Implements [`StreamEvents::on_published`](mainstem_streams::StreamEvents::on_published) for this frontend's publishes.
pub fn published(node: &Node, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
    notify_workers(node, outcomes, handle_on_worker);
}

fn handle_on_worker(mut outcomes: Vec<mainstem_queues::Outcome>) {
    let Some(local) = Local::current() else { return };
    skip_deleted_queues(&local.front, &mut outcomes);
    for run in outcomes.chunk_by(|(one, _), (other, _)| one.conn == other.conn) {
        let pair = local.pair(run[0].0.conn);
        let cx = pair.as_ref().map(|pair| Context {
            connection: &pair.connection,
            conn: &pair.conn,
        });
        for (ticket, error) in run {
            match (cx, error) {
                (Some(cx), _) => record(
                    cx,
                    ticket.number & !PRESETTLED_FLAG,
                    error.as_ref().map(not_stored),
                ),
                (None, Some(error)) if ticket.number & PRESETTLED_FLAG != 0 => {
                    local.front.state.record_unconfirmed_failure(ticket.conn, error);
                }
                (None, _) => {}
            }
        }
        if let Some(cx) = cx {
            session::flush_accepted(cx);
            cx.connection.wake();
        }
    }
}

/// Records one outcome of a pending operation. The last outcome, or the first failure, completes the operation.
pub(crate) fn record(cx: Context<'_>, id: u64, failure: Option<Refusal>) {
    let completion = cx.with_client(|client| match failure {
        Some(_) => client.pending.remove(id),
        None => client.pending.record_outcome(id, false),
    });
    match completion.map(|completion| completion.operation) {
        None => {}
        Some(Operation::Publish(delivery) | Operation::CommitSettlements(delivery)) => {
            conclude(cx, delivery, failure.map_or(Outcome::Accepted, Outcome::Rejected));
        }
        Some(Operation::CommitMessages(commit)) => transactions::on_messages_stored(cx, *commit, failure),
        Some(Operation::Settlement(settlement)) => settle::confirm(cx, &settlement),
    }
}

/// Reports `outcome` to the client for `delivery`, and returns the delivery's credit to its link. `accepted` outcomes are
/// batched, so the caller must [flush](session::flush_accepted) them.
pub(crate) fn conclude(cx: Context<'_>, mut delivery: Delivery, outcome: Outcome) {
    if let Outcome::Rejected(refusal) = &outcome {
        tracing::debug!("{} - rejected a message: {refusal}", cx.label());
        delivery.transaction = delivery
            .transaction
            .filter(|id| transactions::mark_rollback_only(cx, *id, refusal));
        delivery.is_settled |= !delivery.can_be_rejected;
    }
    let is_attached = cx.write(|client, out| {
        let session = client.sessions.get_mut(&delivery.link.channel)?;
        let link = match session.links.get_mut(&delivery.link.handle)? {
            Link::Incoming(link) if link.serial == delivery.link_serial => link,
            _ => return None,
        };
        if !delivery.is_settled {
            if outcome == Outcome::Accepted && delivery.transaction.is_none() {
                session.accepted.push(delivery.id);
            } else {
                write_disposition(out, delivery, &outcome);
            }
        }
        link.in_progress -= 1;
        link.grant_credit(&mut session.windows, out);
        Some(())
    });
    // If a rejection cannot be reported in a disposition, detach the link, unless a transaction's commit will report the error.
    if let Outcome::Rejected(refusal) = &outcome
        && delivery.is_settled
        && delivery.transaction.is_none()
    {
        if delivery.can_be_rejected {
            cx.front().state.record_unconfirmed_failure(cx.conn.id(), refusal);
        }
        if is_attached.is_some() {
            link::fail(cx, delivery.link, refusal);
        }
    }
}

fn write_disposition(out: &mut Vec<u8>, delivery: Delivery, outcome: &Outcome) {
    let state = match outcome {
        Outcome::Accepted => DeliveryState::Accepted(Accepted {}),
        Outcome::Released => DeliveryState::Released(Released {}),
        Outcome::Rejected(refusal) => DeliveryState::Rejected(Rejected {
            error: Some(refusal.to_error()),
        }),
        Outcome::Declared(id) => DeliveryState::Declared(Declared { txn_id: &id.0 }),
    };
    let provisional = Encoded::new(&state);
    let state = match &delivery.transaction {
        Some(id) => DeliveryState::Transactional(TransactionalState {
            txn_id: &id.0,
            outcome: provisional.value(),
        }),
        None => state,
    };
    let disposition = Disposition {
        role: Role::Receiver,
        first: delivery.id,
        last: None,
        settled: true,
        state: Some(state),
    };
    write_frame(out, FrameKind::Amqp, delivery.link.channel, &disposition);
}
