//! Queue subscriptions: starts and ends their readers, and writes deliveries as MESSAGE frames.

use std::rc::Rc;

use front_queues::MAX_PULL_BATCH;
use front_queues::consumers::{
    self, ConsumeError, ConsumerHost, Delivery, Demand, Event, Maintenance, ReaderOptions, Readers,
};
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use mainstem_message::stomp;
use mainstem_queues::{Offset, QueueDeclaration, ReaderKind, StreamFilter};
use mainstem_streams::StreamRef;
use wire_stomp::{AckMode, Version, encode};

use crate::connection::dispatch::{self, Session};
use crate::connection::{Connection, WithClient, WorkerState};
use crate::consume::encoder::SubscriptionId;
use crate::consume::selectors::Selection;
use crate::error::{CloseReason, Kind, Refusal};

use crate::session::destination::{self, Route};

/// Options of a SUBSCRIBE frame for a queue.
pub(crate) struct SubscribeOptions {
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
    options: SubscribeOptions,
    /// Prefix of the stored subjects of messages that arrived through a topic.
    topic_prefix: String,
    /// Set on UNSUBSCRIBE. An auto-ack reader stays alive until its buffered deliveries have been written to the socket.
    is_cancelled: bool,
    /// Set by an embedded client to stop new deliveries while it keeps its unacknowledged messages.
    pub(crate) is_paused: bool,
    /// Tracks unacknowledged messages. In auto-ack mode, these are the messages not yet written to the socket.
    pub(crate) queue_reader: front_queues::Reader,
}

/// Starts consuming a queue, and returns the new reader's number.
pub(crate) fn start_queue_reader(
    connection: &Connection,
    conn: &Rc<Conn>,
    (declaration, stream): (QueueDeclaration, StreamRef),
    requested: SubscribeOptions,
) -> Result<u32, Refusal> {
    let max_prefetch = match requested.mode {
        AckMode::Auto => MAX_PULL_BATCH,
        _ => connection.local.front.config.load().max_prefetch,
    };
    let prefetch = match requested.prefetch {
        0 => max_prefetch,
        prefetch => prefetch.min(max_prefetch),
    };
    let selector = requested
        .selection
        .as_ref()
        .and_then(|item| item.leader_selector.clone())
        .unwrap_or_default();
    let filter = requested.filter.clone();
    let options = ReaderOptions {
        filter: Some(&filter),
        auto_ack: requested.mode == AckMode::Auto,
        prefetch,
        priority: requested.priority,
        offset: requested.offset,
        selector: &selector,
    };
    let topic_prefix = mainstem_queues::topic_prefix_of(&stream);
    let destination = requested.destination.to_string();
    let wrap = |queue_reader| Reader {
        options: requested,
        topic_prefix,
        is_cancelled: false,
        is_paused: false,
        queue_reader,
    };
    let started = consumers::start_reader(
        connection,
        conn,
        (declaration, stream),
        ReaderKind::Stomp,
        &options,
        wrap,
    );
    started.map_err(|error| match error {
        ConsumeError::Denied(_) => Refusal::Forbidden(destination),
        error => Refusal::session(error.to_string()),
    })
}

impl AsMut<front_queues::Reader> for Reader {
    fn as_mut(&mut self) -> &mut front_queues::Reader {
        &mut self.queue_reader
    }
}

impl ConsumerHost for Session {
    type Reader = Reader;

    fn maintenance(stored: &WorkerState) -> &Maintenance {
        &stored.consumers
    }

    fn inbox_id(reader: u32) -> Vec<u8> {
        SubscriptionId::Queue(reader).write()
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
            visit(
                number,
                &mut reader.queue_reader,
                if reader.is_cancelled {
                    Demand::Cancelled
                } else {
                    Demand::UpTo(if reader.is_paused { 0 } else { usize::MAX })
                },
            );
        }
    }

    fn deliver(
        &mut self,
        _own: &WorkerState,
        number: u32,
        delivery: &Delivery<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let Some(client) = self.client.as_deref_mut() else {
            return false;
        };
        let Some(reader) = client.readers.get_mut(&number) else {
            return false;
        };
        if let Some(kind) = reader
            .options
            .selection
            .as_ref()
            .and_then(|item| item.ack_for_mismatch(delivery.headers))
        {
            reader.queue_reader.withhold(delivery.delivery_id, kind);
            return false;
        }
        let Some(message) = reader.queue_reader.on_delivery(
            delivery,
            !reader.is_cancelled && (!reader.is_paused || reader.queue_reader.is_stream_queue()),
        ) else {
            return false;
        };
        let (exchange, _) = mainstem_message::route(delivery.headers).unwrap_or_default();
        client.principal.account().exchanges.count_consumed(exchange, 1);
        if delivery.is_redelivery {
            let queue = &*reader.queue_reader.declaration().name;
            client.principal.account().redeliveries.count_consumed(queue, 1);
        }
        reader.write(out, client.version, &format!("{number}.{message}"), delivery);
        true
    }

    fn notify(connection: &Connection, conn: &Rc<Conn>, event: Event) {
        match event {
            Event::Confirmed(frame) => dispatch::on_outcome(connection, conn, frame),
            Event::Unconfirmed(frame) => {
                let receipt = connection.with_client(|client| client.receipts.remove_failed(frame));
                let reason = "acknowledgement outcome is unknown: the message may be redelivered";
                connection.close(CloseReason::with_error(Kind::Refused, reason, receipt.flatten()));
            }
            Event::Deleted(number) => {
                if let Some(reader) =
                    consumers::stop_reader(connection, conn, number).filter(|reader| !reader.is_cancelled)
                {
                    let reason = if reader.queue_reader.stream().is_enabled() {
                        Refusal::Deleted(reader.queue_reader.declaration().name.to_string()).to_string()
                    } else {
                        mainstem_queues::QueueError::Disabled.to_string()
                    };
                    connection.close(CloseReason::refused(reason));
                }
            }
            Event::Denied => connection.close(CloseReason::refused(
                "permission denied: the queue holds a denied topic",
            )),
            Event::Undeliverable => {
                connection.close(CloseReason::refused("delivery failed: session is busy"))
            }
            Event::TimedOut(_, timeout) => connection.close(CloseReason::refused(format!(
                "delivery acknowledgement timed out after {} ms (the queue's consumer timeout, by default amqp.consumer_timeout)",
                timeout.as_millis()
            ))),
            Event::Drained(number) => drop(consumers::stop_reader(connection, conn, number)),
            Event::Empty(_) | Event::CreditDrained(_) | Event::Tick => {}
        }
    }
}

impl Reader {
    pub(crate) fn mode(&self) -> AckMode {
        self.options.mode
    }

    /// For a subscription to an exchange, returns the destination that the message was originally sent to.
    fn exchange_destination(&self, block: &[u8]) -> Option<String> {
        self.queue_reader.declaration().binding.as_ref()?;
        let (exchange, key) = mainstem_message::route(block)?;
        let route = Route {
            exchange: exchange.into(),
            key: String::from_utf8_lossy(&key).into(),
        };
        Some(route.to_string())
    }

    /// Encodes a delivery as a MESSAGE frame.
    fn write(&self, out: &mut Vec<u8>, version: Version, id: &str, message: &Delivery<'_>) {
        let delivered = message.delivery_id.delivery_count;
        let payload = message.payload;
        let delivery = encode::Delivery {
            subscription: self.options.key.as_deref(),
            message_id: id,
            ack: (self.options.mode != AckMode::Auto).then_some(id),
        };
        encode::delivery(out, version, &delivery);
        let headers = stomp::decode(message.headers, b"");
        let earlier_deliveries = delivered.saturating_sub(1).to_string();
        let redelivery_headers = [
            (
                "redelivered",
                if message.is_redelivery { "true" } else { "false" },
            ),
            ("x-delivery-count", &*earlier_deliveries),
        ];
        let stored = headers.iter().map(|(name, value)| (&**name, &**value));
        let stored = stored.filter(|(name, _)| redelivery_headers.iter().all(|(item, _)| item != name));
        let all = stored.chain(
            redelivery_headers
                .into_iter()
                .take(1 + usize::from(delivered > 1)),
        );
        let topic = message.subject.strip_prefix(self.topic_prefix.as_bytes());
        let original_destination = topic
            .map(destination::from_subject)
            .or_else(|| self.exchange_destination(message.headers));
        let destination = original_destination
            .as_deref()
            .unwrap_or(&self.options.destination);
        encode::message(out, version, destination, all, payload.len());
        out.extend_from_slice(payload);
        out.extend_from_slice(encode::END);
    }
}

/// Ends a subscription and returns its queue. Unacknowledged messages are requeued for other consumers.
pub(crate) fn end(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u32,
) -> Option<(QueueDeclaration, StreamRef)> {
    let (queue, is_draining) = connection.with_client(|client| {
        let reader = client.readers.get_mut(&number)?;
        reader.is_cancelled = true;
        let declaration = reader.queue_reader.declaration().clone();
        let stream = reader.queue_reader.stream().clone();
        // Evict the queue from the cache, because it may be about to be deleted.
        client.queues.retain(|cached, _| cached.name != declaration.name);
        Some(((declaration, stream), reader.mode() == AckMode::Auto))
    })??;
    if is_draining {
        consumers::pump(connection, conn);
    } else {
        consumers::stop_reader(connection, conn, number);
    }
    Some(queue)
}
