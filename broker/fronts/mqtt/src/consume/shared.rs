//! The member's side of shared subscriptions with QoS 1 and 2. One consumer of the message stream serves the whole group, and
//! each member pulls as many messages as its client's window and credit allow. Messages that a client leaves unacknowledged are requeued
//! for the other members as soon as it disconnects.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::{Conn, Run, SubscribeError, Worker};
use mainstem_mqtt_store::message::{Message, SHARED_FLAG};
use mainstem_mqtt_store::shared_groups::ShareLeader;
use mainstem_mqtt_store::store::{MESSAGES, Store};
use mainstem_mqtt_store::subscription::Options;
use mainstem_streams::{Ack, AckKind, ConsumerInput, PullRequest, StoredMessage};
use wire_mqtt::QoS;

use crate::connection::{Connection, Local, WithClient};
use crate::consume::message::DeliveryOptions;
use crate::consume::outbox;
use crate::consume::pulls::{OutstandingPulls, request_id};
use crate::consume::spans;
use crate::session::client::Client;

/// Prefix of a member's inbox. The process ID, connection ID and slot follow.
pub(crate) const INBOX_PREFIX: &str = "$MQTT.share.";
/// Flag in the first byte of an inbox's subscription ID. Ordinary subscriptions never have it.
const INBOX_FLAG: u8 = 0x80;
/// Reply subject of a status message that ends a pull request.
pub(crate) const REQUEST_ENDED: &[u8] = b"again";
/// Reply subject of a status message that reports a missing consumer.
pub(crate) const CONSUMER_MISSING: &[u8] = b"gone";
/// Bounds of the exponential backoff before a declined message is redelivered.
const FIRST_DECLINE_DELAY_NS: u64 = 5_000_000;
const MAX_DECLINE_DELAY_NS: u64 = 60_000_000_000;
/// At least what a consumer adds to a message's size when it charges a pull request.
const DELIVERY_OVERHEAD_BYTES: usize = 256;

/// A client's shared subscriptions and their deliveries.
#[derive(Default)]
pub(crate) struct SharedSubscriptions {
    joined: Vec<Membership>,
    /// Deliveries in flight to the client, by packet ID.
    in_flight: HashMap<u16, SharedDelivery, foldhash::fast::RandomState>,
    /// Packet IDs whose [claims](super::claims) are being written.
    pub(super) claiming: Vec<u16>,
    leader: Option<Arc<ShareLeader>>,
}

struct Membership {
    filter: Box<str>,
    consumer: Arc<str>,
    group: Option<Arc<[u8]>>,
    options: Options,
    /// Messages up to this sequence predate all members of the group.
    since: u64,
    inbox: String,
    requests: OutstandingPulls,
}

/// Identifies a delivery of a group's consumer, for acknowledging it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedDelivery {
    pub(super) consumer: Arc<str>,
    pub(super) seq: u64,
    consumer_seq: u64,
    pub(super) delivered: u64,
}

/// An inbox event, queued until the core's current delivery pass has finished.
pub(crate) struct InboxEvent {
    conn: u64,
    slot: usize,
    request: u64,
    kind: InboxEventKind,
}

/// A message from a group's consumer.
struct Arrival {
    message: Message,
    consumer_seq: u64,
    delivered: u64,
    /// At least what the consumer has charged to the pull request.
    charged_bytes: usize,
}

enum InboxEventKind {
    Message(Box<Arrival>),
    RequestEnded,
    /// The group's consumer does not exist.
    ConsumerMissing,
}

/// Joins the group of `filter`, or updates the options of an existing membership. Messages up to `since` are discarded.
pub(crate) fn join(
    connection: &Connection,
    conn: &Rc<Conn>,
    filter: &str,
    options: Options,
    since: u64,
) -> Result<(), SubscribeError> {
    let Some(store) = connection.local.front.store() else {
        return Ok(());
    };
    let joined = connection.with_client(|client| {
        client.save_state.has_record = true;
        let shares = client.shares.get_or_insert_default();
        if let Some(account_streams) = &client.account_streams {
            shares
                .leader
                .get_or_insert_with(|| store.follow_share_leader(&account_streams.messages));
        }
        if let Some(share) = shares.joined.iter_mut().find(|share| *share.filter == *filter) {
            share.options = options;
            return None;
        }
        let slot = shares.joined.len();
        let inbox = format!("{INBOX_PREFIX}{:016x}.{}.{slot}", store.process_id, conn.id());
        shares.joined.push(Membership {
            filter: filter.into(),
            consumer: Store::share_consumer_name(filter).into(),
            group: options
                .subjects(filter)
                .and_then(|subjects| subjects.group)
                .map(Arc::from),
            options,
            since,
            inbox: inbox.clone(),
            requests: OutstandingPulls::default(),
        });
        Some((slot, inbox))
    });
    if let Some((slot, inbox)) = joined.flatten() {
        let id = inbox_id(conn, slot);
        let inboxes = format!("{inbox}.*");
        let worker = &connection.local.worker;
        worker.subscribe_internal(conn, inboxes.as_bytes(), None, &id)?;
        connection
            .local
            .state
            .shared_members
            .borrow_mut()
            .insert(conn.id());
    }
    pull(connection, conn);
    Ok(())
}

/// Leaves the group, if the client is a member. Its in-flight deliveries stay with it.
pub(crate) fn leave(connection: &Connection, conn: &Rc<Conn>, filter: &str) {
    let slot = connection.with_client(|client| {
        let joined = &mut client.shares.as_mut()?.joined;
        let slot = joined.iter().position(|share| *share.filter == *filter)?;
        // Keep the slot, because the other memberships' inboxes are named by their index.
        joined[slot].filter = Box::default();
        Some(slot)
    });
    let subscription = slot
        .flatten()
        .and_then(|slot| conn.subscription(&inbox_id(conn, slot)));
    if let Some(subscription) = subscription {
        connection.local.worker.unsubscribe(&subscription);
    }
}

fn inbox_id(conn: &Conn, slot: usize) -> Vec<u8> {
    let mut id = vec![INBOX_FLAG];
    id.extend_from_slice(&conn.id().to_le_bytes());
    id.extend_from_slice(&(slot as u64).to_le_bytes());
    id
}

/// Pulls more messages if the client's free capacity exceeds the outstanding requests.
pub(crate) fn pull(connection: &Connection, conn: &Conn) {
    let Some(store) = connection.local.front.store() else {
        return;
    };
    connection.with_client(|client| {
        let (Some(account_streams), Some(shares)) = (&client.account_streams, &mut client.shares) else {
            return;
        };
        let is_member = |share: &&mut Membership| !share.filter.is_empty();
        let members = shares.joined.iter_mut().filter(is_member).count() as u64;
        // Each membership gets an equal share of the capacity, and at least one message.
        let Some(per_membership) = client
            .outbox
            .free_capacity()
            .checked_div(members)
            .map(|per_membership| per_membership.max(1))
        else {
            return;
        };
        for share in shares.joined.iter_mut().filter(is_member) {
            let outbox = &mut client.outbox;
            let messages = share.requests.wanted(per_membership);
            if outbox.free_capacity() == 0 || messages == 0 {
                continue;
            }
            let held_bytes = outbox.queued_bytes() + client.save_state.waiting_delivery_bytes();
            let credit_bytes = outbox.credit.request(connection, conn);
            // The member pulls again when it sends what it holds.
            if credit_bytes <= held_bytes * 2 {
                return;
            }
            let pull = share
                .requests
                .add(messages, (credit_bytes - held_bytes).div_ceil(members as usize));
            let request = PullRequest {
                batch: pull.messages,
                max_bytes: pull.max_bytes as u64,
                expires_ns: pull.expiry.as_nanos() as u64,
                reply: format!("{}.{}", share.inbox, pull.id).into(),
                ..PullRequest::default()
            };
            store.streams.consumers().send(
                &account_streams.messages,
                &share.consumer,
                ConsumerInput::Pull(request),
            );
        }
    });
}

/// Whether a subscription ID belongs to an inbox.
pub(crate) fn is_inbox(id: &[u8]) -> bool {
    id.first().is_some_and(|bits| bits & INBOX_FLAG != 0)
}

/// Queues the messages and statuses that arrived at an inbox, and schedules their processing.
pub(crate) fn on_inbox_run(connection: &Connection, run: &Run<'_>, id: &[u8]) {
    let (Some(conn), Some(slot)) = (read_u64(id, 1), read_u64(id, 9)) else {
        return;
    };
    let local = &connection.local;
    let mut arrived = local.state.shared_arrivals.borrow_mut();
    if arrived.is_empty() {
        let process = |worker: &Rc<Worker>| {
            if let Some(local) = Local::current() {
                process_arrivals(&local);
                worker.finish_batch();
            }
        };
        local.front.node.call(local.worker.index(), process);
    }
    for entry in run.entries {
        let (request, kind) = match run.reply(entry) {
            REQUEST_ENDED => (request_id(run.subject), InboxEventKind::RequestEnded),
            CONSUMER_MISSING => (request_id(run.subject), InboxEventKind::ConsumerMissing),
            reply => {
                let Some([seq, timestamp_ns, consumer_seq, delivered, request]) = decode_reply(reply) else {
                    continue;
                };
                let (headers, payload) = run.body(entry).split_at(entry.header_len as usize);
                let stored = StoredMessage {
                    seq,
                    timestamp_ns,
                    subject: Bytes::copy_from_slice(run.subject),
                    headers: Bytes::copy_from_slice(headers),
                    payload: Bytes::copy_from_slice(payload),
                    last_seq: 0,
                    pending: 0,
                };
                let mut message = Message::new(&stored, MESSAGES.prefix, false);
                message.seq |= SHARED_FLAG;
                // Converting the headers for NATS can enlarge them.
                let charged_bytes =
                    run.subject.len() + 2 * headers.len() + payload.len() + DELIVERY_OVERHEAD_BYTES;
                (
                    request,
                    InboxEventKind::Message(Box::new(Arrival {
                        message,
                        consumer_seq,
                        delivered,
                        charged_bytes,
                    })),
                )
            }
        };
        arrived.push(InboxEvent {
            conn,
            slot: slot as usize,
            request,
            kind,
        });
    }
}

fn read_u64(id: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(id.get(at..at + 8)?.try_into().ok()?))
}

/// Encodes a delivery's metadata as its reply subject.
pub(crate) fn encode_reply(numbers: [u64; 5]) -> String {
    let [seq, timestamp_ns, consumer_seq, delivered, request] = numbers;
    format!("{seq}.{timestamp_ns}.{consumer_seq}.{delivered}.{request}")
}

fn decode_reply(reply: &[u8]) -> Option<[u64; 5]> {
    let mut numbers = std::str::from_utf8(reply).ok()?.split('.').map(str::parse);
    let mut next = || numbers.next()?.ok();
    Some([next()?, next()?, next()?, next()?, next()?])
}

fn process_arrivals(local: &Rc<Local>) {
    let arrived = local.state.shared_arrivals.take();
    for InboxEvent {
        conn,
        slot,
        request,
        kind,
    } in arrived
    {
        let Some(pair) = local.pair(conn) else { continue };
        match kind {
            InboxEventKind::Message(message) => {
                on_message(&pair.connection, &pair.conn, (slot, request), *message)
            }
            InboxEventKind::RequestEnded => {
                on_request_ended(&pair.connection, &pair.conn, (slot, request), false)
            }
            InboxEventKind::ConsumerMissing => {
                on_request_ended(&pair.connection, &pair.conn, (slot, request), true)
            }
        }
    }
    local.state.batch.borrow_mut().send();
}

fn on_message(
    connection: &Connection,
    conn: &Rc<Conn>,
    (slot, request): (usize, u64),
    Arrival {
        message,
        consumer_seq,
        delivered,
        charged_bytes,
    }: Arrival,
) {
    let skipped = connection.with_client(|client| {
        let share = client.shares.as_mut()?.joined.get_mut(slot)?;
        share.requests.on_message(request, charged_bytes);
        let mut delivery = DeliveryOptions::new(&message, share.options);
        let shared_delivery = SharedDelivery {
            consumer: Arc::clone(&share.consumer),
            seq: message.seq & !SHARED_FLAG,
            consumer_seq,
            delivered,
        };
        // Acknowledge and skip `$` topics: the consumer's leading wildcard matches them, but an MQTT filter's does not.
        let is_dollar_topic = share.options.starts_with_wildcard && message.subject.starts_with(b"$");
        let skip = if is_dollar_topic || shared_delivery.seq <= share.since {
            Some(AckKind::Ack)
        } else {
            // The client has left the group meanwhile.
            share.filter.is_empty().then_some(AckKind::Nak { delay_ns: 0 })
        };
        if let Some(kind) = skip {
            let account_streams = client.account_streams.clone()?;
            spans::on_skipped(&account_streams.messages, &message, &shared_delivery);
            return Some((account_streams, shared_delivery, kind));
        }
        (delivery.share, delivery.group) = (Some(Box::new(shared_delivery)), share.group.clone());
        client.outbox.enqueue(Arc::new(message), delivery);
        None
    });
    if let (Some((account_streams, shared_delivery, kind)), Some(store)) =
        (skipped.flatten(), connection.local.front.store())
    {
        send_ack(&store, &account_streams.messages, &shared_delivery, kind);
    }
    outbox::pump(connection, conn);
}

/// Handles the end of a pull request. If the consumer is missing, recreates it before pulling again.
fn on_request_ended(
    connection: &Connection,
    conn: &Rc<Conn>,
    (slot, request): (usize, u64),
    is_consumer_missing: bool,
) {
    let membership = connection.with_client(|client| {
        let share = client.shares.as_mut()?.joined.get_mut(slot)?;
        if is_consumer_missing {
            share.requests.clear();
        } else {
            share.requests.finish(request);
        }
        Some((client.account_streams.clone()?, share.filter.clone()))
    });
    let (Some((account_streams, filter)), true) = (membership.flatten(), is_consumer_missing) else {
        return pull(connection, conn);
    };
    let Some(store) = connection.local.front.store().filter(|_| !filter.is_empty()) else {
        return;
    };
    let worker = connection.local.worker.index();
    let conn = conn.id();
    store.runtime.clone().spawn(async move {
        if let Err(error) = store
            .ensure_share_consumer(&account_streams.account.name, &filter)
            .await
        {
            tracing::warn!("shared subscription failed: {error}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        store.node.call(worker, move |_| {
            if let Some(pair) = Local::current().and_then(|local| local.pair(conn)) {
                pull(&pair.connection, &pair.conn);
            }
        });
    });
}

impl SharedSubscriptions {
    /// Records a delivery under its packet ID.
    pub(crate) fn track(&mut self, id: u16, shared_delivery: &SharedDelivery) {
        self.in_flight.insert(id, shared_delivery.clone());
    }
}

/// Acknowledges a delivery to the group's consumer, once the client has it or, for QoS 2, its session has claimed it.
pub(crate) fn acknowledge(connection: &Connection, id: u16) {
    finish_delivery(connection, id, |_| AckKind::Ack);
}

/// Leaves a message that this member may not receive to the others. Session maintenance removes it if no member, connected or
/// not, may receive it.
pub(crate) fn decline(connection: &Connection, id: u16) {
    finish_delivery(connection, id, |shared_delivery| AckKind::Nak {
        delay_ns: FIRST_DECLINE_DELAY_NS
            .saturating_mul(1 << shared_delivery.delivered.min(63))
            .min(MAX_DECLINE_DELAY_NS),
    });
}

/// Returns a share name under which the client is permitted to receive a resent message. Session records do not store which
/// shared subscription delivered it.
pub(crate) fn permitting_group(client: &Client, message: &Message) -> Option<Arc<[u8]>> {
    let shares = client
        .shares
        .as_ref()
        .filter(|_| message.seq & SHARED_FLAG != 0)?;
    let mut groups = shares.joined.iter().filter_map(|share| share.group.clone());
    groups.find(|group| message.check_deliverable(&client.principal, Some(group)).is_ok())
}

/// Returns the packet ID and consumer of each shared QoS 2 delivery that this session has not yet claimed.
pub(crate) fn unclaimed(client: &Client) -> Vec<(u16, Box<str>)> {
    let Some(shares) = &client.shares else {
        return Vec::new();
    };
    let exactly_once = client
        .outbox
        .in_flight
        .iter()
        .filter(|open| open.qos == QoS::ExactlyOnce);
    exactly_once
        .filter_map(|open| Some((open.id, Box::from(&*shares.in_flight.get(&open.id)?.consumer))))
        .collect()
}

fn finish_delivery(connection: &Connection, id: u16, kind: impl FnOnce(&SharedDelivery) -> AckKind) {
    let found = connection.with_client(|client| {
        let shared_delivery = client.shares.as_mut()?.in_flight.remove(&id)?;
        Some((client.account_streams.clone()?, shared_delivery))
    });
    if let (Some((account_streams, shared_delivery)), Some(store)) =
        (found.flatten(), connection.local.front.store())
    {
        send_ack(
            &store,
            &account_streams.messages,
            &shared_delivery,
            kind(&shared_delivery),
        );
    }
}

/// Requeues the client's unacknowledged shared messages for the other members.
pub(crate) fn requeue_all(connection: &Connection, conn: &Rc<Conn>, client: &mut Client) {
    connection
        .local
        .state
        .shared_members
        .borrow_mut()
        .remove(&conn.id());
    let (Some(shares), Some(account_streams)) = (&mut client.shares, &client.account_streams) else {
        return;
    };
    let Some(store) = connection.local.front.store() else {
        return;
    };
    client.outbox.trace_skipped(&account_streams.messages);
    let mut deliveries = client
        .outbox
        .take_shared(|id| shares.in_flight.contains_key(&id) && !shares.claiming.contains(&id));
    deliveries.extend(
        shares
            .in_flight
            .extract_if(|id, _| !shares.claiming.contains(id))
            .map(|(_, deliveries)| deliveries),
    );
    deliveries.sort_by_key(|deliveries| deliveries.seq);
    for deliveries in deliveries {
        send_ack(
            &store,
            &account_streams.messages,
            &deliveries,
            AckKind::Nak { delay_ns: 0 },
        );
    }
}

/// Extends the ack deadlines of this worker's shared deliveries. With `reset_requests`, also pulls again, because the consumers
/// may have lost their requests.
pub(crate) fn refresh_members(local: &Local, reset_requests: bool) {
    let Some(store) = local.front.store() else { return };
    let members: Vec<u64> = local.state.shared_members.borrow().iter().copied().collect();
    for pair in members.into_iter().filter_map(|conn| local.pair(conn)) {
        pair.connection.with_client(|client| {
            let (Some(shares), Some(account_streams)) = (&mut client.shares, &client.account_streams) else {
                return;
            };
            let waiting = client.outbox.queued_shared();
            for shared_delivery in shares.in_flight.values().chain(waiting) {
                send_ack(
                    &store,
                    &account_streams.messages,
                    shared_delivery,
                    AckKind::Progress,
                );
            }
            if reset_requests {
                shares.joined.iter_mut().for_each(|share| share.requests.clear());
            }
        });
        pull(&pair.connection, &pair.conn);
    }
}

pub(super) fn send_ack(
    store: &Store,
    messages: &mainstem_streams::StreamRef,
    shared_delivery: &SharedDelivery,
    kind: AckKind,
) {
    let ack = Ack {
        kind,
        stream_seq: shared_delivery.seq,
        consumer_seq: shared_delivery.consumer_seq,
        delivered: shared_delivery.delivered,
        reply: None,
        requester: Bytes::new(),
    };
    store
        .streams
        .consumers()
        .send(messages, &shared_delivery.consumer, ConsumerInput::Ack(ack));
}

/// Whether a delivery belongs to the group rather than the session. A QoS 2 message passes to the session once recorded there.
pub(crate) fn belongs_to_group(seq: u64, qos: QoS) -> bool {
    seq & SHARED_FLAG != 0 && qos != QoS::ExactlyOnce
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_subjects_round_trip() {
        let numbers = [7, u64::MAX, 0, 3, 9];
        assert_eq!(decode_reply(encode_reply(numbers).as_bytes()), Some(numbers));
        assert_eq!(decode_reply(b"1.2.3"), None);
        assert_eq!(decode_reply(REQUEST_ENDED), None);
    }
}
