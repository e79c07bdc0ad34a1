//! QoS 1 and 2 deliveries to one client. Up to its receive maximum are in flight, more are queued in memory, and the rest stay
//! in the stream.

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_core::{Conn, OutputBudget};
use mainstem_mqtt_store::message::{Message, Undeliverable, is_cursor_seq};
use mainstem_mqtt_store::record::InFlightDelivery;
use mainstem_streams::StreamRef;
use wire_mqtt::{QoS, ReasonCode, encode};

use crate::connection::{Connection, WithClient};
use crate::consume::credit::Credit;
use crate::consume::message::DeliveryOptions;
use crate::consume::message::Encode;
use crate::consume::redelivery::{self, Redeliveries};
use crate::consume::shared::{self, SharedDelivery};
use crate::consume::{backlog, retained, spans};
use crate::front::count;
use crate::session::client::Client;
use crate::session::persistence::{self, AfterSave};

/// The session is saved after this many acknowledgements, which bounds the redeliveries after a crash.
const MAX_UNSAVED_ACKS: u32 = 64;
/// Delay after which a smaller number of acknowledgements is saved.
const SAVE_DELAY: Duration = Duration::from_secs(5);
/// Once this much is queued, new messages wait in the stream.
const MAX_QUEUED_BYTES: usize = 1 << 20;
/// A queue of at most this size is kept and sent even while the output budget is tight, so that slow readers of large messages do
/// not delay a client that keeps up.
const SMALL_QUEUE_BYTES: usize = mainstem_core::SMALL_BATCH_BYTES;

#[derive(Default)]
pub(crate) struct Outbox {
    /// Unacknowledged deliveries, oldest first.
    pub(crate) in_flight: VecDeque<InFlightDelivery>,
    pub(crate) redeliveries: Redeliveries,
    queue: VecDeque<(Arc<Message>, DeliveryOptions)>,
    queued_bytes: usize,
    /// Number of messages that were queued since the last [`pump`].
    arrivals: usize,
    pub(crate) credit: Credit,
    last_id: u16,
    /// Maximum number of deliveries in flight.
    pub(crate) window: u16,
    pub(crate) state: FeedState,
    /// The first stream sequence that is not in flight, queued or completed.
    pub(crate) cursor: u64,
    /// Number of acknowledgements since the session was last saved.
    pub(crate) unsaved_acks: u32,
    /// Subscriptions whose start the session may not have reached, each with the last sequence that predates it.
    pub(crate) new_subscriptions: HashMap<Box<str>, u64, foldhash::fast::RandomState>,
    /// Whether the backlog read in progress started before one of `new_subscriptions` was added, and must be repeated.
    pub(crate) is_read_outdated: bool,
}

/// The source of the client's next messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FeedState {
    /// No subscription uses the stream.
    #[default]
    Idle,
    /// The feed offers messages as they are stored.
    Live,
    /// The backlog will be read from the stream once the queue is empty and the window has space.
    Behind,
    /// A backlog read is in progress.
    Reading,
}

impl Outbox {
    pub(crate) fn new(window: u16) -> Self {
        Self {
            window,
            ..Self::default()
        }
    }

    pub(crate) fn queued(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn is_behind(&self) -> bool {
        matches!(self.state, FeedState::Behind | FeedState::Reading)
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < usize::from(self.window)
    }

    /// Number of messages that shared subscriptions may still pull: the window, minus those in flight or queued.
    pub(crate) fn free_capacity(&self) -> u64 {
        let taken = (self.in_flight.len() + self.queue.len()) as u64;
        u64::from(self.window).saturating_sub(taken)
    }

    pub(crate) fn enqueue(&mut self, message: Arc<Message>, delivery: DeliveryOptions) {
        self.queued_bytes += message.size_bytes();
        self.arrivals += 1;
        self.queue.push_back((message, delivery));
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// The most messages to read at once, given the `usual` number. While the budget is tight, none are read to wait in the queue.
    pub(crate) fn read_limit(&self, usual: usize, budget: &OutputBudget) -> usize {
        if budget.is_tight() {
            usual.min(self.free_capacity().max(1) as usize)
        } else {
            usual
        }
    }

    /// Counts the newly queued messages in the budget. While that is tight, drops those that can be read again instead, and returns
    /// the sequence of the first. Older ones stay: the stream may no longer have them, unless the session has a record.
    fn keep_arrivals(&mut self, budget: &Arc<OutputBudget>) -> Option<u64> {
        let first = self
            .queue
            .len()
            .saturating_sub(std::mem::take(&mut self.arrivals));
        let first_seq = self.queue.get(first)?.0.seq;
        let is_about_to_be_sent = self.queued_bytes <= SMALL_QUEUE_BYTES && self.has_capacity();
        if budget.is_tight()
            && !is_about_to_be_sent
            && self
                .queue
                .range(first..)
                .all(|(message, _)| is_cursor_seq(message.seq))
        {
            let dropped = self.queue.drain(first..);
            self.queued_bytes -= dropped.map(|(message, _)| message.size_bytes()).sum::<usize>();
            return Some(first_seq);
        }
        self.queue
            .range(first..)
            .for_each(|(message, _)| message.count_in(budget));
        None
    }

    /// The queued messages of shared subscriptions.
    pub(crate) fn queued_shared(&self) -> impl Iterator<Item = &SharedDelivery> {
        self.queue
            .iter()
            .filter_map(|(_, delivery)| delivery.share.as_deref())
    }

    /// Makes the spans of the queued messages of shared subscriptions, which are about to be requeued.
    pub(crate) fn trace_skipped(&self, stream: &StreamRef) {
        for (message, delivery) in &self.queue {
            if let Some(share) = &delivery.share {
                spans::on_skipped(stream, message, share);
            }
        }
    }

    /// Removes and returns the queued messages of shared subscriptions. Also drops the in-flight deliveries that `ids` selects.
    pub(crate) fn take_shared(&mut self, ids: impl Fn(u16) -> bool) -> Vec<SharedDelivery> {
        self.in_flight.retain(|in_flight| !ids(in_flight.id));
        let taken = self.queued_shared().cloned().collect();
        self.queue.retain(|(_, delivery)| delivery.share.is_none());
        self.queued_bytes = self.queue.iter().map(|(message, _)| message.size_bytes()).sum();
        taken
    }

    fn next_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(1);
            if !self
                .in_flight
                .iter()
                .any(|in_flight| in_flight.id == self.last_id)
            {
                return self.last_id;
            }
        }
    }

    /// Registers a new subscription, which receives only messages after `since`. `position` is the feed's next sequence.
    pub(crate) fn add_subscription(&mut self, filter: &str, since: u64, position: u64) {
        match self.state {
            FeedState::Idle => (self.state, self.cursor) = (FeedState::Live, since + 1),
            FeedState::Live if self.queue.is_empty() && since < position => {}
            FeedState::Live | FeedState::Behind | FeedState::Reading => {
                self.new_subscriptions.insert(filter.into(), since);
                self.is_read_outdated |= self.state == FeedState::Reading;
            }
        }
    }

    /// The last sequence that predates a subscription, or 0 if the session is past it.
    pub(crate) fn start_of(&self, filter: &str) -> u64 {
        self.new_subscriptions.get(filter).copied().unwrap_or(0)
    }

    /// Forgets the starts of subscriptions that the session is past. `position` is the feed's next sequence.
    pub(crate) fn forget_passed_starts(&mut self, position: u64) {
        if !self.new_subscriptions.is_empty() {
            let resume_at = self.resume_at(position);
            self.new_subscriptions.retain(|_, since| *since >= resume_at);
        }
    }

    pub(crate) fn remove_subscription(&mut self, filter: &str) {
        self.new_subscriptions.remove(filter);
    }

    /// The sequence at which a resumed session continues. `position` is the feed's next sequence.
    pub(crate) fn resume_at(&self, position: u64) -> u64 {
        let cursor = match self.state {
            FeedState::Live => self.cursor.max(position),
            _ => self.cursor,
        };
        let mut queued = self.queue.iter().map(|(message, _)| message.seq);
        queued
            .find(|seq| is_cursor_seq(*seq))
            .map_or(cursor, |first| first.min(cursor))
    }
}

/// Offers a newly stored message that matches the client's subscriptions.
pub(crate) fn offer(
    connection: &Connection,
    conn: &Rc<Conn>,
    message: &Arc<Message>,
    delivery: DeliveryOptions,
) {
    let max_queued = connection.local.front.config.load().max_queued;
    let mut needs_save = false;
    let is_queued = connection.with_client(|client| {
        let outbox = &mut client.outbox;
        if outbox.state != FeedState::Live || message.seq < outbox.cursor {
            return false;
        }
        if outbox.queue.len() >= max_queued || outbox.queued_bytes >= MAX_QUEUED_BYTES {
            needs_save = fall_behind(client, message.seq);
            return false;
        }
        outbox.cursor = message.seq + 1;
        outbox.enqueue(Arc::clone(message), delivery);
        true
    });
    if is_queued == Some(true) {
        pump(connection, conn);
    }
    if needs_save {
        persistence::save(connection, conn, None);
    }
}

/// Leaves the messages from `seq` on in the stream. Returns whether the session must be saved: the stream retains a backlog only for
/// sessions that have a record.
fn fall_behind(client: &mut Client, seq: u64) -> bool {
    (client.outbox.state, client.outbox.cursor) = (FeedState::Behind, seq);
    !std::mem::replace(&mut client.save_state.has_record, true) || client.save_state.is_stale
}

/// Sends queued messages, and asks for more, as far as the client's window and credit allow.
pub(crate) fn pump(connection: &Connection, conn: &Rc<Conn>) {
    // CONNACK must be the first packet [MQTT-3.2.0-1]; sending it pumps again.
    if !connection.session.borrow().is_connack_sent {
        return;
    }
    // Retained messages ask first, or a long backlog would take all credit.
    connection.with_client(|client| retained::activate(connection, conn, client));
    send_queued(connection, conn);
    let mut needs_save = false;
    let backlog_bytes = connection.with_client(|client| {
        if let Some(seq) = client
            .outbox
            .keep_arrivals(connection.local.front.node.output_budget())
        {
            needs_save = fall_behind(client, seq);
        }
        redelivery::request_read(connection, conn, client);
        retained::activate(connection, conn, client);
        let outbox = &mut client.outbox;
        let is_due = outbox.state == FeedState::Behind
            && outbox.queue.is_empty()
            && outbox.redeliveries.is_empty()
            && outbox.has_capacity();
        if !is_due {
            return 0;
        }
        outbox
            .credit
            .request(connection, conn)
            .saturating_sub(client.save_state.waiting_delivery_bytes())
    });
    if needs_save {
        persistence::save(connection, conn, None);
    }
    if let Some(bytes @ 1..) = backlog_bytes {
        backlog::read(connection, conn, bytes);
    }
    shared::pull(connection, conn);
}

/// Returns the bytes of queued messages that may be sent now.
fn sendable_bytes(connection: &Connection, conn: &Conn, client: &mut Client) -> usize {
    let outbox = &mut client.outbox;
    let budget = connection.local.front.node.output_budget();
    let is_small = outbox.queued_bytes <= SMALL_QUEUE_BYTES && conn.pending_bytes() == 0 && budget.is_tight();
    let mut bytes = if is_small {
        SMALL_QUEUE_BYTES
    } else {
        outbox.credit.request(connection, conn)
    };
    // Only sending frees a message that is not left to the stream, so it must not wait for a budget that it helps to fill.
    if bytes == 0
        && conn.pending_bytes() == 0
        && outbox
            .queue
            .iter()
            .any(|(message, _)| !is_cursor_seq(message.seq))
    {
        bytes = 1;
    }
    bytes.saturating_sub(client.save_state.waiting_delivery_bytes())
}

fn send_queued(connection: &Connection, conn: &Rc<Conn>) {
    let mut bytes_left = 0;
    loop {
        let next = connection.with_client(|client| {
            let outbox = &client.outbox;
            if outbox.queue.is_empty() || !outbox.has_capacity() || !outbox.redeliveries.is_empty() {
                return None;
            }
            if bytes_left == 0 {
                bytes_left = sendable_bytes(connection, conn, client);
            }
            let has_record = client.save_state.has_record;
            let holds = client.save_state.has_waiting_deliveries();
            let outbox = &mut client.outbox;
            let (message, delivery) = outbox.queue.pop_front_if(|_| bytes_left > 0)?;
            outbox.queued_bytes -= message.size_bytes();
            bytes_left = bytes_left.saturating_sub(message.size_bytes());
            let id = outbox.next_id();
            if message.is_retained {
                client.replays.on_dequeued(&message);
                client.replays.on_sent(id, &message);
            }
            if let (Some(shares), Some(shared_delivery)) = (&mut client.shares, &delivery.share) {
                shares.track(id, shared_delivery);
            }
            outbox.in_flight.push_back(InFlightDelivery {
                id,
                seq: message.seq,
                qos: delivery.qos,
                is_released: false,
            });
            // A QoS 2 packet ID must survive a crash, so the session is saved before sending. Later messages wait too, to keep
            // the order.
            let is_saved_first = has_record
                && (delivery.qos == QoS::ExactlyOnce || holds)
                && message
                    .check_deliverable(&client.principal, delivery.group.as_deref())
                    .is_ok();
            Some((message, delivery, id, is_saved_first))
        });
        let Some((message, delivery, id, is_saved_first)) = next.flatten() else {
            break;
        };
        if message.is_expired(&connection.local.front.clock) {
            count(&connection.local.front.counts.expired);
            connection.with_client(|client| {
                client.outbox.in_flight.pop_back();
                client.replays.on_completed(id);
            });
            spans::on_undeliverable(connection, conn, &message, &delivery, None);
            shared::acknowledge(connection, id);
        } else if is_saved_first {
            message.count_in(connection.local.front.node.output_budget());
            persistence::save(
                connection,
                conn,
                Some(AfterSave::Deliver {
                    message,
                    delivery,
                    id,
                }),
            );
        } else {
            write(connection, conn, &message, &delivery, id, false);
        }
    }
}

/// Writes a PUBLISH, or skips the message if it is [`Undeliverable`].
pub(crate) fn write(
    connection: &Connection,
    conn: &Rc<Conn>,
    message: &Message,
    delivery: &DeliveryOptions,
    id: u16,
    dup: bool,
) {
    let mut outcome = None;
    connection.local.worker.enqueue(conn, |out| {
        outcome = connection.with_client(|client| {
            let before = out.len();
            let alias = client.outgoing_aliases.get_mut().assign(&message.topic);
            let encode = |message: &Message, out: &mut Vec<u8>| {
                message.encode(
                    &connection.local.front.clock,
                    &client.principal,
                    out,
                    (client.version, alias),
                    delivery,
                    (id, dup),
                )
            };
            let mut written = encode(message, out);
            if out.len() - before > client.max_packet_bytes
                && let Some(smaller) = message.without_added_context()
            {
                out.truncate(before);
                written = encode(&smaller, out);
            }
            if out.len() - before > client.max_packet_bytes {
                out.truncate(before);
                written = Err(Undeliverable::TooLarge);
            }
            if written.is_err() {
                client.outgoing_aliases.get_mut().roll_back(&message.topic, alias);
                client.outbox.in_flight.retain(|open| open.id != id);
                client.replays.on_completed(id);
            }
            written
        });
    });
    if let Some(Err(cause)) = outcome {
        spans::on_undeliverable(connection, conn, message, delivery, Some(cause));
    }
    match outcome {
        None => {}
        Some(Ok(())) => {
            conn.expect_responses(|| &message.reply);
            connection.local.state.traffic.count_deliveries(1);
            connection.count_traffic(|traffic| traffic.out_msgs += 1);
            if let Some(sampled) = &message.sampled {
                spans::on_written(connection, conn, (message, sampled), delivery, (id, dup));
            }
        }
        Some(Err(Undeliverable::Denied)) => shared::decline(connection, id),
        Some(Err(Undeliverable::NoTopic)) => shared::acknowledge(connection, id),
        Some(Err(Undeliverable::TooLarge)) => {
            count(&connection.local.front.counts.dropped);
            shared::acknowledge(connection, id);
        }
    }
}

/// Handles PUBACK and PUBCOMP, which complete a delivery.
pub(crate) fn on_acknowledged(connection: &Connection, conn: &Rc<Conn>, id: u16) {
    let is_save_due = connection.with_client(|client| {
        let outbox = &mut client.outbox;
        let Some(index) = outbox.in_flight.iter().position(|open| open.id == id) else {
            return false;
        };
        outbox.in_flight.remove(index);
        outbox.unsaved_acks += 1;
        client.replays.on_completed(id);
        if client.expiry_s > 0 && client.save_state.deadline.is_none() {
            let deadline = *client.save_state.deadline.insert(Instant::now() + SAVE_DELAY);
            connection.local.timers.schedule(deadline, conn.id());
        }
        let is_due = client.save_state.has_record && outbox.unsaved_acks >= MAX_UNSAVED_ACKS;
        if is_due {
            outbox.unsaved_acks = 0;
        }
        is_due
    });
    if is_save_due == Some(true) {
        persistence::save(connection, conn, None);
    }
    shared::acknowledge(connection, id);
    pump(connection, conn);
}

/// Handles PUBREC, the client's receipt of a QoS 2 message.
pub(crate) fn on_pubrec(connection: &Connection, conn: &Rc<Conn>, id: u16, code: ReasonCode) {
    if code.is_error() {
        return on_acknowledged(connection, conn, id);
    }
    let released = connection.with_client(|client| {
        let open = client.outbox.in_flight.iter_mut().find(|open| open.id == id);
        let reason_code = match open {
            Some(open) if open.qos == QoS::ExactlyOnce => {
                open.is_released = true;
                ReasonCode::SUCCESS
            }
            _ => ReasonCode::PACKET_IDENTIFIER_NOT_FOUND,
        };
        let mut packet = Vec::new();
        encode::pubrel(&mut packet, client.version, id, reason_code);
        packet
    });
    if let Some(packet) = released {
        persistence::save(connection, conn, Some(AfterSave::Respond(packet)));
    }
}
