//! Retained messages for new subscriptions.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::{Conn, subject};
use mainstem_mqtt_store::lookup::PageSize;
use mainstem_mqtt_store::message::{Message, RETAINED_FLAG};
use mainstem_mqtt_store::record::Record;
use mainstem_mqtt_store::store::{RETAINED, Store};
use mainstem_mqtt_store::subscription::Options;
use mainstem_streams::table::Page;
use wire_mqtt::QoS;

use crate::connection::dispatch::Step;
use crate::connection::{Connection, WithClient};
use crate::consume::filter_index::FilterIndex;
use crate::consume::message::DeliveryOptions;
use crate::consume::{credit, outbox};
use crate::front::count;
use crate::session::client::Client;
use crate::session::persistence;

/// Limit on the total size of the unacknowledged retained messages copied into a session record.
const MAX_COPIED_BYTES: usize = 32 << 10;
/// Maximum number of pipelined subscriptions that share one read.
const MAX_MERGED_SUBSCRIPTIONS: usize = 128;
/// Limit on the total size of the unacknowledged retained messages that are kept in memory to be copied.
const MAX_KEPT_BYTES: usize = 2 * MAX_COPIED_BYTES;

/// A subscription to replay retained messages for: its subject filters and options.
pub(crate) type ReplaySubscription = (Vec<Vec<u8>>, Options);

/// The retained messages of one SUBSCRIBE.
#[derive(Clone)]
struct Replay {
    subscriptions: Vec<ReplaySubscription>,
    /// The next sequence to read; 0 before the first page.
    next: u64,
    /// The last sequence to replay, estimated until the first page is read. Later values reach the subscriptions as ordinary
    /// messages.
    last: u64,
    /// Whether the replay began on an earlier connection, which may have sent its QoS 0 messages.
    is_resumed: bool,
    /// The credit for its next page, or 0 if it has yet to ask.
    granted_bytes: usize,
}

impl Replay {
    /// Whether one read can also serve the subscriptions `others`. They must not overlap with this replay's, since a message
    /// that matched both would have to be delivered twice.
    fn can_merge(&self, others: &[ReplaySubscription]) -> bool {
        let overlaps = |filter: &Vec<u8>| {
            self.subscriptions
                .iter()
                .flat_map(|(filters, _)| filters)
                .any(|own| subject::collide(own, filter))
        };
        self.next == 0
            && self.subscriptions.len() + others.len() <= MAX_MERGED_SUBSCRIPTIONS
            && !others.iter().flat_map(|(filters, _)| filters).any(overlaps)
    }
}

/// A client's retained messages, from SUBSCRIBE to their acknowledgement.
#[derive(Default)]
pub(crate) struct Replays {
    /// Replays being read, in order. The client's other packets wait for them.
    active: VecDeque<Replay>,
    /// Replays that continue once the queued messages are sent, and there is credit.
    postponed: Vec<Replay>,
    /// Stream sequences of the retained messages in the outbox's queue, grouped by replay, in queue order.
    queued: VecDeque<(Replay, VecDeque<u64>)>,
    queued_bytes: usize,
    unacknowledged: Vec<(u16, Arc<Message>)>,
    unacknowledged_bytes: usize,
}

impl Replays {
    pub(crate) fn is_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// Records that the oldest queued retained message has left the outbox's queue.
    pub(crate) fn on_dequeued(&mut self, message: &Message) {
        self.queued_bytes = self.queued_bytes.saturating_sub(message.size_bytes());
        if let Some((_, sequences)) = self.queued.front_mut() {
            sequences.pop_front();
            if sequences.is_empty() {
                self.queued.pop_front();
            }
        }
    }

    pub(crate) fn on_sent(&mut self, id: u16, message: &Arc<Message>) {
        let bytes = message.size_bytes();
        if bytes <= MAX_COPIED_BYTES && self.unacknowledged_bytes + bytes <= MAX_KEPT_BYTES {
            self.unacknowledged_bytes += bytes;
            self.unacknowledged.push((id, Arc::clone(message)));
        }
    }

    /// Returns the delivery's message, if it was kept.
    pub(crate) fn on_completed(&mut self, id: u16) -> Option<Arc<Message>> {
        let index = self.unacknowledged.iter().position(|(other, _)| *other == id)?;
        let (_, message) = self.unacknowledged.remove(index);
        self.unacknowledged_bytes -= message.size_bytes();
        Some(message)
    }

    /// Keeps the [copies](Self::unacknowledged_copies) that an earlier connection made.
    pub(crate) fn restore_copies(&mut self, record: &Record) {
        for (seq, copy) in &record.extension.retained_copies {
            let deliveries = record
                .in_flight
                .iter()
                .filter(|open| open.seq == *seq && !open.is_released);
            let mut unrestored =
                deliveries.filter(|open| self.unacknowledged.iter().all(|(id, _)| *id != open.id));
            if let (Some(open), Ok(message)) = (unrestored.next(), Message::decode_retained(*seq, copy)) {
                self.unacknowledged_bytes += message.size_bytes();
                self.unacknowledged.push((open.id, Arc::new(message)));
            }
        }
    }

    pub(crate) fn cancel(&mut self, is_cancelled: impl Fn(&Vec<Vec<u8>>) -> bool) {
        self.postponed.retain_mut(|replay| {
            replay.subscriptions.retain(|(filters, _)| !is_cancelled(filters));
            !replay.subscriptions.is_empty()
        });
    }

    /// The unsent sequence range of each filter, for a later connection to [`resume`].
    pub(crate) fn unsent(&self) -> Vec<(Vec<u8>, u64, u64)> {
        let queued = self
            .queued
            .iter()
            .filter_map(|(replay, sequences)| Some((replay, *sequences.front()?)));
        let unread = self
            .active
            .iter()
            .chain(&self.postponed)
            .map(|replay| (replay, replay.next.max(1)));
        let mut ranges = BTreeMap::new();
        for (replay, next) in queued.chain(unread).filter(|(replay, next)| *next <= replay.last) {
            let durable = replay
                .subscriptions
                .iter()
                .filter(|(_, options)| options.qos != QoS::AtMostOnce);
            for filter in durable.filter_map(|(filters, _)| filters.first()) {
                let (first, last) = ranges.entry(filter).or_insert((next, replay.last));
                (*first, *last) = (next.min(*first), replay.last.max(*last));
            }
        }
        ranges
            .into_iter()
            .map(|(filter, (first, last))| (filter.clone(), first, last))
            .collect()
    }

    pub(crate) fn unacknowledged_copies(&self) -> Vec<(u64, Vec<u8>)> {
        let mut bytes = 0;
        let copies = self
            .unacknowledged
            .iter()
            .map(|(_, message)| (message.seq, message.encode_retained()));
        copies
            .take_while(|(_, copy)| {
                bytes += copy.len();
                bytes <= MAX_COPIED_BYTES
            })
            .collect()
    }
}

/// Sends the retained messages of new subscriptions after their SUBACK.
pub(crate) fn request(connection: &Connection, subscriptions: Vec<ReplaySubscription>) {
    let Some(store) = connection.local.front.store() else {
        return;
    };
    connection.with_client(|client| {
        let last = store
            .streams
            .reads()
            .bounds(&client.principal.account().name, RETAINED.name)
            .map_or(0, |ends| ends.last_seq);
        if !client.replays.is_active() && client.replays.postponed.is_empty() {
            client.live_subjects.replace(Some(HashSet::new()));
        }
        if let Some(previous) = client.replays.active.back_mut()
            && previous.can_merge(&subscriptions)
        {
            return previous.subscriptions.extend(subscriptions);
        }
        client.replays.active.push_back(Replay {
            subscriptions,
            next: 0,
            last,
            is_resumed: false,
            granted_bytes: 0,
        });
    });
}

/// Resumes the retained replays that an earlier connection left [unsent](Replays::unsent), for the subscriptions that still
/// exist.
pub(crate) fn resume(client: &mut Client, unsent: &[(Vec<u8>, u64, u64)]) {
    if unsent.is_empty() {
        return;
    }
    let ranges: HashMap<_, _> = unsent
        .iter()
        .map(|(filter, next, last)| (filter, (*next, *last)))
        .collect();
    let mut replays: BTreeMap<_, Vec<ReplaySubscription>> = BTreeMap::new();
    for subscription in qos_1_or_2_subscriptions(client, false) {
        if let Some(range) = subscription
            .0
            .first()
            .and_then(|filter| ranges.get(filter))
            .copied()
        {
            replays.entry(range).or_default().push(subscription);
        }
    }
    for ((next, last), subscription) in replays {
        client.live_subjects.get_mut().get_or_insert_default();
        client.replays.postponed.push(Replay {
            subscriptions: subscription,
            next,
            last,
            is_resumed: true,
            granted_bytes: 0,
        });
    }
}

/// The client's shared or unshared subscriptions with QoS 1 or 2.
pub(crate) fn qos_1_or_2_subscriptions(client: &Client, are_shared: bool) -> Vec<ReplaySubscription> {
    let durable = client
        .subscriptions
        .iter()
        .filter(|(_, options)| options.qos != QoS::AtMostOnce);
    durable
        .filter_map(|(filter, options)| {
            let subjects = options.subjects(filter)?;
            (subjects.group.is_some() == are_shared).then_some((subjects.filters, *options))
        })
        .collect()
}

/// Continues a postponed replay if the client has caught up.
pub(crate) fn activate(connection: &Connection, conn: &Conn, client: &mut Client) {
    let replays = &mut client.replays;
    if replays.postponed.is_empty() || replays.is_active() || !replays.queued.is_empty() {
        return;
    }
    let granted_bytes = client.outbox.credit.request(connection, conn);
    if let Some(replay) = replays.postponed.pop_if(|_| granted_bytes > 0) {
        replays.active.push_back(Replay {
            granted_bytes,
            ..replay
        });
        connection.wake();
    }
}

/// The step that reads and sends the next page, if one is due.
pub(crate) fn next_step(connection: &Connection, conn: &Rc<Conn>, client: &mut Client) -> Option<Step> {
    let replays = &mut client.replays;
    if !replays.is_active() || client.save_state.has_waiting_responses() {
        return None;
    }
    let (Some(account_streams), Some(store)) =
        (client.account_streams.clone(), connection.local.front.store())
    else {
        replays.active.clear();
        return None;
    };
    let mut replay = replays.active.pop_front()?;
    if replay.next == 0 {
        let renewed: HashSet<_> = replay.subscriptions.iter().map(|(filters, _)| filters).collect();
        replays.cancel(|filters| renewed.contains(filters));
    }
    let bytes = match std::mem::take(&mut replay.granted_bytes) {
        0 => client
            .outbox
            .credit
            .request(connection, conn)
            .saturating_sub(replays.queued_bytes),
        granted_bytes => granted_bytes,
    };
    if bytes == 0 {
        replays.postponed.push(replay);
        return Some(Step::next_turn(Box::new(|_, _| Ok(()))));
    }
    let filters: Arc<[Vec<u8>]> = replay
        .subscriptions
        .iter()
        .flat_map(|(filters, _)| filters)
        .cloned()
        .collect();
    let next = replay.next;
    let last_seq = replay.last;
    replays.active.push_front(replay);
    let messages = client
        .outbox
        .read_limit(credit::max_messages(bytes), store.node.output_budget());
    let read = move |store: Arc<Store>| {
        let account_streams = Arc::clone(&account_streams);
        let filters = Arc::clone(&filters);
        let previous_page = (next > 0).then(|| Page {
            next,
            last_seq,
            ..Page::default()
        });
        let size = PageSize { messages, bytes };
        async move {
            store
                .read_retained(&account_streams, &filters, previous_page.as_ref(), size)
                .await
        }
    };
    Some(credit::read_step(
        &store,
        bytes,
        read,
        |connection, conn, (messages, page)| send(connection, conn, messages, &page),
    ))
}

fn send(connection: &Connection, conn: &Rc<Conn>, messages: Vec<Message>, page: &Page) {
    for _ in &page.unreadable_keys {
        count(&connection.local.front.counts.unreadable);
    }
    let taken = connection.with_client(|client| take_page(client, messages, page));
    let Some((at_most_once, needs_saving)) = taken.flatten() else {
        return;
    };
    for (message, delivery) in at_most_once {
        outbox::write(connection, conn, &message, &delivery, 0, false);
    }
    outbox::pump(connection, conn);
    if needs_saving {
        persistence::save(connection, conn, None);
    }
}

/// Queues the QoS 1 and 2 messages of a page. Returns its QoS 0 messages, and whether the session record must be saved to cover
/// the page.
fn take_page(
    client: &mut Client,
    messages: Vec<Message>,
    page: &Page,
) -> Option<(Vec<(Message, DeliveryOptions)>, bool)> {
    let replays = &mut client.replays;
    let live = client.live_subjects.get_mut();
    let mut replay = replays.active.pop_front()?;
    let index = FilterIndex::new(replay.subscriptions.iter().map(|(filters, _)| filters));
    let (at_most_once, mut durable): (Vec<_>, Vec<_>) = messages
        .into_iter()
        .filter(|message| !live.as_ref().is_some_and(|live| live.contains(&message.subject)))
        .filter_map(|message| {
            delivery_options(&message, &replay.subscriptions, &index).map(|delivery| (message, delivery))
        })
        .filter(|(_, delivery)| !replay.is_resumed || delivery.qos != QoS::AtMostOnce)
        .partition(|(_, delivery)| delivery.qos == QoS::AtMostOnce);
    if durable.len() as u64 > client.outbox.free_capacity() {
        // In sequence order, a single position describes the unsent remainder.
        durable.sort_by_key(|(message, _)| message.seq);
    }
    let sequences: VecDeque<_> = durable
        .iter()
        .map(|(message, _)| message.seq & !RETAINED_FLAG)
        .collect();
    let needs_saving = client.expiry_s > 0 && sequences.iter().any(|seq| *seq > replay.last);
    (replay.next, replay.last) = (page.next, page.last_seq);
    for (message, delivery) in durable {
        replays.queued_bytes += message.size_bytes();
        client.outbox.enqueue(Arc::new(message), delivery);
    }
    if !sequences.is_empty() {
        replays.queued.push_back((replay.clone(), sequences));
    }
    if page.has_more {
        replays.postponed.push(replay);
    }
    if !replays.is_active() {
        replays.active.shrink_to_fit();
        live.take_if(|_| replays.postponed.is_empty());
    }
    Some((at_most_once, needs_saving))
}

/// The delivery options for a message, or `None` if none of these subscriptions matches.
pub(crate) fn delivery_options(
    message: &Message,
    subscriptions: &[ReplaySubscription],
    index: &FilterIndex,
) -> Option<DeliveryOptions> {
    let is_dollar_subject = message.subject.first() == Some(&b'$');
    let mut delivery: Option<DeliveryOptions> = None;
    for position in index.matching(&message.subject) {
        let (_, options) = &subscriptions[position];
        if is_dollar_subject && options.starts_with_wildcard {
            continue;
        }
        match &mut delivery {
            Some(delivery) => delivery.add_subscription(message, *options),
            None => delivery = Some(DeliveryOptions::new(message, *options)),
        }
    }
    delivery
}
