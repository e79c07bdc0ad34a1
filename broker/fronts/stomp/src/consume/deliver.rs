//! Queue subscriptions: starts and ends their readers, and writes deliveries as MESSAGE frames.

use std::rc::Rc;

use front_queues::MAX_ASKED;
use front_queues::consumers::{
    self, ConsumeError, Delivery, Demand, Event, Host, Maintenance, Options, Readers,
};
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use mainstem_message::stomp;
use mainstem_queues::{Offset, Side, StreamFilter, Wish};
use mainstem_streams::StreamRef;
use wire_stomp::{AckMode, Version, encode};

use crate::connection::dispatch::{self, Session};
use crate::connection::{Connection, Own, WithClient};
use crate::consume::encoder::Id;
use crate::consume::selectors::Selection;
use crate::error::{CloseReason, Kind, Refusal};

use crate::session::destination::{self, Route};

/// Options of a SUBSCRIBE frame for a queue.
pub(crate) struct Wanted {
    /// The subscription's `id` header, which STOMP 1.0 may omit.
    pub(crate) key: Option<Box<str>>,
    pub(crate) destination: Box<str>,
    pub(crate) mode: AckMode,
    /// Maximum number of unacknowledged messages; 0: the broker's limit.
    pub(crate) prefetch: u32,
    /// Consumer priority. Consumers with a lower priority only get messages when this one is at capacity.
    pub(crate) priority: i64,
    /// Start position, for a stream queue.
    pub(crate) offset: Offset,
    pub(crate) filter: StreamFilter,
    pub(crate) selection: Option<Selection>,
}

pub struct Reader {
    wanted: Wanted,
    /// Prefix of the stored subjects of messages that arrived through a topic.
    topics: String,
    /// Set on UNSUBSCRIBE. An auto-ack reader stays alive until its buffered deliveries have been written to the socket.
    is_cancelled: bool,
    /// Set by an embedded client to stop new deliveries while it keeps its unacknowledged messages.
    pub(crate) is_paused: bool,
    /// Tracks unacknowledged messages. In auto-ack mode, these are the messages not yet written to the socket.
    pub(crate) of_queue: front_queues::Reader,
}

/// Starts consuming a queue, and returns the new reader's number.
pub(crate) fn begin(
    connection: &Connection,
    conn: &Rc<Conn>,
    (wish, stream): (Wish, StreamRef),
    wanted: Wanted,
) -> Result<u32, Refusal> {
    let most = match wanted.mode {
        AckMode::Auto => MAX_ASKED,
        _ => connection.local.front.config.load().max_prefetch,
    };
    let prefetch = match wanted.prefetch {
        0 => most,
        prefetch => prefetch.min(most),
    };
    let selector = wanted
        .selection
        .as_ref()
        .and_then(|of| of.for_leader.clone())
        .unwrap_or_default();
    let filter = wanted.filter.clone();
    let options = Options {
        filter: Some(&filter),
        auto_ack: wanted.mode == AckMode::Auto,
        prefetch,
        priority: wanted.priority,
        offset: wanted.offset,
        selector: &selector,
    };
    let (topics, destination) = (
        mainstem_queues::topics_of(&stream),
        wanted.destination.to_string(),
    );
    let wrap = |of_queue| Reader {
        wanted,
        topics,
        is_cancelled: false,
        is_paused: false,
        of_queue,
    };
    let begun = consumers::begin(connection, conn, (wish, stream), Side::Stomp, &options, wrap);
    begun.map_err(|error| match error {
        ConsumeError::Denied(_) => Refusal::Forbidden(destination),
        error => Refusal::session(error.to_string()),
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
            visit(
                number,
                &mut reader.of_queue,
                if reader.is_cancelled {
                    Demand::Cancelled
                } else {
                    Demand::UpTo(if reader.is_paused { 0 } else { usize::MAX })
                },
            );
        }
    }

    fn deliver(&mut self, _own: &Own, number: u32, delivery: &Delivery<'_>, out: &mut Vec<u8>) -> bool {
        let Some(client) = self.client.as_deref_mut() else {
            return false;
        };
        let Some(reader) = client.readers.get_mut(&number) else {
            return false;
        };
        if let Some(kind) = reader
            .wanted
            .selection
            .as_ref()
            .and_then(|of| of.refusal(delivery.headers))
        {
            reader.of_queue.pass(delivery.held, kind);
            return false;
        }
        let Some(message) = reader.of_queue.arrived(
            delivery.held,
            delivery.is_acknowledged,
            !reader.is_cancelled && (!reader.is_paused || reader.of_queue.is_of_log()),
        ) else {
            return false;
        };
        let (exchange, _) = mainstem_message::route(delivery.headers).unwrap_or_default();
        client.principal.account().exchanges.consumed(exchange, 1);
        if delivery.held.delivered > 1 {
            let queue = &*reader.of_queue.wish().name;
            client.principal.account().redeliveries.consumed(queue, 1);
        }
        reader.write(out, client.version, &format!("{number}.{message}"), delivery);
        true
    }

    fn notify(connection: &Connection, conn: &Rc<Conn>, event: Event) {
        match event {
            Event::Confirmed(frame) => dispatch::answered(connection, conn, frame),
            Event::Unconfirmed(frame) => {
                let receipt = connection.with_client(|client| client.receipts.failed(frame));
                let why = "acknowledgement outcome is unknown: the message may be redelivered";
                connection.close(CloseReason::told(Kind::Refused, why, receipt.flatten()));
            }
            Event::Deleted(number) => {
                if let Some(reader) =
                    consumers::end(connection, conn, number).filter(|reader| !reader.is_cancelled)
                {
                    let why = Refusal::Deleted(reader.of_queue.wish().name.to_string());
                    connection.close(CloseReason::refused(why.to_string()));
                }
            }
            Event::Denied => connection.close(CloseReason::refused(
                "permission denied: the queue holds a denied topic",
            )),
            Event::Undeliverable => {
                connection.close(CloseReason::refused("delivery failed: session is busy"))
            }
            Event::TimedOut(_, timeout) => connection.close(CloseReason::refused(format!(
                "delivery acknowledgement timed out after {} ms (x-consumer-timeout)",
                timeout.as_millis()
            ))),
            Event::Drained(number) => drop(consumers::end(connection, conn, number)),
            Event::Empty(_) | Event::Tick => {}
        }
    }
}

impl Reader {
    pub(crate) fn mode(&self) -> AckMode {
        self.wanted.mode
    }

    /// For a subscription to an exchange, returns the destination that the message was originally sent to.
    fn route_of(&self, block: &[u8]) -> Option<String> {
        self.of_queue.wish().binding.as_ref()?;
        let (exchange, key) = mainstem_message::route(block)?;
        let route = Route {
            exchange: exchange.into(),
            key: String::from_utf8_lossy(&key).into(),
        };
        Some(route.to_string())
    }

    /// Encodes a delivery as a MESSAGE frame.
    fn write(&self, out: &mut Vec<u8>, version: Version, id: &str, message: &Delivery<'_>) {
        let (delivered, payload) = (message.held.delivered, message.payload);
        let delivery = encode::Delivery {
            subscription: self.wanted.key.as_deref(),
            message_id: id,
            ack: (self.wanted.mode != AckMode::Auto).then_some(id),
        };
        encode::delivery(out, version, &delivery);
        let headers = stomp::decode(message.headers, b"");
        let before = delivered.saturating_sub(1).to_string();
        let again = [
            ("redelivered", if delivered > 1 { "true" } else { "false" }),
            ("x-delivery-count", &*before),
        ];
        let own = headers.iter().map(|(name, value)| (&**name, &**value));
        let own = own.filter(|(name, _)| again.iter().all(|(of, _)| of != name));
        let all = own.chain(again.into_iter().take(1 + usize::from(delivered > 1)));
        let topic = message.subject.strip_prefix(self.topics.as_bytes());
        let came_by = topic
            .map(destination::of_subject)
            .or_else(|| self.route_of(message.headers));
        let destination = came_by.as_deref().unwrap_or(&self.wanted.destination);
        encode::message(out, version, destination, all, payload.len());
        out.extend_from_slice(payload);
        out.extend_from_slice(encode::END);
    }
}

/// Ends a subscription and returns its queue. Unacknowledged messages are requeued for other consumers.
pub(crate) fn end(connection: &Connection, conn: &Rc<Conn>, number: u32) -> Option<(Wish, StreamRef)> {
    let (queue, is_draining) = connection.with_client(|client| {
        let reader = client.readers.get_mut(&number)?;
        reader.is_cancelled = true;
        let (wish, stream) = (reader.of_queue.wish().clone(), reader.of_queue.stream().clone());
        // Evict the queue from the cache, because it may be about to be deleted.
        client.queues.retain(|known, _| known.name != wish.name);
        Some(((wish, stream), reader.mode() == AckMode::Auto))
    })??;
    match is_draining {
        true => consumers::pump(connection, conn),
        false => drop(consumers::end(connection, conn, number)),
    }
    Some(queue)
}
