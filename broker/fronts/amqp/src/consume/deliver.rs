//! Queue readers, which serve consumers and `basic.get`, and write their deliveries to the client.

use std::rc::Rc;
use std::time::Duration;

use front_queues::consumers::{
    self, ConsumeError, Delivery, Demand, Event, Host, Maintenance, Options, Readers,
};
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use mainstem_queues::{Side, Wish};
use mainstem_streams::StreamRef;
use wire_amqp::{BasicDeliver, BasicGetOk, Method, MethodId, ReplyCode, ShortBytes, encode};

use crate::connection::dispatch::Session;
use crate::connection::{Connection, Own, WithClient};
use crate::consume;
use crate::consume::encoder::Id;
use crate::consume::get;
use crate::error::{CloseReason, Refusal};
use crate::publish::{authorization, outcomes};
use crate::session::channel::{self, Channel};
use crate::session::client::Client;

pub struct Reader {
    pub(crate) channel: u16,
    pub(crate) kind: Kind,
    /// Whether a delivery counts as acknowledged once it is written to the socket.
    pub(crate) no_ack: bool,
    /// Whether a redelivery carries its delivery count, as with RabbitMQ's quorum queues.
    counts_deliveries: bool,
    pub(crate) queue: Box<str>,
    pub(crate) of_queue: front_queues::Reader,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An active consumer, with its consumer tag.
    Consumer(Box<str>),
    /// A cancelled consumer that still has unacknowledged deliveries.
    Cancelled,
    /// Serves `basic.get`.
    Getter,
}

/// Starts a reader, and returns its number.
pub(crate) fn begin(
    connection: &Connection,
    conn: &Rc<Conn>,
    (queue, stream): (&str, StreamRef),
    (channel, kind): (u16, Kind),
    options: Options<'_>,
) -> Result<u32, Refusal> {
    let front = &connection.local.front;
    let store = front.store().ok_or_else(Refusal::no_queues)?;
    if connection.with_client(|client| client.readers.len()) >= Some(front.config.load().max_consumers) {
        return Err(Refusal::new(
            ReplyCode::NOT_ALLOWED,
            "too many consumers (amqp.max_consumers)",
        ));
    }
    let side = if kind == Kind::Getter {
        Side::AmqpGet
    } else {
        Side::Amqp
    };
    let counts_deliveries = store.queues.is_quorum(&stream);
    let wrap = |of_queue| Reader {
        channel,
        kind,
        no_ack: options.auto_ack,
        counts_deliveries,
        queue: queue.into(),
        of_queue,
    };
    let begun = consumers::begin(
        connection,
        conn,
        (Wish::named(queue), stream),
        side,
        &options,
        wrap,
    );
    begun.map_err(|error| match error {
        ConsumeError::Denied(denied) => authorization::refused(connection, &denied),
        error => Refusal::new(ReplyCode::RESOURCE_ERROR, error.to_string()),
    })
}

impl AsMut<front_queues::Reader> for Reader {
    fn as_mut(&mut self) -> &mut front_queues::Reader {
        &mut self.of_queue
    }
}

impl Host for Session {
    type Reader = Reader;

    fn maintenance(own: &Own) -> &Maintenance {
        &own.consumers
    }

    fn inbox_id(reader: u32) -> Vec<u8> {
        Id::Queue(reader).write()
    }

    fn readers(&mut self) -> Option<(&mut Readers<Reader>, &Principal)> {
        let client = self.client.as_deref_mut()?;
        Some((&mut client.readers, &client.principal))
    }

    fn demands(&mut self, mut visit: impl FnMut(u32, &mut front_queues::Reader, Demand)) {
        let Some(client) = self.client.as_deref_mut() else {
            return;
        };
        for (&number, reader) in client.readers.iter_mut() {
            let demand = match reader.kind {
                Kind::Consumer(_) if reader.no_ack => Demand::UpTo(usize::MAX),
                Kind::Consumer(_) => {
                    Demand::UpTo(client.channels.get(&reader.channel).map_or(0, Channel::room))
                }
                Kind::Getter => Demand::Manual,
                Kind::Cancelled => Demand::Cancelled,
            };
            visit(number, &mut reader.of_queue, demand);
        }
    }

    fn deliver(&mut self, own: &Own, reader: u32, delivery: &Delivery<'_>, out: &mut Vec<u8>) -> bool {
        self.client
            .as_mut()
            .is_some_and(|client| client.take(own, reader, delivery, out))
    }

    fn notify(connection: &Connection, conn: &Rc<Conn>, event: Event) {
        let fail = |why| connection.close(CloseReason::told(ReplyCode::INTERNAL_ERROR, why));
        match event {
            Event::Empty(reader) => get::nothing(connection, conn, reader),
            Event::Drained(reader) => end(connection, conn, reader),
            Event::Deleted(reader) => consume::queue_gone(connection, conn, reader),
            Event::TimedOut(reader, timeout) => time_out(connection, conn, reader, timeout),
            Event::Confirmed(frame) => outcomes::answered(connection, conn, frame, false),
            Event::Unconfirmed(_) => fail("transaction outcome is unknown: its messages may be redelivered"),
            Event::Undeliverable => fail("delivery failed: session is busy"),
            Event::Denied => connection.close(CloseReason::told(
                ReplyCode::ACCESS_REFUSED,
                "permission denied: the queue holds a denied topic",
            )),
            Event::Tick => get::ask_again(connection),
        }
    }
}

impl Client {
    /// Writes a reader's delivery to the client. Returns false if the client cannot take it.
    fn take(&mut self, own: &Own, number: u32, delivery: &Delivery<'_>, out: &mut Vec<u8>) -> bool {
        let Some(reader) = self.readers.get_mut(&number) else {
            return false;
        };
        let Some(channel) = self.channels.get_mut(&reader.channel) else {
            return false;
        };
        let is_wanted = match &reader.kind {
            Kind::Cancelled => false,
            Kind::Getter => self
                .getting
                .as_ref()
                .is_some_and(|getting| getting.reader == number),
            // A stream queue does not redeliver, so its messages are accepted even beyond the channel's prefetch.
            Kind::Consumer(_) => reader.no_ack || reader.of_queue.is_of_log() || channel.has_room(),
        };
        let Some(of_reader) = reader
            .of_queue
            .arrived(delivery.held, delivery.is_acknowledged, is_wanted)
        else {
            return false;
        };
        channel.last_tag += 1;
        if !reader.no_ack {
            channel.unacked.insert(channel.last_tag, (number, of_reader));
        }
        reader.write(
            out,
            own,
            &self.principal,
            (channel.last_tag, delivery),
            self.max_frame_bytes,
        );
        if reader.kind == Kind::Getter {
            self.getting = None;
        }
        true
    }
}

impl Reader {
    fn write(
        &self,
        out: &mut Vec<u8>,
        own: &Own,
        principal: &Principal,
        (delivery_tag, delivery): (u64, &Delivery<'_>),
        max_frame_bytes: usize,
    ) {
        let stored = own.read.borrow_mut().stored(delivery.headers, &self.queue);
        principal.account().exchanges.consumed(&stored.exchange, 1);
        let before = delivery.held.delivered.saturating_sub(1);
        let redelivered = before > 0;
        if redelivered {
            principal.account().redeliveries.consumed(&*self.queue, 1);
        }
        let counted = (redelivered && self.counts_deliveries).then(|| stored.counted(before));
        let exchange = ShortBytes(&stored.exchange);
        let routing_key = ShortBytes(&stored.routing_key);
        let carrier: Method<'_> = match &self.kind {
            Kind::Consumer(consumer_tag) => BasicDeliver {
                consumer_tag,
                delivery_tag,
                redelivered,
                exchange,
                routing_key,
            }
            .into(),
            Kind::Getter | Kind::Cancelled => BasicGetOk {
                delivery_tag,
                redelivered,
                exchange,
                routing_key,
                message_count: u32::try_from(delivery.left).unwrap_or(u32::MAX),
            }
            .into(),
        };
        write_message(
            out,
            (self.channel, carrier),
            (counted.as_ref().unwrap_or(&stored.properties), delivery.payload),
            max_frame_bytes,
        );
    }
}

/// Writes a content-carrying method with its header and body frames. `properties` must be encoded already.
pub(crate) fn write_message(
    out: &mut Vec<u8>,
    (channel, carrier): (u16, Method<'_>),
    (properties, payload): (&[u8], &[u8]),
    max_frame_bytes: usize,
) {
    encode::content(out, channel, carrier, properties, payload.len());
    for (head, piece) in encode::body(channel, payload, max_frame_bytes) {
        out.extend_from_slice(&head);
        out.extend_from_slice(piece);
        out.extend_from_slice(encode::END);
    }
}

/// Ends a reader, and requeues its unacknowledged messages.
pub(crate) fn end(connection: &Connection, conn: &Rc<Conn>, number: u32) {
    stop_listening(connection, conn, Id::Sole(number));
    let reader = consumers::end(connection, conn, number);
    if let (Some(reader), Some(store)) = (reader, connection.local.front.store()) {
        connection
            .local
            .front
            .state
            .returning
            .note(&store, reader.of_queue.stream());
    }
}

/// Removes one of the connection's internal subscriptions, if it exists.
pub(crate) fn stop_listening(connection: &Connection, conn: &Conn, id: Id) {
    if let Some(subscription) = conn.subscription(&id.write()) {
        connection.local.worker.unsubscribe(&subscription);
    }
}

/// Closes the channel of a reader that has exceeded the consumer timeout.
fn time_out(connection: &Connection, conn: &Rc<Conn>, reader: u32, timeout: Duration) {
    // A method in progress must not lose its channel. The next tick tries again.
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
        "delivery acknowledgement on channel {number} timed out. Timeout value used: {} ms (x-consumer-timeout)",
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
