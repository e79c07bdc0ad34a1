//! Local transactions: publishes and settlements are buffered, and executed on commit.
//!
//! A commit stores the transaction's messages before its acknowledgements, so a failure between the two steps can cause duplicate
//! processing, but loses no message.

use std::collections::HashMap;

use front_queues::publish::{Content, check_copy_limit};
use mainstem_core::limits::Limit;
use wire_amqp10::{Field, Message, TransactionControl, Value, condition};

use crate::connection::Context;
use crate::consume::settle::{self, Settlement};
use crate::error::Refusal;
use crate::publish;
use crate::publish::outcomes::{self, Operation, Outcome, conclude};
use crate::publish::transfers::{Delivery, check_buffer_limit};
use crate::session::LinkId;

pub(crate) const CAPABILITIES: [&str; 3] = [
    "amqp:local-transactions",
    "amqp:multi-txns-per-ssn",
    "amqp:multi-ssns-per-txn",
];
/// Approximate memory overhead of one transaction, or of one buffered publish or settlement, excluding message data.
const OVERHEAD_BYTES: usize = 256;

/// A transaction's ID, unique within its connection. The default value identifies no transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct TransactionId(pub(crate) [u8; 8]);

impl TransactionId {
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        Self(bytes.try_into().unwrap_or_default())
    }
}

/// A connection's open transactions.
#[derive(Default)]
pub(crate) struct Transactions {
    open: HashMap<TransactionId, Transaction>,
    bytes: usize,
}

struct Transaction {
    coordinator: LinkId,
    messages: Vec<Content>,
    settlements: Vec<Settlement>,
    bytes: usize,
    /// Bytes that this transaction's commit will copy for additional subjects and for queues that need their own copy.
    copied_bytes: usize,
    /// Error of the transaction's first refused publish or settlement. Once set, the transaction can only be rolled back.
    failure: Option<Refusal>,
}

/// A transaction commit that is waiting for its messages to be stored before it sends its settlements.
pub(crate) struct Commit {
    discharge: Delivery,
    settlements: Vec<Settlement>,
}

impl Transactions {
    /// Returns the approximate size of the publishes and settlements buffered by the connection's open transactions.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn remove(&mut self, id: TransactionId) -> Option<Transaction> {
        let transaction = self.open.remove(&id)?;
        self.bytes -= transaction.bytes;
        Some(transaction)
    }
}

fn unknown() -> Refusal {
    Refusal::new(
        condition::UNKNOWN_TRANSACTION,
        "no such transaction is open on this connection",
    )
}

/// Handles a `declare` or `discharge` message to the transaction coordinator. After an error, the caller rejects the message.
pub(crate) fn on_control(cx: Context<'_>, delivery: Delivery, message: &Message<'_>) -> Result<(), Refusal> {
    if delivery.is_settled {
        return Err(Refusal::new(
            condition::ILLEGAL_STATE,
            "a message to a coordinator must be unsettled",
        ));
    }
    match TransactionControl::decode(message.body.value()?)? {
        TransactionControl::Declare(declare) if declare.global_id != Value::Null => {
            Err(Refusal::unsupported("distributed transactions (XA)"))
        }
        TransactionControl::Declare(_) => {
            conclude(cx, delivery, Outcome::Declared(declare(cx, delivery.link)?));
            Ok(())
        }
        TransactionControl::Discharge(discharge) => {
            let id = TransactionId::decode(discharge.txn_id);
            let transaction = cx.with_client(|client| {
                let mut transaction = client.transactions.remove(id)?;
                let mut partials = client.partial_deliveries.values();
                if partials.any(|partial| partial.transaction() == Some(id)) {
                    let refusal = Refusal::new(condition::ILLEGAL_STATE, "one of its messages is incomplete");
                    transaction.failure.get_or_insert(refusal);
                }
                Some(transaction)
            });
            let transaction = transaction.ok_or_else(unknown)?;
            if discharge.fail {
                settle::roll_back(cx, transaction.settlements);
                conclude(cx, delivery, Outcome::Accepted);
                return Ok(());
            }
            commit(cx, delivery, transaction)
        }
    }
}

fn declare(cx: Context<'_>, coordinator: LinkId) -> Result<TransactionId, Refusal> {
    let declared = cx.with_client(|client| {
        Some(check_buffer_limit(cx, client, OVERHEAD_BYTES).map(|()| {
            let id = TransactionId(client.pending.reserve_id().to_be_bytes());
            let transaction = Transaction {
                coordinator,
                messages: Vec::new(),
                settlements: Vec::new(),
                bytes: OVERHEAD_BYTES,
                copied_bytes: 0,
                failure: None,
            };
            client.transactions.bytes += transaction.bytes;
            client.transactions.open.insert(id, transaction);
            id
        }))
    });
    declared.ok_or_else(Refusal::not_open)?
}

/// Counts a publish or settlement of size `bytes` against the transaction's and the connection's size limits, and calls `add` to
/// buffer it in transaction `id`.
fn buffer(
    cx: Context<'_>,
    id: TransactionId,
    bytes: usize,
    add: impl FnOnce(&mut Transaction) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let bytes = bytes + OVERHEAD_BYTES;
    let max_bytes = cx.front().config.load().max_transaction_bytes;
    let mut state = cx.connection.session.borrow_mut();
    let client = state.client.as_deref_mut().ok_or_else(Refusal::not_open)?;
    check_buffer_limit(cx, client, bytes)?;
    let transaction = client.transactions.open.get_mut(&id).ok_or_else(unknown)?;
    if transaction.bytes + bytes > max_bytes {
        Limit::AmqpTransaction.report("refused a transaction");
        let text = format!("transaction size limit exceeded (amqp.max_transaction is {max_bytes} bytes)");
        return Err(Refusal::new(condition::RESOURCE_LIMIT_EXCEEDED, text));
    }
    add(transaction)?;
    transaction.bytes += bytes;
    client.transactions.bytes += bytes;
    Ok(())
}

pub(crate) fn add_publish(
    cx: Context<'_>,
    id: TransactionId,
    content: Content,
    copied_bytes: usize,
) -> Result<(), Refusal> {
    buffer(cx, id, content.bytes(), |transaction| {
        transaction.copied_bytes += copied_bytes;
        check_copy_limit(transaction.copied_bytes)?;
        transaction.messages.push(content);
        Ok(())
    })
}

pub(crate) fn add_settlement(
    cx: Context<'_>,
    id: TransactionId,
    settlement: Settlement,
) -> Result<(), Refusal> {
    buffer(cx, id, settlement.bytes(), |transaction| {
        transaction.settlements.push(settlement);
        Ok(())
    })
}

/// Marks transaction `id` so that its commit fails with `refusal`. Returns whether the transaction exists.
pub(crate) fn mark_rollback_only(cx: Context<'_>, id: TransactionId, refusal: &Refusal) -> bool {
    let marked = cx.with_client(|client| {
        client
            .transactions
            .open
            .get_mut(&id)?
            .failure
            .get_or_insert_with(|| refusal.clone());
        Some(())
    });
    marked.is_some()
}

/// Handles a message that was discarded because its link or session ended: marks its transaction, if any, as rollback-only.
pub(crate) fn on_message_discarded(cx: Context<'_>, transaction: Option<TransactionId>) {
    if let Some(id) = transaction {
        let text = "a message was sent on a link that was detached";
        mark_rollback_only(cx, id, &Refusal::new(condition::ILLEGAL_STATE, text));
    }
}

/// Rolls back all open transactions that were declared on the `coordinator` link.
pub(crate) fn roll_back_all(cx: Context<'_>, coordinator: LinkId) {
    let settlements = cx.with_client(|client| {
        let transactions = &mut client.transactions;
        let mut settlements = Vec::new();
        for (_, transaction) in transactions
            .open
            .extract_if(|_, open| open.coordinator == coordinator)
        {
            transactions.bytes -= transaction.bytes;
            settlements.extend(transaction.settlements);
        }
        Some(settlements)
    });
    settle::roll_back(cx, settlements.unwrap_or_default());
}

fn commit(cx: Context<'_>, discharge: Delivery, transaction: Transaction) -> Result<(), Refusal> {
    if let Err(refusal) = check_commit(cx, &transaction) {
        settle::roll_back(cx, transaction.settlements);
        let text = format!("the transaction was rolled back: {}", refusal.description);
        return Err(Refusal::new(condition::TRANSACTION_ROLLBACK, text));
    }
    let commit = Commit {
        discharge,
        settlements: transaction.settlements,
    };
    // Expect one extra outcome, recorded after the loop below, so that the commit cannot complete before all of the transaction's
    // messages are sent.
    let expected = 1 + transaction
        .messages
        .iter()
        .map(Content::outcome_count)
        .sum::<usize>();
    let id = outcomes::register(
        cx,
        Operation::CommitMessages(Box::new(commit)),
        expected,
        transaction.bytes,
    );
    let mut failure = None;
    for mut content in transaction.messages {
        if let Err(refusal) = publish::send(cx, &mut content, id, true) {
            failure = Some(refusal);
        }
    }
    outcomes::record(cx, id, failure);
    Ok(())
}

fn check_commit(cx: Context<'_>, transaction: &Transaction) -> Result<(), Refusal> {
    if let Some(refusal) = &transaction.failure {
        return Err(refusal.clone());
    }
    transaction
        .messages
        .iter()
        .try_for_each(|content| publish::check_again(cx, content))?;
    settle::check_held(cx, &transaction.settlements)
}

/// Runs the second step of a commit: sends the transaction's settlements, or rolls them back if storing a message failed.
pub(crate) fn on_messages_stored(cx: Context<'_>, commit: Commit, failure: Option<Refusal>) {
    let checked = match failure {
        Some(refusal) => Err(refusal),
        None => settle::check_held(cx, &commit.settlements),
    };
    if let Err(refusal) = checked {
        settle::roll_back(cx, commit.settlements);
        let text = format!(
            "the commit failed; its acknowledgements were rolled back, but some of its messages may be stored: {}",
            refusal.description
        );
        // A client interprets the `rejected` outcome as a complete rollback, so report a partial commit by detaching the
        // coordinator link instead.
        let discharge = Delivery {
            can_be_rejected: false,
            ..commit.discharge
        };
        return conclude(
            cx,
            discharge,
            Outcome::Rejected(Refusal::new(condition::INTERNAL_ERROR, text)),
        );
    }
    settle::commit(
        cx,
        commit.settlements,
        Operation::CommitSettlements(commit.discharge),
    );
}
