//! Applies the outcomes with which a client settles its deliveries.

use front_queues::consumers;
use mainstem_queues::ReaderKind;
use mainstem_streams::AckKind;
use wire_amqp10::{DeliveryState, Disposition, Encoded, Field, Map, Role, condition};

use super::outbound::QueueMessage;
use crate::connection::{Context, SubscriptionId};
use crate::error::Refusal;
use crate::publish::outcomes::{self, Operation};
use crate::session::Link;
use crate::transactions::{self, TransactionId};

/// Maximum total size of the annotations that consumers may add to one message with `modified` outcomes.
const MAX_ANNOTATION_BYTES: usize = 4 << 10;

/// The action that a queue takes on a message when the client settles the message's delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accept,
    /// Requeues the message without counting a failed delivery.
    Release,
    /// Requeues the message, and counts a failed delivery.
    Fail,
    /// Dead-letters the message.
    Reject,
}

impl Verdict {
    /// Maps a client's delivery state to the action to take on the queue message. Returns `None` if the state is not an outcome
    /// (`accepted`, `rejected`, `released` or `modified`).
    pub(super) fn of(state: DeliveryState<'_>) -> Option<Self> {
        Some(match state {
            DeliveryState::Accepted(_) => Self::Accept,
            DeliveryState::Rejected(_) => Self::Reject,
            DeliveryState::Modified(modified) if modified.undeliverable_here => Self::Reject,
            DeliveryState::Modified(modified) if modified.delivery_failed => Self::Fail,
            DeliveryState::Modified(_) | DeliveryState::Released(_) => Self::Release,
            _ => return None,
        })
    }

    fn to_ack(self) -> AckKind {
        match self {
            Self::Accept => AckKind::Ack,
            Self::Release => AckKind::Release,
            Self::Fail => AckKind::Nak { delay_ns: 0 },
            Self::Reject => AckKind::Term {
                reason: "rejected".to_owned(),
            },
        }
    }
}

/// A client's outcome for one delivery, not yet sent to the message's queue as an acknowledgement.
#[derive(Clone)]
pub(crate) struct Settlement {
    message: QueueMessage,
    ack: AckKind,
    /// Set if the client sent its outcome unsettled, and is waiting for the broker to settle the delivery.
    awaited: Option<AwaitedSettlement>,
}

#[derive(Clone)]
pub(crate) struct AwaitedSettlement {
    reader: u32,
    delivery_id: u32,
    outcome: Encoded,
}

impl Settlement {
    pub(crate) fn bytes(&self) -> usize {
        let added = match &self.ack {
            AckKind::Annotated { annotations, .. } => annotations.len(),
            _ => 0,
        };
        added
            + self
                .awaited
                .as_ref()
                .map_or(0, |awaited| awaited.outcome.as_bytes().len())
    }
}

/// Handles a `disposition` frame. A returned error ends the session, which requeues the session's unsettled messages.
pub(crate) fn on_disposition(
    cx: Context<'_>,
    channel: u16,
    disposition: &Disposition<'_>,
) -> Result<(), Refusal> {
    // Ignore a disposition from the client as sender: the broker settles incoming deliveries when it sends their outcomes.
    if disposition.role == Role::Sender {
        return Ok(());
    }
    let (transaction, outcome) = match disposition.state {
        Some(DeliveryState::Transactional(state)) => (
            Some(TransactionId::decode(state.txn_id)),
            Option::<DeliveryState<'_>>::decode(state.outcome)?,
        ),
        state => (None, state),
    };
    let verdict = outcome.and_then(Verdict::of);
    if verdict.is_none() && !disposition.settled {
        return Ok(());
    }
    let annotations = match outcome {
        Some(DeliveryState::Modified(modified)) => modified.message_annotations,
        _ => Map::default(),
    };
    let last = disposition.last.unwrap_or(disposition.first);
    let deliveries = take_unsettled(cx, channel, disposition.first, last);
    if let Some(id) = transaction
        && deliveries.len() <= last.wrapping_sub(disposition.first) as usize
        && cx.with_client(|client| Some(client.sessions.get(&channel)?.outbound.has_requeued)) == Some(true)
    {
        transactions::mark_rollback_only(cx, id, &link_detached());
    }
    for (delivery_id, message) in deliveries {
        let verdict = verdict
            .or_else(|| default_verdict(cx, message.reader))
            .unwrap_or(Verdict::Fail);
        let mut ack = verdict.to_ack();
        if !annotations.is_empty() {
            ack = annotate(ack, &message, annotations)?;
        }
        let awaited = (!disposition.settled).then(|| AwaitedSettlement {
            reader: message.reader,
            delivery_id,
            outcome: echo(outcome),
        });
        let settlement = Settlement {
            message,
            ack,
            awaited,
        };
        match (transaction, &settlement.awaited) {
            (Some(id), _) => add_to_transaction(cx, id, settlement)?,
            (None, Some(awaited)) => {
                let operation = Operation::Settlement(awaited.clone());
                commit(
                    cx,
                    vec![Settlement {
                        awaited: None,
                        ..settlement
                    }],
                    operation,
                );
            }
            (None, None) => drop(acknowledge(cx, &settlement.message, &settlement.ack, None)),
        }
    }
    Ok(())
}

/// Encodes the client's outcome so that the broker can echo it in the settling disposition. Omits the outcome's annotations and
/// error, because the client controls their size.
fn echo(mut outcome: Option<DeliveryState<'_>>) -> Encoded {
    match &mut outcome {
        Some(DeliveryState::Modified(modified)) => modified.message_annotations = Map::default(),
        Some(DeliveryState::Rejected(rejected)) => rejected.error = None,
        _ => {}
    }
    Encoded::new(&outcome)
}

/// Removes and returns the session's unsettled deliveries with IDs from `first` to `last`. The ID range may wrap around, and its
/// width does not affect the cost.
fn take_unsettled(cx: Context<'_>, channel: u16, first: u32, last: u32) -> Vec<(u32, QueueMessage)> {
    let taken = cx.with_client(|client| {
        let unsettled = &mut client.sessions.get_mut(&channel)?.outbound.unsettled;
        let mut take = |ids| unsettled.extract_if(ids, |_, _| true).collect::<Vec<_>>();
        if first <= last {
            return Some(take(first..=last));
        }
        // With `first > last`, a range that would span more than half of all IDs counts as reversed, not wrapped, and is empty.
        (last.wrapping_sub(first) <= u32::MAX / 2).then(|| [take(first..=u32::MAX), take(0..=last)].concat())
    });
    taken.unwrap_or_default()
}

fn default_verdict(cx: Context<'_>, reader: u32) -> Option<Verdict> {
    cx.with_client(|client| match client.link(client.readers.get(&reader)?.link)? {
        Link::Outgoing(link) => Some(link.default_verdict),
        _ => None,
    })
}

/// Merges the annotations of a `modified` outcome into the message's annotations from earlier outcomes.
fn annotate(ack: AckKind, message: &QueueMessage, added: Map<'_>) -> Result<AckKind, Refusal> {
    let too_large = || {
        let text = format!(
            "the annotations of modified outcomes are limited to {MAX_ANNOTATION_BYTES} bytes per message"
        );
        Refusal::new(condition::RESOURCE_LIMIT_EXCEEDED, text)
    };
    if Encoded::new(&added).as_bytes().len() > MAX_ANNOTATION_BYTES {
        return Err(too_large());
    }
    if !added
        .iter()
        .all(|(key, _)| key.text().is_some_and(|name| name.starts_with("x-")))
    {
        return Err(Refusal::invalid(
            "the annotations of a modified outcome must start with x-",
        ));
    }
    let earlier = message
        .annotations
        .iter()
        .flat_map(|earlier| earlier.as_map().iter());
    let kept = earlier.filter(|(key, _)| added.iter().all(|(added, _)| added.text() != key.text()));
    let merged = Encoded::map(kept.chain(added.iter()));
    if merged.as_bytes().len() > MAX_ANNOTATION_BYTES {
        return Err(too_large());
    }
    Ok(AckKind::Annotated {
        kind: Box::new(ack),
        annotations: merged.as_bytes().into(),
    })
}

fn add_to_transaction(cx: Context<'_>, id: TransactionId, settlement: Settlement) -> Result<(), Refusal> {
    let Err(refusal) = transactions::add_settlement(cx, id, settlement.clone()) else {
        return Ok(());
    };
    if refusal.condition == condition::UNKNOWN_TRANSACTION {
        return Err(refusal);
    }
    transactions::mark_rollback_only(cx, id, &refusal);
    roll_back(cx, vec![settlement]);
    Ok(())
}

/// Sends an acknowledgement to the message's queue. Returns whether the queue's confirmation will be recorded as an outcome of
/// the pending operation with ID `awaited`.
fn acknowledge(cx: Context<'_>, message: &QueueMessage, ack: &AckKind, awaited: Option<u64>) -> bool {
    let confirmations = cx.with_client(|client| {
        client.needs_pump = true;
        let store = cx.front().store()?;
        client.readers.settle(
            &store.streams,
            (message.reader, message.number),
            false,
            ack,
            awaited,
        )
    });
    confirmations == Some(1)
}

/// Sends `settlements` to their queues as acknowledgements, and completes `operation` once all of them are stored.
pub(crate) fn commit(cx: Context<'_>, settlements: Vec<Settlement>, operation: Operation) {
    let id = SubscriptionId::Confirmations.encode();
    if let Err(error) = consumers::expect_confirmations(cx.connection, cx.conn, ReaderKind::Amqp, &id) {
        return cx
            .connection
            .close(Refusal::new(condition::INTERNAL_ERROR, error.to_string()).into());
    }
    // Expect one extra outcome, recorded after the loop below, so that `operation` cannot complete before all of the
    // acknowledgements are sent.
    let id = outcomes::register(cx, operation, settlements.len() + 1, 0);
    for settlement in settlements {
        if !acknowledge(cx, &settlement.message, &settlement.ack, Some(id)) {
            outcomes::record(cx, id, None);
        }
        if let Some(awaited) = &settlement.awaited {
            confirm(cx, awaited);
        }
    }
    outcomes::record(cx, id, None);
    consumers::pump(cx.connection, cx.conn);
}

/// Sends the settling disposition that the client is waiting for, unless the delivery's link has ended.
pub(crate) fn confirm(cx: Context<'_>, awaited: &AwaitedSettlement) {
    if let Some(link) = cx.with_client(|client| Some(client.readers.get(&awaited.reader)?.link)) {
        let disposition = Disposition {
            role: Role::Sender,
            first: awaited.delivery_id,
            last: None,
            settled: true,
            state: DeliveryState::decode(awaited.outcome.value()).ok(),
        };
        cx.send(link.channel, &disposition);
    }
}

/// Checks that no message in a transaction's `settlements` has been requeued because the message's link ended.
pub(crate) fn check_held(cx: Context<'_>, settlements: &[Settlement]) -> Result<(), Refusal> {
    let is_held = cx.with_client(|client| {
        Some(
            settlements
                .iter()
                .all(|settlement| client.readers.contains_key(&settlement.message.reader)),
        )
    });
    if is_held == Some(true) {
        return Ok(());
    }
    Err(link_detached())
}

fn link_detached() -> Refusal {
    Refusal::new(
        condition::ILLEGAL_STATE,
        "a link that it has consumed from was detached",
    )
}

/// Undoes a transaction's settlements. If the client has already settled a delivery, its message is requeued and counts a failed
/// delivery. Any other delivery returns to the unsettled state.
pub(crate) fn roll_back(cx: Context<'_>, settlements: Vec<Settlement>) {
    for Settlement { message, awaited, .. } in settlements {
        let Some(awaited) = awaited else {
            acknowledge(cx, &message, &Verdict::Fail.to_ack(), None);
            continue;
        };
        cx.with_client(|client| {
            let session = client
                .sessions
                .get_mut(&client.readers.get(&message.reader)?.link.channel)?;
            session.outbound.unsettled.insert(awaited.delivery_id, message)
        });
    }
}
