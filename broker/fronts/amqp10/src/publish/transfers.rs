//! Receives a client's deliveries: manages link credit, and reassembles multi-frame messages.

use std::rc::Rc;

use mainstem_core::limits::Limit;
use mainstem_message::amqp10::Address;
use wire_amqp10::{Attach, DeliveryState, Flow, Message, SenderSettleMode, Transfer, condition};

use super::outcomes::{Outcome, conclude};
use super::route;
use crate::connection::{Client, Context};
use crate::error::Refusal;
use crate::management;
use crate::session::{Link, LinkId, Windows, link};
use crate::transactions::{self, TransactionId};

/// Maximum sum of an incoming link's credit and its deliveries in progress. Credit is replenished only as deliveries get their
/// outcomes, which applies backpressure to the publisher.
const CREDIT_WINDOW: u32 = 2048;
/// A connection's buffer limit, as a multiple of the sum of the maximum message size and the maximum transaction size.
const MAX_BUFFERED_MESSAGES: usize = 4;

#[derive(Clone)]
pub(crate) enum Target {
    Node(Rc<Address>),
    /// The link has no target address: each message names its destination in its `to` property.
    Anonymous,
    Coordinator,
    /// The management node. Holds the name that the request link shares with its paired response link.
    Management(Box<str>),
}

pub(crate) struct IncomingLink {
    handle: u32,
    /// Distinguishes this link from earlier links with the same handle, whose outcomes may still arrive.
    pub(crate) serial: u64,
    target: Target,
    /// Whether the client has announced that it settles every delivery as it sends it.
    is_presettled: bool,
    supports_rejected: bool,
    delivery_count: u32,
    credit: u32,
    /// Number of deliveries on this link that have started but have no outcome yet.
    pub(crate) in_progress: u32,
    /// Name of the temporary queue, if any, that is deleted when this link ends.
    pub(crate) temporary_queue: Option<Box<str>>,
}

/// A delivery from the client, tracked until the broker has determined its outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery {
    pub(crate) link: LinkId,
    pub(crate) link_serial: u64,
    pub(crate) id: u32,
    /// Whether the delivery is already settled, so that the client expects no disposition for it.
    pub(crate) is_settled: bool,
    /// Whether a failure of this delivery can be reported with the `rejected` outcome. The link's source may not support
    /// `rejected`.
    pub(crate) can_be_rejected: bool,
    pub(crate) transaction: Option<TransactionId>,
}

/// A delivery whose last frame has yet to arrive.
pub(crate) struct PartialDelivery {
    delivery: Delivery,
    pub(crate) payload: Vec<u8>,
}

impl PartialDelivery {
    pub(crate) fn transaction(&self) -> Option<TransactionId> {
        self.delivery.transaction
    }
}

impl IncomingLink {
    pub(crate) fn is_coordinator(&self) -> bool {
        matches!(self.target, Target::Coordinator)
    }

    pub(super) fn new(attach: &Attach<'_>, target: Target, serial: u64) -> Self {
        let outcomes = attach.source.unwrap_or_default().outcomes;
        Self {
            handle: attach.handle,
            serial,
            target,
            is_presettled: attach.snd_settle_mode == SenderSettleMode::Settled,
            supports_rejected: outcomes.multiple().next().is_none()
                || outcomes.contains("amqp:rejected:list"),
            delivery_count: attach.initial_delivery_count.unwrap_or(0),
            credit: 0,
            in_progress: 0,
            temporary_queue: None,
        }
    }

    /// Replenishes the link's credit once half of the credit window is free.
    pub(super) fn grant_credit(&mut self, windows: &mut Windows, out: &mut Vec<u8>) {
        if self.credit + self.in_progress <= CREDIT_WINDOW / 2 {
            self.credit = CREDIT_WINDOW - self.in_progress;
            self.write_flow(windows, out);
        }
    }

    fn write_flow(&self, windows: &mut Windows, out: &mut Vec<u8>) {
        let flow = Flow {
            handle: Some(self.handle),
            delivery_count: Some(self.delivery_count),
            link_credit: Some(self.credit),
            ..Flow::default()
        };
        windows.write_flow(out, flow);
    }

    pub(crate) fn on_flow(&mut self, flow: &Flow<'_>, windows: &mut Windows, out: &mut Vec<u8>) {
        // A sender gives up unused link credit by advancing its delivery count.
        if let Some(count) = flow.delivery_count {
            self.credit = self
                .credit
                .saturating_sub(count.wrapping_sub(self.delivery_count));
            self.delivery_count = count;
        }
        self.grant_credit(windows, out);
        if flow.echo {
            self.write_flow(windows, out);
        }
    }

    /// Handles the first frame of a delivery.
    fn begin_delivery(&mut self, link: LinkId, transfer: &Transfer<'_>) -> Result<Delivery, Refusal> {
        let (Some(id), Some(_)) = (transfer.delivery_id, transfer.delivery_tag) else {
            return Err(Refusal::invalid(
                "the first transfer of a delivery needs a delivery-id and a delivery-tag",
            ));
        };
        if self.credit == 0 {
            return Err(Refusal::new(
                condition::TRANSFER_LIMIT_EXCEEDED,
                "the link has no credit",
            ));
        }
        self.credit -= 1;
        self.delivery_count = self.delivery_count.wrapping_add(1);
        self.in_progress += 1;
        Ok(Delivery {
            link,
            link_serial: self.serial,
            id,
            is_settled: self.is_presettled,
            can_be_rejected: self.supports_rejected,
            transaction: None,
        })
    }
}

/// The result of receiving a transfer frame.
enum Received {
    Incomplete,
    /// The frame was discarded, because its link had already ended.
    Discarded,
    Aborted(Delivery),
    /// A complete delivery. `earlier_payload` holds the payload of the frames before the last one.
    Complete {
        delivery: Delivery,
        target: Target,
        earlier_payload: Vec<u8>,
    },
}

/// Returns the ID of the transaction named in a transfer frame's delivery state, if any.
pub(crate) fn transaction_of(transfer: &Transfer<'_>) -> Option<TransactionId> {
    match transfer.state {
        Some(DeliveryState::Transactional(state)) => Some(TransactionId::decode(state.txn_id)),
        _ => None,
    }
}

/// Handles a `transfer` frame. A returned error ends the session.
pub(crate) fn on_transfer(
    cx: Context<'_>,
    channel: u16,
    transfer: &Transfer<'_>,
    payload: &[u8],
) -> Result<(), Refusal> {
    let id = LinkId {
        channel,
        handle: transfer.handle,
    };
    let mut transaction = transaction_of(transfer);
    let received = cx.write(|client, out| {
        // Only the first frame of a delivery has to name the transaction.
        transaction = transaction.or_else(|| client.partial_deliveries.get(&id)?.transaction());
        let session = client.sessions.get_mut(&channel)?;
        session.windows.on_received(out);
        session
            .links
            .contains_key(&id.handle)
            .then(|| receive(cx, client, id, transfer, payload))
    });
    let Some(received) = received else {
        transactions::on_message_discarded(cx, transaction);
        return Err(link::unattached(id.handle));
    };
    match received {
        Err(refusal) => {
            if let Some(transaction) = transaction {
                transactions::mark_rollback_only(cx, transaction, &refusal);
            }
            link::fail(cx, id, &refusal);
        }
        Ok(Received::Incomplete) => {}
        Ok(Received::Discarded) => transactions::on_message_discarded(cx, transaction),
        Ok(Received::Aborted(delivery)) => conclude(cx, delivery, Outcome::Accepted),
        Ok(Received::Complete {
            delivery,
            target,
            mut earlier_payload,
        }) => {
            if earlier_payload.is_empty() {
                on_message(cx, delivery, &target, payload);
            } else {
                earlier_payload.extend_from_slice(payload);
                on_message(cx, delivery, &target, &earlier_payload);
            }
        }
    }
    Ok(())
}

/// Adds a transfer frame to a new or partial delivery on link `id`. A returned error detaches the link.
fn receive(
    cx: Context<'_>,
    client: &mut Client,
    id: LinkId,
    transfer: &Transfer<'_>,
    payload: &[u8],
) -> Result<Received, Refusal> {
    let partial = client.partial_deliveries.remove(&id);
    let link = match client.link(id) {
        Some(Link::Incoming(link)) => link,
        Some(Link::Outgoing(_)) => {
            return Err(Refusal::new(
                condition::NOT_ALLOWED,
                "a receiver cannot transfer messages",
            ));
        }
        _ => return Ok(Received::Discarded),
    };
    check_fields(transfer)?;
    let mut partial = match partial {
        Some(partial) if transfer.delivery_id.is_some_and(|id| id != partial.delivery.id) => {
            return Err(Refusal::invalid(
                "a delivery has started before the last one has ended",
            ));
        }
        Some(partial) => partial,
        None => PartialDelivery {
            delivery: link.begin_delivery(id, transfer)?,
            payload: Vec::new(),
        },
    };
    partial.delivery.is_settled |= transfer.settled == Some(true) || transfer.aborted;
    partial.delivery.transaction = transaction_of(transfer).or(partial.delivery.transaction);
    if transfer.aborted {
        return Ok(Received::Aborted(partial.delivery));
    }
    let config = cx.front().config.load();
    let bytes = partial.payload.len() + payload.len();
    if bytes > config.max_message_bytes {
        Limit::AmqpMessage.report(format_args!("refused at least {bytes} bytes"));
        let text = format!(
            "a message is limited to {} bytes (amqp.max_message)",
            config.max_message_bytes
        );
        return Err(Refusal::new(condition::MESSAGE_SIZE_EXCEEDED, text));
    }
    if !transfer.more {
        if bytes == 0 {
            return Err(Refusal::unsupported("a message without sections"));
        }
        return Ok(Received::Complete {
            delivery: partial.delivery,
            target: link.target.clone(),
            earlier_payload: partial.payload,
        });
    }
    check_buffer_limit(cx, client, bytes)?;
    partial.payload.extend_from_slice(payload);
    client.partial_deliveries.insert(id, partial);
    Ok(Received::Incomplete)
}

fn check_fields(transfer: &Transfer<'_>) -> Result<(), Refusal> {
    if transfer.resume {
        return Err(Refusal::unsupported("link recovery"));
    }
    if let Some(format @ 1..) = transfer.message_format {
        return Err(Refusal::unsupported(&format!("message format {format}")));
    }
    if transfer.rcv_settle_mode > Some(0) {
        return Err(Refusal::invalid("the link's rcv-settle-mode is first"));
    }
    Ok(())
}

/// Checks that the connection may buffer `bytes` more of incomplete messages and open transactions. The limit is per connection,
/// because each link could otherwise buffer a maximum-size message and its own transactions.
pub(crate) fn check_buffer_limit(cx: Context<'_>, client: &Client, bytes: usize) -> Result<(), Refusal> {
    let config = cx.front().config.load();
    let max_bytes = MAX_BUFFERED_MESSAGES * (config.max_message_bytes + config.max_transaction_bytes);
    if client.buffered_bytes() + bytes <= max_bytes {
        return Ok(());
    }
    let text = format!(
        "connection buffer limit of {max_bytes} bytes exceeded (derived from amqp.max_message and amqp.max_transaction)"
    );
    Limit::AmqpMessage.report(&text);
    Err(Refusal::new(condition::RESOURCE_LIMIT_EXCEEDED, text))
}

fn on_message(cx: Context<'_>, delivery: Delivery, target: &Target, encoded: &[u8]) {
    let encoded = match target {
        Target::Management(_) => management::skip_leading_body(encoded),
        _ => encoded,
    };
    let handled = Message::parse(encoded)
        .map_err(Refusal::from)
        .and_then(|message| match target {
            Target::Node(address) => route::publish(cx, delivery, Some(address), &message),
            Target::Anonymous => route::publish(cx, delivery, None, &message),
            Target::Coordinator => transactions::on_control(cx, delivery, &message),
            Target::Management(name) => management::on_request(cx, delivery, name, &message),
        });
    if let Err(refusal) = handled {
        conclude(cx, delivery, Outcome::Rejected(refusal));
    }
}
