//! Queue readers, which serve consumers and `basic.get`, and write their deliveries to the client.

use std::rc::Rc;
use std::time::Duration;

use front_queues::amqp::check_consumer_limit;
use front_queues::consumers::{
    self, ConsumeError, ConsumerHost, Delivery, Demand, Event, Maintenance, ReaderOptions, Readers,
};
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use mainstem_queues::{QueueDeclaration, ReaderKind};
use mainstem_streams::StreamRef;
use wire_amqp::{BasicDeliver, BasicGetOk, Method, MethodId, ReplyCode, ShortBytes, encode};

use crate::connection::dispatch::Session;
use crate::connection::{Connection, WithClient, WorkerState};
use crate::consume;
use crate::consume::encoder::SubscriptionId;
use crate::consume::get;
use crate::error::{CloseReason, Refusal};
use crate::publish::{authorization, outcomes};
use crate::session::channel::{self, Channel};
use crate::session::client::Client;

pub struct Reader {
    pub(crate) channel: u16,
    pub(crate) kind: DeliveryKind,
    /// Whether a delivery counts as acknowledged once it is written to the socket.
    pub(crate) no_ack: bool,
    /// Whether a redelivery carries its delivery count, as with RabbitMQ's quorum queues.
    counts_deliveries: bool,
    pub(crate) queue: Box<str>,
    pub(crate) queue_reader: front_queues::Reader,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryKind {
    /// An active consumer, with its consumer tag.
    Consumer(Box<str>),
    /// A cancelled consumer that still has unacknowledged deliveries.
    Cancelled,
    /// Serves `basic.get`.
    Getter,
}

/// Starts reading a queue for a consumer or for `basic.get`, and returns the reader's number.
pub(crate) fn start_queue_reader(
    connection: &Connection,
    conn: &Rc<Conn>,
    (queue, stream): (&str, StreamRef),
    (channel, kind): (u16, DeliveryKind),
    options: ReaderOptions<'_>,
) -> Result<u32, Refusal> {
    let front = &connection.local.front;
    let store = front.store().ok_or_else(Refusal::no_queues)?;
    let count = connection.with_client(|client| client.readers.len());
    check_consumer_limit(connection, conn, count.unwrap_or_default())?;
    let side = if kind == DeliveryKind::Getter {
        ReaderKind::AmqpGet
    } else {
        ReaderKind::Amqp
    };
    let counts_deliveries = store.queues.is_quorum(&stream);
    let wrap = |queue_reader| Reader {
        channel,
        kind,
        no_ack: options.auto_ack,
        counts_deliveries,
        queue: queue.into(),
        queue_reader,
    };
    let started = consumers::start_reader(
        connection,
        conn,
        (QueueDeclaration::named(queue), stream),
        side,
        &options,
        wrap,
    );
    started.map_err(|error| match error {
        ConsumeError::Denied(denied) => authorization::denied_to_refusal(connection, &denied),
        error => Refusal::new(ReplyCode::RESOURCE_ERROR, error.to_string()),
    })
}

impl AsMut<front_queues::Reader> for Reader {
    fn as_mut(&mut self) -> &mut front_queues::Reader {
        &mut self.queue_reader
    }
}

impl ConsumerHost for Session {
    type Reader = Reader;

    fn maintenance(own: &WorkerState) -> &Maintenance {
        &own.consumer_maintenance
    }

    fn inbox_id(reader: u32) -> Vec<u8> {
        SubscriptionId::Queue(reader).encode()
    }

    fn readers(&mut self) -> Option<(&mut Readers<Reader>, &Principal)> {
        let client = self.client.as_deref_mut()?;
        Some((&mut client.readers, &client.principal))
    }

    fn for_each_reader(&mut self, mut visit: impl FnMut(u32, &mut front_queues::Reader, Demand)) {
        let Some(client) = self.client.as_deref_mut() else {
            return;
        };
        for (&number, reader) in client.readers.iter_mut() {
            let demand = match reader.kind {
                DeliveryKind::Consumer(_) if reader.no_ack => Demand::UpTo(usize::MAX),
                DeliveryKind::Consumer(_) => Demand::UpTo(
                    client
                        .channels
                        .get(&reader.channel)
                        .map_or(0, Channel::free_capacity),
                ),
                DeliveryKind::Getter => Demand::Manual,
                DeliveryKind::Cancelled => Demand::Cancelled,
            };
            visit(number, &mut reader.queue_reader, demand);
        }
    }

    fn deliver(
        &mut self,
        own: &WorkerState,
        reader: u32,
        delivery: &Delivery<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        self.client
            .as_mut()
            .is_some_and(|client| client.write_delivery(own, reader, delivery, out))
    }

    fn notify(connection: &Connection, conn: &Rc<Conn>, event: Event) {
        let fail = |text| connection.close(CloseReason::exception(ReplyCode::INTERNAL_ERROR, text));
        match event {
            Event::Empty(reader) => get::on_empty(connection, conn, reader),
            Event::Drained(reader) => stop_queue_reader(connection, conn, reader),
            Event::Deleted(reader) => consume::on_queue_deleted(connection, conn, reader),
            Event::TimedOut(reader, timeout) => on_consumer_timeout(connection, conn, reader, timeout),
            Event::Confirmed(frame) => outcomes::on_outcome(connection, conn, frame, false),
            Event::Unconfirmed(_) => fail("transaction outcome is unknown: its messages may be redelivered"),
            Event::Undeliverable => fail("delivery failed: session is busy"),
            Event::Denied => connection.close(CloseReason::exception(
                ReplyCode::ACCESS_REFUSED,
                "permission denied: the queue holds a denied topic",
            )),
            Event::Tick => get::retry_if_due(connection),
            Event::CreditDrained(_) => {}
        }
    }
}

impl Client {
    /// Writes a reader's delivery to the client. Returns false if the client cannot take it.
    fn write_delivery(
        &mut self,
        own: &WorkerState,
        number: u32,
        delivery: &Delivery<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let Some(reader) = self.readers.get_mut(&number) else {
            return false;
        };
        let Some(channel) = self.channels.get_mut(&reader.channel) else {
            return false;
        };
        let is_wanted = match &reader.kind {
            DeliveryKind::Cancelled => false,
            DeliveryKind::Getter => self
                .pending_get
                .as_ref()
                .is_some_and(|getting| getting.reader == number),
            // A stream queue does not redeliver, so its messages are accepted even beyond the channel's prefetch.
            DeliveryKind::Consumer(_) => {
                reader.no_ack || reader.queue_reader.is_stream_queue() || channel.has_capacity()
            }
        };
        let Some(delivery_number) = reader.queue_reader.on_delivery(delivery, is_wanted) else {
            return false;
        };
        channel.last_tag += 1;
        if !reader.no_ack {
            channel
                .unacked
                .insert(channel.last_tag, (number, delivery_number));
        }
        reader.write(
            out,
            own,
            &self.principal,
            (channel.last_tag, delivery),
            self.max_frame_bytes,
        );
        if reader.kind == DeliveryKind::Getter {
            self.pending_get = None;
        }
        true
    }
}

impl Reader {
    fn write(
        &self,
        out: &mut Vec<u8>,
        own: &WorkerState,
        principal: &Principal,
        (delivery_tag, delivery): (u64, &Delivery<'_>),
        max_frame_bytes: usize,
    ) {
        let stored = own
            .decode_cache
            .borrow_mut()
            .get_or_decode(delivery.headers, &self.queue);
        principal.account().exchanges.count_consumed(&stored.exchange, 1);
        let previous_deliveries = delivery.delivery_id.delivery_count.saturating_sub(1);
        let redelivered = delivery.is_redelivery;
        if redelivered {
            principal.account().redeliveries.count_consumed(&*self.queue, 1);
        }
        let counted =
            (redelivered && self.counts_deliveries).then(|| stored.with_delivery_count(previous_deliveries));
        let exchange = ShortBytes(&stored.exchange);
        let routing_key = ShortBytes(&stored.routing_key);
        let method: Method<'_> = match &self.kind {
            DeliveryKind::Consumer(consumer_tag) => BasicDeliver {
                consumer_tag,
                delivery_tag,
                redelivered,
                exchange,
                routing_key,
            }
            .into(),
            DeliveryKind::Getter | DeliveryKind::Cancelled => BasicGetOk {
                delivery_tag,
                redelivered,
                exchange,
                routing_key,
                message_count: u32::try_from(delivery.remaining).unwrap_or(u32::MAX),
            }
            .into(),
        };
        write_message(
            out,
            (self.channel, method),
            (counted.as_ref().unwrap_or(&stored.properties), delivery.payload),
            max_frame_bytes,
        );
    }
}

/// Writes a content-carrying method with its header and body frames. `properties` must be encoded already.
pub(crate) fn write_message(
    out: &mut Vec<u8>,
    (channel, method): (u16, Method<'_>),
    (properties, payload): (&[u8], &[u8]),
    max_frame_bytes: usize,
) {
    encode::content(out, channel, method, properties, payload.len());
    for (head, chunk) in encode::body(channel, payload, max_frame_bytes) {
        out.extend_from_slice(&head);
        out.extend_from_slice(chunk);
        out.extend_from_slice(encode::END);
    }
}

/// Ends a reader, and requeues its unacknowledged messages.
pub(crate) fn stop_queue_reader(connection: &Connection, conn: &Rc<Conn>, number: u32) {
    get::end_pending(connection, number);
    unsubscribe(connection, conn, SubscriptionId::ExclusiveConsumer(number));
    let reader = consumers::stop_reader(connection, conn, number);
    if let (Some(reader), Some(store)) = (reader, connection.local.front.store()) {
        connection
            .local
            .front
            .state
            .recent_requeues
            .record(&store, reader.queue_reader.stream());
    }
}

/// Removes one of the connection's internal subscriptions, if it exists.
pub(crate) fn unsubscribe(connection: &Connection, conn: &Conn, id: SubscriptionId) {
    if let Some(subscription) = conn.subscription(&id.encode()) {
        connection.local.worker.unsubscribe(&subscription);
    }
}

/// Closes the channel of a reader that has exceeded the consumer timeout.
fn on_consumer_timeout(connection: &Connection, conn: &Rc<Conn>, reader: u32, timeout: Duration) {
    // Do not close the channel while the session is in the middle of a method. The next timer tick tries again.
    if connection.session.borrow().is_busy() {
        return;
    }
    let Some(number) = connection
        .with_client(|client| Some(client.readers.get(&reader)?.channel))
        .flatten()
    else {
        return;
    };
    let text = format!(
        "delivery acknowledgement on channel {number} timed out. Timeout value used: {} ms (the queue's consumer timeout, by default amqp.consumer_timeout)",
        timeout.as_millis()
    );
    if let Err(reason) = channel::refuse(
        connection,
        conn,
        number,
        Refusal::precondition(text),
        MethodId::NONE,
    ) {
        connection.close(reason);
    }
}
