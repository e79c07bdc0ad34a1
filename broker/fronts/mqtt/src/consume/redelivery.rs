//! Resends the unacknowledged deliveries of a resumed session, before any new one. Their messages are read as credit allows.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::Conn;
use mainstem_mqtt_store::message::{Message, SHARED_FLAG};
use mainstem_mqtt_store::record::InFlightDelivery;
use mainstem_mqtt_store::store::Store;
use mainstem_streams::Error;
use wire_mqtt::{QoS, ReasonCode, encode};

use crate::connection::dispatch::Step;
use crate::connection::{Connection, WithClient};
use crate::consume::filter_index::FilterIndex;
use crate::consume::message::DeliveryOptions;
use crate::consume::{credit, outbox, retained, shared};
use crate::session::client::Client;

#[derive(Default)]
pub(crate) struct Redeliveries {
    /// The deliveries that have not been resent, as the stored session had them.
    unsent: VecDeque<InFlightDelivery>,
    /// The credit for the next read, or 0. The client's packets wait for that read.
    granted_bytes: usize,
}

/// A delivery with its message, unless that no longer exists or only PUBREL remains.
struct Loaded {
    delivery: InFlightDelivery,
    message: Option<Message>,
}

impl Redeliveries {
    pub(crate) fn new(unsent: VecDeque<InFlightDelivery>) -> Self {
        Self {
            unsent,
            granted_bytes: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.unsent.is_empty()
    }

    pub(crate) fn is_read_due(&self) -> bool {
        self.granted_bytes > 0
    }
}

/// Makes the next read due, if there is credit for it.
pub(crate) fn request_read(connection: &Connection, conn: &Conn, client: &mut Client) {
    let outbox = &mut client.outbox;
    if !outbox.redeliveries.is_empty() && !outbox.redeliveries.is_read_due() {
        outbox.redeliveries.granted_bytes = outbox.credit.request(connection, conn);
        if outbox.redeliveries.is_read_due() {
            connection.wake();
        }
    }
}

/// The step that reads and resends the next messages, if one is due.
pub(crate) fn next_step(connection: &Connection, client: &mut Client) -> Option<Step> {
    let redeliveries = &mut client.outbox.redeliveries;
    if !redeliveries.is_read_due() {
        return None;
    }
    let bytes = std::mem::take(&mut redeliveries.granted_bytes);
    let store = connection.local.front.store()?;
    let account = Arc::clone(client.principal.account());
    let deliveries: Arc<[_]> = redeliveries
        .unsent
        .iter()
        .take(credit::max_messages(bytes))
        .copied()
        .collect();
    let read = move |store: Arc<Store>| {
        let account = Arc::clone(&account);
        let deliveries = Arc::clone(&deliveries);
        async move { load(&store, &account.name, &deliveries, bytes).await }
    };
    Some(credit::read_step(&store, bytes, read, resend))
}

/// Loads the first of `deliveries`, until their messages reach `max_bytes`.
async fn load(
    store: &Store,
    account: &str,
    deliveries: &[InFlightDelivery],
    max_bytes: usize,
) -> Result<Vec<Loaded>, Error> {
    let mut loaded = Vec::new();
    let mut bytes = 0;
    for &delivery in deliveries {
        let message = if delivery.is_released {
            None
        } else {
            store.read_message(account, delivery.seq).await?
        };
        bytes += message.as_ref().map_or(0, Message::size_bytes);
        loaded.push(Loaded { delivery, message });
        if bytes >= max_bytes {
            break;
        }
    }
    Ok(loaded)
}

fn resend(connection: &Connection, conn: &Rc<Conn>, loaded: Vec<Loaded>) {
    // Index the subscriptions to recompute each delivery's retain flag and subscription identifiers, which the session record
    // does not hold.
    let subscriptions = [false, true].map(|are_shared| {
        let candidates = connection
            .with_client(|client| retained::qos_1_or_2_subscriptions(client, are_shared))
            .unwrap_or_default();
        (
            FilterIndex::new(candidates.iter().map(|(filters, _)| filters)),
            candidates,
        )
    });
    for Loaded {
        delivery: open,
        message,
    } in loaded
    {
        let Some(Some(action)) = connection.with_client(|client| prepare(connection, client, open, message))
        else {
            continue;
        };
        match action {
            Action::Publish { message, group } => {
                let (index, candidates) = &subscriptions[usize::from(open.seq & SHARED_FLAG != 0)];
                let delivery = retained::delivery_options(&message, candidates, index).unwrap_or_default();
                let delivery = DeliveryOptions {
                    qos: open.qos,
                    retain: delivery.retain || message.is_retained,
                    group,
                    ..delivery
                };
                outbox::write(connection, conn, &message, &delivery, open.id, true);
            }
            Action::RepeatRelease(version) => connection.local.worker.enqueue(conn, |out| {
                encode::pubrel(out, version, open.id, ReasonCode::SUCCESS)
            }),
            Action::Release => outbox::on_pubrec(connection, conn, open.id, ReasonCode::SUCCESS),
        }
    }
    outbox::pump(connection, conn);
}

enum Action {
    Publish {
        message: Arc<Message>,
        group: Option<Arc<[u8]>>,
    },
    RepeatRelease(wire_mqtt::Version),
    /// The QoS 2 message can no longer be delivered, but PUBREL is sent anyway: the client may remember the packet ID, and would
    /// discard the next message with it as a duplicate.
    Release,
}

/// Takes the oldest unsent delivery, which is `open`, and decides what to send for it.
fn prepare(
    connection: &Connection,
    client: &mut Client,
    open: InFlightDelivery,
    message: Option<Message>,
) -> Option<Action> {
    client.outbox.redeliveries.unsent.pop_front();
    // The client may have acknowledged it on this connection.
    let index = client.outbox.in_flight.iter().position(|other| *other == open)?;
    if open.is_released {
        return Some(Action::RepeatRelease(client.version));
    }
    let copy = client.replays.on_completed(open.id);
    let message = message.map(Arc::new).or(copy);
    let Some(message) = message.filter(|message| !message.is_expired(&connection.local.front.clock)) else {
        if open.qos == QoS::ExactlyOnce {
            return Some(Action::Release);
        }
        client.outbox.in_flight.remove(index);
        return None;
    };
    if message.is_retained {
        client.replays.on_sent(open.id, &message);
    }
    let group = shared::permitting_group(client, &message);
    if open.qos == QoS::ExactlyOnce
        && message
            .check_deliverable(&client.principal, group.as_deref())
            .is_err()
    {
        return Some(Action::Release);
    }
    Some(Action::Publish { message, group })
}
