//! The member's side of shared subscriptions with QoS 1 and 2. One consumer of the message stream serves the whole group, and
//! each member pulls as many messages as its client's window allows. Messages that a client leaves unacknowledged are requeued
//! for the other members as soon as it disconnects.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::{Conn, Run, SubscribeError, Worker};
use mainstem_mqtt_store::message::{Message, OF_SHARED};
use mainstem_mqtt_store::store::{MESSAGES, Store};
use mainstem_mqtt_store::subscription::Options;
use mainstem_streams::{Ack, AckKind, PullRequest, Said, StoredMessage};
use wire_mqtt::QoS;

use crate::connection::{Connection, Local, WithClient};
use crate::consume::message::Way;
use crate::consume::outbox;
use crate::consume::pulls::{Requests, request_of};
use crate::session::client::Client;

/// Prefix of a member's inbox. The process ID, connection ID and slot follow.
pub(crate) const INBOX: &str = "$MQTT.share.";
/// Flag in the first byte of an inbox's subscription ID. Ordinary subscriptions never have it.
const IS_INBOX: u8 = 0x80;
/// Reply subject of a status message that ends a pull request.
pub(crate) const AGAIN: &[u8] = b"again";
/// Reply subject of a status message that reports a missing consumer.
pub(crate) const GONE: &[u8] = b"gone";
/// Bounds of the exponential backoff before a declined message is redelivered.
const FIRST_DECLINE_DELAY_NS: u64 = 5_000_000;
const MAX_DECLINE_DELAY_NS: u64 = 60_000_000_000;

/// A client's shared subscriptions and their deliveries.
#[derive(Default)]
pub(crate) struct Shares {
    joined: Vec<Share>,
    /// Deliveries in flight to the client, by packet ID.
    open: HashMap<u16, Held, foldhash::fast::RandomState>,
    /// Packet IDs whose [claims](super::claims) are being written.
    pub(super) claiming: Vec<u16>,
}

struct Share {
    filter: Box<str>,
    consumer: Arc<str>,
    group: Option<Arc<[u8]>>,
    options: Options,
    inbox: String,
    requests: Requests,
}

/// Identifies a delivery of a group's consumer, for acknowledging it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(super) consumer: Arc<str>,
    pub(super) seq: u64,
    consumer_seq: u64,
    delivered: u64,
}

/// An inbox event, queued until the core's current delivery pass has finished.
pub(crate) struct Arrived {
    conn: u64,
    place: usize,
    request: u64,
    word: Word,
}

enum Word {
    Message(Box<(Message, [u64; 2])>),
    Again,
    /// The group's consumer does not exist.
    Gone,
}

/// Joins the group of `filter`, or updates the options of an existing membership.
pub(crate) fn join(
    connection: &Connection,
    conn: &Rc<Conn>,
    filter: &str,
    options: Options,
) -> Result<(), SubscribeError> {
    let Some(store) = connection.local.front.store() else {
        return Ok(());
    };
    let joined = connection.with_client(|client| {
        client.saved.is_kept = true;
        let shares = client.shares.get_or_insert_default();
        if let Some(share) = shares.joined.iter_mut().find(|share| *share.filter == *filter) {
            share.options = options;
            return None;
        }
        let place = shares.joined.len();
        let inbox = format!("{INBOX}{:016x}.{}.{place}", store.start, conn.id());
        shares.joined.push(Share {
            filter: filter.into(),
            consumer: Store::share_name(filter).into(),
            group: options
                .subjects(filter)
                .and_then(|subjects| subjects.group)
                .map(Arc::from),
            options,
            inbox: inbox.clone(),
            requests: Requests::default(),
        });
        Some((place, inbox))
    });
    if let Some((place, inbox)) = joined.flatten() {
        let id = inbox_id(conn, place);
        let inboxes = format!("{inbox}.*");
        let worker = &connection.local.worker;
        worker.subscribe_internal(conn, inboxes.as_bytes(), None, &id)?;
        connection.local.own.sharing.borrow_mut().insert(conn.id());
    }
    ask(connection);
    Ok(())
}

/// Leaves the group, if the client is a member. Its in-flight deliveries stay with it.
pub(crate) fn part(connection: &Connection, conn: &Rc<Conn>, filter: &str) {
    let place = connection.with_client(|client| {
        let joined = &mut client.shares.as_mut()?.joined;
        let place = joined.iter().position(|share| *share.filter == *filter)?;
        // Keep the slot, because the other memberships' inboxes are named by their index.
        joined[place].filter = Box::default();
        Some(place)
    });
    let subscription = place
        .flatten()
        .and_then(|place| conn.subscription(&inbox_id(conn, place)));
    if let Some(subscription) = subscription {
        connection.local.worker.unsubscribe(&subscription);
    }
}

fn inbox_id(conn: &Conn, place: usize) -> Vec<u8> {
    let mut id = vec![IS_INBOX];
    id.extend_from_slice(&conn.id().to_le_bytes());
    id.extend_from_slice(&(place as u64).to_le_bytes());
    id
}

/// Pulls more messages if the client's free capacity exceeds the outstanding requests.
pub(crate) fn ask(connection: &Connection) {
    let Some(store) = connection.local.front.store() else {
        return;
    };
    connection.with_client(|client| {
        let (Some(shelf), Some(shares)) = (&client.shelf, &mut client.shares) else {
            return;
        };
        let is_member = |share: &&mut Share| !share.filter.is_empty();
        let members = shares.joined.iter_mut().filter(is_member).count() as u64;
        // Each membership gets an equal share of the capacity, and at least one message.
        let Some(each) = client.outbox.room().checked_div(members).map(|each| each.max(1)) else {
            return;
        };
        for share in shares.joined.iter_mut().filter(is_member) {
            let asked = share.requests.asked();
            if client.outbox.room() == 0 || asked * 2 > each {
                continue;
            }
            let request = PullRequest {
                batch: each - asked,
                expires_ns: share.requests.expiry().as_nanos() as u64,
                reply: format!("{}.{}", share.inbox, share.requests.add(each - asked)).into(),
                ..PullRequest::default()
            };
            store
                .streams
                .say(&shelf.messages, &share.consumer, Said::Pull(request));
        }
    });
}

/// Whether a subscription ID belongs to an inbox.
pub(crate) fn is_inbox(id: &[u8]) -> bool {
    id.first().is_some_and(|bits| bits & IS_INBOX != 0)
}

/// Queues the messages and statuses that arrived at an inbox, and schedules their processing.
pub(crate) fn arrive(connection: &Connection, run: &Run<'_>, id: &[u8]) {
    let (Some(conn), Some(place)) = (number(id, 1), number(id, 9)) else {
        return;
    };
    let local = &connection.local;
    let mut arrived = local.own.arrived.borrow_mut();
    if arrived.is_empty() {
        let take = |worker: &Rc<Worker>| {
            if let Some(local) = Local::current() {
                take_arrived(&local);
                worker.finish_batch();
            }
        };
        local.front.node.call(local.worker.index(), take);
    }
    for entry in run.entries {
        let (request, word) = match run.reply(entry) {
            AGAIN => (request_of(run.subject), Word::Again),
            GONE => (request_of(run.subject), Word::Gone),
            reply => {
                let Some([seq, timestamp_ns, consumer_seq, delivered, request]) = handle(reply) else {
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
                message.seq |= OF_SHARED;
                (
                    request,
                    Word::Message(Box::new((message, [consumer_seq, delivered]))),
                )
            }
        };
        arrived.push(Arrived {
            conn,
            place: place as usize,
            request,
            word,
        });
    }
}

fn number(id: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(id.get(at..at + 8)?.try_into().ok()?))
}

/// Encodes a delivery's metadata as its reply subject.
pub(crate) fn handle_of(numbers: [u64; 5]) -> String {
    let [seq, timestamp_ns, consumer_seq, delivered, request] = numbers;
    format!("{seq}.{timestamp_ns}.{consumer_seq}.{delivered}.{request}")
}

fn handle(reply: &[u8]) -> Option<[u64; 5]> {
    let mut numbers = std::str::from_utf8(reply).ok()?.split('.').map(str::parse);
    let mut next = || numbers.next()?.ok();
    Some([next()?, next()?, next()?, next()?, next()?])
}

fn take_arrived(local: &Rc<Local>) {
    let arrived = local.own.arrived.take();
    for Arrived {
        conn,
        place,
        request,
        word,
    } in arrived
    {
        let Some(pair) = local.pair(conn) else { continue };
        match word {
            Word::Message(message) => take(&pair.connection, &pair.conn, (place, request), *message),
            Word::Again => over(&pair.connection, &pair.conn, (place, request), false),
            Word::Gone => over(&pair.connection, &pair.conn, (place, request), true),
        }
    }
    local.own.batch.borrow_mut().send();
}

fn take(
    connection: &Connection,
    conn: &Rc<Conn>,
    (place, request): (usize, u64),
    (message, [consumer_seq, delivered]): (Message, [u64; 2]),
) {
    let skipped = connection.with_client(|client| {
        let share = client.shares.as_mut()?.joined.get_mut(place)?;
        share.requests.came(request);
        let mut way = Way::new(&message, share.options);
        let held = Held {
            consumer: Arc::clone(&share.consumer),
            seq: message.seq & !OF_SHARED,
            consumer_seq,
            delivered,
        };
        // The consumer's leading wildcard matches `$` topics, but no member's does.
        if share.options.is_wild && message.subject.starts_with(b"$") {
            return Some((client.shelf.clone()?, held, AckKind::Ack));
        }
        // The client has left the group meanwhile.
        if share.filter.is_empty() {
            return Some((client.shelf.clone()?, held, AckKind::Nak { delay_ns: 0 }));
        }
        (way.share, way.group) = (Some(Box::new(held)), share.group.clone());
        client.outbox.wait(Arc::new(message), way);
        None
    });
    if let (Some((shelf, held, kind)), Some(store)) = (skipped.flatten(), connection.local.front.store()) {
        say(&store, &shelf.messages, &held, kind);
    }
    outbox::pump(connection, conn);
}

/// Handles the end of a pull request. If the consumer is missing, recreates it before pulling again.
fn over(connection: &Connection, conn: &Rc<Conn>, (place, request): (usize, u64), is_gone: bool) {
    let gone = connection.with_client(|client| {
        let share = client.shares.as_mut()?.joined.get_mut(place)?;
        match is_gone {
            true => share.requests.clear(),
            false => share.requests.over(request),
        }
        Some((client.shelf.clone()?, share.filter.clone()))
    });
    let (Some((shelf, filter)), true) = (gone.flatten(), is_gone) else {
        return ask(connection);
    };
    let Some(store) = connection.local.front.store().filter(|_| !filter.is_empty()) else {
        return;
    };
    let (worker, conn) = (connection.local.worker.index(), conn.id());
    store.runtime.clone().spawn(async move {
        if let Err(error) = store.make_share(&shelf.account.name, &filter).await {
            tracing::warn!("shared subscription failed: {error}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        store.node.call(worker, move |_| {
            if let Some(pair) = Local::current().and_then(|local| local.pair(conn)) {
                ask(&pair.connection);
            }
        });
    });
}

impl Shares {
    /// Records a delivery under its packet ID.
    pub(crate) fn opened(&mut self, id: u16, held: &Held) {
        self.open.insert(id, held.clone());
    }
}

/// Acknowledges a delivery to the group's consumer, once the client has it or, for QoS 2, its session has claimed it.
pub(crate) fn done(connection: &Connection, id: u16) {
    settle(connection, id, |_| AckKind::Ack);
}

/// Leaves a message that this member may not receive to the others. Session maintenance removes it if no member, connected or
/// not, may receive it.
pub(crate) fn decline(connection: &Connection, id: u16) {
    settle(connection, id, |held| AckKind::Nak {
        delay_ns: FIRST_DECLINE_DELAY_NS
            .saturating_mul(1 << held.delivered.min(63))
            .min(MAX_DECLINE_DELAY_NS),
    });
}

/// A share under which the client may receive a resent message. Session records do not say which one delivered it.
pub(crate) fn permitting_group(client: &Client, message: &Message) -> Option<Arc<[u8]>> {
    let shares = client.shares.as_ref().filter(|_| message.seq & OF_SHARED != 0)?;
    let mut groups = shares.joined.iter().filter_map(|share| share.group.clone());
    groups.find(|group| message.check(&client.principal, Some(group)).is_ok())
}

/// The QoS 2 deliveries that are not yet known to be this session's, with their consumers.
pub(crate) fn unclaimed(client: &Client) -> Vec<(u16, Box<str>)> {
    let Some(shares) = &client.shares else {
        return Vec::new();
    };
    let exactly_once = client
        .outbox
        .open
        .iter()
        .filter(|open| open.qos == QoS::ExactlyOnce);
    exactly_once
        .filter_map(|open| Some((open.id, Box::from(&*shares.open.get(&open.id)?.consumer))))
        .collect()
}

fn settle(connection: &Connection, id: u16, kind: impl FnOnce(&Held) -> AckKind) {
    let done = connection.with_client(|client| {
        let held = client.shares.as_mut()?.open.remove(&id)?;
        Some((client.shelf.clone()?, held))
    });
    if let (Some((shelf, held)), Some(store)) = (done.flatten(), connection.local.front.store()) {
        say(&store, &shelf.messages, &held, kind(&held));
    }
}

/// Requeues the client's unacknowledged shared messages for the other members.
pub(crate) fn give_back(connection: &Connection, conn: &Rc<Conn>, client: &mut Client) {
    connection.local.own.sharing.borrow_mut().remove(&conn.id());
    let (Some(shares), Some(shelf)) = (&mut client.shares, &client.shelf) else {
        return;
    };
    let Some(store) = connection.local.front.store() else {
        return;
    };
    let mut held = client
        .outbox
        .take_shared(|id| shares.open.contains_key(&id) && !shares.claiming.contains(&id));
    held.extend(
        shares
            .open
            .extract_if(|id, _| !shares.claiming.contains(id))
            .map(|(_, held)| held),
    );
    held.sort_by_key(|held| held.seq);
    for held in held {
        say(&store, &shelf.messages, &held, AckKind::Nak { delay_ns: 0 });
    }
}

/// Extends the ack deadlines of this worker's shared deliveries. With `reset_requests`, also pulls again, because the consumers
/// may have lost their requests.
pub(crate) fn tend(local: &Local, is_new: bool) {
    let Some(store) = local.front.store() else { return };
    let sharing: Vec<u64> = local.own.sharing.borrow().iter().copied().collect();
    for pair in sharing.into_iter().filter_map(|conn| local.pair(conn)) {
        pair.connection.with_client(|client| {
            let (Some(shares), Some(shelf)) = (&mut client.shares, &client.shelf) else {
                return;
            };
            let waiting = client.outbox.shared();
            for held in shares.open.values().chain(waiting) {
                say(&store, &shelf.messages, held, AckKind::Progress);
            }
            if is_new {
                shares.joined.iter_mut().for_each(|share| share.requests.clear());
            }
        });
        ask(&pair.connection);
    }
}

pub(super) fn say(store: &Store, messages: &mainstem_streams::StreamRef, held: &Held, kind: AckKind) {
    let ack = Ack {
        kind,
        stream_seq: held.seq,
        consumer_seq: held.consumer_seq,
        delivered: held.delivered,
        reply: None,
        asker: Bytes::new(),
    };
    store.streams.say(messages, &held.consumer, Said::Ack(ack));
}

/// Whether a delivery belongs to the group rather than the session. A QoS 2 message passes to the session once recorded there.
pub(crate) fn is_groups(seq: u64, qos: QoS) -> bool {
    seq & OF_SHARED != 0 && qos != QoS::ExactlyOnce
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_come_back() {
        let numbers = [7, u64::MAX, 0, 3, 9];
        assert_eq!(handle(handle_of(numbers).as_bytes()), Some(numbers));
        assert_eq!(handle(b"1.2.3"), None);
        assert_eq!(handle(AGAIN), None);
    }
}
