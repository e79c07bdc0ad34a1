//! The queue consumers of a connection: inboxes, flow control and acknowledgements. A frontend implements [`ConsumerHost`],
//! which encodes deliveries and reports events in its protocol.

mod maintenance;
mod readers;
mod spans;

use std::rc::Rc;
use std::time::Duration;

use front_common::Connection;
use mainstem_core::auth::Principal;
use mainstem_core::{Conn, Run, RunSelection, SubscribeError};
use mainstem_message::reply;
use mainstem_queues::inboxes::{self, ReaderKind};
use mainstem_queues::permissions::Denied;
use mainstem_queues::{DeliveryId, InboxNotice, Offset, QueueDeclaration, StreamFilter, keepalive_subject};
use mainstem_streams::StreamRef;

pub use self::maintenance::Maintenance;
use self::maintenance::{DeferredTask, defer};
pub use self::readers::Readers;
use crate::reader::Reader;
use crate::serve::Protocol;

/// No messages are requested while more than this is buffered for the client. This paces leaders before format 8, which take no
/// [credit](mainstem_core::credit) from other nodes.
const MAX_BUFFERED_BYTES: usize = 1 << 20;

/// A session that consumes from queues.
pub trait ConsumerHost: Protocol {
    /// The frontend's state of one consumer.
    type Reader: AsMut<Reader>;

    fn maintenance(state: &Self::WorkerState) -> &Maintenance;
    /// The ID of the subscription whose runs the frontend passes to [`on_inbox_run`].
    fn inbox_id(reader: u32) -> Vec<u8>;

    /// Returns the connection's readers and principal; `None` before the login.
    fn readers(&mut self) -> Option<(&mut Readers<Self::Reader>, &Principal)>;
    /// Visits each reader with its number and demand.
    fn for_each_reader(&mut self, visit: impl FnMut(u32, &mut Reader, Demand));
    /// Passes a delivery to [`Reader::on_delivery`] and encodes it. Returns whether it was sent to the client.
    fn deliver(
        &mut self,
        state: &Self::WorkerState,
        reader: u32,
        delivery: &Delivery<'_>,
        out: &mut Vec<u8>,
    ) -> bool;
    fn notify(connection: &Connection<Self>, conn: &Rc<Conn>, event: Event);

    /// The size of the deliveries that the frontend has taken, and may not send yet.
    fn held_bytes(&self) -> usize {
        0
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Demand {
    /// The client accepts up to this many more messages, a limit in addition to the reader's prefetch.
    UpTo(usize),
    /// Like `UpTo`, but the client can also take credit back. While it drains, it gets only the messages that are ready, and then
    /// [`Event::CreditDrained`].
    Credit { credit: u32, is_draining: bool },
    /// The frontend requests single messages.
    Manual,
    /// The frontend holds deliveries that the client cannot take yet. Further messages wait in the queue.
    Held,
    /// No more messages; [`Event::Drained`] follows the last acknowledgement.
    Cancelled,
}

/// An event for the frontend. Readers are identified by number, acknowledgements by the frame passed to [`Readers::settle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The reader's request has ended without a message.
    Empty(u32),
    Drained(u32),
    /// No more messages are ready for a reader that drains its credit.
    CreditDrained(u32),
    /// The reader's queue was deleted, or its account has lost streams.
    Deleted(u32),
    /// The client has held a message of the reader for longer than this consumer timeout.
    TimedOut(u32, Duration),
    /// An acknowledgement is committed.
    Confirmed(u64),
    /// The outcome of an acknowledgement is unknown. The connection must close.
    Unconfirmed(u64),
    /// A delivery arrived while the session was borrowed. The connection must close, which requeues it.
    Undeliverable,
    /// The queue holds a durable subscription's copy of a message whose subject the user is denied. The connection must close,
    /// which requeues the message.
    Denied,
    /// Sent twice a second while the connection has readers.
    Tick,
}

pub struct Delivery<'a> {
    pub delivery_id: DeliveryId,
    /// Messages remaining in the queue after this one.
    pub remaining: u64,
    /// The client already acknowledged this message to a former leader.
    pub is_acknowledged: bool,
    /// Whether a client may have had the message before. The delivery count includes only the deliveries that a client has failed.
    pub is_redelivery: bool,
    pub subject: &'a [u8],
    pub headers: &'a [u8],
    pub payload: &'a [u8],
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ReaderOptions<'a> {
    /// Messages count as acknowledged once they are written to the socket.
    pub auto_ack: bool,
    pub prefetch: u32,
    /// Lower-priority consumers get messages only while this one is at its prefetch limit.
    pub priority: i64,
    /// Start position in a stream queue.
    pub offset: Offset,
    pub filter: Option<&'a StreamFilter>,
    /// A message selector expression, applied by the queue's leader. Empty for none.
    pub selector: &'a str,
}

#[derive(Debug, thiserror::Error)]
pub enum ConsumeError {
    #[error("permission denied: {0}")]
    Denied(#[from] Denied),
    #[error("cannot create the subscription: {0:?}")]
    Inbox(SubscribeError),
    #[error("queues are unavailable")]
    Unavailable,
}

fn with_readers<H: ConsumerHost, T>(
    connection: &Connection<H>,
    visit: impl FnOnce(&mut Readers<H::Reader>) -> Option<T>,
) -> Option<T> {
    visit(connection.session.borrow_mut().readers()?.0)
}

/// Starts a reader on the declared queue and returns its number. Deliveries begin after the next [`pump`].
pub fn start_reader<H: ConsumerHost>(
    connection: &Connection<H>,
    conn: &Rc<Conn>,
    (declaration, queue): (QueueDeclaration, StreamRef),
    kind: ReaderKind,
    options: &ReaderOptions<'_>,
    wrap: impl FnOnce(Reader) -> H::Reader,
) -> Result<u32, ConsumeError> {
    let local = &connection.local;
    let store = local.front.store().ok_or(ConsumeError::Unavailable)?;
    let number = {
        let mut session = connection.session.borrow_mut();
        let (readers, principal) = session.readers().ok_or(ConsumeError::Unavailable)?;
        store.queues.check_consume(principal, &declaration)?;
        readers.last_assigned += 1;
        readers.last_assigned
    };
    let inbox = inboxes::inbox_of(
        kind,
        local.front.process_id,
        conn.id(),
        (number, options.priority, options.selector),
    );
    local
        .worker
        .subscribe_internal(conn, inbox.as_bytes(), None, &H::inbox_id(number))
        .map_err(ConsumeError::Inbox)?;
    if kind != ReaderKind::AmqpGet && store.queues.lifetime_of(&queue).is_auto_delete {
        local
            .worker
            .subscribe_internal(
                conn,
                keepalive_subject(&queue).as_bytes(),
                None,
                &keepalive_id::<H>(number),
            )
            .map_err(ConsumeError::Inbox)?;
    }
    let reader = wrap(Reader::new(&store, declaration, queue, inbox.into(), options));
    with_readers(connection, |readers| readers.insert(number, reader));
    maintenance::watch(local, conn.id());
    Ok(number)
}

/// Call it if a consumer is refused after it was recorded, so that its auto-delete queue does not count as abandoned.
pub fn on_refused<H: ConsumerHost>(connection: &Connection<H>, queue: &StreamRef) {
    if let Some(store) = connection.local.front.store() {
        store.on_consumer_refused(queue);
    }
}

fn keepalive_id<H: ConsumerHost>(reader: u32) -> Vec<u8> {
    [&H::inbox_id(reader)[..], b"k"].concat()
}

/// Removes and [closes](Reader::close) a reader.
pub fn stop_reader<H: ConsumerHost>(
    connection: &Connection<H>,
    conn: &Conn,
    number: u32,
) -> Option<H::Reader> {
    for subscription in [H::inbox_id(number), keepalive_id::<H>(number)]
        .iter()
        .filter_map(|id| conn.subscription(id))
    {
        connection.local.worker.unsubscribe(&subscription);
    }
    let mut reader = with_readers(connection, |readers| readers.remove(&number))?;
    if let Some(store) = connection.local.front.store() {
        reader.as_mut().close(&store, conn.pending_bytes() == 0);
    }
    Some(reader)
}

/// Records that the broker is about to close the connection through no fault of the client. Its unacknowledged messages then keep
/// their delivery counts.
pub(crate) fn interrupt<H: ConsumerHost>(connection: &Connection<H>) {
    connection
        .session
        .borrow_mut()
        .for_each_reader(|_, reader, _| reader.is_interrupted = true);
}

/// The readers to stop before a disconnect is confirmed: all except auto-ack readers whose messages are not yet written to the
/// socket.
pub fn closable_readers<H: ConsumerHost>(connection: &Connection<H>) -> Vec<u32> {
    let mut numbers = Vec::new();
    connection
        .session
        .borrow_mut()
        .for_each_reader(|number, reader, _| {
            numbers.extend((!reader.auto_ack || reader.unacked_count() == 0).then_some(number))
        });
    numbers
}

/// Schedules a [`pump`] if the connection was waiting for its output to drain. Call it from
/// [`Session::sent`](front_common::Session::sent).
pub fn on_sent<H: ConsumerHost>(connection: &Connection<H>) {
    let mut blocked = H::maintenance(&connection.local.state).blocked.borrow_mut();
    if !blocked.is_empty()
        && let Some(conn) = connection.conn().filter(|conn| blocked.remove(&conn.id()))
    {
        defer(&connection.local, conn.id(), DeferredTask::Pump);
    }
}

/// Checks all readers against the principal's permissions after a reload. On an error the connection must close.
pub fn recheck<H: ConsumerHost>(connection: &Connection<H>) -> Result<(), Denied> {
    let mut session = connection.session.borrow_mut();
    let (Some(store), Some((readers, principal))) = (connection.local.front.store(), session.readers())
    else {
        return Ok(());
    };
    readers.values_mut().try_for_each(|reader| {
        store
            .queues
            .check_consume(principal, reader.as_mut().declaration())
    })
}

/// Handles a run that arrived at a reader's inbox.
pub fn on_inbox_run<H: ConsumerHost>(
    connection: &Connection<H>,
    run: &Run<'_>,
    number: u32,
    out: &mut Vec<u8>,
) -> RunSelection {
    let Some(conn) = connection.conn() else {
        return RunSelection::Written(0);
    };
    let Ok(mut session) = connection.session.try_borrow_mut() else {
        H::notify(connection, &conn, Event::Undeliverable);
        return RunSelection::Written(0);
    };
    if session
        .readers()
        .is_some_and(|(_, principal)| principal.denies_subscription_copy(run.subject))
    {
        H::notify(connection, &conn, Event::Denied);
        return RunSelection::Written(0);
    }
    let local = &connection.local;
    let was_paused = session.is_paused();
    let mut written = 0;
    let mut spans = Vec::new();
    let max_buffered = (local.worker.node().limits.max_pending_bytes / 4).max(MAX_BUFFERED_BYTES);
    for entry in run.entries {
        let Some((readers, _)) = session.readers() else {
            break;
        };
        let Some(reader) = readers.all.get_mut(&number).map(AsMut::as_mut) else {
            break;
        };
        match InboxNotice::decode(run.reply(entry)) {
            Some(InboxNotice::Message {
                delivery_id,
                remaining,
                timestamp_ns,
                was_released,
            }) => {
                reader
                    .fence
                    .detect_restart(delivery_id.leadership, timestamp_ns, &local.front.clock);
                // Credit does not limit a leader before format 8, nor the sum of what the frontend holds for many readers.
                reader.is_overrun |=
                    readers.buffered_bytes > max_buffered && inboxes::is_consumer_inbox(reader.inbox());
                readers.buffered_bytes += run.body(entry).len();
                let (headers, payload) = run.body(entry).split_at(entry.header_len as usize);
                let is_acknowledged = readers
                    .unconfirmed
                    .is_acknowledged(reader.stream(), delivery_id.seq);
                let delivery = Delivery {
                    delivery_id,
                    remaining,
                    is_acknowledged,
                    is_redelivery: was_released || delivery_id.delivery_count > 1,
                    subject: run.subject,
                    headers,
                    payload,
                };
                let is_written = session.deliver(&local.state, number, &delivery, out);
                if is_written {
                    conn.expect_responses(|| reply::subject(headers));
                    written += 1;
                }
                spans.extend(spans::start(
                    &mut *session,
                    number,
                    &delivery,
                    timestamp_ns,
                    is_written,
                ));
            }
            Some(InboxNotice::RequestEnded) => {
                reader.request_ended();
                defer(local, conn.id(), DeferredTask::Empty(number));
            }
            Some(InboxNotice::Drained) => defer(local, conn.id(), DeferredTask::EndDrain(number)),
            Some(InboxNotice::NoConsumer) => {
                reader.on_no_consumer();
                defer(local, conn.id(), DeferredTask::Empty(number));
                defer(local, conn.id(), DeferredTask::Restore(number));
            }
            None => {}
        }
    }
    if was_paused && !session.is_paused() {
        connection.wake();
    }
    // Naming the client borrows the session.
    drop(session);
    for span in spans {
        span.client(&conn).finish();
    }
    defer(local, conn.id(), DeferredTask::Pump);
    RunSelection::Written(written)
}

/// Sends outstanding acknowledgements, and requests as many messages as the client can accept. Call it after deliveries were
/// flushed, and on the connection's timer.
pub fn pump<H: ConsumerHost>(connection: &Connection<H>, conn: &Rc<Conn>) {
    let Some(store) = connection.local.front.store().filter(|_| !conn.is_closed()) else {
        return;
    };
    let buffered = conn.pending_bytes();
    let held = connection.session.borrow().held_bytes();
    if let Some((readers, _)) = connection.session.borrow_mut().readers() {
        readers.buffered_bytes = buffered + held;
    }
    let mut is_waiting = false;
    let mut drained = Vec::new();
    connection
        .session
        .borrow_mut()
        .for_each_reader(|number, reader, demand| {
            reader.ack_withheld(&store.streams);
            let is_held = matches!(demand, Demand::Held);
            if std::mem::replace(&mut reader.is_held, is_held) != is_held {
                conn.withhold_credit(&H::inbox_id(number), is_held);
            }
            if reader.auto_ack && buffered == 0 {
                reader.acknowledge_all(&store.streams);
            }
            match demand {
                Demand::UpTo(capacity) if buffered <= MAX_BUFFERED_BYTES => {
                    reader.pull_up_to(&store.streams, capacity)
                }
                Demand::Credit { credit, is_draining } if buffered <= MAX_BUFFERED_BYTES => {
                    reader.pull_with_credit(&store.streams, credit, is_draining)
                }
                Demand::Cancelled if reader.unacked_count() == 0 => drained.push(number),
                Demand::Cancelled => reader.withdraw(&store.streams),
                _ => {}
            }
            is_waiting |= buffered > MAX_BUFFERED_BYTES || (reader.auto_ack && reader.unacked_count() > 0);
        });
    for number in drained {
        H::notify(connection, conn, Event::Drained(number));
    }
    if is_waiting {
        H::maintenance(&connection.local.state)
            .blocked
            .borrow_mut()
            .insert(conn.id());
    }
}

/// Subscribes to the confirmations of acknowledgements. The frontend passes the runs of `id` to [`on_confirmation`].
pub fn expect_confirmations<H: ConsumerHost>(
    connection: &Connection<H>,
    conn: &Rc<Conn>,
    kind: ReaderKind,
    id: &[u8],
) -> Result<(), ConsumeError> {
    if conn.subscription(id).is_some() {
        return Ok(());
    }
    let local = &connection.local;
    let filter = inboxes::confirmation_filter(kind, local.front.process_id, conn.id());
    local
        .worker
        .subscribe_internal(conn, filter.as_bytes(), None, id)
        .map_err(ConsumeError::Inbox)
}

pub fn on_confirmation<H: ConsumerHost>(connection: &Connection<H>, run: &Run<'_>) {
    if let Some((conn, number)) = inboxes::find_confirmation(run) {
        defer(&connection.local, conn, DeferredTask::Confirm(number));
    }
}
